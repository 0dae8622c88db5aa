//! The end of a history, without faults: all nodes must agree again.

use super::world::{Node, World};
use crate::core::Core;
use std::collections::BTreeSet;

/// Rounds within which all nodes must agree.
const HEAL_ROUNDS: u64 = 400;
/// Rounds within which a node with a new disk must vote.
const VOTE_ROUNDS: u64 = 100;
/// Rounds for which a leader is suspended: enough for the others to elect a successor, and to commit a command.
const SUSPENDED_ROUNDS: u64 = 40;

impl World {
    /// Ends all faults. Then the nodes must elect a leader, apply a new command everywhere, and answer each read from now
    /// on, also one that begins while there is no leader.
    pub(super) fn heal(&mut self) -> Result<(), String> {
        self.partitioned.clear();
        self.loss = 0;
        let mut answered = self.totals.answered;
        self.reads.clear();
        for round in 0..HEAL_ROUNDS {
            self.start_all()?;
            if round % 20 == 0 {
                (0..self.nodes.len()).try_for_each(|at| self.read(at, HEAL_ROUNDS))?;
            }
            self.round()?;
            if round == HEAL_ROUNDS / 2 {
                answered = self.totals.answered;
            }
            if round >= HEAL_ROUNDS / 2 && round % 20 == 0 {
                (0..self.nodes.len()).try_for_each(|at| self.propose(at, None))?;
            }
        }

        let cores = || self.nodes.iter().filter_map(|node| node.core.as_ref());
        let applied: BTreeSet<u64> = cores().map(|core| core.status().applied).collect();
        let met = [
            self.totals.answered > answered,
            self.reads.is_empty(),
            applied.len() == 1,
            cores().all(|core| self.all_vote(&core.machine.members)),
        ];
        match met {
            [true, true, true, true] => Ok(()),
            _ => Err(format!("liveness: [answered, read, agreed, all vote] are {met:?}{}", self.states())),
        }
    }

    /// Replaces a disk, and once its node votes again, another one, while all nodes lose power. Nobody proposes anything
    /// between the two.
    pub(super) fn replace_two_disks(&mut self) -> Result<(), String> {
        let count = self.nodes.len() as u64;
        let first = self.random.below(count) as usize;
        if !self.wipe(first) {
            return Ok(());
        }
        for _ in 0..VOTE_ROUNDS {
            self.start_all()?;
            self.round()?;
        }

        let is_counted = |core: &Core<_>| self.all_vote(&core.machine.members);
        if !self.nodes.iter().all(|node| node.core.as_ref().is_some_and(is_counted)) {
            return Err(format!("liveness: node {first} does not vote with its new disk{}", self.states()));
        }
        for at in 0..self.nodes.len() {
            self.crash(at);
        }

        let second = (first + 1 + self.random.below(count - 1) as usize) % self.nodes.len();
        self.replace_disk(second);
        self.heal()
    }

    /// Suspends the leader, with its clock, while the others go on. Then it gets a read before it hears from any of them.
    pub(super) fn read_on_a_suspended_leader(&mut self) -> Result<(), String> {
        let Some(leader) = self.nodes.iter().position(Node::leads) else { return Ok(()) };
        let suspended = self.nodes[leader].core.take();
        for _ in 0..SUSPENDED_ROUNDS {
            (0..self.nodes.len()).try_for_each(|at| self.propose(at, None))?;
            self.round()?;
        }
        self.nodes[leader].core = suspended;
        self.read(leader, 1)
    }

    pub(super) fn start_all(&mut self) -> Result<(), String> {
        for at in 0..self.nodes.len() {
            if self.nodes[at].core.is_none() {
                self.start(at)?;
            }
        }
        Ok(())
    }

    /// What each node knows, for the report of a failure.
    pub(super) fn states(&self) -> String {
        let state = |node: &Node| {
            let core = node.core.as_ref().map(|core| (core.status(), core.conf_state()));
            format!("\n{}: {core:?}", node.id)
        };
        self.nodes.iter().map(state).collect()
    }
}
