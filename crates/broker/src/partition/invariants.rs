//! What holds for a partition between two operations on its log, once it has published its view. Production does not check it.
//!
//! The replica, the log, the view and the components each keep a part of the same facts, and must agree on them.

use std::sync::Arc;

use norn_core::replica::Service;
use norn_log::PartitionLog;
use norn_protocol::types::Offset;

use super::{current_view::view_with_position, settings::log_config, state::PartitionState, view::View};

/// Asserts that the published view has these fields of the current one.
macro_rules! assert_published {
    ($published:ident, $current:ident: $($field:ident),+) => {
        $(assert_eq!($published.$field, $current.$field, "readers see the current {}", stringify!($field));)+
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
        // A busy partition soon publishes again. What an idle one has missed stays wrong.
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
        assert_eq!(bounds.start..bounds.end, log.start()..log.end(), "the replica of {id} knows its log");
        assert_eq!(self.appender.next_offset(), log.end(), "the next record continues {id}");
        assert!(self.producers.end() <= log.end(), "the producers of {id} have only batches of the log");

        let recorded = self.log.updates().high_watermark.max(Some(log.high_watermark()));
        assert!(recorded >= Some(bounds.high_watermark), "{id} keeps its high watermark for the next start");
        if let (Some(tier), Some(_)) = (self.tiering.tier(), self.replica.leads_in()) {
            assert!(log.start() >= tier.start.min(log.end()), "{id} has deleted what its tier has deleted");
        }
    }

    fn check_waits(&self) {
        assert!(self.acks.count() <= self.replica.waiting(), "the replica knows each unanswered request");

        let has_unverified = self.verifications.count() > 0;
        let has_asked = self.verifications.is_asking() || self.verifications.has_answers();
        assert_eq!(has_unverified, has_asked, "a coordinator is asked while batches wait for it");
        assert!(!has_unverified || self.replica.leads_in().is_some(), "only a leader verifies batches");

        let is_timed = self.availability.is_stalled() || self.availability.deadline().is_some();
        assert_eq!(is_timed, self.log.sync_count() > 0, "exactly the work in progress can stall");
        assert!(!self.tiering.is_hidden, "only a deletion in progress hides the tier");
        self.repairs.assert_at_rest();
    }

    /// Checks a log without a sync in progress.
    fn check_stored(&self, log: &PartitionLog) {
        let id = &self.context.id;
        let updates = self.log.updates();
        let replica = self.replica.state();
        let config = updates.config.as_deref().unwrap_or(log.config());
        assert_eq!(*config, log_config(&self.context.config), "the log of {id} has its topic's settings");
        assert_eq!(replica.flush_mode, self.context.config.flush_mode, "the replica of {id} has them too");
        assert_eq!(replica.is_repairing, self.repairs.is_restoring(), "{id} knows whether it lacks records");

        if self.replica.needs_syncs() && log.start() < log.end() {
            assert_eq!(replica.flushed, log.end(), "each record of {id} is submitted to a sync");
            let flushed = updates.flushed.max(Some(log.flushed_offset()));
            assert!(flushed >= Some(log.end()), "the log of {id} learns of each sync");
        }
    }

    fn check_components(&self) {
        let replica = &self.replica;
        self.replication.paces().assert_current(&self.context, replica);
        if self.replication.has_tail() {
            let is_awaited = replica.unsent().is_some_and(|unsent| unsent < replica.bounds().end);
            assert!(is_awaited, "a leader keeps only records that a follower is yet to be sent");
        }

        let reads = self.replication.reads();
        if self.standing.is_isolated() {
            assert!(reads.following.is_none(), "an isolated follower serves no consumer");
            assert!(reads.replicas.is_empty(), "an isolated leader sends no consumer to a follower");
        } else {
            assert_eq!(self.standing.service(), Service::Full, "a node with a controller serves all");
        }
        assert!(
            reads.following.is_none() || reads.following == replica.following(),
            "only a follower in sync serves consumers"
        );

        let shown = self.compaction.shown();
        let is_compacted = self.context.config.cleanup_policy.compact;
        assert_eq!(shown.rules.is_some(), is_compacted, "the cleaner follows cleanup.policy");
        assert_eq!(shown.cleaned, replica.cleaned(), "the cleaner knows how far the replicas have cleaned");
        assert!(!is_compacted || shown.is_paused == self.repairs.is_active(), "only a repair pauses it");
    }

    /// Checks that no change has failed to invalidate the view.
    fn check_view(&self, published: &View) {
        let current = view_with_position(self, published.high_watermark_at);
        assert_published!(published, current: epoch, epoch_start, unavailable, is_abandoned, service);
        assert_published!(published, current: log_start, high_watermark, log_end, tier);
        assert_published!(published, current: record_rules, is_restoring, compaction);
        let published_reads = &published.reads;
        let current_reads = &current.reads;
        assert_published!(published_reads, current_reads: following, replicas);

        // Nobody reads the producers of an empty follower, which gets them from its leader.
        let leads = self.replica.leads_in().is_some();
        let is_read = leads || current.log.start < current.log_end;
        if is_read && !self.repairs.is_active() && self.repairs.awaited().is_none() {
            assert_published!(published, current: last_stable, is_stable_lowered, oldest_open);
            assert_published!(published, current: in_doubt, lacks_producers);
            assert_eq!(published.aborted.len(), current.aborted.len(), "readers see each abort");
        }
        if leads {
            let suspects = self.appender.suspects().list(&self.producers, Offset::ZERO);
            assert_eq!(published.has_suspects, !suspects.is_empty(), "the view shows held producers");
        }
    }
}

fn check_segments(published: &View, log: &PartitionLog) {
    let published = &published.log;
    let current = log.view();
    assert_published!(published, current: start, end, epochs);
    assert_eq!(published.cleaning.cleaned, current.cleaning.cleaned, "the cleaner sees its last pass");
    assert!(Arc::ptr_eq(&published.segments, &current.segments), "readers see the current segments");
}
