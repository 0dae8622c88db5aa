//! Invariants of a share group after each step of its coordinator, and of how a step may change it.

use std::collections::BTreeSet;
use std::sync::Arc;

use norn_protocol::{ErrorCode, PartitionId, PartitionIndex};

use super::assignor::Subscriber;
use super::event::{JOIN, LEAVE, ShareEvent, ShareHeartbeat, ShareResponse};
use super::group::ShareGroup;
use super::state::{Member, ShareState};
use super::stored::STORED_BYTES_MAX;
use crate::assignor::Assignment;
use crate::group::groups::Group;
use crate::group::invariants::{ENTRIES_MAX, Step, session};
use crate::group::subscribed::Subscribers;
use crate::group::timers::{Timer, Timers};
use crate::group::{Event, Note, Response, Slot};

impl ShareGroup {
    /// The number of requests that wait for their replies.
    pub(in crate::group) fn unanswered(&self) -> usize {
        self.staged.unanswered() + self.storage.unanswered()
    }

    pub(in crate::group) fn assert_valid(&self, timers: &Timers, subscribers: &Subscribers) {
        let check = |holds: bool, rule: &str| assert!(holds, "{rule}\n{self:?}");
        let state = self.staged.head();
        self.staged.assert_valid(timers);
        self.storage.assert_valid(&self.staged);
        check(!self.is_dead || self.is_empty(), "only an empty group is deleted");
        check(self.exists(), "a rejected request must not create a group");
        check(self.is_empty() || self.storage.unanswered() == 0, "offsets change only in an empty group");
        if timers.is_set(&Timer::Resume { group: self.id.clone() }) {
            return;
        }

        subscribers.assert_follows(&self.id, &state.subscribed);
        if self.is_empty() {
            check(
                self.target.members.is_empty() && self.assigning.is_none(),
                "an empty group must have no target assignment",
            );
        } else {
            check(
                self.target.epoch < state.epoch || self.assigning.is_none(),
                "an up-to-date target assignment must not have an assignor job",
            );
            self.storage.assert_continues(&self.staged, timers);
        }
        for (id, Member { current, .. }) in &state.members {
            check(timers.has_session(&self.id, id), "a member must have a session timer");
            if self.target.epoch < state.epoch {
                check(self.assigning.is_some(), "an outdated target assignment must have an assignor job");
                check(
                    current.epoch < state.epoch,
                    "the epoch of the next target assignment must exceed all member epochs",
                );
            } else {
                let target = self.target.members.get(id);
                check(target.is_some(), "an up-to-date target assignment must include all members");
                let has_target = target == Some(&current.partitions);
                check(
                    current.epoch < state.epoch || has_target,
                    "a member in the target assignment's epoch must have its target partitions",
                );
            }
        }
    }
}

/// A share group at the beginning of a step that completes no append.
pub(in crate::group) struct FormerShare {
    id: Arc<str>,
    head: ShareState,
}

impl FormerShare {
    /// Captures the group before a step. Returns `None` if the group's change is not checked.
    pub(in crate::group) fn new(group: &ShareGroup) -> Option<FormerShare> {
        let head = group.staged.head();
        let is_small = head.members.len().max(head.stored.names.len()) <= ENTRIES_MAX;
        is_small.then(|| FormerShare { id: group.id.clone(), head: head.clone() })
    }

    pub(in crate::group) fn assert_change(&self, event: &Event, step: &Step) {
        let Some(Group::Share(group)) = step.coordinator.groups.get(&self.id) else { return };
        let change = Change { old: &self.head, new: group.staged.head(), group, event, step };
        change.assert_members();
        change.assert_epoch();
        change.assert_stored();
        if let Event::Share(ShareEvent::Heartbeat { slot, request }) = event {
            change.assert_heartbeat(*slot, request);
        }
    }
}

struct Change<'a> {
    old: &'a ShareState,
    new: &'a ShareState,
    group: &'a ShareGroup,
    event: &'a Event,
    step: &'a Step<'a>,
}

