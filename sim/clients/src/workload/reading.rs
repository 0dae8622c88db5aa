//! Reads partitions from given positions, like a consumer, and records all results.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use norn_env::clock::{self, Duration};

use super::errors::{CORRUPT_MESSAGE, OFFSET_OUT_OF_RANGE, passes};
use super::position::PartitionPosition;
use super::racks::ReadReplicas;
use super::{Actor, requests};
use crate::check::{Event, Reader, RequestedTime, Span, TopicPartition};
use crate::client::{
    CallError, Connection, Decoded, FetchFrom, FetchLimits, Fetched, Fetcher, NO_AUTO_CREATE, decode_batches,
    decode_messages,
};

/// Special timestamps of ListOffsets for the ends of a partition.
pub const LATEST: i64 = -1;
pub const EARLIEST: i64 = -2;
/// The special timestamp for the record with the largest timestamp, from version 7 on.
pub const MAX_TIMESTAMP: i64 = -3;

/// The first version of Fetch that names the leader epoch (KIP-320).
const WITH_LEADER_EPOCH: i16 = 9;

/// What a Fetch asks for, by topic and partition.
type Wanted = BTreeMap<(String, i32), FetchFrom>;

/// The fraction of `max_wait_ms` that an empty Fetch must wait. It is below 1 because the brokers' clocks drift.
const WAITED_AT_LEAST: f64 = 0.9;
/// The `max_wait_ms` of requests that close a session. The broker should not wait at all.
const CLOSING_WAIT_MS: i32 = 60_000;

/// Positions in partitions, and the fetches of one connection to each of their leaders.
#[derive(Default)]
pub struct Reading {
    pub partitions: BTreeMap<(String, i32), PartitionPosition>,
    /// The connection and fetcher for each broker.
    fetchers: BTreeMap<i32, (Arc<Connection>, Fetcher)>,
    /// The broker that was polled last.
    last: i32,
    /// Offsets that the reader wants to reach. While there are some, it only polls leaders that have records before them.
    ends: BTreeMap<(String, i32), i64>,
    sessions: bool,
    /// Whether to always resume at the log start offset after a position became invalid. Otherwise, the reader sometimes resumes
    /// at the end.
    all: bool,
    pub(super) replicas: ReadReplicas,
    /// The minimum fetch size per partition. An old client raises it when it gets only part of a message.
    partition_bytes_min: i32,
}

/// The result of a poll.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Polled {
    pub records: usize,
    /// The metadata is outdated.
    pub stale: bool,
}

impl Reading {
    /// Creates a reader without partitions.
    pub fn new(sessions: bool) -> Self {
        Self { last: -1, sessions, ..Self::default() }
    }

    /// Creates a reader without partitions that never skips existing records.
    pub fn for_all() -> Self {
        Self { all: true, ..Self::new(false) }
    }

    /// Adds a partition, or changes its position.
    pub fn seek(&mut self, actor: &mut Actor, tp: &TopicPartition, position: i64) {
        let partition = PartitionPosition::new(tp.clone(), position, actor.new_pass());
        self.partitions.insert((tp.topic.to_string(), tp.partition), partition);
    }

    /// Polls only leaders that have records before these offsets, until it has read them.
    pub fn catch_up(&mut self, ends: BTreeMap<(String, i32), i64>) {
        self.ends = ends;
    }

    /// Resets the fetch sessions, since a new connection has no session and may use another version. Also forgets the preferred
    /// read replicas.
    pub fn reconnected(&mut self) {
        self.replicas.preferred.clear();
        self.fetchers.clear();
    }

    /// Closes all fetch sessions.
    pub async fn close_sessions(&mut self, actor: &mut Actor) -> Result<(), CallError> {
        for (connection, fetcher) in std::mem::take(&mut self.fetchers).into_values() {
            let Some(request) = fetcher.close(CLOSING_WAIT_MS) else { continue };
            actor.cluster.call_at(&connection, fetcher.version(), &request).await?;
        }
        Ok(())
    }

