//! Makes an operator's [`Change`] of the members on the leader, one step after the other.
//!
//! Raft keeps a membership change safe, but not available. If a majority of the new voters is down, the
//! quorum can commit nothing more, not even the reversal of the change. So the leader takes these steps:
//!
//! 1. It appends an empty entry as a probe. A member that confirms the probe is up, has caught up, and has a
//!    working disk. A majority of both the present and the future voters must confirm it, and so must a new
//!    voter.
//! 2. If the leader is to lose its own vote, it transfers the leadership, and its successor starts over.
//!    raft-rs would let it go on leading without a vote.
//! 3. It enters a joint configuration. This leader or its successor later leaves that configuration.
//! 4. It appends one more entry, and answers when that is committed.
//!
//! The last step closes a race with restarts. A commit index is written only together with later entries, so
//! a restarted node could consider the change uncommitted and use the former voters. Invariant: once the
//! operator has a response, a majority has written a commit index that covers the change.
//!
//! raft-rs silently discards a change while another is under way. A `Change` therefore names the desired
//! state, and each step is derived from the applied members. Any node can repeat the request until it has an
//! answer. A demoted voter stays a learner, since a broker needs the log.

use super::admission::{change as single, remove};
use super::{Action, Core, Token};
use crate::StateMachine;
use crate::error::ProposeError;
use crate::members::{Change, Refusal, Step};
use norn_env::clock::Duration;
use raft::StateRole;
use raft::eraftpb::{ConfChangeTransition, ConfChangeType};

/// How long members may take to acknowledge the probe entry before the change is rejected.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a whole membership change may take before it is abandoned, so that other changes can run.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// The change that the leader is making.
#[derive(Debug)]
pub(super) struct PendingChange {
    token: Token,
    change: Change,
    /// The tick at which the change times out.
    pub deadline: u64,
    /// The index of the probe for the next step, and the tick at which that times out.
    probe: Option<(u64, u64)>,
}

impl<S: StateMachine> Core<S> {
    pub(super) fn begin_change(&mut self, token: Token, change: Change, actions: &mut Vec<Action>) {
        if self.change.is_some() {
            return actions.push(Action::Respond(token, Err(ProposeError::Busy)));
        }
        let deadline = self.ticks + self.config.ticks(CHANGE_TIMEOUT) as u64;
        self.change = Some(PendingChange { token, change, deadline, probe: None });
    }

    /// Takes the next step of the pending change, if that is possible now.
    pub(super) fn advance_change(&mut self, actions: &mut Vec<Action>) {
        let Some(mut pending) = self.change.take() else { return };
        match self.try_step(&mut pending) {
            Ok(true) => self.proposed(pending.token),
            Ok(false) => self.change = Some(pending),
            Err(error) => actions.push(Action::Respond(pending.token, Err(error))),
        }
    }

    /// Returns whether the change is complete, and the entry that answers its caller has been proposed.
    fn try_step(&mut self, pending: &mut PendingChange) -> Result<bool, ProposeError> {
        if self.node.raft.state != StateRole::Leader {
            return Err(ProposeError::NotLeader { leader: self.leader() });
        }
        if self.ticks >= pending.deadline {
            return Err(ProposeError::DeadlineExceeded);
        }
        if !self.can_change() {
            return Ok(false);
        }
        if !self.machine.user.allows_member_changes() {
            return Err(Refusal::Level.into());
        }

        let step = match self.machine.members.next_step(pending.change)? {
            None => return Ok(self.propose_empty().is_some()),
            Some(step) => step,
        };
        if !matches!(step, Step::RemoveLearner(_)) {
            let Some((index, deadline)) = pending.probe else {
                let deadline = self.ticks + self.config.ticks(PROBE_TIMEOUT) as u64;
                pending.probe = self.propose_empty().map(|index| (index, deadline));
                return Ok(false);
            };
            match self.check_step(step, index) {
                Ok(()) => pending.probe = None,
                Err(_) if self.ticks < deadline => return Ok(false),
                Err(refusal) => return Err(refusal.into()),
            }
        }
        self.take_step(step);
        Ok(false)
    }

    /// Returns whether this node leads, has applied all changes of the members, and is not handing over.
    pub(super) fn can_change(&self) -> bool {
        let raft = &self.node.raft;
        raft.state == StateRole::Leader
            && self.applied.1 == raft.term
            && !raft.has_pending_conf()
            && raft.lead_transferee.is_none()
            && raft.prs().conf().to_conf_state().voters_outgoing.is_empty()
    }

    /// Returns the index of the entry, unless Raft rejects it.
    fn propose_empty(&mut self) -> Option<u64> {
        self.node.propose(Vec::new(), Vec::new()).ok()?;
        Some(self.node.raft.raft_log.last_index())
    }

    /// Checks that enough members have acknowledged the entry at index `probe`.
    fn check_step(&self, step: Step, probe: u64) -> Result<(), Refusal> {
        let members = &self.machine.members;
        let is_active = |raft_id: u64| {
            self.node.raft.prs().get(raft_id).is_some_and(|progress| progress.matched >= probe)
        };
        let present: Vec<u64> = members.voters().collect();
        let mut future = present.clone();
        match step {
            Step::Promote(learner) if !is_active(learner) => {
                return Err(Refusal::Behind { node: members.node_id(learner).unwrap_or_default() });
            }
            Step::Promote(learner) => future.push(learner),
            Step::Demote(leaving) | Step::RemoveLearner(leaving) => {
                future.retain(|voter| *voter != leaving);
            }
        }
        for voters in [future, present] {
            let silent: Vec<u64> = voters.iter().copied().filter(|voter| !is_active(*voter)).collect();
            if 2 * silent.len() >= voters.len() {
                let nodes = |ids: &[u64]| ids.iter().filter_map(|id| members.node_id(*id)).collect();
                return Err(Refusal::NoMajority { voters: nodes(&voters), silent: nodes(&silent) });
            }
        }
        Ok(())
    }

    fn take_step(&mut self, step: Step) {
        let joint = match step {
            // Hand over leadership, and let the successor make the change: raft-rs would let a demoted leader continue to lead.
            Step::Demote(voter) if voter == self.node.raft.id => {
                return self.resign();
            }
            Step::Promote(learner) => single(ConfChangeType::AddNode, learner),
            Step::Demote(voter) => single(ConfChangeType::AddLearnerNode, voter),
            Step::RemoveLearner(learner) => {
                let members = self.machine.members.without(learner);
                return self.propose_change(
                    ConfChangeTransition::Auto,
                    vec![remove(learner)],
                    Some(&members),
                );
            }
        };
        self.propose_change(ConfChangeTransition::Explicit, vec![joint], None);
    }

    /// Replicates the addresses that members have announced, if the replicated membership lacks any of them.
    pub(super) fn store_addresses(&mut self) {
        if self.node.raft.state != StateRole::Leader || !self.machine.user.allows_member_changes() {
            return;
        }
        if let Some(members) = self.machine.members.with_addresses(&self.addresses)
            && self.can_change()
        {
            // raft-rs drops a change without content, so this one adds the leader again.
            let again = single(ConfChangeType::AddNode, self.node.raft.id);
            self.propose_change(ConfChangeTransition::Auto, vec![again], Some(&members));
        }
    }

    /// Returns whether this node has applied its own removal from the quorum.
    pub fn has_left(&self) -> bool {
        let members = &self.machine.members;
        members.has_removed(self.node.raft.id) && members.has_ended(&self.config.member())
    }
}
