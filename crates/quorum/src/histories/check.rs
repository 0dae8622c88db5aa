//! Checks Raft's safety properties over the actions of all nodes of a history.

use crate::handle::Status;
use raft::eraftpb::{Message, MessageType};
use std::collections::BTreeMap;

/// The facts seen so far. A contradiction is an error that names the violated property.
#[derive(Debug, Default)]
pub(super) struct Check {
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// By index: the command that was applied there.
    applied: BTreeMap<u64, u64>,
    /// By term and index: the command of an entry that was sent.
    sent: BTreeMap<(u64, u64), Vec<u8>>,
    /// Highest index whose proposer got a result.
    pub answered: u64,
    /// The same, by the term of the entry.
    answered_in: BTreeMap<u64, u64>,
    /// Commands that may be proposed in one term only.
    bound: BTreeMap<u64, u64>,
}

impl Check {
    /// Election safety: a term has at most one leader. Leader completeness: a node names itself leader only after it
    /// has applied everything that was acknowledged before.
    pub fn status(&mut self, node: u64, raft_term_led: Option<u64>, status: &Status) -> Result<(), String> {
        if let Some(term) = raft_term_led {
            let leader = *self.leaders.entry(term).or_insert(node);
            if leader != node {
                return Err(format!("election safety: {leader} and {node} lead in term {term}"));
            }
        }
        let newest = self.leaders.keys().next_back().copied().unwrap_or(0);
        let names_itself = status.leader == Some(node) && raft_term_led.is_some();
        if names_itself && status.term == newest && status.applied < self.answered_before(newest) {
            return Err(format!("leader completeness: {node} leads and lacks what was answered"));
        }
        Ok(())
    }

    /// The highest index acknowledged in earlier terms.
    fn answered_before(&self, term: u64) -> u64 {
        self.answered_in.range(..term).map(|(_, index)| *index).max().unwrap_or(0)
    }

    /// Log matching: index and term name one entry.
    pub fn message(&mut self, message: &Message) -> Result<(), String> {
        if message.get_msg_type() != MessageType::MsgAppend {
            return Ok(());
        }
        for entry in message.get_entries() {
            let before = self.sent.entry((entry.term, entry.index)).or_insert_with(|| entry.data.to_vec());
            if *before != entry.data {
                return Err(format!(
                    "log matching: two entries at term {} index {}",
                    entry.term, entry.index
                ));
            }
        }
        Ok(())
    }

    /// State-machine safety: all nodes apply the same command at an index.
    pub fn applied(&mut self, node: u64, applied: &[(u64, u64)], from: usize) -> Result<(), String> {
        for (index, command) in &applied[from.min(applied.len())..] {
            let before = *self.applied.entry(*index).or_insert(*command);
            if before != *command {
                return Err(format!("state-machine safety: node {node} applies another command at {index}"));
            }
        }
        let rising = applied.array_windows().skip(from.saturating_sub(1)).all(|[one, next]| one.0 < next.0);
        if !rising {
            return Err(format!("state-machine safety: node {node} applies out of order"));
        }
        Ok(())
    }

    /// A state must have all commands up to its last one.
    pub fn complete(&self, node: u64, applied: &[(u64, u64)]) -> Result<(), String> {
        let Some((last, _)) = applied.last() else { return Ok(()) };
        let before = self.applied.range(..=*last).count();
        if before == applied.len() {
            Ok(())
        } else {
            Err(format!("state-machine safety: node {node} skipped commands: {} of {before}", applied.len()))
        }
    }

    /// Terms that had a leader.
    pub fn terms_led(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// Binds the command to a term.
    pub fn bind(&mut self, command: u64, term: u64) {
        self.bound.insert(command, term);
    }

    /// A proposal got its result, and must have been committed in the term that it was bound to.
    pub fn check_response(&mut self, index: u64, command: u64, term: u64) -> Result<(), String> {
        self.answered = self.answered.max(index);
        let in_term = self.answered_in.entry(term).or_default();
        *in_term = index.max(*in_term);
        if self.bound.get(&command).is_some_and(|bound| *bound != term) {
            return Err(format!("a proposal was made in term {term} that was decided in another"));
        }
        Ok(())
    }
}
