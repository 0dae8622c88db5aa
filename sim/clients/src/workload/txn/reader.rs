//! Reads with `read_committed`, and records what an application would get.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages::FetchRequest;

use crate::check::{Span, TopicPartition, TxnEvent};
use crate::client::{Connection, FetchFrom, FetchLimits, Fetched, Fetcher, Filtered, filter_committed};
use crate::workload::actor::Actor;
use crate::workload::errors::{CORRUPT_MESSAGE, OFFSET_OUT_OF_RANGE, passes};
use crate::workload::reading::{EARLIEST, LATEST, earliest};
use crate::workload::requests::{READ_COMMITTED, list_offset, listed_offset};
use crate::workload::txn_plan::TOPICS;

/// The first versions of Fetch with an isolation level, for followers, and with topic ids.
const ISOLATED: i16 = 4;
const FOR_FOLLOWERS: i16 = 11;
const BY_ID: i16 = 13;
/// The first version of ListOffsets with an isolation level.
const LIST_ISOLATED: i16 = 2;
/// The fetch size limits. A small response ends inside a transaction, and the next fetch resumes there.
const BYTES_MAX: [i32; 5] = [1, 400, 3_000, 1 << 18, 1 << 18];

/// Reads both topics until the faults end, and sometimes goes back.
pub async fn run(actor: &mut Actor, sessions: bool) {
    let partitions =
        actor.plan.transactions.as_ref().map(|all| all.partitions_of(&TOPICS)).unwrap_or_default();
    let mut reader = Reader::new(sessions);
    reader.positions.extend(partitions.iter().map(|tp| (tp.clone(), 0)));
    while !partitions.is_empty() && actor.goes_on().await {
        let tp = actor.cluster.rng().pick(&partitions);
        match actor.cluster.rng().below(20) {
            0 => {
                let position = actor.cluster.rng().below(reader.positions[tp] as u64 + 1);
                reader.positions.insert(tp.clone(), position as i64);
            }
            1 | 2 => list_last_stable(actor, tp).await,
            3..=6 if actor.plan.replication_factor > 1 => reader.poll_any_broker(actor).await,
            _ => reader.poll(actor, 300).await,
        }
        actor.think().await;
    }
}

/// Positions in partitions, and the fetches of one connection to each broker.
#[derive(Default)]
pub struct Reader {
    pub positions: BTreeMap<TopicPartition, i64>,
    /// The last stable offset and the high watermark that each partition had last.
    pub ends: BTreeMap<TopicPartition, (i64, i64)>,
    fetchers: BTreeMap<usize, (Arc<Connection>, Fetcher)>,
    sessions: bool,
    /// The partitions whose positions are out of range.
    lost: Vec<TopicPartition>,
}

impl Reader {
    pub fn new(sessions: bool) -> Self {
        Self { sessions, ..Self::default() }
    }

    /// Fetches once from the leader of a random partition.
    pub async fn poll(&mut self, actor: &mut Actor, max_wait_ms: i32) {
        let mut partitions: Vec<_> = self.positions.keys().cloned().collect();
        let tp = actor.cluster.rng().pick(&partitions).clone();
        let (connection, _) = actor.cluster.leader(&tp.topic, tp.partition).await;
        let leader = actor.cluster.leader_of(&tp.topic, tp.partition);
        partitions.retain(|other| actor.cluster.leader_of(&other.topic, other.partition) == leader);
        if self.fetch(actor, connection, &partitions, ISOLATED, max_wait_ms).await != Some(true) {
            for topic in &TOPICS {
                actor.cluster.forget(topic);
            }
            actor.cluster.pause().await;
        }
    }

    /// Fetches all partitions from a broker, which may be a follower or have no replica.
    async fn poll_any_broker(&mut self, actor: &mut Actor) {
        let partitions: Vec<_> = self.positions.keys().cloned().collect();
        if let Ok(connection) = actor.cluster.random().await {
            self.fetch(actor, connection, &partitions, FOR_FOLLOWERS, 100).await;
        }
    }

    /// Reads each follower's copy of a partition. Errors in a follower's transaction state would otherwise show only after an
    /// election.
    pub async fn read_followers(actor: &mut Actor, tp: &TopicPartition, end: i64) {
        let start = earliest(actor, tp).await;
        let leader = actor.cluster.leader_of(&tp.topic, tp.partition);
        for node in actor.cluster.nodes().into_iter().filter(|node| Some(*node) != leader) {
            let mut reader = Self::new(false);
            let mut failures = 0;
            reader.positions.insert(tp.clone(), start);
            // The first read of corrupt records starts their repair.
            while reader.positions[tp] < end && failures < 2 {
                let (before, Ok(connection)) = (reader.positions[tp], actor.cluster.broker(node).await)
                else {
                    break;
                };
                reader.fetch(actor, connection, std::slice::from_ref(tp), FOR_FOLLOWERS, 300).await;
                if reader.positions[tp] == before {
                    failures += 1;
                    actor.cluster.pause().await;
                }
            }
        }
    }

