//! Invariants of a share coordinator after each step, and of how a record may change a state. Only debug builds check them.

use norn_protocol::types::TopicId;

use super::{Action, Coordinator, Event};
use crate::share_state::Stored;

/// A coordinator with more appends in flight is not checked.
const APPENDS_MAX: usize = 64;

/// The state of a coordinator at the start of a step, and the work that the step's event requires.
pub(super) struct Before {
    unanswered: usize,
    must_sweep: bool,
    earlier_actions: usize,
}

impl Before {
    pub fn new(coordinator: &Coordinator, event: &Event, actions: &[Action]) -> Option<Before> {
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
                    assert!(
                        !topics.is_empty() && self.sweep.is_waiting,
                        "the sweep for deleted topics must wait for each topic check that it requests"
                    );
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
        assert_eq!(
            self.busy.len(),
            in_flight,
            "each busy share-partition must have exactly one record in flight"
        );
        assert!(
            !self.sweep.is_waiting || self.sweep.at.is_none(),
            "the sweep for deleted topics must not be scheduled while it waits for a step"
        );
        if before.must_sweep && !self.is_sweeping() {
            assert!(
                self.table.topics().all(exists),
                "the sweep may end only when no deleted topic has share state"
            );
            assert!(
                self.sweep.deleted.is_empty(),
                "a finished sweep must have cleared its list of deleted topics"
            );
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
        check(
            new.version == old.version.next(),
            "a leader's write must raise the snapshot version by exactly one",
        );
        check(new.leader_epoch >= old.leader_epoch, "a write with an older leader epoch must be rejected");
    } else {
        check(
            !next.fence.is_before(former.fence),
            "a stale call from a group coordinator must not change the state",
        );
        check(
            new.version.state_epoch != old.version.state_epoch || new == old,
            "a reset of the state must change the state epoch, to fence the leader",
        );
    }
}
