//! Invariants of a Fetch and its session, which debug builds check.

use kafka_protocol::messages::FetchRequest;
use norn_core::{
    acl::{Operation, Resource},
    replica::fetch_responds_at_once,
};
use norn_protocol::{fetch::Part, types::NodeId};

use super::{
    ActiveSession, FINAL_EPOCH, Limits,
    collect::{Collector, reported_state},
    read::{copied_bytes, record_bytes},
    sessions::FetchSessions,
    subscription::{PartitionKey, Subscription, Subscriptions},
};
use crate::api::{Access, Client, READ_COMMITTED};

/// Sessions with more partitions are not checked.
const SLOTS_MAX: usize = 16;
/// An upper bound on the size of the end marker of a compacted log. The marker is added regardless of size limits.
const END_MARKER_BYTES: u64 = 100;

/// Checks which sessions a request has opened and closed.
pub(super) fn check_sessions(
    table: &FetchSessions,
    client: &Client,
    request: &FetchRequest,
    active: &ActiveSession,
) {
    assert_eq!(
        active.lease.is_some(),
        active.id != 0,
        "a response must have a session id if and only if the session is kept"
    );
    if request.session_epoch == FINAL_EPOCH {
        assert_eq!(active.id, 0, "a request with the final epoch must leave no session");
    }
    if ![0, active.id].contains(&request.session_id) {
        assert!(
            !table.contains(client, request.session_id),
            "a session that the request does not continue must be closed"
        );
    }
    if active.id != 0 && !active.incremental {
        let is_counted = client.fetch_sessions.lock().contains(&active.id);
        assert!(is_counted, "a new session must count towards its connection's session limit");
    }
}

/// Checks that a session agrees with its latest request.
pub(super) fn check_request(subscriptions: &Subscriptions, request: &FetchRequest) {
    if subscriptions.len() > SLOTS_MAX {
        return;
    }
    for (slot, Subscription { key, request: kept, .. }) in subscriptions.slots() {
        let is_named = |name: &str, id| key.id.0 == id && key.name.as_deref().is_none_or(|own| own == name);
        let topics = request.topics.iter().filter(|topic| is_named(topic.topic.as_str(), topic.topic_id));
        let requested =
            topics.flat_map(|topic| &topic.partitions).rfind(|requested| requested.partition == key.index);
        if let Some(requested) = requested {
            assert_eq!(
                (kept.offset.0, kept.leader_epoch.0, kept.max_bytes),
                (
                    requested.fetch_offset,
                    requested.current_leader_epoch,
                    requested.partition_max_bytes.max(0) as u64
                ),
                "a session must store the client's latest fetch position"
            );
            assert!(
                subscriptions.pending.contains(slot),
                "a partition named in the request must be scheduled for a read"
            );
        } else {
            let is_forgotten = request.forgotten_topics_data.iter().any(|topic| {
                is_named(topic.topic.as_str(), topic.topic_id) && topic.partitions.contains(&key.index)
            });
            assert!(!is_forgotten, "a forgotten partition must be removed from the session");
        }
        let reads_committed = request.isolation_level == READ_COMMITTED;
        assert_eq!(
            kept.reads_committed, reads_committed,
            "the request's isolation level must apply to the whole session"
        );
    }
}

/// Checks a response and its session after a round of reads. `had_records` says whether earlier rounds had found any.
pub(super) fn check_round(
    collector: &Collector,
    active: &ActiveSession,
    limits: Limits,
    had_records: bool,
    is_ready: bool,
) {
    let session = active.session.lock();
    let subscriptions = &session.subscriptions;
    if subscriptions.len() > SLOTS_MAX {
        return;
    }

    check_sums(collector);
    check_grants(subscriptions, &active.access);
    check_slots(collector, subscriptions);
    if active.incremental {
        check_changes(collector, subscriptions);
    }
    // Old clients' limits apply to the converted messages.
    if !limits.batch_of_each {
        check_limits(collector, subscriptions, limits);
    }
    if !is_ready {
        check_wait(collector, subscriptions, limits);
    } else if !had_records {
        check_early_end(collector, subscriptions, limits);
    }
}

fn check_sums(collector: &Collector) {
    let reads = || collector.partitions.values().map(|(_, read)| read);
    let bytes: u64 = reads().map(record_bytes).sum();
    let copied: u64 = reads().map(copied_bytes).sum();
    let failed = reads().filter(|read| read.error.is_some()).count();
    assert_eq!(
        (collector.bytes, collector.copied, collector.failed),
        (bytes, copied, failed),
        "the totals of a response must equal the sums over its partitions"
    );
}

fn check_grants(subscriptions: &Subscriptions, access: &Access) {
    let granted = subscriptions.slots().values().filter(|subscription| subscription.is_granted);
    for name in granted.filter_map(Subscription::topic_name) {
        // The rules may have changed during the round. The next round follows the new ones.
        assert!(
            access.permits(Operation::Read, Resource::topic(name)) || subscriptions.rules != access.rules(),
            "a session may cache only permissions that the current ACLs grant"
        );
    }
}