    /// Sends one fetch to the next of the leaders, and handles the response.
    pub async fn poll(&mut self, actor: &mut Actor, limits: FetchLimits) -> Result<Polled, CallError> {
        let mut leaders = BTreeMap::new();
        for (key, partition) in &self.partitions {
            let leader = actor.cluster.leader_of(&key.0, key.1);
            let Some((topic, leader)) = actor.cluster.topic(&key.0).zip(leader) else {
                return Ok(Polled { records: 0, stale: true });
            };
            let topic_id = if partition.tp.id.is_nil() { topic.id } else { partition.tp.id };
            let leader_epoch = actor.cluster.leader_epoch(&key.0, key.1);
            let requested = self.replicas.preferred.get(key).copied().unwrap_or(leader);
            let of_broker: &mut BTreeMap<_, _> = leaders.entry(requested).or_default();
            of_broker.insert(key.clone(), FetchFrom { topic_id, offset: partition.position, leader_epoch });
        }

        let Some((leader, mut want)) = self.next_leader(leaders) else {
            return Ok(Polled::default());
        };
        self.last = leader;
        let held = actor.cluster.broker(leader).await?;
        let connection = &*held;
        let known = self.fetchers.remove(&leader).filter(|(of, _)| std::ptr::eq(&**of, connection));
        let floor = actor.fetch_floor().max(self.replicas.version_floor());
        let mut fetcher = match known.filter(|(_, known)| known.version() >= self.replicas.version_floor()) {
            Some((_, fetcher)) => fetcher,
            None => Fetcher::new(actor.cluster.version::<FetchRequest>(connection, floor)?, self.sessions),
        };
        let by_id = fetcher.version() >= 13;
        if by_id && want.values().any(|from| from.topic_id.is_nil()) {
            return Ok(Polled { records: 0, stale: true });
        }

        let partition_max_bytes = limits.partition_max_bytes.max(self.partition_bytes_min);
        let request = fetcher.request(&want, FetchLimits { partition_max_bytes, ..limits });
        let request = self.replicas.with_rack(request, fetcher.version());
        let pending = connection.send_at(fetcher.version(), &request).await?;
        if fetcher.version() < WITH_LEADER_EPOCH {
            for from in want.values_mut() {
                from.leader_epoch = -1;
            }
        }

        let deadline = actor.cluster.deadline() + Duration::from_millis(limits.max_wait_ms.max(0) as u64);
        let (response, span) = pending.response(deadline).await?;
        note_early(actor, &response, span, limits);
        self.note_empty(actor, &response, span, &want);
        let mut polled = Polled::default();
        match fetcher.take(response) {
            Ok(fetched) => {
                note_size(actor, &fetched, limits);
                for part in fetched {
                    self.take(actor, connection, part, span, &want, &mut polled).await?;
                }
                self.fetchers.insert(leader, (held, fetcher));
            }
            Err(error) => {
                if !passes(error) {
                    actor.unexpected(format!("a fetch was answered with error {error}"));
                }
                polled.stale = true;
            }
        }
        Ok(polled)
    }

    /// Returns the next leader in round-robin order, with its partitions. Leaders with unread records take priority.
    fn next_leader(&self, mut leaders: BTreeMap<i32, Wanted>) -> Option<(i32, Wanted)> {
        let ends = &self.ends;
        let is_behind = |want: &Wanted| {
            want.iter().any(|(key, from)| ends.get(key).is_some_and(|end| from.offset < *end))
        };
        if leaders.values().any(is_behind) {
            leaders.retain(|_, want| is_behind(want));
        }
        let next = leaders.range(self.last + 1..).next().or_else(|| leaders.iter().next());
        next.map(|(leader, want)| (*leader, want.clone()))
    }

    /// Records an event if a fetch returned neither records nor errors.
    fn note_empty(&self, actor: &Actor, response: &FetchResponse, span: Span, requested: &Wanted) {
        let mut parts = response.responses.iter().flat_map(|topic| &topic.partitions);
        let is_empty = parts.all(|part| {
            let has_no_records = part.records.as_ref().is_none_or(Bytes::is_empty);
            part.error_code == 0 && part.preferred_read_replica.0 < 0 && has_no_records
        });
        if response.error_code == 0 && is_empty {
            let requested = requested.iter().filter(|(key, _)| actor.can_reach_end(&key.0));
            let positions =
                requested.map(|(key, from)| (self.partitions[key].tp.clone(), from.offset)).collect();
            actor.record(Event::ReadNothing { client: actor.cluster.client(), positions, span });
        }
    }

