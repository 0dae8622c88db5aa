//! A client that gives itself small quotas, and then sends each request as soon as the last is answered.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::FetchRequest;
use uuid::Uuid;

use super::questions::unique_content;
use super::realm::{Realm, THROTTLED_USER};
use super::{changes, held};
use crate::check::{AccessEvent, History, Quota, Rule, Span};
use crate::client::sasl::{Framing, Mechanism};
use crate::client::{
    ACKS_ALL, BatchSpec, Cluster, Connection, FetchFrom, FetchLimits, Fetcher, ProduceResult, decode_batches,
    encode_batch, produce_request,
};
use crate::workload::actor::Actor;
use crate::workload::errors::{NOT_LEADER, TOPIC_ALREADY_EXISTS};
use crate::workload::requests::{self, TIMEOUT_MS};

pub const TOPIC: &str = "throttled";
/// The topic that is created and deleted.
const SHORT_LIVED: &str = "throttled-briefly";
/// How long the client produces, or changes topics.
const SENDS_FOR: Duration = Duration::from_secs(7);
/// Fetch limits far above the burst of any quota.
const APPETITE: FetchLimits =
    FetchLimits { max_wait_ms: 300, min_bytes: 1, max_bytes: 1 << 20, partition_max_bytes: 1 << 20 };
/// The first Fetch version that distinguishes a storage error from a leader change.
const STORAGE_ERRORS: i16 = 6;
/// The limit on consecutive empty responses. Only the first Fetch of a connection may be empty because of a quota.
const EMPTY_FETCHES_MAX: u32 = 4;

/// One connection of the throttled user, and how much of a quota it has used. Dropping it records the usage.
struct Meter<'a> {
    realm: &'a Realm,
    cluster: Cluster,
    connection: Arc<Connection>,
    quota: Quota,
    began: Duration,
    /// The usage without the last request. A request is answered before its throttle time, so the last one does not count.
    before_last: u64,
    last: u64,
    answered: Duration,
}

/// Runs until the faults end, and then reads back what it has written.
pub async fn run(actor: &mut Actor, realm: &Realm) {
    while actor.goes_on().await {
        let _ = round(actor, realm).await;
        actor.think().await;
    }
}

async fn round(actor: &mut Actor, realm: &Realm) -> Option<()> {
    let rng = actor.cluster.rng().clone();
    // The quotas are set through the leader, since a broker has applied each quota that it acknowledges.
    let (leader, id) = actor.cluster.leader(TOPIC, 0).await;
    actor.cluster.forget(TOPIC);
    if rng.chance(0.3) {
        held::lift_during_pause(realm, &mut actor.cluster, &leader, id).await?;
    }

    let bytes_per_s = rng.range(2_000..12_000);
    let changes_topics = rng.chance(0.25);
    let mut rates = vec![(Quota::Requests, rng.chance(0.25).then(|| rng.range(1..100)))];
    if changes_topics {
        rates.push((Quota::Mutations, Some(rng.range(300..900))));
    } else {
        rates.extend([Quota::Produce, Quota::Fetch].map(|quota| (quota, Some(bytes_per_s * 1_000))));
    }
    for (quota, rate) in rates {
        let is_made = changes::make(realm, &mut actor.cluster, &leader, Rule::Quota(quota), rate).await;
        if !is_made {
            return None;
        }
    }

    let quota = if changes_topics { Quota::Mutations } else { Quota::Produce };
    let meter = Meter::open(&actor.cluster, realm, leader.broker(), quota).await?;
    if changes_topics {
        return meter.change_topics(actor).await;
    }

    let mut written = meter.produce(actor, id, bytes_per_s as usize / 2).await?;
    let _op = actor.begin("read to the end under a quota");
    while !written.is_empty() {
        let (leader, id) = actor.cluster.leader(TOPIC, 0).await;
        actor.cluster.forget(TOPIC);
        if let Some(meter) = Meter::open(&actor.cluster, realm, leader.broker(), Quota::Fetch).await {
            meter.read(id, &mut written).await;
        }
        actor.cluster.pause().await;
    }
    Some(())
}

impl<'a> Meter<'a> {
    async fn open(own: &Cluster, realm: &'a Realm, broker: usize, quota: Quota) -> Option<Self> {
        // Throttling delays the responses on purpose, so this connection's events are kept out of the history.
        let login = realm.login(THROTTLED_USER, Mechanism::Plain, Framing::Requests(2));
        let mut cluster = own.logged_in_as(login, History::new());
        let connection = cluster.connect(own.bootstrap()[broker]).await.ok()?;
        let began = realm.history.now();
        Some(Self { realm, cluster, connection, quota, began, before_last: 0, last: 0, answered: began })
    }