impl Change<'_> {
    fn check(&self, holds: bool, rule: &str) {
        assert!(holds, "{rule}\n{:?} {:?}\n{:?}\n{:?}", self.event, self.step.due, self.old, self.group);
    }

    fn assert_members(&self) {
        let Change { old, new, group, event, step } = *self;
        let members_max = step.coordinator.config.share.members_max;
        self.check(new.members.len() <= members_max.max(old.members.len()), "a full group does not grow");
        for (id, former) in &old.members {
            let timer = session(&group.id, id);
            let has_expired = step.due.contains(&timer);
            if let Some(member) = new.members.get(id) {
                self.check(!has_expired, "a member must be removed when its session expires");
                let has_risen = member.current.epoch > former.current.epoch;
                self.check(
                    has_risen || member.current == former.current,
                    "an assignment changes only with its epoch",
                );
                continue;
            }
            let leaves = matches!(event, Event::Share(ShareEvent::Heartbeat { request, .. }) if request.member_id == *id);
            self.check(has_expired || leaves, "a member is removed only for a cause");
            self.check(step.wait(&timer).is_none(), "a removed member must have no session timer");
            self.check(
                leaves || step.has_note(|note| matches!(note, Note::ShareMemberExpired { .. })),
                "a member's expiry must be reported in a note",
            );
        }
    }

    fn has_new_subscription(&self) -> bool {
        self.new.members.iter().any(|(id, member)| {
            self.old
                .members
                .get(id)
                .is_none_or(|former| former.metadata.topic_names != member.metadata.topic_names)
        })
    }

    fn assert_epoch(&self) {
        let Change { old, new, group, step, .. } = *self;
        let has_more_partitions = !Arc::ptr_eq(&old.stored, &new.stored)
            && new
                .stored
                .initialized
                .iter()
                .any(|(topic, partitions)| old.stored.initialized.get(topic) != Some(partitions));
        let has_other_topics = step.reads_topics(&group.id) && new.subscribed.hash(step.topics) != old.hash;
        let resumes = step.due.contains(&Timer::Resume { group: group.id.clone() });
        if new.members.len() != old.members.len()
            || self.has_new_subscription()
            || (!new.members.is_empty() && (has_more_partitions || has_other_topics || resumes))
        {
            self.check(
                new.epoch > old.epoch || old.epoch == i32::MAX,
                "each change of the assignor's input must raise the group epoch",
            );
            new.subscribed
                .assert_counts(new.members.values().flat_map(|member| member.metadata.topic_names.iter()));
        } else {
            // A topic may be deleted while its state is created, which leaves no trace in the lists.
            let has_result = matches!(self.event, Event::Share(ShareEvent::StatesChanged { .. }))
                && old.stored.names.keys().any(|topic| !new.stored.names.contains_key(topic));
            self.check(new.epoch == old.epoch || has_result, "the group epoch rises only for a cause");
        }
    }

    fn assert_stored(&self) {
        let Change { old, new, group, step, .. } = *self;
        let stored = &new.stored;
        if !Arc::ptr_eq(&old.stored, stored) {
            let lists = || stored.initializing.iter().chain(&stored.initialized);
            let used: BTreeSet<_> = lists().map(|(topic, _)| *topic).collect();
            self.check(
                lists().all(|(_, partitions)| !partitions.is_empty()),
                "a topic without partitions must have no entry",
            );
            self.check(used.is_disjoint(&stored.deleting), "state that is being deleted is not in use");
            self.check(
                used.union(&stored.deleting).eq(stored.names.keys()),
                "topic names must be stored for exactly the topics in use or being deleted",
            );
            self.check(
                stored.original_counts.keys().all(|topic| used.contains(topic)),
                "a topic's original partition count must be removed with its state",
            );
            for topic in used.iter().filter(|topic| !old.stored.names.contains_key(*topic)) {
                self.check(
                    stored.original_counts.contains_key(topic),
                    "a new topic must be stored with its original partition count",
                );
            }
        }

        let has_planned =
            (step.reads_topics(&group.id) || self.has_new_subscription()) && !group.storage.is_due();
        if has_planned && !step.coordinator.is_capacity_exceeded() && stored.bytes() < STORED_BYTES_MAX / 2 {
            for (topic, count) in
                new.subscribed.names().take(ENTRIES_MAX).filter_map(|name| step.topics.partitions_of(name))
            {
                let last = PartitionId::new(topic, PartitionIndex(count as i32 - 1));
                let is_listed = count == 0 || stored.contains(last);
                self.check(
                    is_listed || stored.deleting.contains(&topic),
                    "the share state of each subscribed partition must be initialized",
                );
            }
        }
    }

    fn assert_heartbeat(&self, slot: Slot, request: &ShareHeartbeat) {
        let Change { old, new, group, step, .. } = *self;
        let id = &request.member_id;
        let epoch = request.member_epoch;
        let former = old.members.get(id);
        let member = new.members.get(id);
        let is_current = epoch == JOIN
            || former.is_some_and(|former| {
                [LEAVE, former.current.epoch, former.current.previous_epoch].contains(&epoch)
            });
        let response = match step.reply(slot) {
            Some(Response::Share(ShareResponse::Heartbeat(Err(refusal)))) => {
                let is_fenced =
                    matches!(refusal.code, ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId);
                self.check(!is_current || !is_fenced, "a member with the current epoch must not be fenced");
                return self.check(member == former, "a rejected heartbeat must not change the member");
            }
            Some(Response::Share(ShareResponse::Heartbeat(Ok(response)))) => Some(response),
            // The reply waits for an earlier change, and may be a refusal.
            _ if member == former => return,
            _ => None,
        };

        self.check(is_current, "a heartbeat with a wrong member epoch must be fenced");
        self.check(member.is_none() == (epoch == LEAVE), "a member stays until it leaves");
        let Some(Member { metadata, current }) = member else { return };
        let settings = step.settings(&group.id);
        self.check(
            step.wait(&session(&group.id, id)) == Some(settings.share_session_timeout),
            "a heartbeat renews the session",
        );
        let has_topics = request.topic_names.as_ref().is_none_or(|names| *names == *metadata.topic_names);
        self.check(
            has_topics && metadata.client_id == request.client_id,
            "a member's metadata must match the fields that it last sent",
        );
        self.check(
            epoch == JOIN || [current.epoch, current.previous_epoch].contains(&epoch),
            "a member must keep its previous epoch, in case the response is lost",
        );
        let has_target = current.epoch >= group.target.epoch || !group.target.members.contains_key(id);
        self.check(has_target, "a heartbeat must move the member to its target assignment");

        let Some(response) = response else { return };
        let is_committed = group.committed().members.get(id) == member;
        self.check(
            is_committed && response.member_epoch == current.epoch,
            "a response must contain only a committed member epoch",
        );
        let may_lack = epoch != current.epoch || request.topic_names.is_some();
        self.check(
            response.assignment.as_ref() == may_lack.then_some(&current.partitions),
            "a response must contain the assignment exactly if the member may not have it",
        );
        if current.epoch == old.epoch && old.stored.initializing.is_empty() {
            self.check(
                response.interval == settings.share_heartbeat_interval,
                "a member with its target assignment must get the usual heartbeat interval",
            );
        }
    }
}

