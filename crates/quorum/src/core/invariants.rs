//! The invariants of a Ready before it is written, and of a message before it is sent. Production checks only terms and votes.

use raft::eraftpb::{HardState, Message, MessageType};
use raft::{Ready, StateRole};

use super::Core;
use crate::StateMachine;
use crate::promise::Promise;

impl<S: StateMachine> Core<S> {
    pub(super) fn assert_ready(&self, ready: &Ready) {
        let raft = &self.node.raft;
        let stored = self.node.store().hard_state();
        assert_follows(stored, ready.hs().unwrap_or(stored));
        if !cfg!(debug_assertions) {
            return;
        }
        assert!(self.applied.0 <= raft.raft_log.committed, "only committed entries are applied");
        assert!(raft.raft_log.committed <= raft.raft_log.last_index(), "committed entries are in the log");

        let entries = ready.entries();
        assert!(
            entries.first().is_none_or(|first| first.index > self.applied.0),
            "applied entries are never overwritten"
        );
        assert!(
            entries.is_sorted_by(|one, next| one.index + 1 == next.index),
            "entries are written without gaps"
        );
        if ready.ss().is_some() && raft.state == StateRole::Leader {
            assert_eq!(raft.vote, raft.id, "a leader has voted for itself");
            assert_eq!(raft.raft_log.last_term(), raft.term, "a leader begins with an entry of its term");
        }
    }

    /// Reports to the simulator which state an outgoing message claims to be durable.
    pub fn show_promise(&self, message: &Message) {
        let raft = &self.node.raft;
        let term = message.term;
        let index = message.index;
        match message.get_msg_type() {
            MessageType::MsgRequestVote => norn_env::observe!(Promise::Vote { term, vote: message.from }),
            MessageType::MsgRequestVoteResponse if !message.reject => {
                norn_env::observe!(Promise::Vote { term, vote: message.to })
            }
            MessageType::MsgAppendResponse if !message.reject && index > 0 => norn_env::observe!({
                // The leader of a later term may have replaced the entry in memory.
                let entry_term = if raft.term == term { self.term_at(index) } else { None };
                Promise::Acknowledgement { term, index, entry_term }
            }),
            _ => {}
        }
    }

    /// Returns the state that this node currently considers durable.
    pub fn promise_to_itself(&self) -> Promise {
        let store = self.node.store();
        if self.is_idle() {
            let HardState { term, vote, commit, .. } = *store.hard_state();
            let index = store.last();
            return Promise::Idle {
                term,
                vote,
                commit,
                index,
                entry_term: raft::Storage::term(store, index).ok(),
            };
        }
        let index = self.node.raft.raft_log.persisted;
        Promise::Persisted { index, entry_term: self.term_at(index) }
    }

    /// The term of an entry, if the log still has it.
    fn term_at(&self, index: u64) -> Option<u64> {
        self.node.raft.raft_log.term(index).ok().filter(|term| *term > 0)
    }

    /// Asserts that a message does not promise what a crash can undo.
    pub(super) fn assert_promise(&self, message: &Message) {
        let written = &self.written;
        let voted_for = match message.get_msg_type() {
            MessageType::MsgRequestVote => message.from,
            MessageType::MsgRequestVoteResponse if !message.reject => message.to,
            MessageType::MsgAppendResponse if !message.reject => {
                return assert!(
                    written.term >= message.term,
                    "a term is written before entries are acknowledged in it"
                );
            }
            _ => return,
        };
        assert!(
            written.term > message.term || (written.term, written.vote) == (message.term, voted_for),
            "a vote is written before it is sent: {message:?} with {written:?}"
        );
    }
}

fn assert_follows(former: &HardState, next: &HardState) {
    assert!(next.term >= former.term, "the term never falls: {former:?} to {next:?}");
    debug_assert!(next.commit >= former.commit, "the commit index never falls: {former:?} to {next:?}");
    let is_free = next.term > former.term || former.vote == raft::INVALID_ID;
    assert!(is_free || next.vote == former.vote, "a node has one vote in a term: {former:?} to {next:?}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic = "one vote in a term"]
    fn a_second_vote_in_a_term_is_noticed() {
        let state = |term, vote| HardState { term, vote, ..HardState::default() };
        assert_follows(&state(1, 2), &state(2, 3));
        assert_follows(&state(2, 3), &state(2, 4));
    }
}
