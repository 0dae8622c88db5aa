//! What holds for a share coordinator after each step, and how a record may change a state. Only debug builds check this.

use norn_protocol::types::TopicId;

use super::{Action, Coordinator, Event};
use crate::share_state::Stored;

/// A coordinator with more appends in flight is not checked.
const APPENDS_MAX: usize = 64;

/// A coordinator as a step begins, together with the demands of the step's event.
pub(super) struct Before {
    unanswered: usize,
    must_sweep: bool,
    earlier_actions: usize,
}

impl Before {
    pub fn of(coordinator: &Coordinator, event: &Event, actions: &[Action]) -> Option<Before> {
        if !cfg!(debug_assertions) || coordinator.appends.len() > APPENDS_MAX {
            return None;
        }
        Some(Before {
            unanswered: coordinator.unanswered() + usize::from(matches!(event, Event::Requests { .. })),
            must_sweep: coordinator.is_sweeping() || matches!(event, Event::TopicsDeleted),
            earlier_actions: actions.len(),
        })
    }
}

impl Coordinator {
    pub(super) fn check_step(
        &self,
        before: Option<Before>,
        exists: &dyn Fn(TopicId) -> bool,
        actions: &[Action],
    ) {
        let Some(before) = before else { return };
        let mut replies = 0;
        for action in actions.iter().skip(before.earlier_actions) {
            match action {
                Action::Reply { .. } => replies += 1,
                Action::CheckTopics { topics } => {
                    assert!(!topics.is_empty() && self.sweep.is_waiting, "the sweep awaits each check");
                }
                Action::Append { records, .. } => {
                    assert!(!records.is_empty(), "an append has records");
                    for record in records {
                        if let Some((former, next)) = self.table.get(&record.key).zip(record.value.as_deref())
                        {
                            check_change(former, next);
                        }
                    }
                }
            }
        }
        assert_eq!(self.unanswered() + replies, before.unanswered, "each call is answered exactly once");

        let in_flight: usize = self.appends.values().map(|append| append.records.len()).sum();
        assert_eq!(self.busy.len(), in_flight, "a share-partition is busy with exactly one record");
        assert!(!self.sweep.is_waiting || self.sweep.at.is_none(), "the sweep takes one step at a time");
        if before.must_sweep && !self.is_sweeping() {
            assert!(self.table.topics().all(exists), "the sweep ends once no deleted topic has a state");
            assert!(self.sweep.deleted.is_empty(), "the sweep forgets the topics that it has removed");
        }
    }

    fn unanswered(&self) -> usize {
        self.appends.values().filter(|append| append.reply.is_some()).count()
    }

    fn is_sweeping(&self) -> bool {
        self.sweep.is_waiting || self.sweep.at.is_some()
    }
}

fn check_change(former: &Stored, next: &Stored) {
    let check = |holds: bool, rule: &str| assert!(holds, "{rule}\n{former:?}\n{next:?}");
    let old = &former.snapshot;
    let new = &next.snapshot;
    if next.fence == former.fence {
        check(new.version == old.version.next(), "a leader replaces only the snapshot that it knows");
        check(new.leader_epoch >= old.leader_epoch, "a deposed leader writes nothing");
    } else {
        check(!next.fence.is_before(former.fence), "a late call of a group coordinator changes nothing");
        check(new.version.state_epoch != old.version.state_epoch || new == old, "a reset fences the leader");
    }
}
