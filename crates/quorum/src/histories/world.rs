//! The nodes of a history, the messages in transit between them, and the random schedule.

use super::changes::Changes;
use super::check::Check;
use super::disk::{Disk, File};
use super::machine::Commands;
use crate::StateMachine;
use crate::config::QuorumConfig;
use crate::core::{Action, Core, Event, SeededRandom};
use crate::members::InitialVoters;
use crate::replicated::Replicated;
use bytes::Bytes;
use raft::eraftpb::Message;
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

/// The number of steps with faults.
const CHAOS_STEPS: u64 = 2_500;
/// Messages in transit at most. Beyond, random ones are dropped.
const MESSAGES_MAX: usize = 64;

/// How often the events of interest have happened.
#[derive(Debug, Default)]
pub(super) struct Totals {
    pub answered: u64,
    pub reads: u64,
    pub crashes: u64,
    pub installed: u64,
    pub leaders: u64,
    pub wipes: u64,
}

impl Totals {
    pub fn add(&mut self, other: &Totals) {
        self.answered += other.answered;
        self.reads += other.reads;
        self.crashes += other.crashes;
        self.installed += other.installed;
        self.leaders += other.leaders;
        self.wipes += other.wipes;
    }

    pub fn all_met(&self) -> bool {
        let met = [self.answered, self.reads, self.crashes, self.installed, self.leaders, self.wipes];
        met.iter().all(|met| *met > 100)
    }
}

pub(super) struct Node {
    /// The Raft id of its disk; 0 while it has none.
    pub id: u64,
    pub directory: Uuid,
    pub disk: Disk,
    pub core: Option<Core<Commands>>,
    /// Number of checked commands of the state machine.
    checked: usize,
}

impl Node {
    pub(super) fn leads(&self) -> bool {
        self.core.as_ref().is_some_and(|core| core.leads().is_some())
    }
}

/// A message in transit, with the file of a snapshot.
#[derive(Clone)]
pub(super) struct Envelope {
    pub message: Message,
    file: Option<(u64, File)>,
}

/// One history: a cluster in memory, with its random schedule and its checks.
pub(super) struct World {
    pub(super) random: SeededRandom,
    /// By node id.
    pub(super) nodes: Vec<Node>,
    pub(super) in_transit: Vec<Envelope>,
    pub(super) partitioned: BTreeSet<(u64, u64)>,
    pub(super) check: Check,
    pub(super) changes: Changes,
    last_token: u64,
    /// By token of a read: the highest index that was acknowledged when it began.
    pub(super) reads: BTreeMap<u64, u64>,
    last_read: u64,
    pub totals: Totals,
    pub digest: u64,
    pub(super) loss: u64,
    /// Changes the settings of each node that starts.
    pub(super) configure: fn(&mut QuorumConfig),
}

fn config(node: u64, random: &mut SeededRandom) -> QuorumConfig {
    QuorumConfig {
        snapshot_entries: 2 + random.below(20),
        tail_entries: random.below(6),
        proposals_max: 16,
        ..QuorumConfig::new(node, Uuid::nil())
    }
}

impl World {
    pub fn new(seed: u64) -> World {
        let mut random = SeededRandom::new(seed);
        let count = [1, 3, 3, 3, 3, 5][random.below(6) as usize];
        // The Raft id of a node is the next number.
        let initial_voters: InitialVoters = (0..count).map(|node| (node, Uuid::nil())).collect();
        let directory = Uuid::nil();
        let node =
            |id| Node { id, directory, disk: Disk::bootstrapped(&initial_voters), core: None, checked: 0 };
        let loss = [0, 5, 20, 40][random.below(4) as usize];
        World {
            nodes: (1..=count).map(node).collect(),
            random,
            in_transit: vec![],
            partitioned: BTreeSet::new(),
            check: Check::default(),
            changes: Changes::default(),
            last_token: 0,
            reads: BTreeMap::new(),
            last_read: 0,
            totals: Totals::default(),
            digest: 0,
            loss,
            configure: |_| {},
        }
    }

