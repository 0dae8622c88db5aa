//! What holds for a leader and its orders after each step. Production does not check it.

use std::time::{Duration, Instant};

use norn_protocol::types::{BrokerEpoch, NodeId};

use super::Leader;
use crate::metadata::Partition;
use crate::replica::message::Action;
use crate::replica::peer::Body;
use crate::replica::shared::Shared;

impl Leader {
    pub fn check_invariants(&self, shared: &Shared, now: Instant, actions: &[Action]) {
        let Some(partition) = shared.partition.as_deref() else { return };
        assert_eq!(self.lead.partition_epoch, partition.partition_epoch, "a leader follows each image");
        self.check_followers(shared, partition, now);
        self.check_requests(shared);
        self.check_isr(shared, partition, now);

        for action in actions {
            match action {
                Action::Send { to, message } => self.check_message(shared, *to, &message.body),
                Action::AlterPartition { isr, .. } => self.check_proposal(shared, partition, isr),
                Action::Resign { .. } => assert!(self.has_resigned, "a leader that resigns hands over"),
                _ => {}
            }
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
            "tombstones do not wait for replicas that have cleaned past them"
        );
    }

    fn check_requests(&self, shared: &Shared) {
        for pending in [&self.until_durable, &self.until_committed, &self.until_deleted] {
            pending.assert_deadlines();
        }
        if let Some(last) = self.until_committed.lowest() {
            assert!(last >= shared.log.high_watermark, "no request waits for committed records");
            assert!(shared.has_min_isr(), "no request waits for a high watermark that cannot advance");
        }
        if let Some(last) = self.until_durable.lowest() {
            let answerable = self.successors(shared).acknowledgeable();
            assert!(last >= answerable, "acks=1 waits only for the disk or for successors");
        }
    }

    /// Checks that the leader has nothing to ask of the controller, unless it has to wait.
    fn check_isr(&self, shared: &Shared, partition: &Partition, now: Instant) {
        let requests = &self.isr_requests;
        let is_waiting = requests.is_pending() || requests.next_deadline().is_some_and(|at| now < at);
        if is_waiting || !partition.isr.contains(&shared.node) {
            return;
        }

        assert!(!requests.is_unknown(), "another request voids one without an answer");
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
        assert!(is_change || requests.is_unknown(), "a request changes the ISR, or voids another");
        assert!(requests.is_pending(), "a leader awaits the answer to its request");

        for (node, epoch) in joiners {
            let Some(joiner) = self.followers.get(node) else { continue };
            let committed = log.high_watermark.max(self.epoch_start);
            assert!(joiner.flushed >= Some(committed), "a joiner has all records that may be committed");
            assert!(joiner.log_start >= log.start, "a joiner has no deleted records");
            assert!(!joiner.is_offline, "a joiner is not offline");
            assert_eq!(shared.connections.get(node), Some(epoch), "the connected process joins");
            let is_counted = requests.maximal_isr(shared).any(|member| member == *node);
            assert!(is_counted, "the high watermark waits for a replica that may have joined");
        }
    }

    fn check_message(&self, shared: &Shared, to: NodeId, body: &Body) {
        match body {
            Body::Open { .. } => {
                let cleaned = self.followers.get(&to).and_then(|follower| follower.cleaned);
                assert_eq!(cleaned, None, "a cleaned offset counts only in its own exchange");
            }
            Body::Append(append) => {
                let promise = "each disk is compared with the slowest of the others in sync";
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