    async fn take(
        &mut self,
        actor: &mut Actor,
        connection: &Connection,
        part: Fetched,
        span: Span,
        requested: &Wanted,
        polled: &mut Polled,
    ) -> Result<(), CallError> {
        let key = (part.topic.clone(), part.partition);
        let partition = match self.partitions.get_mut(&key) {
            Some(partition) if requested.contains_key(&key) => partition,
            _ => {
                actor.unexpected(format!("a fetch returned {}-{}, which was not requested", key.0, key.1));
                return Ok(());
            }
        };
        let tp = partition.tp.clone();
        let position = partition.position;
        let reader = Reader { client: actor.cluster.client(), pass: partition.pass };
        match part.error {
            0 if part.preferred >= 0 => {
                self.replicas.preferred.insert(key, part.preferred);
            }
            0 => {
                let start = (part.log_start >= 0).then_some(part.log_start);
                if start.is_some() || actor.plan.replication_factor == 1 {
                    actor.saw_bounds(&tp, start, part.high_watermark, span);
                }

                let decoded = decode(actor, &part.records, position, &mut self.partition_bytes_min);
                polled.records += decoded.records.len();
                if let Some(last) = decoded.records.last() {
                    partition.advance_past(last.offset);
                    let hw = part.high_watermark;
                    let records = decoded.records;
                    actor.record(Event::Read { reader, tp: tp.clone(), position, hw, records, span });
                    actor.cluster.worked();
                }

                let after_gap = if actor.plan.is_compacted(&tp.topic) { decoded.next } else { None };
                partition.position = partition.position.max(after_gap.unwrap_or(position));
                if let Some((offset, detail)) = decoded.bad {
                    let offset = offset.max(partition.position);
                    actor.record(Event::BadBytes { reader, tp: tp.clone(), offset, detail, span });
                    self.pass_corrupt(actor, &tp, offset, polled);
                }
            }
            OFFSET_OUT_OF_RANGE => {
                let without_epoch_at = (requested[&key].leader_epoch < 0).then(|| connection.broker());
                actor.record(Event::OutOfRange { reader, tp: tp.clone(), position, without_epoch_at, span });
                let end = if self.all || actor.cluster.rng().chance(0.8) { EARLIEST } else { LATEST };
                if let Some(offset) = list_offset(actor, connection, &tp, end).await? {
                    self.seek(actor, &tp, offset);
                }
            }
            CORRUPT_MESSAGE => {
                actor.record(Event::Corrupt { reader, tp: tp.clone(), offset: position, span });
                self.pass_corrupt(actor, &tp, position, polled);
            }
            error if passes(error) => polled.stale = true,
            error => {
                actor.unexpected(format!("a fetch of {tp} was answered with error {error}"));
                polled.stale = true;
            }
        }
        Ok(())
    }

    /// Skips a corrupt record. In a cluster it first asks again, as clients do, since another replica may have the record.
    fn pass_corrupt(&mut self, actor: &mut Actor, tp: &TopicPartition, offset: i64, polled: &mut Polled) {
        if let Some(partition) = self.partitions.get_mut(&(tp.topic.to_string(), tp.partition)) {
            if actor.plan.replication_factor > 1 && partition.awaits_repair(clock::now()) {
                polled.stale = true;
            } else {
                partition.skip(offset, actor.new_pass());
            }
        }
    }
}

/// Decodes batches, or messages for an old client. An old client doubles `partition_bytes_min` if it got only part of a message.
fn decode(actor: &Actor, bytes: &Bytes, position: i64, partition_bytes_min: &mut i32) -> Decoded {
    let Some(release) = actor.cluster.release() else { return decode_batches(bytes, position) };
    let decoded = decode_messages(bytes, release);
    if decoded.next.is_none() && !bytes.is_empty() {
        *partition_bytes_min = (*partition_bytes_min).max(32).saturating_mul(2);
    }
    decoded
}

