//! Disks that are replaced by empty ones: each such node comes back as a learner, and votes again soon.

use super::disk::Disk;
use super::world::World;
use crate::core::{Core, Event};
use crate::members::{Member, Members};
use uuid::Uuid;

impl World {
    /// Replaces a node's disk, if the others alone have all that was ever committed.
    pub(super) fn wipe(&mut self, at: usize) -> bool {
        let is_redundant = self.nodes.len() >= 3 && self.changes.is_empty() && self.is_redundant(at);
        if is_redundant {
            self.replace_disk(at);
        }
        is_redundant
    }

    pub(super) fn replace_disk(&mut self, at: usize) {
        self.totals.wipes += 1;
        let node = &mut self.nodes[at];
        let directory = Uuid::from_u128(node.directory.as_u128() + 1);
        node.id = 0;
        node.directory = directory;
        node.core = None;
        node.disk = Disk::default();
    }

    fn is_redundant(&self, at: usize) -> bool {
        let others = || self.nodes.iter().enumerate().filter(|(other, _)| *other != at).map(|(_, node)| node);
        let cores: Vec<_> = others().filter_map(|node| node.core.as_ref()).collect();
        let applied = cores.iter().map(|core| core.status().applied).max().unwrap_or(0);
        let needed = applied.max(self.check.answered);
        cores.len() == self.nodes.len() - 1
            && cores.iter().all(|core| self.all_vote(&core.machine.members))
            && others().all(|node| node.disk.last() >= needed)
    }

    /// Whether each node votes, with the disk that it has.
    pub(super) fn all_vote(&self, members: &Members) -> bool {
        self.nodes.iter().all(|node| members.is_voter(node.id))
    }

    /// Has a random node say under which Raft id the empty disk takes part, or pass it on to the leader, as `bootstrap` does.
    pub(super) fn join(&mut self, at: usize) -> Result<(), String> {
        let other = self.random.below(self.nodes.len() as u64) as usize;
        let members = self.nodes[other].core.as_ref().map(|core: &Core<_>| core.machine.members.clone());
        let Some(members) = members else { return Ok(()) };
        let member = Member { node: at as u64, directory: self.nodes[at].directory };
        match members.raft_id(member.node, member.directory) {
            Some(id) => {
                let node = &mut self.nodes[at];
                node.id = id;
                node.disk = Disk::bootstrapped(members.initial_voters());
                self.start(at)
            }
            None => self.event(other, Event::Admit(member)),
        }
    }
}
