//! Histories in which the quorum replaces its leader. Most of them measure how long that takes.

use super::world::{Node, World};
use crate::core::Event;
use crate::error::QuorumError;
use raft::eraftpb::{Message, MessageType};

impl World {
    /// Lets the leader resign, without any tick. Returns its successor, which has committed nothing in its term yet.
    pub fn hand_over(&mut self, leader: usize) -> usize {
        self.event(leader, Event::Resign).unwrap();
        let successor = (0..100).find_map(|_| {
            self.round_with_ticks(|_| false).unwrap();
            (0..self.size()).find(|at| *at != leader && self.nodes[*at].leads())
        });
        successor.expect("a successor is elected")
    }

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

#[test]
fn only_a_heartbeat_of_the_current_term_stops_a_node_whose_log_was_rolled_back() {
    for mut world in (1..12).map(World::new).filter(|world| world.size() == 3) {
        let former = world.first_leader().unwrap();
        let successor = world.hand_over(former);
        let from = world.nodes[successor].id;
        let to = world.nodes[former].id;
        let core = world.nodes[former].core.as_mut().unwrap();
        let status = core.status();
        let mut heartbeat = |term| {
            let mut message = Message { from, to, term, commit: status.last + 1, ..Message::default() };
            message.set_msg_type(MessageType::MsgHeartbeat);
            core.step(Event::Message(message), &mut vec![])
        };
        assert!(heartbeat(status.term - 1).is_ok());
        assert!(matches!(heartbeat(status.term), Err(QuorumError::RolledBack { .. })));
    }
}
