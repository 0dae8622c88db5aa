//! Applies committed entries to the state machine or to the set of voters, then answers their proposers.

use super::{Action, Core};
use crate::error::{Fatal, QuorumError};
use crate::members::Members;
use crate::{Observation, StateMachine};
use bytes::Bytes;
use protobuf::Message as _;
use raft::StateRole;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType};

impl<S: StateMachine> Core<S> {
    pub(super) fn apply(
        &mut self,
        entries: Vec<Entry>,
        actions: &mut Vec<Action>,
    ) -> Result<(), QuorumError> {
        if entries.is_empty() {
            return Ok(());
        }

        let has_change = entries.iter().any(|entry| entry.get_entry_type() == EntryType::EntryConfChangeV2);
        let mut results = Vec::new();
        for entry in entries {
            assert_eq!(entry.index, self.applied.0 + 1, "an entry was applied twice or skipped");
            norn_env::observe!(Observation::Applied {
                index: entry.index,
                term: entry.term,
                data: entry.data.clone()
            });
            let result = self
                .apply_one(&entry)
                .map_err(|reason| QuorumError::Halted { index: entry.index, reason })?;
            self.applied = (entry.index, entry.term);
            if let Some(token) = self.pending.take(entry.index, entry.term, actions) {
                results.push((token, result));
            }
        }

        // Published first, so that a caller with a result sees a state that includes it.
        self.machine.publish();
        actions.extend(results.into_iter().map(|(token, result)| Action::Respond(token, Ok(result))));
        self.node.advance_apply_to(self.applied.0);
        let is_leaderless = self.node.raft.leader_id == raft::INVALID_ID;
        if has_change && is_leaderless && self.in_flight.is_empty() && self.alone() {
            // raft-rs ignored the campaign at startup, because configuration changes were not applied yet.
            self.node.campaign()?;
        }
        Ok(())
    }

    fn apply_one(&mut self, entry: &Entry) -> Result<Bytes, Fatal> {
        match entry.get_entry_type() {
            // A new leader's first entry is empty.
            EntryType::EntryNormal if entry.data.is_empty() => Ok(Bytes::new()),
            EntryType::EntryNormal => self.machine.apply(entry.index, &entry.data),
            EntryType::EntryConfChangeV2 => {
                let change = ConfChangeV2::parse_from_bytes(&entry.data);
                self.apply_change(
                    &change.map_err(|error| Fatal(format!("a change of voters is corrupt: {error}")))?,
                )
            }
            EntryType::EntryConfChange => {
                Err(Fatal("a change of voters has a format that no version of Norn writes".to_owned()))
            }
        }
    }

    fn apply_change(&mut self, change: &ConfChangeV2) -> Result<Bytes, Fatal> {
        let applied = self.node.apply_conf_change(change);
        let state = applied
            .map_err(|error| Fatal(format!("a change of voters contradicts the current ones: {error}")))?;
        self.node.mut_store().set_conf_state(state);

        // A change that begins a joint configuration brings no new members.
        if !change.context.is_empty() {
            self.machine.members = Members::decode(&change.context)?;
        }
        if cfg!(debug_assertions) {
            self.machine.members.check_configuration(&self.node.raft.prs().conf().to_conf_state());
        }

        let raft = &mut self.node.raft;
        if raft.state == StateRole::Leader && !raft.promotable() {
            // raft-rs would let this node lead without a vote, and may panic if the node is no member.
            let term = raft.term;
            raft.become_follower(term, raft::INVALID_ID);
        }
        if self.node.raft.state == StateRole::Leader {
            // The commit index is only persisted with the next entry, so append an empty one. Otherwise all nodes could restart
            // with the previous voter set, and wait for a voter that has been replaced.
            let _ = self.node.propose(Vec::new(), Vec::new());
        }
        Ok(Bytes::new())
    }
}

#[cfg(test)]
mod tests {
    use super::super::Event;
    use super::*;
    use crate::config::QuorumConfig;
    use crate::error::ProposeError;
    use crate::replay::{BOOTSTRAP_ENTRY, Replayed};
    use crate::replicated::Replicated;
    use crate::tests::Log;
    use raft::eraftpb::{ConfChangeSingle, ConfChangeType, HardState, SnapshotMetadata};
    use uuid::Uuid;

    /// The core of a node that is its whole quorum. The log has this one entry behind the snapshot at index 1.
    fn alone(machine: Replicated<Log>, entry: Entry) -> Core<Log> {
        let mut snapshot = SnapshotMetadata { index: 1, term: 1, ..SnapshotMetadata::default() };
        snapshot.mut_conf_state().voters.push(1);
        let hard_state = HardState { term: 1, commit: 2, ..HardState::default() };
        let replayed = Replayed { snapshot, hard_state, base: BOOTSTRAP_ENTRY, entries: vec![entry] };
        Core::new(QuorumConfig::new(0, Uuid::nil()), 1, replayed, machine, 0, 7).unwrap()
    }

    #[test]
    fn what_was_decided_on_top_of_a_rejected_command_is_rejected_too() {
        let entry = Entry { index: 2, term: 1, ..Entry::default() };
        let mut core = alone(Replicated::new(Log::default()), entry);
        let term = core.leads();
        assert!(term.is_some());
        let mut token = 0;
        let mut is_accepted = |bytes: usize, term: Option<u64>| {
            let mut actions = vec![];
            token += 1;
            let command = vec![1; bytes].into();
            core.step(Event::Propose { token, command, term }, &mut actions).unwrap();
            assert!(
                actions.iter().all(|action| matches!(action, Action::Respond(_, Err(ProposeError::Busy))))
            );
            actions.is_empty()
        };

        // Raft takes 32 MiB that are not committed.
        assert!([20 << 20, 10 << 20].into_iter().all(|bytes| is_accepted(bytes, term)));
        assert!(!is_accepted(10 << 20, term));
        assert!(!is_accepted(1, term));
        assert!(is_accepted(1, None) && is_accepted(1, term));
    }

    #[test]
    fn a_change_of_voters_brings_the_members_with_it_and_a_snapshot_has_them() {
        let mut machine = Replicated::new(Log::default());
        machine.members = Members::bootstrapped_with(&[(0, Uuid::nil())].into());
        let admission = machine.members.admit(5, Uuid::max()).unwrap();
        let learner = ConfChangeSingle {
            change_type: ConfChangeType::AddLearnerNode,
            node_id: admission.added,
            ..ConfChangeSingle::default()
        };
        let mut change = ConfChangeV2::default();
        change.set_changes(vec![learner].into());
        change.context = admission.members.encode();

        let data = change.write_to_bytes().unwrap().into();
        let entry_type = EntryType::EntryConfChangeV2;
        let entry = Entry { index: 2, term: 1, entry_type, data, ..Entry::default() };
        let mut core = alone(machine, entry);
        core.drive(&mut vec![]).unwrap();
        assert_eq!(core.machine.members.node_id(admission.added), Some(5));
        assert_eq!(core.node.store().snapshot_at(2).get_conf_state().learners, [admission.added]);
        let first = core.machine.snapshot(100).next().unwrap();
        assert_eq!(Members::decode(&first), Ok(admission.members));
    }
}
