//! Invariants of a leader and its actions after each step. Production builds do not check them.

use std::time::{Duration, Instant};

use norn_protocol::types::{BrokerEpoch, NodeId};

use super::{Leader, Resignation};
use crate::metadata::Partition;
use crate::replica::message::Action;
use crate::replica::peer::Body;
use crate::replica::shared::Shared;

impl Leader {
    pub fn check_invariants(&self, shared: &Shared, now: Instant, actions: &[Action]) {
        let Some(partition) = shared.partition.as_deref() else { return };
        assert_eq!(
            self.lead.partition_epoch, partition.partition_epoch,
            "a leader must have the partition epoch of the latest metadata image"
        );
        self.check_followers(shared, partition, now);
        self.check_requests(shared);
        self.check_isr(shared, partition, now);
        self.check_resignation(shared, actions);

        for action in actions {
            match action {
                Action::Send { to, message } => self.check_message(shared, *to, &message.body),
                Action::AlterPartition { isr, .. } => self.check_proposal(shared, partition, isr),
                Action::Resign { .. } => {
                    assert_eq!(
                        self.resignation,
                        Resignation::Forced,
                        "only a stalled leader names no successor"
                    )
                }
                _ => {}
            }
        }
    }

    fn check_resignation(&self, shared: &Shared, actions: &[Action]) {
        for action in actions {
            let Action::ResignTo { successors, .. } = action else { continue };
            assert!(!successors.is_empty(), "a resignation must name a successor");
            let complete = self.successors(shared).complete_members();
            assert!(
                successors.iter().all(|node| complete.contains(node)),
                "a named successor must have all acknowledged records"
            );
        }
    }

    fn check_followers(&self, shared: &Shared, partition: &Partition, now: Instant) {
        let others = partition.replicas.iter().filter(|node| **node != shared.node);
        assert_eq!(self.followers.values().len(), others.count(), "the followers are the other replicas");

        let mut least_cleaned = Some(shared.log.cleaned.offset);
        for follower in self.followers.values() {
            let is_awaited =
                !partition.isr.contains(&follower.node) && partition.is_new_replica(follower.node);
            follower.check_invariants(shared, is_awaited, now);
            least_cleaned = least_cleaned.min(follower.cleaned);
        }
        assert!(
            least_cleaned <= Some(shared.log.cleaned.everywhere),
            "the offset cleaned on all replicas must advance once every replica has cleaned further"
        );
    }

    fn check_requests(&self, shared: &Shared) {
        for pending in [&self.until_durable, &self.until_committed, &self.until_deleted] {
            pending.assert_deadlines();
        }
        if let Some(last) = self.until_committed.lowest() {
            assert!(
                last >= shared.log.high_watermark,
                "a request must not keep waiting once its records are committed"
            );
            assert!(
                shared.has_min_isr(),
                "acks=all requests must not wait while the ISR is below min.insync.replicas"
            );
        }
        if let Some(last) = self.until_durable.lowest() {
            let answerable = self.successors(shared).acknowledgeable();
            assert!(
                last >= answerable,
                "an acks=1 request may wait only for the leader's disk or for its possible successors"
            );
        }
    }

    /// Checks that the leader has nothing to ask of the controller, unless it has to wait.
    fn check_isr(&self, shared: &Shared, partition: &Partition, now: Instant) {
        let requests = &self.isr_requests;
        let is_waiting = requests.is_pending() || requests.next_deadline().is_some_and(|at| now < at);
        if is_waiting || !partition.isr.contains(&shared.node) {
            return;
        }

        assert!(
            !requests.is_unknown(),
            "an ISR request with an unknown result must be superseded by a new one"
        );
        for member in self.followers.values().filter(|follower| partition.isr.contains(&follower.node)) {
            let lags_at = member.lags_at(shared.log.end, shared.settings.lag_time_max);
            assert!(!member.is_offline, "an offline follower leaves the ISR");
            assert!(lags_at.is_none_or(|at| now < at), "a follower that lags leaves the ISR");
        }
    }

    fn check_proposal(&self, shared: &Shared, partition: &Partition, isr: &[(NodeId, BrokerEpoch)]) {
        let log = &shared.log;
        let requests = &self.isr_requests;
        let joiners: Vec<_> = isr.iter().filter(|(node, _)| !partition.isr.contains(node)).collect();
        let is_change = !joiners.is_empty() || isr.len() != partition.isr.len();
        assert!(
            is_change || requests.is_unknown(),
            "an ISR request must change the ISR, or supersede a request with an unknown result"
        );
        assert!(requests.is_pending(), "an ISR request that was sent must be pending");

        for (node, epoch) in joiners {
            let Some(joiner) = self.followers.get(node) else { continue };
            let committed = log.high_watermark.max(self.epoch_start);
            assert!(
                joiner.flushed >= Some(committed),
                "a replica that joins the ISR must have all records that may be committed"
            );
            assert!(
                joiner.log_start >= log.start,
                "a replica that joins the ISR must have reached the leader's log start offset"
            );
            assert!(!joiner.is_offline, "a replica that joins the ISR must not be offline");
            assert_eq!(
                shared.connections.get(node),
                Some(epoch),
                "a replica must join the ISR with the broker epoch of its connection"
            );
            let is_counted = requests.maximal_isr(shared).any(|member| member == *node);
            assert!(is_counted, "the high watermark must wait for a replica that may have joined the ISR");
        }
    }

    fn check_message(&self, shared: &Shared, to: NodeId, body: &Body) {
        match body {
            Body::Open { .. } => {
                let cleaned = self.followers.get(&to).and_then(|follower| follower.cleaned);
                assert_eq!(
                    cleaned, None,
                    "a follower's cleaned offset must be reset for a new replication session"
                );
            }
            Body::Append(append) => {
                let promise = "an Append must carry the disk latency of the slowest other ISR member";
                assert_eq!(append.others_disk_time, self.slowest_beside(to, shared), "{promise}");
                assert_eq!(shared.disk.others, self.slowest_beside(shared.node, shared), "{promise}");
            }
            _ => {}
        }
    }

    /// The longest disk time in the ISR without this node; `None` if one is unknown.
    fn slowest_beside(&self, node: NodeId, shared: &Shared) -> Option<Duration> {
        let mut longest = None;
        for member in shared.isr().filter(|member| **member != node) {
            let time = self.followers.get(member).map_or(shared.disk.time, |follower| follower.disk_time)?;
            longest = Option::max(longest, Some(time));
        }
        longest
    }
}
