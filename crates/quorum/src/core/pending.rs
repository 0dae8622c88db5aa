//! Pending proposals, by the index that Raft has assigned.

use super::{Action, Token};
use crate::error::ProposeError;
use std::collections::BTreeMap;

/// Proposals that were not applied yet. The owner of the core bounds their number.
#[derive(Debug, Default)]
pub(super) struct Pending {
    /// The term and token of each proposal, by index. The term shows whether another leader's entry has replaced the proposal.
    pub waiting: BTreeMap<u64, (u64, Token)>,
}

impl Pending {
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Adds a proposal that Raft has appended at (index, term).
    pub fn insert(&mut self, index: u64, term: u64, token: Token) {
        let before = self.waiting.insert(index, (term, token));
        assert!(before.is_none(), "two proposals are pending at index {index}");
    }

    /// The caller of the entry that was applied at (index, term), if it was proposed here. If another leader's entry
    /// has replaced the proposal, its caller gets `NotLeader`.
    pub fn take(&mut self, index: u64, term: u64, actions: &mut Vec<Action>) -> Option<Token> {
        let (proposed_in, token) = self.waiting.remove(&index)?;
        if proposed_in == term {
            return Some(token);
        }
        actions.push(Action::Respond(token, Err(ProposeError::NotLeader { leader: None })));
        None
    }

    /// Answers all callers with `NotLeader`, since leadership was lost. They may ask the new leader.
    pub fn fail_all(&mut self, leader: Option<u64>, actions: &mut Vec<Action>) {
        for (_, (_, token)) in std::mem::take(&mut self.waiting) {
            actions.push(Action::Respond(token, Err(ProposeError::NotLeader { leader })));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proposal_that_another_entry_has_replaced_fails_with_not_leader() {
        let mut pending = Pending::default();
        let mut actions = vec![];
        pending.insert(5, 2, 9);
        assert!(pending.take(5, 3, &mut actions).is_none());
        assert!(matches!(actions[..], [Action::Respond(9, Err(ProposeError::NotLeader { leader: None }))]));
    }

    #[test]
    fn losing_leadership_responds_to_every_pending_proposal() {
        let mut pending = Pending::default();
        let mut actions = vec![];
        for index in 1..4 {
            pending.insert(index, 1, index);
        }
        pending.fail_all(Some(2), &mut actions);
        assert_eq!((pending.len(), actions.len()), (0, 3));
        let is_rejected = |action: &Action| {
            matches!(action, Action::Respond(_, Err(ProposeError::NotLeader { leader: Some(2) })))
        };
        assert!(actions.iter().all(is_rejected));
    }
}
