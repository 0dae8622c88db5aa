//! Acknowledgements that wait for an offset to be passed, each until its deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use norn_protocol::types::Offset;
use norn_protocol::ErrorCode;

use super::message::{Action, Slot};

/// Unanswered requests, by the last offset of their records. The permits for in-flight bytes bound their number.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingAcks {
    by_last: BTreeMap<(Offset, Slot), Pending>,
    by_deadline: BTreeSet<(Instant, Offset, Slot)>,
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    first: Offset,
    deadline: Instant,
}

impl PendingAcks {
    pub fn push(&mut self, slot: Slot, first: Offset, last: Offset, deadline: Instant) {
        let before = self.by_last.insert((last, slot), Pending { first, deadline });
        assert!(before.is_none(), "a slot is used once");
        self.by_deadline.insert((deadline, last, slot));
    }

    /// Acknowledges the requests whose records all lie below `end`.
    pub fn answer_below(&mut self, end: Offset, actions: &mut Vec<Action>) {
        while let Some((slot, first)) = self.pop_below(end) {
            actions.push(Action::Answer { slot, result: Ok(first) });
        }
    }

    /// Answers all requests with this error.
    pub fn fail_all(&mut self, code: ErrorCode, actions: &mut Vec<Action>) {
        while let Some(slot) = self.pop() {
            actions.push(Action::Answer { slot, result: Err(code) });
        }
    }

    /// Removes a request whose records all lie below `end`. Gives its slot and first offset.
    fn pop_below(&mut self, end: Offset) -> Option<(Slot, Offset)> {
        let entry = self.by_last.first_entry().filter(|entry| entry.key().0 < end)?;
        let ((last, slot), pending) = entry.remove_entry();
        self.by_deadline.remove(&(pending.deadline, last, slot));
        if self.by_last.is_empty() {
            // Emptied trees keep a node each, which adds up over very many idle partitions.
            *self = PendingAcks::default();
        }
        Some((slot, pending.first))
    }

    /// Removes a request whose deadline has passed.
    pub fn pop_expired(&mut self, now: Instant) -> Option<Slot> {
        let (deadline, last, slot) = *self.by_deadline.first()?;
        if deadline > now {
            return None;
        }
        self.by_deadline.pop_first();
        self.by_last.remove(&(last, slot));
        Some(slot)
    }

    /// Removes the request with the lowest offset.
    fn pop(&mut self) -> Option<Slot> {
        let ((last, slot), pending) = self.by_last.pop_first()?;
        self.by_deadline.remove(&(pending.deadline, last, slot));
        Some(slot)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(deadline, _, _)| *deadline)
    }

    /// The lowest offset for which a request waits.
    pub fn lowest(&self) -> Option<Offset> {
        self.by_last.first_key_value().map(|((last, _), _)| *last)
    }

    pub fn assert_deadlines(&self) {
        assert_eq!(self.by_deadline.len(), self.by_last.len(), "exactly the waiting requests have deadlines");
    }

    pub fn len(&self) -> usize {
        self.by_last.len()
    }
}
