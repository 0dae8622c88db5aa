//! Invariants of a consumer group after each step of its coordinator.

use std::sync::Arc;

use norn_protocol::types::PartitionId;

use super::group::ConsumerGroup;
use super::reconcile::{contains, partitions};
use super::request::JOIN_EPOCH;
use super::state::Member;
use crate::assignor::Assignment;
use crate::group::invariants::ENTRIES_MAX;
use crate::group::records::{CurrentAssignment, MemberState};
use crate::group::timers::{ConsumerTimer, Timer};
use crate::group::{CommitRequest, Coordinator, GroupConfig};

impl ConsumerGroup {
    /// The number of requests that wait for their replies.
    pub(in crate::group) fn unanswered(&self) -> usize {
        let deferred = self.closing.as_ref().map_or(0, |closing| closing.deferred.len());
        self.state.unanswered() + self.held.members().count() + deferred
    }

    pub(in crate::group) fn assert_valid(&self, coordinator: &Coordinator) {
        let Coordinator { config, timers, subscribers, .. } = coordinator;
        let check = |holds: bool, rule: &str| assert!(holds, "{rule}\n{self:?}");
        let head = self.state.head();
        self.state.assert_valid(timers);
        check(!self.is_dead || self.is_empty(), "only an empty group is deleted");
        for id in self.held.members() {
            let release = Timer::Consumer { group: self.id.clone(), timer: ConsumerTimer::Release };
            check(head.members.contains_key(id), "a held request must belong to a member");
            check(timers.is_set(&release), "a held request has a deadline");
        }
        if self.closing.is_some() {
            return check(!self.state.is_idle(), "a closing group must have uncommitted tombstones");
        }
        for id in self.waiting_since.keys().chain(&self.unconfirmed) {
            check(head.members.contains_key(id), "a removed member must leave no state behind");
        }
        check(
            head.needs_target() || !self.planner.is_target_incomplete(),
            "an up-to-date target assignment must be complete",
        );
        if self.planner.is_paused() {
            return check(
                timers.is_set(&Timer::Resume { group: self.id.clone() }),
                "a paused group must have a resume timer",
            );
        }

        subscribers.assert_follows(&self.id, &head.subscribed);
        let patterns = &self.planner.patterns;
        check(
            patterns.is_any_used() == subscribers.with_patterns.contains(&self.id),
            "a group must watch all topics exactly if it has regex subscriptions",
        );
        if !head.members.is_empty() {
            let is_outdated = head.needs_target() || patterns.is_any_due();
            check(
                !is_outdated || self.planner.has_job(),
                "an outdated target assignment must have an assignor job",
            );
            check(
                head.resolved.keys().all(|pattern| head.patterns.contains(pattern)),
                "an unused subscription regex must be deleted",
            );
            check(
                !self.can_downgrade(config),
                "a group with only classic members must be downgraded to a classic group",
            );
            patterns.assert_valid(&head.patterns);
        }
        for (id, member) in &head.members {
            let current = &member.current;
            check(timers.has_session(&self.id, id), "a member must have a session timer");
            check(
                current.epoch <= head.target.epoch,
                "a member epoch must not exceed the target assignment's epoch",
            );
            if current.state == MemberState::Unrevoked && current.epoch > JOIN_EPOCH && !member.is_classic() {
                let is_held = self.held.members().any(|held| held == id);
                check(
                    is_held || timers.is_set(&self.rebalance_timer(id)),
                    "a member that revokes partitions must have a rebalance timer",
                );
            }
        }
    }

    pub(in crate::group) fn is_closing(&self) -> bool {
        self.closing.is_some()
    }

    fn can_downgrade(&self, config: &GroupConfig) -> bool {
        let members = &self.state.head().members;
        let Some(preferred) = members.values().next().and_then(|first| first.protocols().first()) else {
            return false;
        };
        !self.is_too_large_to_downgrade
            && config.consumer.migration.allows_downgrade()
            && members.len() <= config.members_max
            && members
                .values()
                .all(|member| member.protocols().iter().any(|protocol| protocol.name == preferred.name))
    }

    pub(in crate::group) fn assert_rolled_back(&self) {
        let check = |holds: bool, rule: &str| assert!(holds, "{rule}\n{self:?}");
        let head = self.state.head();
        check(
            self.is_stored() && self.is_idle() && self.unanswered() == 0,
            "a rollback must discard all staged changes and answer all requests",
        );
        check(
            self.planner.is_paused() && !self.planner.has_job(),
            "a rollback must pause the assignor and discard its job",
        );
        check(
            self.planner.is_target_incomplete() == head.needs_target(),
            "after a rollback, an outdated target assignment must be marked incomplete",
        );
        check(
            self.unconfirmed.len() == head.members.len(),
            "after a rollback, all members must be sent their assignments again",
        );
    }

