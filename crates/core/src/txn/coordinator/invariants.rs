//! Invariants of a transaction coordinator after each step. Only debug builds check them.

use std::sync::Arc;
use std::time::Instant;

use super::{Action, Appender, Coordinator, Event, Ids, TxnConfig};
use crate::txn::entry::invariants::Summary;

/// The maximum number of ids that are checked after each step.
const CHECKED_IDS_MAX: usize = 32;

/// The state of a coordinator at the start of a step.
pub(super) struct Before {
    entries: Vec<(Arc<str>, Summary)>,
    /// The requests without a reply, including that of the step's event.
    unanswered: usize,
    earlier_actions: usize,
}

impl Before {
    pub fn new(coordinator: &Coordinator, event: &Event, actions: &[Action]) -> Option<Before> {
        let entries = &coordinator.ids.entries;
        if !cfg!(debug_assertions) || entries.len().max(coordinator.uncommitted()) > CHECKED_IDS_MAX {
            return None;
        }

        let is_request = matches!(event, Event::Request { .. } | Event::FindOpen { .. });
        Some(Before {
            entries: entries.iter().map(|(id, entry)| (id.clone(), entry.summary())).collect(),
            unanswered: coordinator.unanswered() + usize::from(is_request),
            earlier_actions: actions.len(),
        })
    }
}

impl Coordinator {
    pub(super) fn check_step(&self, before: Option<Before>, actions: &[Action], now: Instant) {
        let Some(before) = before else { return };
        let actions = actions.get(before.earlier_actions..).unwrap_or_default();
        let replies = actions.iter().filter(|action| matches!(action, Action::Reply { .. })).count();
        assert_eq!(self.unanswered() + replies, before.unanswered, "each request is answered exactly once");

        let Ids { entries, deadlines, .. } = &self.ids;
        let writing = entries.values().filter(|entry| entry.summary().is_writing).count();
        assert_eq!(writing + self.searches(), self.uncommitted(), "each change waits for its own append");
        for (at, id) in deadlines {
            assert_eq!(entries.get(id).and_then(|entry| entry.deadline()), Some(*at), "no timer is stale");
        }
        for (id, summary) in &before.entries {
            if let Some(entry) = entries.get(id) {
                entry.check_step(summary, actions, &self.config, now);
            }
        }
    }

    fn searches(&self) -> usize {
        self.appends.pending.values().filter(|appender| matches!(appender, Appender::Search(_))).count()
    }

    fn unanswered(&self) -> usize {
        let of_ids: usize = self.ids.entries.values().map(|entry| entry.summary().unanswered).sum();
        of_ids + self.searches()
    }
}

impl Ids {
    /// Asserts that no deadline is too late. Otherwise that would show only if the producer sent no further request, since a
    /// request also advances the id.
    pub(super) fn assert_timely(&self, config: &TxnConfig, now: Instant) {
        if !cfg!(debug_assertions) {
            return;
        }
        for entry in self.entries.values().take(CHECKED_IDS_MAX) {
            assert!(
                entry.is_timely(config, now),
                "a transactional id's deadline must not be later than its state permits\n{entry:?}"
            );
        }
    }
}
