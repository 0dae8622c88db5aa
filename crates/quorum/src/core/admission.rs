//! Adds learners, which are data directories that replicate the log without voting. If a learner's node was a voter with its
//! previous data directory, the learner takes over that vote.

use super::Core;
use crate::StateMachine;
use crate::members::{Admission, Member, Members, Replacement};
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};
use raft::{Progress, StateRole};

/// The maximum number of entries that a learner may lag behind when it is promoted to voter.
const LAG_MAX: u64 = 1_000;

impl<S: StateMachine> Core<S> {
    /// Proposes adding a data directory as a learner, if this node is the leader. The joining node retries until it is a member.
    pub(super) fn admit(&mut self, member: &Member) {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader || raft.has_pending_conf() {
            return;
        }

        let Some(Admission { members, added, removed }) =
            self.machine.members.admit(member.node, member.directory)
        else {
            return;
        };
        // Another process may have the same node id by mistake. If the directory was really replaced, the old learner soon stops
        // responding.
        if !removed.iter().all(|raft_id| self.is_silent(*raft_id)) {
            return;
        }
        norn_env::sometimes!("learner proposed");

        let mut changes: Vec<_> = removed.into_iter().map(remove).collect();
        changes.push(change(ConfChangeType::AddLearnerNode, added));
        self.propose_change(ConfChangeTransition::Auto, changes, Some(&members));
    }

    /// Returns whether this leader has heard nothing from the member for at least a whole election timeout. raft-rs's own
    /// activity flag is not enough, because it is reset periodically.
    fn is_silent(&self, raft_id: u64) -> bool {
        let raft = &self.node.raft;
        let (term, silent) = &self.silent;
        *term == raft.term
            && silent.contains(&raft_id)
            && raft.prs().get(raft_id).is_some_and(|progress| !progress.recent_active)
    }

    /// Records which members did not respond. Also removes an unresponsive learner whose node now replicates with another data
    /// directory: that learner was a replaced disk, or a process with a duplicate node id. Called once per election timeout, like
    /// [`Core::replace_voter`].
    pub(super) fn note_silence(&mut self) {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return;
        }

        let silent = raft.prs().iter().filter(|(id, progress)| **id != raft.id && !progress.recent_active);
        self.silent = (raft.term, silent.map(|(id, _)| *id).collect());
        let members = &self.machine.members;
        let silent = &self.silent.1;
        let follows = |id: u64| {
            !silent.contains(&id) && raft.prs().get(id).is_some_and(|progress| progress.matched > 0)
        };
        let is_stale = |id: &u64| {
            !members.is_voter(*id)
                && members.node_id(*id).is_some_and(|node| members.of_node(node).any(follows))
        };
        let Some(stale) = silent.iter().copied().find(is_stale) else { return };
        if self.can_change() && self.machine.user.allows_member_changes() {
            let members = members.without_directory(stale);
            self.propose_change(ConfChangeTransition::Auto, vec![remove(stale)], Some(&members));
        }
    }

    /// Begins a joint change that gives a learner the vote of its node's former data directory. The learner must have caught
    /// up, and the former voter must have been silent for an election timeout. If both are active, two processes have the same
    /// node id by mistake.
    ///
    /// Called once per election timeout, just before raft-rs resets its record of active peers.
    pub(super) fn replace_voter(&mut self) {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader || raft.has_pending_conf() {
            return;
        }
        let is_ready = |replacement: &Replacement| {
            let [voter, learner] = [replacement.removed, replacement.added].map(|id| raft.prs().get(id));
            let has_caught_up = |learner: &Progress| {
                // A new member counts as active before it has ever answered.
                learner.recent_active
                    && learner.matched > 0
                    && learner.matched + LAG_MAX >= raft.raft_log.committed
            };
            learner.is_some_and(has_caught_up) && !voter.is_some_and(|voter| voter.recent_active)
        };
        let ready = self.machine.members.replacements().find(is_ready);
        if let Some(Replacement { added, removed, .. }) = ready {
            norn_env::sometimes!("joint change of voters proposed");
            let changes = vec![remove(removed), change(ConfChangeType::AddNode, added)];
            self.propose_change(ConfChangeTransition::Explicit, changes, None);
        }
    }

    /// Leaves the joint configuration that this leader or an earlier one has entered. Until then quorums still count the former
    /// voters, so the cluster may not survive the loss of another disk. The members therefore list the new voters only from this
    /// change on.
    pub(super) fn leave_joint(&mut self) {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader || raft.has_pending_conf() || raft.lead_transferee.is_some() {
            return;
        }
        let state = raft.prs().conf().to_conf_state();
        if !state.voters.contains(&raft.id) {
            // This node was elected during the change that removes it from the voters.
            return self.resign();
        }
        if !state.voters_outgoing.is_empty() {
            let learners = [state.learners, state.learners_next].concat();
            let members = self.machine.members.with_voters(&state.voters, &learners);
            self.propose_change(ConfChangeTransition::Auto, vec![], members.as_ref());
        }
    }

    pub(super) fn propose_change(
        &mut self,
        transition: ConfChangeTransition,
        changes: Vec<ConfChangeSingle>,
        members: Option<&Members>,
    ) {
        if cfg!(debug_assertions) {
            let raft = &self.node.raft;
            assert!(
                raft.state == StateRole::Leader && !raft.has_pending_conf(),
                "a leader makes one change at a time"
            );
            members.inspect(|next| self.machine.members.check_successor(next));
        }

        let mut proposal = ConfChangeV2::default();
        proposal.set_transition(transition);
        proposal.set_changes(changes.into());
        proposal.context = members.map(Members::encode).unwrap_or_default();
        // Rejected while a leadership is being transferred.
        let _ = self.node.propose_conf_change(Vec::new(), proposal);
    }
}

pub(super) fn change(change_type: ConfChangeType, node_id: u64) -> ConfChangeSingle {
    ConfChangeSingle { change_type, node_id, ..ConfChangeSingle::default() }
}

pub(super) fn remove(raft_id: u64) -> ConfChangeSingle {
    change(ConfChangeType::RemoveNode, raft_id)
}