/// Asserts the invariants of the assignor's result, for a small group.
pub(super) fn assert_assigned(members: &[Subscriber], assignable: &Assignment, assigned: &[Assignment]) {
    let count = |assignment: &Assignment| assignment.values().map(BTreeSet::len).sum::<usize>();
    if members.len().max(count(assignable)) > ENTRIES_MAX {
        return;
    }
    let check = |holds: bool, rule: &str| assert!(holds, "{rule}\n{members:?}\n{assignable:?}\n{assigned:?}");
    let mut wanted = assignable.clone();
    wanted.retain(|topic, _| members.iter().any(|(topics, _)| topics.contains(topic)));
    let mut given = Assignment::new();
    for ((topics, _), assignment) in members.iter().zip(assigned) {
        let has_topic = topics.iter().any(|topic| wanted.contains_key(topic));
        check(assignment.is_empty() != has_topic, "each subscriber has a partition");
        for (topic, partitions) in assignment {
            check(topics.contains(topic), "a member may be assigned only topics that it subscribes to");
            given.entry(*topic).or_default().extend(partitions);
        }
    }
    check(given == wanted, "each subscribed partition has a member");

    let Some((first, _)) = members.first() else { return };
    if members.iter().all(|(topics, _)| topics == first) {
        let partitions = count(&wanted);
        let even = partitions / members.len()..=partitions.div_ceil(members.len());
        check(
            assigned.iter().all(|own| even.contains(&count(own))),
            "members with equal subscriptions must have partition counts that differ by at most one",
        );
    }
}
