//! Invariants that hold for a partition between two operations on its log, once it has published its view. Production builds do
//! not check them.
//!
//! The replica, the log, the view and the components each keep a part of the same facts, and must agree on them.

use std::sync::Arc;

use norn_core::replica::Service;
use norn_log::PartitionLog;
use norn_protocol::types::Offset;

use crate::partition::{
    read::{current_view::view_with_position, view::View},
    settings::log_config,
    state::PartitionState,
};

/// Asserts that the published view has these fields of the current one.
macro_rules! assert_published {
    ($published:ident, $current:ident: $($field:ident),+) => {
        $(assert_eq!($published.$field, $current.$field, "the published view must have the current {}", stringify!($field));)+
    };
}

impl PartitionState {
    pub fn check_invariants(&self, log: &PartitionLog) {
        let has_ended = self.availability.is_offline() || self.availability.is_stopping();
        let is_changing =
            self.replica.is_writing() || self.log.order_count() > 0 || self.leadership.has_deferred();
        if has_ended || is_changing {
            return;
        }

        self.check_offsets(log);
        self.check_waits();
        // Only an idle partition's view is checked. A busy partition soon publishes again, but an update that an idle one
        // missed stays wrong.
        if self.log.sync_count() == 0 && self.replica.bounds().high_watermark == log.end() {
            let view = self.publisher.view();
            self.check_stored(log);
            self.check_components();
            self.check_view(&view);
            check_segments(&view, log);
        }
    }

    fn check_offsets(&self, log: &PartitionLog) {
        let id = &self.context.id;
        let bounds = self.replica.bounds();
        assert_eq!(
            bounds.start..bounds.end,
            log.start()..log.end(),
            "the replica state of {id} must match the bounds of its log"
        );
        assert_eq!(
            self.appender.next_offset(),
            log.end(),
            "the next offset to assign must equal the log end offset of {id}"
        );
        assert!(
            self.producers.end() <= log.end(),
            "the producer state of {id} must not extend beyond the log end offset"
        );

        let recorded = self.log.updates().high_watermark.max(Some(log.high_watermark()));
        assert!(
            recorded >= Some(bounds.high_watermark),
            "{id} must record its high watermark for the next startup"
        );
        if let (Some(tier), Some(_)) = (self.tiering.tier(), self.replica.leads_in()) {
            assert!(
                log.start() >= tier.start.min(log.end()),
                "the local log of {id} must not start before the remote log start offset"
            );
        }
    }

    fn check_waits(&self) {
        assert!(
            self.acks.count() <= self.replica.waiting(),
            "each unanswered request must be tracked by the replica state"
        );

        let has_unverified = self.verifications.count() > 0;
        let has_requested = self.verifications.is_asking() || self.verifications.has_responses();
        assert_eq!(
            has_unverified, has_requested,
            "a coordinator request must be pending exactly while batches await verification"
        );
        assert!(!has_unverified || self.replica.leads_in().is_some(), "only a leader verifies batches");

        let is_timed = self.replica.stalls_at().is_some() || self.availability.is_offline();
        assert!(is_timed || self.log.sync_count() == 0, "an fsync in progress must be timed");
        assert!(!self.tiering.is_hidden, "the tier may be hidden only while a deletion is in progress");
        self.repairs.assert_at_rest();
    }

    /// Checks a log that has no fsync in progress.
    fn check_stored(&self, log: &PartitionLog) {
        let id = &self.context.id;
        let updates = self.log.updates();
        let replica = self.replica.state();
        let config = updates.config.as_deref().unwrap_or(log.config());
        assert_eq!(
            *config,
            log_config(&self.context.config),
            "the log of {id} must have its topic's current settings"
        );
        assert!(
            replica.flush_mode == self.context.config.flush_mode || self.availability.is_offline(),
            "the replica of {id} must have its topic's current flush mode"
        );
        assert_eq!(
            replica.is_repairing,
            self.repairs.is_restoring(),
            "the replica state of {id} must agree with the repair state on whether records are missing"
        );

        if self.replica.needs_syncs() && log.start() < log.end() {
            assert_eq!(
                replica.flushed,
                log.end(),
                "each record of {id} must be flushed when no fsync is pending"
            );
            let flushed = updates.flushed.max(Some(log.flushed_offset()));
            assert!(flushed >= Some(log.end()), "the log of {id} must be told of each completed fsync");
        }
    }

    fn check_components(&self) {
        let replica = &self.replica;
        self.replication.paces().assert_current(&self.context, replica);
        if self.replication.has_tail() {
            let is_awaited = replica.unsent().is_some_and(|unsent| unsent < replica.bounds().end);
            assert!(is_awaited, "a leader may buffer only records that have yet to be sent to a follower");
        }

        let reads = self.replication.reads();
        if self.leader_status.is_isolated() {
            assert!(reads.following.is_none(), "an isolated follower must not serve consumers");
            assert!(
                reads.replicas.is_empty(),
                "an isolated leader must not redirect consumers to a follower"
            );
        } else {
            assert_eq!(
                self.leader_status.service(),
                Service::Full,
                "a node that is not isolated must provide full service"
            );
        }
        assert!(
            reads.following.is_none() || reads.following == replica.following(),
            "only a follower in sync serves consumers"
        );

        let observed = self.compaction.observed();
        let is_compacted = self.context.config.cleanup_policy.compact;
        assert_eq!(
            observed.rules.is_some(),
            is_compacted,
            "the cleaner must have rules exactly if cleanup.policy includes compact"
        );
        assert_eq!(
            observed.cleaned,
            replica.cleaned(),
            "the cleaner must see the replicas' current cleaned offset"
        );
        assert!(!is_compacted || observed.is_paused == self.repairs.is_active(), "only a repair pauses it");
    }

    /// Checks that every change has invalidated the view.
    fn check_view(&self, published: &View) {
        let current = view_with_position(self, published.high_watermark_at);
        assert_published!(published, current: epoch, epoch_start, unavailable, is_abandoned, service);
        assert_published!(published, current: log_start, high_watermark, log_end, tier);
        assert_published!(published, current: record_rules, is_restoring, compaction);
        let published_reads = &published.reads;
        let current_reads = &current.reads;
        assert_published!(published_reads, current_reads: following, replicas);

        // The producer state of an empty follower is never read, because the follower gets it from its leader.
        let leads = self.replica.leads_in().is_some();
        let is_read = leads || current.log.start < current.log_end;
        if is_read && !self.repairs.is_active() && self.repairs.awaited().is_none() {
            assert_published!(published, current: last_stable, is_stable_lowered, oldest_open);
            assert_published!(published, current: in_doubt, lacks_producers);
            assert_eq!(
                published.aborted.len(),
                current.aborted.len(),
                "the published view must have all aborted transactions"
            );
        }
        if leads {
            let suspects = self.appender.suspects().list(&self.producers, Offset::ZERO);
            assert_eq!(
                published.has_suspects,
                !suspects.is_empty(),
                "the published view must show whether there are suspect producers"
            );
        }
    }
}

fn check_segments(published: &View, log: &PartitionLog) {
    let published = &published.stored_log();
    let current = log.view();
    assert_published!(published, current: start, end, epochs);
    assert_eq!(
        published.cleaning.cleaned, current.cleaning.cleaned,
        "the published view must show the cleaner's last pass"
    );
    assert!(
        Arc::ptr_eq(&published.segments, &current.segments),
        "the published view must have the current segments"
    );
}
