//! Invariants of one transactional id after each step, and of how a step may change its timers. Only debug builds check them.

use std::time::{Duration, Instant};

use norn_protocol::types::Offset;

use super::{ABORT_PAUSE, EXPIRY_PAUSE, Entry, WAITING_MAX, Work};
use crate::txn::{Action, Note, State, TxnConfig};

/// The facts about an entry before a step that the checks compare.
pub(in crate::txn) struct Summary {
    state: Option<State>,
    offset: Offset,
    due: Instant,
    owes_completion: bool,
    /// The note of the change that is being written.
    note: Option<Note>,
    pub is_writing: bool,
    pub unanswered: usize,
}

impl Entry {
    /// Whether the id's next step is in progress, or comes no later than its state permits.
    pub fn is_timely(&self, config: &TxnConfig, now: Instant) -> bool {
        let Some(txn) = self.state() else { return true };
        let wait_max = if txn.state.is_prepared() {
            Duration::ZERO
        } else if txn.state.is_open() {
            txn.timeout().max(ABORT_PAUSE)
        } else {
            config.id_expiration.max(EXPIRY_PAUSE)
        };
        !self.is_idle() || self.deadline().is_some_and(|at| at.saturating_duration_since(now) <= wait_max)
    }

    /// Checks that an event has left nothing undone.
    pub fn assert_advanced(&self, now: Instant) {
        // A full queue rejects a request and does nothing else.
        if !cfg!(debug_assertions) || self.waiting.len() == WAITING_MAX {
            return;
        }

        let check = |holds: bool, rule: &str| assert!(holds, "{rule}\n{self:?}");
        let is_prepared = self.state().is_some_and(|txn| txn.state.is_prepared());
        check(
            is_prepared == matches!(self.work, Work::Marking),
            "markers must be in progress exactly while the transaction is prepared",
        );
        check(self.waiting.is_empty() || !self.is_idle(), "a request waits only for work that is under way");
        check(self.deadline().is_none_or(|at| at > now), "no deadline may remain in the past");
        check(
            self.completion_due.is_none() || self.open_producer().is_none(),
            "the completion record must be written before the next transaction begins",
        );
    }

    pub fn summary(&self) -> Summary {
        let change = match &self.work {
            Work::Writing(change) => Some(change),
            Work::Idle | Work::AwaitsId | Work::Marking => None,
        };
        Summary {
            state: self.state().map(|txn| txn.state),
            offset: self.offset,
            due: self.due,
            owes_completion: self.completion_due.is_some(),
            note: change.and_then(|change| change.note),
            is_writing: change.is_some(),
            unanswered: self.waiting.len() + change.map_or(0, |change| change.replies.len()),
        }
    }

    /// Checks a step that has produced `actions`, for this id and for others.
    pub fn check_step(&self, before: &Summary, actions: &[Action], config: &TxnConfig, now: Instant) {
        let check = |holds: bool, rule: &str| assert!(holds, "{rule}\n{self:?}");
        if let Work::Writing(change) = &self.work {
            let is_by_timer = matches!(change.note, Some(Note::TimedOut | Note::Expired));
            check(!is_by_timer || self.due <= now, "nothing times out or expires early");
            let is_reused = change.state.as_ref().is_some_and(|txn| self.fresh_id == Some(txn.owner().id));
            check(!is_reused, "a producer id must not be allocated twice");
        }

        let Some(txn) = self.state() else { return };
        let has_committed = self.offset != before.offset;
        let has_new_state = before.state != Some(txn.state);
        if txn.state == State::Ongoing && has_new_state {
            check(self.due == now + txn.timeout(), "a transaction gets its whole timeout");
        } else if !txn.state.is_open() && (has_committed || has_new_state) {
            check(
                self.due == now + config.id_expiration,
                "a transactional id's expiration must count from its last change",
            );
        } else if !txn.state.is_prepared() {
            check(
                self.due == before.due || before.due <= now,
                "a running timer must not be moved without a state change",
            );
        }

        let notes = |wanted: Note| {
            actions.iter().any(|action| matches!(action, Action::Note { note, .. } if *note == wanted))
        };
        check(
            !has_committed || before.note.is_none_or(notes),
            "a committed change must be reported in a note",
        );
        let has_completed = before.state.is_some_and(State::is_prepared) && has_new_state;
        if has_completed {
            let is_commit = before.state == Some(State::PrepareCommit);
            check(
                notes(Note::Completed { is_commit }),
                "a completed transaction must be reported in a note with its outcome",
            );
        }
        if (has_completed || before.owes_completion) && self.completion_due.is_none() {
            let is_appended = actions.iter().any(|action| {
                let Action::Append { records, .. } = action else { return false };
                records.first().is_some_and(|record| record.value == self.state)
            });
            check(is_appended, "the completion of a transaction must be appended to the log");
        }
    }
}