/// Checks that no partition is skipped, or starved by the others.
fn check_slots(collector: &Collector, subscriptions: &Subscriptions) {
    let read_of = |slot: u32| collector.partitions.get(&slot).map(|(_, read)| read);
    for (slot, subscription) in subscriptions.slots() {
        let read = read_of(*slot);
        let has_records = read.is_some_and(|read| record_bytes(read) > 0);
        let is_collected = subscriptions.collected.contains_key(slot);
        assert_eq!(is_collected, has_records, "exactly the partitions with records count towards min_bytes");

        if let Some(known) = read.map(reported_state).or(subscription.reported) {
            let request = subscription.request;
            let end = if request.reads_committed { known.last_stable } else { known.high_watermark };
            if known.error.is_none() && !has_records && request.offset < end {
                assert!(
                    subscriptions.pending.contains(slot),
                    "a partition with unsent records must be read again"
                );
            }
        }
        if collector.has_waited && subscription.partition.is_err() {
            let PartitionKey { name, id, index } = &subscription.key;
            let is_open = subscriptions.table.resolve(name.as_deref(), *id, *index).is_ok();
            assert!(!is_open, "a waiting Fetch must notice that a partition has been opened");
        }
    }

    if collector.bytes > 0 {
        let last = subscriptions.cursor.checked_sub(1).and_then(read_of);
        let is_served = last.is_some_and(|read| record_bytes(read) > 0 || read.error.is_some());
        assert!(is_served, "the next response must start after a partition that this response serves");
    }
}

fn check_changes(collector: &Collector, subscriptions: &Subscriptions) {
    for (slot, Subscription { reported, .. }) in subscriptions.slots() {
        if let Some((_, read)) = collector.partitions.get(slot) {
            let has_news = record_bytes(read) > 0
                || read.error.is_some()
                || read.preferred_read_replica != NodeId::NONE
                || *reported != Some(reported_state(read));
            assert!(has_news, "an incremental response must omit unchanged partitions");
        } else {
            let is_known = reported.is_some_and(|reported| reported.error.is_none());
            assert!(
                is_known,
                "an incremental response must include each partition that is new or had an error"
            );
        }
    }
}

/// Only the first batch of a response may exceed a limit (KIP-74).
fn check_limits(collector: &Collector, subscriptions: &Subscriptions, limits: Limits) {
    let oversized = collector.partitions.iter().filter(|(slot, (_, read))| {
        let subscription = subscriptions.slots().get(*slot);
        subscription.is_some_and(|own| record_bytes(read) > own.request.max_bytes + END_MARKER_BYTES)
    });
    assert!(oversized.count() <= 1, "at most one partition exceeds its limit");
    if subscriptions.collected.len() > 1 {
        let bytes_max = limits.max_bytes + END_MARKER_BYTES;
        assert!(collector.bytes <= bytes_max, "the records of several partitions fit the response's limit");
    }
}

/// Checks that a Fetch waits only while it has nothing that must be sent immediately.
fn check_wait(collector: &Collector, subscriptions: &Subscriptions, limits: Limits) {
    let reads = || collector.partitions.values().map(|(_, read)| read);
    let bytes: u64 = reads().filter_map(|read| read.records.first()).map(Part::len).sum();
    let is_loading = bytes == 0 && collector.loads.waiting > 0;
    assert!(bytes < limits.min_bytes || is_loading, "a Fetch that has collected min_bytes must not wait");

    let mut new_errors = 0;
    for (slot, subscription) in subscriptions.slots() {
        let Some((_, read)) = collector.partitions.get(slot) else { continue };
        match read.error {
            None => assert_eq!(
                read.preferred_read_replica,
                NodeId::NONE,
                "a Fetch with a preferred read replica to report must not wait"
            ),
            Some(error) if read.error != subscription.reported.and_then(|reported| reported.error) => {
                assert!(!fetch_responds_at_once(error), "a Fetch with a new {error:?} must not wait");
                new_errors += 1;
            }
            Some(_) => {}
        }
    }
    assert!(new_errors < subscriptions.len(), "a Fetch waits only if some partition may bring records");
}

/// Checks that a Fetch does not end early without a reason, which would put the client into a busy loop.
fn check_early_end(collector: &Collector, subscriptions: &Subscriptions, limits: Limits) {
    if collector.bytes > 0 || limits.min_bytes == 0 || subscriptions.slots().is_empty() {
        return;
    }
    let has_reason = collector.partitions.iter().any(|(slot, (_, read))| {
        let reported = subscriptions.slots().get(slot).and_then(|subscription| subscription.reported);
        match read.error {
            None => read.preferred_read_replica != NodeId::NONE,
            error => error != reported.and_then(|reported| reported.error),
        }
    });
    assert!(has_reason, "a Fetch without records ends early only for a redirect or a new error");
}

/// Checks a session whose response is complete.
pub(super) fn check_answered(subscriptions: &Subscriptions) {
    for (slot, Subscription { reported, .. }) in subscriptions.slots().iter().take(SLOTS_MAX) {
        assert!(reported.is_some(), "each partition of the session must have been reported to the client");
        if reported.is_some_and(|reported| reported.error.is_some()) {
            assert!(subscriptions.pending.contains(slot), "a partition with an error is read again");
        }
    }
}
