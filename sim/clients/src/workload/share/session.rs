//! A share session: the ShareFetch and ShareAcknowledge requests of one member to one broker.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::share_acknowledge_request::{self, AcknowledgePartition, AcknowledgeTopic};
use kafka_protocol::messages::share_fetch_request::{self, FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::messages::{ShareAcknowledgeRequest, ShareFetchRequest};
use kafka_protocol::protocol::Request;
use uuid::Uuid;

use super::acks::Acks;
use super::group::Group;
use crate::check::{AckType, Delivery, ShareCall, ShareEvent, Span, TopicPartition, TxnEvent};
use crate::client::{Connection, ack_batches, decode_shared};
use crate::workload::actor::Actor;
use crate::workload::errors::CORRUPT_MESSAGE;
use crate::workload::share_plan::SharePlan;

/// The epochs of the requests that open and close a session.
const OPENS: i32 = 0;
const CLOSES: i32 = -1;
/// The first version with renewals and `record_limit`.
const WITH_MODES: i16 = 2;
/// An upper bound for valid offsets. No simulated partition has this many records.
const ACQUIRED_MAX: i64 = 1 << 20;
/// The acceptable errors for a whole request, and for a partition. The latter allow for a reset or deletion of the leader's
/// state.
const OF_SESSION: [ResponseError; 3] =
    [ShareSessionNotFound, InvalidShareSessionEpoch, ShareSessionLimitReached];
const OF_PARTITION: [ResponseError; 4] =
    [InvalidRecordState, FencedStateEpoch, GroupIdNotFound, CorruptMessage];

/// The acknowledgements in one request, with their numbers in the history.
type Sent = BTreeMap<TopicPartition, (u64, Vec<(i64, AckType)>)>;

/// The offsets that one response has acquired, by partition.
pub type Acquired = Vec<(TopicPartition, RangeInclusive<i64>)>;

pub struct Session {
    pub connection: Arc<Connection>,
    number: u64,
    epoch: i32,
    partitions: BTreeSet<TopicPartition>,
    acks: BTreeMap<TopicPartition, Acks>,
}

impl Session {
    /// Creates a session, which its first fetch opens.
    pub fn new(actor: &Actor, connection: Arc<Connection>) -> Self {
        let number = actor.history().next_id();
        Self { connection, number, epoch: OPENS, partitions: BTreeSet::new(), acks: BTreeMap::new() }
    }

    /// Fetches from these partitions, and sends the acknowledgements that are due. `None` if the session has ended.
    pub async fn fetch(
        &mut self,
        actor: &mut Actor,
        group: &Group,
        plan: &SharePlan,
        wanted: BTreeSet<TopicPartition>,
    ) -> Option<Acquired> {
        let mut sent = self.take_due(actor, group);
        let request = self.fetch_request(group, plan, &wanted, &sent);
        self.partitions = wanted;
        let is_limited = request.share_acquire_mode == 1 || request.is_renew_ack;
        let (floor, most) = if is_limited { (WITH_MODES, request.max_records.into()) } else { (0, i64::MAX) };
        let (response, span) = actor.cluster.call(&self.connection, floor, |_| request).await.ok()?;
        let ranges = response
            .responses
            .iter()
            .flat_map(|response| &response.partitions)
            .flat_map(|partition| &partition.acquired_records);
        if ranges.map(|range| range.last_offset + 1 - range.first_offset).sum::<i64>() > most {
            actor.unexpected(format!("a ShareFetch has acquired more than its limit of {most} records"));
        }

        let call = self.answered(actor, group, ShareFetchRequest::KEY, response.error_code, span)?;
        let mut acquired = vec![];
        let mut quiet = self.partitions.clone();
        for topic in response.responses {
            for part in topic.partitions {
                let tp = group.partition(topic.topic_id, part.partition_index);
                let Some(tp) = tp.filter(|tp| quiet.remove(tp) || sent.contains_key(tp)) else {
                    actor.unexpected(format!(
                        "a ShareFetch returned a partition that was not requested: {part:?}"
                    ));
                    continue;
                };
                if let Some((ack, _)) = sent.remove(&tp) {
                    let error = part.acknowledge_error_code;
                    note_error(actor, group, ShareFetchRequest::KEY, error, &tp);
                    group.record(actor, &tp, ShareEvent::AckDone { ack, error, call });
                }
                if let Some(offsets) = self.take(actor, group, plan, &tp, part, call) {
                    acquired.push((tp, offsets));
                }
            }
        }

        // An incremental response omits the partitions without changes.
        for tp in quiet {
            group.record(actor, &tp, ShareEvent::Fetched { call, deliveries: vec![], lock: Duration::ZERO });
        }

        let lock_ms = response.acquisition_lock_timeout_ms;
        if !acquired.is_empty() && lock_ms as u64 != plan.group.lock_ms {
            actor.unexpected(format!(
                "the lock duration is set to {} ms, but reported as {lock_ms} ms",
                plan.group.lock_ms
            ));
        }
        expect_none_left(actor, &sent);
        Some(acquired)
    }

    fn fetch_request(
        &self,
        group: &Group,
        plan: &SharePlan,
        wanted: &BTreeSet<TopicPartition>,
        sent: &Sent,
    ) -> ShareFetchRequest {
        let named: BTreeSet<_> = wanted.difference(&self.partitions).chain(sent.keys()).collect();
        let batch = |(offsets, types): (RangeInclusive<i64>, Vec<i8>)| {
            share_fetch_request::AcknowledgementBatch::default()
                .with_first_offset(*offsets.start())
                .with_last_offset(*offsets.end())
                .with_acknowledge_types(types)
        };
        let partition = |tp: &TopicPartition| {
            let batches = sent.get(tp).into_iter().flat_map(|(_, types)| ack_batches(types)).map(batch);
            FetchPartition::default()
                .with_partition_index(tp.partition)
                .with_acknowledgement_batches(batches.collect())
        };
        let topics = by_topic(group, named.into_iter(), partition)
            .map(|(id, partitions)| FetchTopic::default().with_topic_id(id).with_partitions(partitions));

        // A partition that is listed only for its acknowledgements would be added to the session, so it is also listed as
        // forgotten.
        let unwanted: BTreeSet<_> =
            self.partitions.iter().chain(sent.keys()).filter(|tp| !wanted.contains(*tp)).collect();
        let forgotten = by_topic(group, unwanted.into_iter(), |tp| tp.partition)
            .map(|(id, partitions)| ForgottenTopic::default().with_topic_id(id).with_partitions(partitions));
        let unless_renewing = |limit: i32| if renews(sent) { 0 } else { limit };
        ShareFetchRequest::default()
            .with_group_id(Some(group.id()))
            .with_member_id(Some(group.member_id.clone()))
            .with_share_session_epoch(self.epoch)
            .with_is_renew_ack(renews(sent))
            .with_share_acquire_mode(self.number.is_multiple_of(3).into())
            .with_max_wait_ms(unless_renewing(plan.max_wait_ms))
            .with_min_bytes(unless_renewing(1))
            .with_max_bytes(unless_renewing(plan.max_bytes))
            .with_max_records(unless_renewing(plan.max_records))
            .with_batch_size(plan.max_records)
            .with_topics(topics.collect())
            .with_forgotten_topics_data(forgotten.collect())
    }

    /// Records what a response has for one partition, and decides about its records. Returns the first and last acquired offset.
    fn take(
        &mut self,
        actor: &mut Actor,
        group: &Group,
        plan: &SharePlan,
        tp: &TopicPartition,
        part: PartitionData,
        call: ShareCall,
    ) -> Option<RangeInclusive<i64>> {
        let client = call.client;
        let at = call.span.done;
        let mut batches = decode_shared(part.records.unwrap_or_default());
        let corrupt = (part.error_code == CORRUPT_MESSAGE).then(|| "CORRUPT_MESSAGE".to_owned());
        if let Some(detail) = batches.bad.clone().or(corrupt) {
            let has_bad_bytes = batches.bad.is_some();
            group.record(actor, tp, ShareEvent::Unreadable { client, detail, has_bad_bytes, at });
        }
        if part.error_code != 0 {
            note_error(actor, group, ShareFetchRequest::KEY, part.error_code, tp);
            return None;
        }

        let mut deliveries = vec![];
        for range in part.acquired_records {
            let offsets = range.first_offset..=range.last_offset;
            let count = range.delivery_count;
            let is_valid = 0 <= range.first_offset && range.last_offset < ACQUIRED_MAX && !offsets.is_empty();
            if !is_valid || !(1..=plan.group.delivery_limit).contains(&count) {
                actor.unexpected(format!("{tp}: a ShareFetch acquired the invalid range {range:?}"));
                continue;
            }
            let delivery = |offset| Delivery { offset, count, epoch: batches.epochs.get(&offset).copied() };
            deliveries.extend(offsets.map(delivery));
        }
        batches
            .of_transactions
            .retain(|record| deliveries.iter().any(|delivery| delivery.offset == record.offset));
        if plan.group.read_committed && !batches.of_transactions.is_empty() {
            let records = batches.of_transactions;
            actor.record_txn(TxnEvent::Acquired { client, tp: tp.clone(), records, at });
        }

        let acks = self.acks.entry(tp.clone()).or_default();
        acks.decide(actor.cluster.rng(), plan, &deliveries, batches.bad.is_none(), at);
        let offsets =
            deliveries.first().zip(deliveries.last()).map(|(first, last)| first.offset..=last.offset);
        let lock = Duration::from_millis(plan.group.lock_ms);
        group.record(actor, tp, ShareEvent::Fetched { call, deliveries, lock });
        offsets
    }

    /// Sends the acknowledgements that are due, if there are any. `None` if the session has ended.
    pub async fn acknowledge(&mut self, actor: &mut Actor, group: &Group) -> Option<()> {
        let sent = self.take_due(actor, group);
        if sent.is_empty() {
            return Some(());
        }
        self.send_acks(actor, group, sent).await
    }

    /// Sends the acknowledgements that are due. The broker releases the other records.
    pub async fn close(mut self, actor: &mut Actor, group: &Group) {
        if self.epoch != OPENS && self.connection.is_open() {
            self.epoch = CLOSES;
            let sent = self.take_due(actor, group);
            self.send_acks(actor, group, sent).await;
        }
    }

    async fn send_acks(&mut self, actor: &mut Actor, group: &Group, mut sent: Sent) -> Option<()> {
        let batch = |(offsets, types): (RangeInclusive<i64>, Vec<i8>)| {
            share_acknowledge_request::AcknowledgementBatch::default()
                .with_first_offset(*offsets.start())
                .with_last_offset(*offsets.end())
                .with_acknowledge_types(types)
        };
        let partition = |tp: &TopicPartition| {
            AcknowledgePartition::default()
                .with_partition_index(tp.partition)
                .with_acknowledgement_batches(ack_batches(&sent[tp].1).map(batch).collect())
        };
        let topics = by_topic(group, sent.keys(), partition).map(|(id, partitions)| {
            AcknowledgeTopic::default().with_topic_id(id).with_partitions(partitions)
        });
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(group.id()))
            .with_member_id(Some(group.member_id.clone()))
            .with_share_session_epoch(self.epoch)
            .with_is_renew_ack(renews(&sent))
            .with_topics(topics.collect());
        let floor = if request.is_renew_ack { WITH_MODES } else { 0 };
        let (response, span) = actor.cluster.call(&self.connection, floor, |_| request).await.ok()?;
        let call = self.answered(actor, group, ShareAcknowledgeRequest::KEY, response.error_code, span)?;
        for topic in &response.responses {
            for part in &topic.partitions {
                let tp = group.partition(topic.topic_id, part.partition_index);
                if let Some((tp, (ack, _))) = tp.and_then(|tp| sent.remove_entry(&tp)) {
                    note_error(actor, group, ShareAcknowledgeRequest::KEY, part.error_code, &tp);
                    group.record(actor, &tp, ShareEvent::AckDone { ack, error: part.error_code, call });
                }
            }
        }
        expect_none_left(actor, &sent);
        Some(())
    }

    /// Records the acknowledgements that are due as sent, and returns them.
    fn take_due(&mut self, actor: &Actor, group: &Group) -> Sent {
        let session = self.number;
        let at = actor.history().now();
        let mut sent = Sent::new();
        for (tp, acks) in &mut self.acks {
            let types = acks.take_due(at, Duration::from_millis(group.plan.lock_ms));
            if !types.is_empty() {
                let ack = actor.history().next_id();
                group.record(actor, tp, ShareEvent::AckSent { ack, session, types: types.clone(), at });
                sent.insert(tp.clone(), (ack, types));
            }
        }
        sent
    }

    /// Handles the top-level error code of a response to the API with this key. Returns `None` if the error ends the session.
    fn answered(
        &mut self,
        actor: &Actor,
        group: &Group,
        key: i16,
        error: i16,
        span: Span,
    ) -> Option<ShareCall> {
        group.check(actor, key, error, &OF_SESSION);
        self.epoch += 1;
        let client = actor.cluster.client();
        let broker = self.connection.broker();
        (error == 0).then_some(ShareCall { client, session: self.number, broker, span })
    }
}

