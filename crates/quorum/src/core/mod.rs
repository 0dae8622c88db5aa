//! The Raft of one node as a pure state machine of events and actions: without task, clock, disk or network.
//!
//! The owner of a [`Core`] passes events to [`Core::step`], lets [`Core::drive`] handle the Readies of raft-rs, and
//! performs the actions in their order. That order makes Raft safe: a message that must not leave before its Ready is
//! durable becomes an action only after [`Event::Persisted`]. The owner writes [`Action::Persist`] and
//! [`Action::RecordSnapshot`] in the order given.
//!
//! Election timeouts are drawn from the core's seed, not by raft-rs.

mod admission;
mod apply;
mod changes;
mod election;
mod invariants;
mod pending;
mod reads;
mod ready;
mod snapshots;
mod step_invariants;

#[cfg(test)]
pub(crate) use election::SeededRandom;

use crate::config::QuorumConfig;
use crate::error::{ProposeError, QuorumError, ReadError};
use crate::handle::Status;
use crate::members::{Address, Change, Member};
use crate::replay::Replayed;
use crate::replicated::Replicated;
use crate::storage::Storage;
use crate::{Observation, StateMachine};
use bytes::Bytes;
use norn_env::stall::{Awaited, Kind, Work};
use norn_log::wal;
use pending::Pending;
use raft::eraftpb::{HardState, Message, MessageType, SnapshotMetadata};
use raft::{RawNode, StateRole};
use reads::Reads;
use ready::InFlight;
use snapshots::Snapshots;
use std::collections::{BTreeMap, BTreeSet};

/// Identifies the caller of a proposal or a read.
pub(crate) type Token = u64;

/// An event for the core.
#[derive(Debug)]
pub(crate) enum Event {
    /// One tick of Raft's clock has passed.
    Tick,
    /// A message from a peer. For a `MsgSnapshot`, the snapshot file is already complete and durable under its temporary
    /// (received) name.
    Message(Message),
    /// This peer's process has exited. A new process may have started since.
    PeerEnded(u64),
    /// A data directory that is not a member asks to join as a learner.
    Admit(Member),
    /// The addresses that this node and others have announced.
    Addresses(BTreeMap<Member, Address>),
    /// An operator asks for a change of the members. It is answered like a proposal.
    Change { token: Token, change: Change },
    /// A message to this peer was dropped.
    Unreachable(u64),
    /// A snapshot transfer has ended. Either the snapshot is durable on the peer and was passed to its Raft, or the transfer failed.
    SnapshotReport { peer: u64, send: u64, delivered: bool },
    /// All Readies up to this number are durable. An installed snapshot among them has its final name.
    Persisted { number: u64 },
    /// The file of a local snapshot is durable under its name.
    SnapshotStored(SnapshotMetadata),
    /// The disk has no space for the file of a local snapshot.
    SnapshotNotStored,
    /// The file of the snapshot at this index is corrupt or missing.
    SnapshotUnreadable { index: u64 },
    /// The WAL records the local snapshot.
    SnapshotRecorded(SnapshotMetadata),
    /// The next chunk of the installed snapshot.
    Chunk(Bytes),
    /// All chunks of the installed snapshot were passed.
    Restored,
    /// A command to replicate. If a term is given, the command is proposed only in that term, and only if all earlier commands
    /// were proposed, since it depends on their results.
    Propose { token: Token, command: Bytes, term: Option<u64> },
    /// A linearizable read, which fails after this number of ticks.
    Read { token: Token, ticks: u64 },
    /// This node is about to shut down, and should transfer its leadership to another voter.
    Resign,
}

/// An action for the core's owner to perform. Actions are performed in the given order.
pub(crate) enum Action {
    /// Send the message now.
    Send(Message),
    /// Send the file of the snapshot, then the message. The owner reports the outcome in one
    /// [`Event::SnapshotReport`] with this number.
    SendSnapshot { send: u64, message: Message },
    /// Make the records durable. An installed snapshot then gets its final name, and the log that it replaces may be
    /// removed.
    Persist { number: u64, records: Vec<wal::Record>, installed: Option<SnapshotMetadata> },
    /// Write a local snapshot to a file, in the background.
    StoreSnapshot { metadata: SnapshotMetadata, chunks: Box<dyn Iterator<Item = Bytes> + Send> },
    /// Record the stored snapshot in the WAL, with the hard state. Then remove entries before `keep_from`, and older
    /// snapshots.
    RecordSnapshot { metadata: SnapshotMetadata, hard_state: HardState, keep_from: u64 },
    /// Read the installed snapshot, and pass its chunks.
    Restore(SnapshotMetadata),
    /// The result of a proposal.
    Respond(Token, Result<Bytes, ProposeError>),
    /// The outcome of a read: the state machine has applied everything that was committed when the read began, up to
    /// this index.
    RespondToRead(Token, Result<u64, ReadError>),
}