    /// Whether the sender of a commit is in its epoch, or has owned all partitions of the commit since the epoch that it names.
    pub(in crate::group) fn owns_partitions_of(&self, request: &CommitRequest) -> bool {
        let Some(member) = self.state.head().members.get(&request.member_id) else { return false };
        let current = &member.current;
        if member.is_classic() || request.generation >= current.epoch {
            return request.generation == current.epoch;
        }
        request.topics.iter().all(|topic| {
            let mut epochs = topic
                .partitions
                .iter()
                .map(|commit| current.assignment_epoch(&PartitionId::new(topic.topic_id, commit.partition)));
            epochs.all(|since| since.is_some_and(|since| since <= request.generation))
        })
    }

    /// Asserts that a member's next assignment, which is not staged yet, is safe and as near to its target as is possible.
    pub(super) fn assert_reconciled(
        &self,
        member: &Member,
        next: Option<&CurrentAssignment>,
        claimed: Option<&Assignment>,
    ) {
        let head = self.state.head();
        let old = &*member.current;
        let is_done = old.state == MemberState::Stable && old.epoch == head.target.epoch;
        if (is_done && next.is_none()) || head.members.len() > ENTRIES_MAX {
            return;
        }
        let new = next.unwrap_or(old);
        let check =
            |holds: bool, rule: &str| assert!(holds, "{rule}\n{member:?}\n{next:?}\n{claimed:?}\n{head:?}");
        let is_complete = !self.planner.is_target_incomplete();
        let is_taken = |partition: &PartitionId| {
            head.members.values().any(|other| other.current.assignment_epoch(partition).is_some())
        };
        let is_used = |partition: &PartitionId| {
            old.epoch > JOIN_EPOCH && claimed.is_none_or(|claimed| contains(claimed, partition))
        };

        for partition in old.assigned.keys().chain(old.revoking.keys()).take(ENTRIES_MAX) {
            check(
                !is_used(partition) || new.assignment_epoch(partition).is_some(),
                "a member owns a partition until it releases it",
            );
        }
        for (partition, since) in new.assigned.iter().take(ENTRIES_MAX) {
            let expected = old.assigned.get(partition).unwrap_or(&head.target.epoch);
            check(since == expected, "a partition must keep the epoch in which it was assigned");
            if old.assignment_epoch(partition).is_none() {
                check(
                    is_complete && !is_taken(partition),
                    "a member may get only unowned partitions of a complete target assignment",
                );
            }
        }
        if next.is_some() {
            let revokes = new.state == MemberState::Unrevoked;
            let previous = if new.epoch == old.epoch { old.previous_epoch } else { old.epoch };
            check(new != old, "only a changed assignment is written");
            check(
                new.previous_epoch == previous,
                "a member's previous epoch must be kept, in case the response is lost",
            );
            check(
                revokes != new.revoking.is_empty() && (!revokes || new.epoch == old.epoch),
                "a member must stay in its old epoch while it revokes partitions",
            );
        }

        if is_complete && new.revoking.is_empty() {
            let lacks =
                || partitions(&member.target).filter(|partition| !new.assigned.contains_key(partition));
            check(
                new.epoch == head.target.epoch,
                "a member with nothing to revoke must advance to the target assignment's epoch",
            );
            check(
                new.assigned.keys().all(|partition| contains(&member.target, partition)),
                "a member may keep only partitions of its target assignment",
            );
            check(
                lacks().take(ENTRIES_MAX).all(|partition| is_taken(&partition)),
                "a member may wait only for partitions that another member still owns",
            );
            check(
                (new.state == MemberState::Stable) == lacks().next().is_none(),
                "a member must be stable exactly if it has its whole target assignment",
            );
        } else if is_complete {
            check(
                new.revoking.keys().any(is_used),
                "a revocation must end once the member has released the partitions",
            );
        }
    }

    /// Whether a member would still learn its new assignment if the response were lost. Its next heartbeat may have only its epoch.
    pub(super) fn survives_lost_response(
        &self,
        id: &Arc<str>,
        former_epoch: i32,
        current: &CurrentAssignment,
        claimed: Option<&Assignment>,
    ) -> bool {
        let is_known =
            claimed.is_some_and(|claimed| partitions(claimed).eq(current.assigned.keys().copied()));
        is_known || current.epoch != former_epoch || self.unconfirmed.contains(id)
    }
}