    /// Returns whether all partitions were served; `None` without a response.
    async fn fetch(
        &mut self,
        actor: &mut Actor,
        connection: Arc<Connection>,
        partitions: &[TopicPartition],
        floor: i16,
        max_wait_ms: i32,
    ) -> Option<bool> {
        let wanted: BTreeMap<_, _> = partitions
            .iter()
            .filter_map(|tp| {
                let topic_id = actor.cluster.topic(&tp.topic)?.id;
                let leader_epoch = actor.cluster.leader_epoch(&tp.topic, tp.partition);
                let from = FetchFrom { topic_id, offset: self.positions[tp], leader_epoch };
                Some(((tp.topic.to_string(), tp.partition), from))
            })
            .collect();
        let ceiling = if wanted.values().any(|from| from.topic_id.is_nil()) { BY_ID - 1 } else { i16::MAX };
        let is_usable = |of: &Arc<Connection>, known: &Fetcher| {
            Arc::ptr_eq(of, &connection) && (floor..=ceiling).contains(&known.version())
        };
        let mut fetcher = match self.fetchers.remove(&connection.broker()) {
            Some((of, known)) if is_usable(&of, &known) => known,
            _ => {
                let version = actor.cluster.version::<FetchRequest>(&connection, floor).ok()?;
                Fetcher::new(version.min(ceiling), self.sessions)
            }
        };
        let max_bytes = *actor.cluster.rng().pick(&BYTES_MAX);
        let limits = FetchLimits { max_wait_ms, min_bytes: 1, max_bytes, partition_max_bytes: max_bytes };
        let request = fetcher.request(&wanted, limits).with_isolation_level(READ_COMMITTED);
        let (response, span) = actor.cluster.call_at(&connection, fetcher.version(), &request).await.ok()?;
        let mut is_served = true;
        for part in fetcher.take(response).ok()? {
            is_served &= self.take(actor, part, span);
        }
        for tp in std::mem::take(&mut self.lost) {
            if let Ok((response, _)) =
                actor.cluster.call(&connection, 1, |_| list_offset(&tp, EARLIEST)).await
            {
                self.positions.extend(listed_offset(&response).map(|start| (tp, start)));
            }
        }
        self.fetchers.insert(connection.broker(), (connection, fetcher));
        Some(is_served)
    }

    /// Returns whether the partition was served.
    fn take(&mut self, actor: &mut Actor, part: Fetched, span: Span) -> bool {
        let client = actor.cluster.client();
        let tp = TopicPartition::new(&part.topic.as_str().into(), part.partition);
        let Some(position) = self.positions.get_mut(&tp) else {
            actor.unexpected(format!("a fetch returned {tp}, which was not requested"));
            return false;
        };
        let detail = match part.error {
            0 => {
                let Filtered { records, next, last_base, bad } =
                    filter_committed(&part.records, *position, &part.aborted);
                let tp = tp.clone();
                let last_stable = part.last_stable;
                let hw = part.high_watermark;
                let offsets = std::mem::replace(position, next)..next;
                self.ends.insert(tp.clone(), (last_stable, hw));

                let read = TxnEvent::Read { client, tp, offsets, records, last_base, last_stable, hw, span };
                actor.record_txn(read);
                let Some(bad) = bad else {
                    actor.cluster.worked();
                    return true;
                };
                bad
            }
            CORRUPT_MESSAGE => format!("error {CORRUPT_MESSAGE}"),
            error => {
                if error == OFFSET_OUT_OF_RANGE {
                    self.lost.push(tp);
                } else if !passes(error) {
                    actor.unexpected(format!("a fetch of {tp} was answered with error {error}"));
                }
                return false;
            }
        };
        let has_bad_bytes = part.error == 0;
        actor.record_txn(TxnEvent::Unreadable {
            client,
            tp,
            offset: *position,
            detail,
            has_bad_bytes,
            at: span.done,
        });
        false
    }
}

async fn list_last_stable(actor: &mut Actor, tp: &TopicPartition) {
    let (connection, _) = actor.cluster.leader(&tp.topic, tp.partition).await;
    let request = |_| list_offset(tp, LATEST).with_isolation_level(READ_COMMITTED);
    let Ok((response, span)) = actor.cluster.call(&connection, LIST_ISOLATED, request).await else { return };
    if let Some(offset) = listed_offset(&response) {
        let client = actor.cluster.client();
        actor.record_txn(TxnEvent::LastStable { client, tp: tp.clone(), offset, span });
    }
}