    /// The number of nodes.
    pub fn size(&self) -> usize {
        self.nodes.len()
    }

    /// Runs the history. An error names the violated property.
    pub fn run(&mut self) -> Result<(), String> {
        for at in 0..self.nodes.len() {
            self.start(at)?;
        }
        for _ in 0..CHAOS_STEPS {
            self.chaos()?;
        }
        self.totals.leaders = self.check.terms_led();
        self.heal()?;
        self.replace_two_disks()?;
        self.read_on_a_suspended_leader()
    }

    pub(super) fn start(&mut self, at: usize) -> Result<(), String> {
        if !self.nodes[at].disk.has_log() {
            return self.join(at);
        }

        let mut config = config(at as u64, &mut self.random);
        (self.configure)(&mut config);
        let seed = self.random.next();
        let node = &mut self.nodes[at];
        let recovered = node.disk.recover();
        let (replayed, file) =
            recovered.map_err(|error| format!("node {} does not start: {error:?}", node.id))?;
        let mut machine = Replicated::new(Commands::default());
        for chunk in file.iter().flat_map(|file| &file.chunks) {
            machine.restore_chunk(chunk).map_err(|error| error.to_string())?;
        }
        machine.restore_end().map_err(|error| error.to_string())?;

        let core =
            Core::new(config, node.id, replayed, machine, 0, seed).map_err(|error| error.to_string())?;
        node.core = Some(core);
        node.checked = 0;
        self.drive(at)
    }

    pub(super) fn crash(&mut self, at: usize) {
        self.totals.crashes += 1;
        let node = &mut self.nodes[at];
        node.core = None;
        node.disk.crash(&mut self.random);
    }

    pub(super) fn chaos(&mut self) -> Result<(), String> {
        let at = self.random.below(self.nodes.len() as u64) as usize;
        let choice = self.random.below(1000);
        self.digest = self.digest.wrapping_mul(31).wrapping_add(choice);
        norn_test_size::trace(|| format!("{choice} at {at}"));
        match choice {
            0..4 => {
                self.crash(at);
                Ok(())
            }
            4..40 if self.nodes[at].core.is_none() => self.start(at),
            4..8 => self.partition_or_heal(at),
            8..200 => self.event(at, Event::Tick),
            200..450 => self.work(at),
            450..500 => self.propose_any(at),
            500..520 => self.read(at, 100),
            520..523 => self.event(at, Event::Resign),
            523..525 => {
                let _ = self.wipe(at);
                Ok(())
            }
            _ => self.deliver(),
        }
    }

    fn partition_or_heal(&mut self, at: usize) -> Result<(), String> {
        let other = self.random.below(self.nodes.len() as u64) as usize;
        let link = (self.nodes[at].id, self.nodes[other].id);
        if self.random.below(3) == 0 {
            self.partitioned.clear();
        } else {
            self.partitioned.insert(link);
            if self.random.below(2) == 0 {
                self.partitioned.insert((link.1, link.0));
            }
        }
        Ok(())
    }

    /// Performs the next step of a node's disk.
    fn work(&mut self, at: usize) -> Result<(), String> {
        if self.nodes[at].core.is_none() {
            return Ok(());
        }
        match self.nodes[at].disk.work(&mut self.random) {
            Some(event) => self.event(at, event),
            None => Ok(()),
        }
    }

    /// Proposes a command that may be bound to a term, which may be over.
    fn propose_any(&mut self, at: usize) -> Result<(), String> {
        let Some(core) = &self.nodes[at].core else { return Ok(()) };
        let now = core.status().term;
        let term = (self.random.below(2) == 0).then(|| now - self.random.below(2).min(now));
        self.propose(at, term)
    }