/// The Raft of one voter or learner, with its state machine.
pub(crate) struct Core<S> {
    config: QuorumConfig,
    node: RawNode<Storage>,
    pub(crate) machine: Replicated<S>,
    pending: Pending,
    reads: Reads,
    in_flight: InFlight,
    snapshots: Snapshots,
    elections: election::Elections,
    /// The last hard state that was passed to the WAL writer.
    written: HardState,
    /// Whether a command with a term was rejected since the last command without a term.
    has_rejected: bool,
    /// Index and term of the last applied entry.
    applied: (u64, u64),
    /// Ticks since the start.
    ticks: u64,
    /// The tick until which a leader that resigns waits for its successor.
    resigns_until: u64,
    change: Option<changes::PendingChange>,
    /// A term in which this node was the leader, and the members that did not respond during its last full election timeout.
    silent: (u64, BTreeSet<u64>),
    /// See [`Event::Addresses`].
    addresses: BTreeMap<Member, Address>,
}

impl<S: StateMachine> Core<S> {
    /// Creates the core of the member `id` from the replayed log. The state machine has the state of its snapshot. `seed` is a
    /// new one at each startup.
    pub fn new(
        config: QuorumConfig,
        id: u64,
        replayed: Replayed,
        machine: Replicated<S>,
        wal_bytes: u64,
        seed: u64,
    ) -> Result<Core<S>, QuorumError> {
        let applied = (replayed.snapshot.index, 0);
        let snapshots = Snapshots::new(replayed.snapshot.index, wal_bytes);
        let raft_config = config.raft(id, applied.0);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&raft_config, Storage::new(replayed), &logger)?;
        let mut core = Core {
            written: node.store().hard_state().clone(),
            has_rejected: false,
            elections: election::Elections::new(seed, &config, node.raft.term),
            reads: Reads::new(id, seed),
            pending: Pending::default(),
            in_flight: InFlight::default(),
            snapshots,
            applied,
            ticks: 0,
            resigns_until: 0,
            change: None,
            silent: (0, BTreeSet::new()),
            addresses: BTreeMap::new(),
            config,
            node,
            machine,
        };
        if core.alone() {
            // There is no other candidate, so that waiting for the election timeout is useless.
            core.node.campaign()?;
        }
        core.after_step();
        Ok(core)
    }

    /// Handles one event. [`Core::drive`] handles the Readies that follow from it.
    pub fn step(&mut self, event: Event, actions: &mut Vec<Action>) -> Result<(), QuorumError> {
        let before = cfg!(debug_assertions).then(|| self.before_event(&event));
        match event {
            Event::Tick => self.tick(actions),
            Event::Message(message) => {
                self.check_not_rolled_back(&message)?;
                if self.announces_term(&message)
                    && norn_env::buggify!("a term is stored before its vote", 0.5)
                {
                    self.store_term(message.term, actions)?;
                }
                self.message(message);
            }
            Event::PeerEnded(peer) => self.peer_ended(peer),
            Event::Admit(member) => self.admit(&member),
            Event::Addresses(addresses) => self.addresses = addresses,
            Event::Change { token, change } => self.begin_change(token, change, actions),
            Event::Unreachable(peer) => self.node.report_unreachable(peer),
            Event::SnapshotReport { peer, send, delivered } => self.snapshot_report(peer, send, delivered),
            Event::Persisted { number } => self.persisted(number, actions),
            Event::SnapshotStored(metadata) => self.snapshot_stored(metadata, actions),
            Event::SnapshotNotStored => self.snapshots.postpone(self.ticks),
            Event::SnapshotUnreadable { index } => self.node.mut_store().withdraw_snapshot(index),
            Event::SnapshotRecorded(metadata) => self.snapshot_recorded(&metadata),
            Event::Chunk(chunk) => self.restore_chunk(&chunk)?,
            Event::Restored => self.restored()?,
            Event::Propose { token, command, term } => self.propose(token, command, term, actions),
            Event::Read { token, ticks } => self.reads.add(token, self.ticks + ticks),
            Event::Resign => self.resign(),
        }
        self.after_step();
        if let Some(before) = before {
            self.assert_event(before);
        }
        Ok(())
    }

    /// The node's status.
    pub fn status(&self) -> Status {
        let raft = &self.node.raft;
        // A new leader is only known to have applied all earlier committed entries once it has applied an entry of its own term.
        let unready = raft.state == StateRole::Leader && self.applied.1 != raft.term;
        Status {
            term: raft.term,
            leader: if unready { None } else { self.leader() },
            commit: raft.raft_log.committed,
            commit_term: raft.raft_log.term(raft.raft_log.committed).unwrap_or(0),
            last: raft.raft_log.last_index(),
            applied: self.applied.0,
            is_stalled: self.write_stalled() && self.is_dispensable(),
            is_slow: 10 * self.in_flight.ticks_waiting >= self.config.write_stall_ticks()
                && self.is_dispensable(),
        }
    }

    /// The leader's node, as far as Raft knows here.
    fn leader(&self) -> Option<u64> {
        self.machine.members.node_id(self.node.raft.leader_id)
    }

    /// The term in which this node is the leader, even before it has applied an entry of that term.
    #[cfg(test)]
    pub fn leads(&self) -> Option<u64> {
        (self.node.raft.state == StateRole::Leader).then_some(self.node.raft.term)
    }

    /// The term of the last applied entry.
    #[cfg(test)]
    pub fn applied_term(&self) -> u64 {
        self.applied.1
    }

    /// The voters and learners as raft-rs has them. During a change, former voters still count beside the new ones.
    #[cfg(test)]
    pub fn conf_state(&self) -> raft::eraftpb::ConfState {
        self.node.raft.prs().conf().to_conf_state()
    }

    /// Returns whether the core accepts more proposals.
    pub fn accepts_proposals(&self) -> bool {
        self.pending.len() < self.config.proposals_max
    }

    /// Returns whether the core accepts messages of peers. While it cannot take Readies, their responses would only accumulate.
    pub fn accepts_messages(&self) -> bool {
        self.in_flight.has_space() && !self.snapshots.installing() && !self.write_stalled()
    }

    /// Returns whether everything is durable and recorded, so that the owner may shut down.
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.snapshots.is_idle()
    }

    fn alone(&self) -> bool {
        let id = self.node.raft.id;
        let conf = self.node.raft.prs().conf();
        conf.voters().contains(id) && conf.voters().ids().iter().all(|voter| voter == id)
    }

    /// Returns whether the other voters form a majority without this node.
    fn is_dispensable(&self) -> bool {
        let voters = self.node.raft.prs().conf().voters().ids();
        let others = voters.iter().filter(|voter| *voter != self.node.raft.id).count();
        2 * others > voters.iter().count()
    }

    /// Returns whether a write takes longer than it does on a healthy disk.
    fn write_stalled(&self) -> bool {
        self.in_flight.ticks_waiting >= self.config.write_stall_ticks()
    }

    fn tick(&mut self, actions: &mut Vec<Action>) {
        self.ticks += 1;
        self.in_flight.tick();
        self.reads.expire(self.ticks, actions);
        let is_leader = self.node.raft.state == StateRole::Leader;
        if is_leader && (self.write_stalled() || norn_env::fail_point!("quorum leader steps down").is_some())
        {
            // As a leader, raft-rs would continue to send heartbeats, although none of its entries could become
            // durable here.
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, raft::INVALID_ID);
        }

        // A node must not campaign with entries that are not durable. While a snapshot is installed, raft-rs finds no
        // entries in the log.
        let behind = self.node.raft.state != StateRole::Leader && !self.in_flight.is_empty();
        if behind {
            self.elections.tick_while_syncing(&self.node.raft);
        } else if self.accepts_messages() && self.elections.tick(&mut self.node.raft) {
            if self.node.raft.election_elapsed + 1 == self.node.raft.election_timeout() {
                self.replace_voter();
                self.note_silence();
            }
            self.leave_joint();
            self.store_addresses();

            let leader = self.node.raft.leader_id;
            self.node.tick();
            if leader != raft::INVALID_ID && leader != self.node.raft.leader_id {
                Work::new("keep the quorum's leader", Awaited::Metadata)
                    .report(Kind::Expired, self.config.fetch_timeout);
            }
        }
    }

    /// Transfers leadership to the voter with the longest log. This leader accepts no proposals during the transfer.
    fn resign(&mut self) {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return;
        }

        // During a change of voters, the successor must be a voter that keeps its vote.
        let voters = raft.prs().conf().to_conf_state().voters;
        let others = raft.prs().iter().filter(|(id, _)| **id != raft.id && voters.contains(*id));
        // The id makes the choice independent of the order of raft-rs's hash map.
        let successor = others.max_by_key(|(id, progress)| (progress.recent_active, progress.matched, **id));
        if let Some(id) = successor.map(|(id, _)| *id) {
            norn_env::sometimes!("quorum leadership transferred");
            self.node.transfer_leader(id);
            self.resigns_until = self.ticks + self.config.timeout_ticks(self.config.election_timeout) as u64;
        }
    }

    /// Returns whether this leader waits for its successor, for an election timeout at most.
    pub fn is_resigning(&self) -> bool {
        let raft = &self.node.raft;
        raft.state == StateRole::Leader && raft.lead_transferee.is_some() && self.ticks < self.resigns_until
    }

    /// Handles the exit of a peer's process. If the peer was the leader, this follower campaigns soon. It also drops the leader
    /// lease (CheckQuorum), which would make it ignore other candidates for an election timeout.
    fn peer_ended(&mut self, peer: u64) {
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Follower && raft.leader_id == peer {
            let term = raft.term;
            raft.become_follower(term, raft::INVALID_ID);
            norn_env::sometimes!("election after the leader ended");
            self.elections.campaign_soon(raft, peer);
        }
    }

    /// Checks that a heartbeat's commit index is not beyond this node's log, which would mean that acknowledged entries were
    /// lost. raft-rs would panic without a useful message.
    fn check_not_rolled_back(&self, message: &Message) -> Result<(), QuorumError> {
        let raft = &self.node.raft;
        let is_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeat
            && message.to == raft.id
            && message.term >= raft.term;
        if is_heartbeat && self.accepts_messages() && message.commit > raft.raft_log.last_index() {
            return Err(QuorumError::RolledBack {
                last: raft.raft_log.last_index(),
                confirmed: message.commit,
            });
        }
        Ok(())
    }

    fn message(&mut self, message: Message) {
        if message.to != self.node.raft.id || !self.accepts_messages() {
            return;
        }
        self.elections.received(&self.node.raft, &message);
        if message.has_snapshot() {
            norn_env::observe!(Observation::SnapshotReceived {
                index: message.get_snapshot().get_metadata().index
            });
        }
        match message.get_msg_type() {
            // Only the leader's own node proposes. A forwarded proposal would be accepted in any term.
            MessageType::MsgPropose | MessageType::MsgTransferLeader => {}
            // raft-rs rejects messages of unknown peers, which get no response.
            _ => drop(self.node.step(message)),
        }
    }

    fn propose(&mut self, token: Token, command: Bytes, term: Option<u64>, actions: &mut Vec<Action>) {
        let raft = &self.node.raft;
        self.has_rejected &= term.is_some();
        let rejected = if raft.state != StateRole::Leader || term.is_some_and(|term| term != raft.term) {
            // raft-rs would silently forward the proposal to the leader.
            ProposeError::NotLeader { leader: self.leader() }
        } else if self.has_rejected {
            ProposeError::Busy
        } else {
            match self.node.propose(Vec::new(), command.into()) {
                Ok(()) => return self.proposed(token),
                // Too many uncommitted bytes, or a leadership transfer.
                Err(_) => ProposeError::Busy,
            }
        };
        self.has_rejected = term.is_some();
        actions.push(Action::Respond(token, Err(rejected)));
    }

    fn proposed(&mut self, token: Token) {
        let raft = &self.node.raft;
        self.pending.insert(raft.raft_log.last_index(), raft.term, token);
    }

    /// Must be called after every call into raft-rs.
    fn after_step(&mut self) {
        if self.elections.replace_timeout(&mut self.node.raft) {
            self.reads.repeat_all();
        }
    }
}