/// Records a response with records of a tiered topic that exceeds its limit by more than one batch (KIP-74).
fn note_size(actor: &Actor, fetched: &[Fetched], limits: FetchLimits) {
    // A batch begins with its offset and the length of the rest.
    let first_len =
        |part: &Fetched| Some(12 + u64::from(u32::from_be_bytes(*part.records.get(8..)?.first_chunk()?)));
    let bytes = fetched.iter().map(|part| part.records.len() as u64).sum::<u64>();
    let limit = limits.max_bytes as u64;
    let is_over = bytes > limit + fetched.iter().filter_map(first_len).max().unwrap_or_default();
    if is_over
        && actor.cluster.release().is_none()
        && fetched.iter().any(|part| actor.plan.is_tiered(&part.topic))
    {
        let what = format!("the response to a Fetch of client {}", actor.cluster.client());
        actor.record(Event::TooLarge { what, bytes, limit, at: actor.history().now() });
    }
}

/// Records that a fetch returned empty before its waiting time had passed.
fn note_early(actor: &Actor, response: &FetchResponse, span: Span, limits: FetchLimits) {
    let wait = Duration::from_millis(limits.max_wait_ms.max(0) as u64);
    let is_empty = response.error_code == 0 && response.responses.is_empty();
    if is_empty && limits.min_bytes > 0 && span.done - span.sent < wait.mul_f64(WAITED_AT_LEAST) {
        actor.record(Event::Early { client: actor.cluster.client(), wait, span });
    }
}

/// Looks up an offset by timestamp, or an end of the partition. `None` if there is none, or the broker is not
/// available.
pub async fn list_offset(
    actor: &mut Actor,
    connection: &Connection,
    tp: &TopicPartition,
    timestamp: i64,
) -> Result<Option<i64>, CallError> {
    let Some((offset, time, span)) = ask_offset(actor, connection, tp, timestamp).await? else {
        return Ok(None);
    };
    let found = (offset >= 0).then_some((offset, time));
    let requested = match timestamp {
        MAX_TIMESTAMP => Some(RequestedTime::Largest),
        time => (time >= 0).then_some(RequestedTime::Since(time)),
    };
    match (timestamp, requested) {
        (_, Some(requested)) => actor.record(Event::TimeFound { tp: tp.clone(), requested, found, span }),
        (LATEST, _) => actor.saw_bounds(tp, None, offset, span),
        _ => actor.record(Event::Start { tp: tp.clone(), start: offset, deleted: false, span }),
    }
    Ok((offset >= 0).then_some(offset))
}

/// The offset and timestamp that a broker answers with.
async fn ask_offset(
    actor: &mut Actor,
    connection: &Connection,
    tp: &TopicPartition,
    timestamp: i64,
) -> Result<Option<(i64, i64, Span)>, CallError> {
    let mut request = requests::list_offset(tp, timestamp);
    request.topics[0].partitions[0].current_leader_epoch =
        actor.cluster.leader_epoch(&tp.topic, tp.partition);

    // Version 0 returns no timestamps.
    let floor = if timestamp == MAX_TIMESTAMP { 7 } else { i16::from(timestamp >= 0) };
    let (response, span) = actor.cluster.call(connection, floor, |_| request).await?;
    let responses: Vec<_> = response.topics.iter().flat_map(|topic| &topic.partitions).collect();
    let [reply] = responses[..] else {
        actor.unexpected(format!("ListOffsets of {tp} returned results for {} partitions", responses.len()));
        return Ok(None);
    };
    match reply.error_code {
        0 => return Ok(Some((reply.offset, reply.timestamp, span))),
        error if passes(error) => {}
        CORRUPT_MESSAGE => actor.record(Event::TimeCorrupt { tp: tp.clone(), span }),
        error => {
            actor.unexpected(format!("ListOffsets of {tp} at {timestamp} was answered with error {error}"));
        }
    }
    Ok(None)
}

