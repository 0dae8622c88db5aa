//! Pending acknowledgements, each waiting until an offset is passed or its deadline expires.

use std::collections::VecDeque;
use std::time::Instant;

use norn_protocol::ErrorCode;
use norn_protocol::types::Offset;

use super::message::{Action, Slot};

/// Empty queues keep the memory for this number of requests. More would add up over very many idle partitions.
const IDLE_CAPACITY: usize = 4;

/// Unanswered requests, by the last offset of their records. The permits for in-flight bytes bound their number.
///
/// Both queues are sorted. Nearly all requests enter at the back and leave at the front, which moves no other.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingAcks {
    by_last: VecDeque<Pending>,
    by_deadline: VecDeque<(Instant, Offset, Slot)>,
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    slot: Slot,
    first: Offset,
    last: Offset,
    deadline: Instant,
}

impl PendingAcks {
    pub fn push(&mut self, slot: Slot, first: Offset, last: Offset, deadline: Instant) {
        // A partition with little traffic has one request at a time, and the default growth would allocate space for four.
        if self.by_last.capacity() == 0 {
            self.by_last.reserve_exact(1);
            self.by_deadline.reserve_exact(1);
        }

        let at = self.search(last, slot).expect_err("a slot is used once");
        self.by_last.insert(at, Pending { slot, first, last, deadline });

        let key = (deadline, last, slot);
        let at = self.by_deadline.partition_point(|other| *other < key);
        self.by_deadline.insert(at, key);
    }

    fn search(&self, last: Offset, slot: Slot) -> Result<usize, usize> {
        self.by_last.binary_search_by_key(&(last, slot), |pending| (pending.last, pending.slot))
    }

    /// Acknowledges the requests whose records all lie below `end`.
    pub fn respond_below(&mut self, end: Offset, actions: &mut Vec<Action>) {
        while let Some(Pending { slot, first, .. }) = self.pop_below(end) {
            actions.push(Action::Respond { slot, result: Ok(first) });
        }
    }

    /// Answers all requests with this error.
    pub fn fail_all(&mut self, code: ErrorCode, actions: &mut Vec<Action>) {
        for Pending { slot, .. } in std::mem::take(self).by_last {
            actions.push(Action::Respond { slot, result: Err(code) });
        }
    }

    /// Removes a request whose records all lie below `end`.
    fn pop_below(&mut self, end: Offset) -> Option<Pending> {
        if self.by_last.front()?.last >= end {
            return None;
        }
        self.remove(0)
    }

    /// Removes a request whose deadline has passed.
    pub fn pop_expired(&mut self, now: Instant) -> Option<Slot> {
        let (deadline, last, slot) = *self.by_deadline.front()?;
        if deadline > now {
            return None;
        }
        let at = self.search(last, slot).expect("each deadline has its request");
        self.remove(at).map(|pending| pending.slot)
    }

    /// Removes the request at this index of `by_last`.
    fn remove(&mut self, index: usize) -> Option<Pending> {
        let pending = self.by_last.remove(index)?;
        let key = (pending.deadline, pending.last, pending.slot);
        let at = self.by_deadline.binary_search(&key).expect("each request has its deadline");
        self.by_deadline.remove(at);
        if self.is_empty() {
            self.by_last.shrink_to(IDLE_CAPACITY);
            self.by_deadline.shrink_to(IDLE_CAPACITY);
        }
        Some(pending)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.front().map(|(deadline, _, _)| *deadline)
    }

    /// The lowest offset for which a request waits.
    pub fn lowest(&self) -> Option<Offset> {
        self.by_last.front().map(|pending| pending.last)
    }

    pub fn assert_deadlines(&self) {
        assert_eq!(self.by_deadline.len(), self.by_last.len(), "exactly the waiting requests have deadlines");
    }

    pub fn len(&self) -> usize {
        self.by_last.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_last.is_empty()
    }
}
