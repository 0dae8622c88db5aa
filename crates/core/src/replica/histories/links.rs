//! Connections between nodes: each keeps the order of its messages, loses some, and breaks.

use std::collections::VecDeque;

use super::disk::Record;
use super::node::Node;
use super::world::World;
use crate::metadata::FlushMode;
use crate::replica::{Body, Event, Message};

/// Messages on one connection; beyond, they are lost.
const MESSAGES_MAX: usize = 32;

/// A connection from a leader to a follower, and back.
#[derive(Debug)]
pub(super) struct Link {
    /// Its messages arrive long after those of others.
    is_slow: bool,
    pub is_open: bool,
    to_follower: VecDeque<(Message, Vec<Record>)>,
    to_leader: VecDeque<Message>,
}

impl Link {
    pub fn new(is_slow: bool) -> Link {
        Link { is_slow, is_open: false, to_follower: VecDeque::new(), to_leader: VecDeque::new() }
    }

    /// Ends the connection, with all that is on its way. Gives whether there was one.
    pub fn clear(&mut self) -> bool {
        std::mem::replace(self, Link::new(self.is_slow)).is_open
    }
}

impl World {
    pub fn link(&mut self, leader: usize, follower: usize) -> &mut Link {
        &mut self.links[leader * self.nodes.len() + follower]
    }

    pub fn disconnect(&mut self, at: usize) -> Result<(), String> {
        let other = self.dice.index(self.nodes.len());
        self.close(at, other)
    }

    pub fn close(&mut self, leader: usize, follower: usize) -> Result<(), String> {
        if !self.link(leader, follower).clear() {
            return Ok(());
        }
        let node = self.nodes[follower].id;
        self.event(leader, Event::Disconnected { node })
    }

    pub fn connect(&mut self, at: usize) -> Result<(), String> {
        let other = self.dice.index(self.nodes.len());
        self.open(at, other)
    }

    pub fn open(&mut self, leader: usize, follower: usize) -> Result<(), String> {
        let are_up = self.nodes[leader].replica.is_some() && self.nodes[follower].replica.is_some();
        if leader == follower || !are_up || self.link(leader, follower).is_open {
            return Ok(());
        }
        self.link(leader, follower).is_open = true;
        let Node { id: node, broker_epoch, .. } = self.nodes[follower];
        self.event(leader, Event::Connected { node, broker_epoch })?;
        self.check_acknowledged(leader, follower)
    }

    /// A follower that has just connected has the committed records that its leader counts as flushed there. A deposed leader
    /// may count records that the follower has truncated since, but its successor keeps it from committing them.
    fn check_acknowledged(&self, leader: usize, follower: usize) -> Result<(), String> {
        let Node { id, disk, .. } = &self.nodes[follower];
        let epoch = self.cluster.partition().leader_epoch;
        let current = self.nodes[leader].replica.as_ref().filter(|replica| replica.leads_in() == Some(epoch));
        let flushed = current.and_then(|replica| replica.flushed_on(*id));
        let counted = flushed.map_or(0, |flushed| flushed.0 as usize).min(self.check.committed.len());
        if disk.has_all(&self.check.committed[..counted], self.settings.flush_mode == FlushMode::Async) {
            Ok(())
        } else {
            Err(format!("acked-durable: node {} counts records that node {id} has lost", leader + 1))
        }
    }

    /// Delivers or loses the oldest message of one connection, if there is any message.
    pub fn deliver(&mut self) -> Result<(), String> {
        let count = self.nodes.len();
        let links = self.links.len();
        let first = self.dice.index(links);
        let is_lost = self.dice.below(100) < self.loss;
        let to_follower = self.dice.one_in(2);
        for link in (first..first + links).map(|link| link % links) {
            if self.links[link].is_slow && !self.dice.one_in(16) {
                continue;
            }
            let leader = link / count;
            let follower = link % count;
            let is_done = if to_follower {
                self.deliver_to_follower(leader, follower, is_lost)?
            } else {
                self.deliver_to_leader(leader, follower, is_lost)?
            };
            if is_done {
                break;
            }
        }
        Ok(())
    }

    /// Delivers one message each way on all connections that are not slow.
    pub fn deliver_all(&mut self) -> Result<(), String> {
        let count = self.nodes.len();
        for link in (0..self.links.len()).filter(|link| !self.links[*link].is_slow).collect::<Vec<_>>() {
            self.deliver_to_follower(link / count, link % count, false)?;
            self.deliver_to_leader(link / count, link % count, false)?;
        }
        Ok(())
    }

    /// Whether there was a message that the follower takes now.
    pub fn deliver_to_follower(&mut self, from: usize, to: usize, is_lost: bool) -> Result<bool, String> {
        let is_busy = self.nodes[to].is_busy();
        let queue = &mut self.link(from, to).to_follower;
        let next = queue.pop_front_if(|(message, _)| !is_busy || !matches!(message.body, Body::Append(_)));
        let Some((message, records)) = next else { return Ok(false) };
        if !is_lost {
            let from = self.nodes[from].id;
            self.step(to, Event::Received { from, message }, records)?;
        }
        Ok(true)
    }

    pub fn deliver_to_leader(&mut self, to: usize, from: usize, is_lost: bool) -> Result<bool, String> {
        let Some(message) = self.link(to, from).to_leader.pop_front() else { return Ok(false) };
        if !is_lost {
            let from = self.nodes[from].id;
            self.event(to, Event::Received { from, message })?;
        }
        Ok(true)
    }

    /// A message leaves on the connection of its leader, with the records that it names.
    pub fn post(&mut self, from: usize, to: usize, message: Message) -> Result<(), String> {
        let records = match &message.body {
            Body::Append(append) if append.prev.end.0 < self.nodes[from].disk.start => {
                return Err(format!("log-start: node {} sends records that it has deleted", from + 1));
            }
            Body::Append(append) => self.nodes[from].disk.read(append.prev.end.0, append.end.0),
            Body::Ack { disk, .. } if disk.status.headroom() != self.nodes[from].conditions.headroom => {
                return Err(format!("disk-health: node {} misreports its free space", from + 1));
            }
            _ => vec![],
        };
        let is_leader = matches!(message.body, Body::Open { .. } | Body::Diverged { .. } | Body::Append(_));
        let link = if is_leader { self.link(from, to) } else { self.link(to, from) };
        if !link.is_open {
            return Ok(());
        }
        if is_leader && link.to_follower.len() < MESSAGES_MAX {
            link.to_follower.push_back((message, records));
        } else if !is_leader && link.to_leader.len() < MESSAGES_MAX {
            link.to_leader.push_back(message);
        }
        Ok(())
    }
}