/// Looks up the end offset of an epoch, or of the largest earlier one.
pub async fn epoch_end(
    actor: &mut Actor,
    connection: &Connection,
    tp: &TopicPartition,
    epoch: i32,
) -> Result<(), CallError> {
    let current = actor.cluster.leader_epoch(&tp.topic, tp.partition);
    let request = requests::epoch_end(tp, current, epoch);
    let (response, span) = actor.cluster.call(connection, 2, |_| request).await?;
    for reply in response.topics.iter().flat_map(|topic| &topic.partitions) {
        match reply.error_code {
            0 => {
                let found = (reply.end_offset >= 0).then_some((reply.leader_epoch, reply.end_offset));
                actor.record(Event::EpochEnd { tp: tp.clone(), current, requested: epoch, found, span });
            }
            error if passes(error) => {}
            error => {
                actor.unexpected(format!("OffsetForLeaderEpoch of {tp} was answered with error {error}"));
            }
        }
    }
    Ok(())
}

/// The latest offset of a partition. Retries until it succeeds.
pub async fn latest(actor: &mut Actor, tp: &TopicPartition) -> i64 {
    end_of(actor, tp, LATEST).await
}

/// Waits until the partition's leader knows the newly created topic. A lagging broker still has the deleted topic with this name,
/// and returns its offsets. Returns false if the wait takes longer than `within`.
pub async fn wait_until_new(actor: &mut Actor, tp: &TopicPartition, within: Duration) -> bool {
    let deadline = clock::now() + within;
    loop {
        actor.cluster.forget(&tp.topic);
        let (connection, _) = actor.cluster.leader(&tp.topic, tp.partition).await;
        match ask_offset(actor, &connection, tp, LATEST).await {
            Ok(Some((0, ..))) => return true,
            Ok(Some(_)) if clock::now() > deadline => return false,
            _ => actor.cluster.pause().await,
        }
    }
}

/// The earliest offset of a partition. Retries until it succeeds.
pub async fn earliest(actor: &mut Actor, tp: &TopicPartition) -> i64 {
    end_of(actor, tp, EARLIEST).await
}

async fn end_of(actor: &mut Actor, tp: &TopicPartition, which: i64) -> i64 {
    loop {
        let (connection, _) = actor.cluster.leader(&tp.topic, tp.partition).await;
        if let Ok(Some(offset)) = list_offset(actor, &connection, tp, which).await {
            return offset;
        }
        actor.cluster.forget(&tp.topic);
        actor.cluster.pause().await;
    }
}

/// A size that even the slowest network transfers within the request timeout.
pub const TRANSFERRED_IN_TIME: i32 = 1 << 20;

/// Reads until all partitions have reached `ends`, at most `max_bytes` at once, or one batch. Retries after all errors.
pub async fn read_to(
    actor: &mut Actor,
    reading: &mut Reading,
    ends: &BTreeMap<(String, i32), i64>,
    max_bytes: i32,
) {
    let limits = FetchLimits { max_wait_ms: 500, min_bytes: 1, max_bytes, partition_max_bytes: max_bytes };
    reading.reconnected();
    reading.ends.clone_from(ends);
    while let Some(behind) = behind(reading, ends) {
        actor.cluster.leader(&behind.topic, behind.partition).await;
        for (topic, _) in reading.partitions.keys() {
            if actor.cluster.topic(topic).is_none() {
                // Errors show at the next use of the topic.
                let _ = actor.cluster.refresh(topic, NO_AUTO_CREATE).await;
            }
        }
        while self::behind(reading, ends).is_some() {
            let is_current = matches!(reading.poll(actor, limits).await, Ok(Polled { stale: false, .. }));
            if !is_current {
                for (topic, _) in reading.partitions.keys() {
                    actor.cluster.forget(topic);
                }
                reading.reconnected();
                actor.cluster.pause().await;
                break;
            }
        }
    }
    reading.ends.clear();
}

fn behind(reading: &Reading, ends: &BTreeMap<(String, i32), i64>) -> Option<TopicPartition> {
    let mut partitions = reading.partitions.iter();
    let behind =
        partitions.find(|(key, partition)| ends.get(*key).is_some_and(|end| partition.position < *end));
    behind.map(|(_, partition)| partition.tp.clone())
}
