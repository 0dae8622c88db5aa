//! Histories that measure how long the quorum takes to replace its leader.

use super::world::{Node, World};
use crate::core::Event;

impl World {
    /// Lets the first leader's disk hang. Returns the ticks until another node leads.
    pub fn ticks_with_a_hung_leader(&mut self) -> Result<u64, String> {
        let hung = self.first_leader()?;
        self.nodes[hung].disk.hangs = true;
        for ticks in 0.. {
            if self.nodes.iter().enumerate().any(|(at, node)| at != hung && node.leads()) {
                return Ok(ticks);
            }
            if ticks > 10_000 {
                break;
            }
            self.propose(hung, None)?;
            self.round()?;
        }
        Err("the leader leads on without a disk".to_owned())
    }

    /// Ends the first leader's process. One follower campaigns before the others know of that, and is ignored. Returns the further
    /// ticks until it leads, if the others do not campaign.
    pub fn ticks_after_an_ignored_campaign(&mut self) -> Result<u64, String> {
        let former = self.first_leader()?;
        let ended = self.nodes[former].id;
        let first = usize::from(former == 0);
        for _ in 0..3 {
            self.round()?;
        }
        self.nodes[former].core = None;
        self.event(first, Event::PeerEnded(ended))?;
        self.round_with_ticks(|at| at == first)?;
        self.round_with_ticks(|_| false)?;
        for at in 0..self.nodes.len() {
            self.event(at, Event::PeerEnded(ended))?;
        }

        let mut ticks = 0;
        while !self.nodes[first].leads() && ticks < 100 {
            self.round_with_ticks(|at| at == first)?;
            for _ in 0..8 {
                self.round_with_ticks(|_| false)?;
            }
            ticks += 1;
        }
        Ok(ticks)
    }

    /// Ends the first leader's process. Returns the ticks until another node leads.
    pub fn ticks_without_leader(&mut self, is_reported: bool) -> Result<u64, String> {
        // The others have heard of it, so that they would wait for an election timeout.
        let former = self.first_leader()?;
        let ended = self.nodes[former].id;
        self.nodes[former].core = None;
        if is_reported {
            for at in 0..self.nodes.len() {
                self.event(at, Event::PeerEnded(ended))?;
            }
        }
        let mut ticks = 0;
        while !self.nodes.iter().any(Node::leads) {
            self.round()?;
            ticks += 1;
        }
        Ok(ticks)
    }
}