/// Handles a partition's error code in a response to the API with this key. Discards the metadata, since the leader may have
/// changed.
fn note_error(actor: &mut Actor, group: &Group, key: i16, error: i16, tp: &TopicPartition) {
    group.check(actor, key, error, &OF_PARTITION);
    if error != 0 && error != InvalidRecordState.code() {
        actor.cluster.forget(&tp.topic);
    }
}

fn renews(sent: &Sent) -> bool {
    sent.values().flat_map(|(_, types)| types).any(|(_, kind)| *kind == AckType::Renew)
}

fn expect_none_left(actor: &Actor, sent: &Sent) {
    if let Some(tp) = sent.keys().next() {
        actor.unexpected(format!("a response lacks the outcome of the acknowledgements for {tp}"));
    }
}

/// The entry of each partition, by the ids of the topics.
fn by_topic<'a, T>(
    group: &Group,
    partitions: impl Iterator<Item = &'a TopicPartition>,
    entry: impl Fn(&TopicPartition) -> T,
) -> std::collections::btree_map::IntoIter<Uuid, Vec<T>> {
    let mut topics: BTreeMap<Uuid, Vec<T>> = BTreeMap::new();
    for tp in partitions {
        topics.entry(group.topic_id(tp)).or_default().push(entry(tp));
    }
    topics.into_iter()
}
