//! Decides which errors, delays and losses the checkers tolerate because of faults. Checkers call these functions instead of
//! interpreting the fault data of a history file themselves.
//!
//! A history file describes faults at three levels of detail: when they were active, how long their effects lasted, and what they
//! affected. If a level is missing, as with real processes, the checkers assume the worst case that the coarser levels allow.
//!
//! # Lost records
//!
//! - After a bit flip or a lost segment, the offsets of the affected batches may be missing.
//! - After a power loss, earlier records may be missing if their topic does not guarantee to survive it. With `flush.mode=async`,
//!   a leader may also abort a hanging transaction. A share group's offsets may then refer to other records, and a deletion of
//!   its offsets may be incomplete or repeated.
//! - An isolated or suspended broker may give responses that lack what other brokers have acknowledged since.
//! - `unclean-election`, `lost-majority` and `recreate` drop records on purpose. Such an expected loss (`DeclaredLoss`) has a
//!   partition, a time and a first offset. It covers only earlier records from that offset on. The invariants record it when the
//!   first new leader starts, since only then is the offset known. An unclean leader must keep the committed records that it had
//!   on an intact disk. Reading an aborted record is never tolerated.
//!
//! A leader may lack a producer's sequence number before its first acknowledgement, in a topic that deletes
//! records, and after a loss or a flipped bit. It may then reject the batches in flight behind a rejected
//! batch. After a cluster's first fault or election it may also answer NOT_LEADER_OR_FOLLOWER, but not to the
//! retry in the same leader epoch.
//!
//! # Anomalies that Kafka has too
//!
//! - A client learns of a new leader only with its next request. After the first fault it may therefore get
//!   FENCED_LEADER_EPOCH at any time. It may also get NOT_LEADER_OR_FOLLOWER or NOT_COORDINATOR from a broker
//!   that did not lead throughout the request.
//! - A group keeps dead members until their sessions time out. GROUP_MAX_SIZE_REACHED and INCONSISTENT_GROUP_PROTOCOL are
//!   therefore accepted after the first fault.
//! - In transaction version 1, a delayed EndTxn can end the next transaction. Only `txn-progress` checks a transaction that such
//!   a request may have hit.
//! - A late heartbeat can end a revocation. After a lost request, `group-exclusive` therefore checks only the
//!   member's assigned partitions.
//! - A Fetch without a leader epoch may get OFFSET_OUT_OF_RANGE from a broker with stale metadata, as before
//!   KIP-320.
//! - A leader may have deleted records that its successor still has. `offset-for-time` allows for that in
//!   topics with retention.
//!
//! # Not covered
//!
//! - After an expected loss in `__transaction_state`, earlier transactions are not checked. After one in `__consumer_offsets`,
//!   their offsets are not checked.
//! - After a loss in `__share_group_state`, the outcome of each record is not checked until the next
//!   acknowledged reset.
//! - Any loss in a topic disables parts of the checks of compaction, tiered storage and mirrors for it.
//! - The acknowledged records and share groups of a topic that was deleted and created again are not checked.
//! - A simulated recovery from a lost majority never loses metadata.

use std::time::Duration;

use super::context::{CheckContext, FaultSpan};
use super::degradations::{OUTAGE, Route, Subject};
use super::event::{Span, TopicPartition};

/// How long delays are tolerated after a fault has ended, while processes restart and peers retransmit.
const RECOVERED_WITHIN: Duration = Duration::from_secs(6);

impl CheckContext {
    /// The delay that causes within the span may have added to a request of this client or, with `None`, of any client.
    pub fn delay(&self, client: Option<u32>, route: &Route, span: Span) -> Duration {
        self.degradations.as_ref().map_or(OUTAGE, |degradations| degradations.delay(client, route, span))
    }

    /// Whether a request on this route may have failed within the span.
    pub fn may_fail(&self, client: Option<u32>, route: &Route, span: Span) -> bool {
        !self.is_quiet(client, span) && self.delay(client, route, span) == OUTAGE
    }