    fn count(&mut self, amount: usize) {
        self.before_last += std::mem::replace(&mut self.last, amount as u64);
        self.answered = self.realm.history.now();
    }

    fn goes_on(&self, actor: &Actor) -> bool {
        actor.is_active() && self.realm.history.now() < self.began + SENDS_FOR
    }

    /// Produces batches. Returns the written offsets, if any.
    async fn produce(mut self, actor: &Actor, id: Uuid, padding: usize) -> Option<Range<i64>> {
        let mut written: Option<Range<i64>> = None;
        while self.goes_on(actor) {
            let record = BatchSpec::single(unique_content(self.cluster.client(), &self.realm.history));
            let batch = encode_batch(&BatchSpec { padding, ..record });
            let request = |version| {
                produce_request(version, ACKS_ALL, TIMEOUT_MS, (TOPIC, id), vec![(0, batch.clone())])
            };
            let Ok((response, _)) = self.cluster.call(&self.connection, 3, request).await else { break };
            let [ProduceResult { error: 0, base_offset, .. }] = ProduceResult::all(&response)[..] else {
                break;
            };
            self.count(batch.len());
            written = Some(written.map_or(base_offset, |offsets| offsets.start)..base_offset + 1);
        }
        written
    }

    /// Reads records and removes their offsets from `unread`, or clears it if the records were lost. Returns early if the read
    /// must continue on another connection.
    async fn read(mut self, topic_id: Uuid, unread: &mut Range<i64>) -> Option<()> {
        let version = self.cluster.version::<FetchRequest>(&self.connection, STORAGE_ERRORS).ok()?;
        let mut fetcher = Fetcher::new(version, self.cluster.rng().chance(0.5));
        let mut empty = 0;
        while unread.start < unread.end && empty < EMPTY_FETCHES_MAX {
            let from = FetchFrom { topic_id, offset: unread.start, leader_epoch: -1 };
            let request = fetcher.request(&BTreeMap::from([((TOPIC.to_owned(), 0), from)]), APPETITE);
            let (response, _) = self.cluster.call_at(&self.connection, version, &request).await.ok()?;
            let part = fetcher.take(response).ok()?.pop();
            self.count(part.as_ref().map_or(0, |part| part.records.len()));
            match part {
                Some(part) if part.error == NOT_LEADER => return None,
                Some(part) if part.error != 0 || part.high_watermark <= unread.start => break,
                Some(part) if !part.records.is_empty() => {
                    let next = decode_batches(&part.records, unread.start).next;
                    let Some(next) = next.filter(|next| *next > unread.start) else {
                        empty += 1;
                        continue;
                    };
                    // The remaining records may be lost, and a fetch session would then not return the partition again.
                    *unread = next..unread.end.min(part.high_watermark);
                    empty = 0;
                }
                _ => empty += 1,
            }
        }
        if empty == EMPTY_FETCHES_MAX {
            let client = self.cluster.client();
            let broker = self.connection.broker();
            let topic = TOPIC.to_owned();
            let starved = AccessEvent::Starved { client, broker, topic, fetches: empty, at: self.answered };
            self.realm.record(starved);
        }
        unread.start = unread.end;
        Some(())
    }

    /// Creates and deletes a partition in turn.
    async fn change_topics(mut self, actor: &mut Actor) -> Option<()> {
        let mut exists = false;
        while self.goes_on(actor) {
            let error = if exists {
                let request = |version| requests::delete(version, &[SHORT_LIVED]);
                self.cluster.error_of(&self.connection, 1, request).await?
            } else {
                let request = |_| requests::create(requests::topic(SHORT_LIVED, 1));
                self.cluster.error_of(&self.connection, 4, request).await?
            };
            exists ^= matches!(error, 0 | TOPIC_ALREADY_EXISTS);
            match error {
                0 => self.count(1),
                _ => actor.think().await,
            }
        }
        Some(())
    }
}

impl Drop for Meter<'_> {
    fn drop(&mut self) {
        let client = self.cluster.client();
        let broker = self.connection.broker();
        let quota = self.quota;
        let amount = self.before_last;
        let burst = Duration::from_secs(self.realm.plan.quota_windows);
        let span = Span { sent: self.began, done: self.answered };
        self.realm.record(AccessEvent::Used { client, broker, quota, amount, burst, span });
    }
}