    pub(super) fn propose(&mut self, at: usize, term: Option<u64>) -> Result<(), String> {
        if !self.nodes[at].core.as_ref().is_some_and(Core::accepts_proposals) {
            return Ok(());
        }
        self.last_token += 1;
        let token = self.last_token;
        if let Some(term) = term {
            self.check.bind(token, term);
        }
        self.event(at, Event::Propose { token, command: Bytes::copy_from_slice(&token.to_le_bytes()), term })
    }

    /// Begins a read that times out after `ticks` ticks.
    pub(super) fn read(&mut self, at: usize, ticks: u64) -> Result<(), String> {
        if self.nodes[at].core.is_none() {
            return Ok(());
        }
        self.last_token += 1;
        self.reads.insert(self.last_token, self.check.answered.max(self.last_read));
        self.event(at, Event::Read { token: self.last_token, ticks })
    }

    /// Delivers, drops or duplicates a random message in transit.
    fn deliver(&mut self) -> Result<(), String> {
        if self.in_transit.is_empty() {
            return Ok(());
        }

        let which = self.random.below(self.in_transit.len() as u64) as usize;
        let envelope = if self.random.below(12) == 0 {
            self.in_transit[which].clone()
        } else {
            self.in_transit.swap_remove(which)
        };
        let link = (envelope.message.from, envelope.message.to);
        let lost = self.partitioned.contains(&link) || self.random.below(100) < self.loss;
        if lost { self.lose(envelope) } else { self.arrive(envelope) }
    }

    /// The node with this Raft id, unless its disk was replaced.
    fn at(&self, id: u64) -> Option<usize> {
        self.nodes.iter().position(|node| node.id == id)
    }

    fn lose(&mut self, envelope: Envelope) -> Result<(), String> {
        let (Some(from), to) = (self.at(envelope.message.from), envelope.message.to) else { return Ok(()) };
        match envelope.file {
            Some((send, _)) => self.event(from, Event::SnapshotReport { peer: to, send, delivered: false }),
            None if self.random.below(4) == 0 => self.event(from, Event::Unreachable(to)),
            None => Ok(()),
        }
    }

    pub(super) fn arrive(&mut self, envelope: Envelope) -> Result<(), String> {
        let peer = envelope.message.to;
        let (Some(from), Some(to)) = (self.at(envelope.message.from), self.at(peer)) else {
            return self.lose(envelope);
        };
        let accepts = self.nodes[to].core.as_ref().is_some_and(Core::accepts_messages);
        if !accepts {
            return self.lose(envelope);
        }

        let report = envelope.file.map(|(send, file)| {
            self.nodes[to].disk.receive(file);
            Event::SnapshotReport { peer, send, delivered: true }
        });
        self.event(to, Event::Message(envelope.message))?;
        if let Some(report) = report {
            self.event(from, report)?;
        }
        Ok(())
    }

    /// Passes an event to a node, unless it has crashed.
    pub(super) fn event(&mut self, at: usize, event: Event) -> Result<(), String> {
        let Some(core) = &mut self.nodes[at].core else { return Ok(()) };
        let mut actions = vec![];
        core.step(event, &mut actions).map_err(|error| error.to_string())?;
        self.perform(at, actions)?;
        self.drive(at)
    }

    fn drive(&mut self, at: usize) -> Result<(), String> {
        let mut actions = vec![];
        while let Some(core) = &mut self.nodes[at].core {
            core.drive(&mut actions).map_err(|error| error.to_string())?;
            self.perform(at, std::mem::take(&mut actions))?;
            if !self.nodes[at].core.as_ref().is_some_and(Core::has_ready) {
                break;
            }
        }

        let node = &mut self.nodes[at];
        let Some(core) = &node.core else { return Ok(()) };
        let applied = &core.machine.user.applied;
        self.check.applied(node.id, applied, node.checked)?;
        if node.checked > applied.len() {
            node.checked = 0;
        }
        if applied.len() > node.checked {
            self.check.complete(node.id, applied)?;
        }
        node.checked = applied.len();
        self.check.status(at as u64, core.leads(), &core.status())
    }