    /// Whether it is known that no fault affected this client during the span. With `None`, this must hold for all clients.
    pub(super) fn is_quiet(&self, client: Option<u32>, span: Span) -> bool {
        self.causes.as_ref().is_some_and(|causes| !causes.explain(client, span))
    }

    /// Whether there may have been a fault or an election up to this time.
    pub(super) fn had_fault(&self, by: Duration) -> bool {
        self.causes.as_ref().is_none_or(|causes| causes.had_fault(by))
    }

    /// Whether a fault may have delayed any response to this client.
    pub(super) fn may_be_late(&self, client: u32, span: Span) -> bool {
        let meets = |fault: &FaultSpan| {
            fault.client.is_none_or(|affected| affected == client)
                && *fault.span.start() <= span.done
                && span.sent <= fault.span.end().saturating_add(RECOVERED_WITHIN)
        };
        self.fault_spans.iter().any(meets) && !self.is_quiet(Some(client), span)
    }

    /// The time that faults, `buggify!` and the object store may have added to a request.
    pub(super) fn tolerated_delay(&self, client: u32, route: &Route, span: Span) -> Duration {
        // A planned election or a reassignment may cause errors, but no delay.
        let has_outages = self.may_be_late(client, span);
        let of_cluster = match &self.degradations {
            Some(degradations) => degradations.longest(Some(client), route, span, has_outages),
            None if has_outages => OUTAGE,
            None => Duration::ZERO,
        };
        of_cluster
            .saturating_add(self.store.as_ref().map_or(Duration::ZERO, |store| store.delay(route, span)))
    }

    /// Whether the request needed the object store while the store was failing.
    pub(super) fn store_may_fail(&self, route: &Route, span: Span) -> bool {
        self.store.as_ref().is_some_and(|store| store.may_fail(route, span))
    }

    /// Whether the request may have read a batch with a flipped bit.
    pub(super) fn may_read_flip(&self, route: &Route, span: Span) -> bool {
        self.flips.iter().filter(|flip| flip.at <= span.done).any(|flip| {
            let is_its = |topic: &String, index: i32| {
                index == flip.partition && [&flip.topic, &flip.topic_id].contains(&topic)
            };
            route.needs.iter().any(|need| match need {
                Subject::Record(topic, index, offset) => {
                    is_its(topic, *index) && offset <= flip.offsets.end()
                }
                Subject::Search(topic, index) => is_its(topic, *index),
                _ => false,
            })
        })
    }

    /// Whether it is known that the route's broker has led all its partitions throughout the span.
    pub(super) fn has_led(&self, route: &Route, span: Span) -> bool {
        self.single_broker
            || self.degradations.as_ref().is_some_and(|degradations| degradations.has_led(route, span))
    }

    /// Whether it is known that a leader epoch of this partition began within the span.
    pub(super) fn has_new_epoch(&self, tp: &TopicPartition, span: Span) -> bool {
        self.degradations.as_ref().is_some_and(|degradations| degradations.has_new_epoch(tp, span))
    }

    /// The smallest `connections.max.idle.ms`. `None` if the causes of errors are unknown.
    pub(super) fn idle_max(&self) -> Option<Duration> {
        self.causes.as_ref().map(|causes| causes.idle_max)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{flipped, span};
    use super::*;

    #[test]
    fn a_flip_explains_only_later_reads_that_reach_its_batch() {
        let reads = |need, at| flipped(10..=12).may_read_flip(&Route::new(None, need), span(at, at));
        let record = |partition, offset| Subject::Record("t".to_owned(), partition, offset);
        let needs = [record(0, 12), record(0, 13), record(1, 12), Subject::Partition("t".to_owned(), 0)];
        assert_eq!(needs.map(|need| reads(need, 6)), [true, false, false, false]);
        assert!(!reads(record(0, 12), 4));
    }
}