    fn perform(&mut self, at: usize, actions: Vec<Action>) -> Result<(), String> {
        for action in Disk::writes_first(actions) {
            match action {
                Action::Send(message) => {
                    self.check.message(&message)?;
                    self.post(Envelope { message, file: None })?;
                }
                Action::SendSnapshot { send, message } => {
                    let index = message.get_snapshot().get_metadata().index;
                    let file = self.nodes[at].disk.file(index).cloned();
                    match file {
                        Some(file) => self.post(Envelope { message, file: Some((send, file)) })?,
                        None => {
                            let report = Event::SnapshotReport { peer: message.to, send, delivered: false };
                            self.event(at, report)?;
                        }
                    }
                }
                Action::Restore(metadata) => self.restore(at, metadata.index)?,
                Action::Respond(token, outcome) if self.changes.has(token) => {
                    self.answered_change(at, token, outcome.map(drop))?;
                }
                Action::Respond(command, Ok(index)) => {
                    let index = u64::from_le_bytes(index.as_ref().try_into().map_err(|_| "no index")?);
                    self.totals.answered += 1;
                    let term = self.nodes[at].core.as_ref().map_or(0, |core| core.applied_term());
                    self.check.check_response(index, command, term)?;
                }
                Action::Respond(_, Err(_)) => {}
                Action::RespondToRead(token, Ok(applied)) => self.answered_read(token, applied)?,
                Action::RespondToRead(..) => {}
                disk => self.nodes[at].disk.perform(disk),
            }
        }
        Ok(())
    }

    fn answered_read(&mut self, token: u64, applied: u64) -> Result<(), String> {
        self.totals.reads += 1;
        let known = self.reads.remove(&token).unwrap_or(0);
        self.last_read = self.last_read.max(applied);
        if applied >= known {
            Ok(())
        } else {
            Err(format!("linearizable reads: {applied} was read after {known} was answered"))
        }
    }

    fn restore(&mut self, at: usize, index: u64) -> Result<(), String> {
        self.totals.installed += 1;
        let file = self.nodes[at].disk.file(index).cloned();
        let file = file.ok_or_else(|| format!("node {at} has no snapshot {index} to restore"))?;
        for chunk in file.chunks {
            self.event(at, Event::Chunk(chunk))?;
        }
        self.nodes[at].checked = 0;
        self.event(at, Event::Restored)
    }

    fn post(&mut self, envelope: Envelope) -> Result<(), String> {
        if self.in_transit.len() >= MESSAGES_MAX {
            let which = self.random.below(self.in_transit.len() as u64) as usize;
            let lost = self.in_transit.swap_remove(which);
            self.in_transit.push(envelope);
            return self.lose(lost);
        }
        self.in_transit.push(envelope);
        Ok(())
    }

    /// One tick on all nodes, with enough time for their disks and messages.
    pub(super) fn round(&mut self) -> Result<(), String> {
        self.round_with_ticks(|_| true)
    }

    /// A round in which only the nodes that `ticks` selects get a tick.
    pub(super) fn round_with_ticks(&mut self, ticks: impl Fn(usize) -> bool) -> Result<(), String> {
        for at in 0..self.nodes.len() {
            if ticks(at) {
                self.event(at, Event::Tick)?;
            }
            for _ in 0..40 {
                self.work(at)?;
            }
        }
        for _ in 0..200 {
            self.deliver()?;
        }
        Ok(())
    }

    /// Starts all nodes. Returns the first leader, once the others have heard of it.
    pub(super) fn first_leader(&mut self) -> Result<usize, String> {
        self.loss = 0;
        for at in 0..self.nodes.len() {
            self.start(at)?;
        }
        loop {
            self.round()?;
            if let Some(at) = self.nodes.iter().position(Node::leads) {
                self.round()?;
                return Ok(at);
            }
        }
    }
}
