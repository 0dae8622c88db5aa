//! Handles a `Ready` of raft-rs, its batch of pending work, in the order that makes Raft safe.
//!
//! A vote and the acknowledgement of an entry are promises that must survive a crash. A node that forgot one
//! could vote twice in a term, or lose an entry that the leader has counted. Invariant: such a message leaves
//! only after its own `Ready` and all earlier ones are durable. The earlier ones matter because a `Ready`
//! without records can acknowledge entries that are still being written.
//!
//! The core does not wait for the disk meanwhile, since one slow fsync would then stop its ticks and
//! heartbeats. It passes the records to the writer task, and keeps the messages in `InFlight` until the
//! writer reports back. Two kinds of message leave at once:
//!
//! - A leader's messages. The leader counts its own log towards a majority only once the writer has reported
//!   it durable.
//! - Heartbeat responses and read requests, which promise nothing about the disk. A node with a hanging disk
//!   therefore answers heartbeats until `metadata.log.stall.timeout.ms`.
//!
//! `InFlight` is bounded in number and in bytes. While it is full, or while a snapshot is being installed,
//! the core handles no further `Ready`.

use super::{Action, Core};
use crate::StateMachine;
use crate::error::QuorumError;
use crate::record::Record;
use norn_log::wal;
use raft::eraftpb::{Message, MessageType};
use raft::{Ready, StateRole};
use std::collections::VecDeque;

/// The maximum number of Readies handled per call. Each may have 4 MiB of commands to apply, which delays the next tick.
const READIES_PER_DRIVE_MAX: usize = 4;
/// The maximum number of Readies in flight to the writer. Few contain records; the others hold responses that are queued behind
/// those.
const READIES_IN_FLIGHT_MAX: usize = 1024;
/// Bytes of records that may be in flight to the writer: four of a leader's largest appends.
const BYTES_IN_FLIGHT_MAX: usize = 64 << 20;

/// A Ready that is not durable yet.
#[derive(Debug)]
pub(super) struct InFlightReady {
    number: u64,
    /// The size of the Ready's records. `None` if it has no records, in which case it is durable as soon as the earlier Readies are.
    pub bytes: Option<usize>,
    pub messages: Vec<Message>,
}

/// The Readies that are not durable yet, in their order.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    pub readies: VecDeque<InFlightReady>,
    pub bytes: usize,
    /// Ticks since the writer has last made a Ready durable, while any is in flight.
    pub ticks_waiting: u64,
}

impl InFlight {
    pub fn is_empty(&self) -> bool {
        self.readies.is_empty()
    }

    pub fn has_space(&self) -> bool {
        self.readies.len() < READIES_IN_FLIGHT_MAX && self.bytes < BYTES_IN_FLIGHT_MAX
    }

    pub fn tick(&mut self) {
        self.ticks_waiting = if self.is_empty() { 0 } else { self.ticks_waiting + 1 };
    }

    fn push(&mut self, ready: InFlightReady) {
        self.bytes += ready.bytes.unwrap_or(0);
        match self.readies.back_mut() {
            // The heartbeats of many reads must not fill the queue during one slow sync.
            Some(last) if last.bytes.is_none() && ready.bytes.is_none() && ready.messages.is_empty() => {
                last.number = ready.number;
            }
            _ => self.readies.push_back(ready),
        }
    }

    /// Removes the Readies that are durable now that the writer has persisted Ready `number`. A `number` of 0 means no new
    /// progress. Returns their messages, and the number of the last removed Ready.
    fn durable(&mut self, mut number: u64) -> (Vec<Message>, u64) {
        let mut messages = vec![];
        if number > 0 {
            self.ticks_waiting = 0;
        }
        while let Some(next) = self.readies.pop_front_if(|next| next.number <= number || next.bytes.is_none())
        {
            number = number.max(next.number);
            self.bytes -= next.bytes.unwrap_or(0);
            messages.extend(next.messages);
        }
        (messages, number)
    }
}

/// Whether a message of a node that does not lead has to wait until its Ready is durable.
///
/// A heartbeat response only states that this node knows no later term, which a crash cannot invalidate. If it waited for a slow
/// fsync, it could arrive so late that the leader resigns. A ReadIndex request makes no promise at all.
fn waits_for_sync(message: &Message) -> bool {
    !matches!(message.get_msg_type(), MessageType::MsgHeartbeatResponse | MessageType::MsgReadIndex)
}

impl<S: StateMachine> Core<S> {
    /// Handles some of the pending Readies, as far as the writer has space for them.
    pub fn drive(&mut self, actions: &mut Vec<Action>) -> Result<(), QuorumError> {
        let before = cfg!(debug_assertions).then(|| self.before_drive(actions));
        self.reads.send_requests(self.ticks, &mut self.node);
        for _ in 0..READIES_PER_DRIVE_MAX {
            if !self.has_ready() {
                break;
            }
            let ready = self.node.ready();
            self.handle(ready, actions)?;
        }
        self.reads.applied(self.applied.0, actions);
        if self.node.raft.state != StateRole::Leader && self.pending.len() > 0 {
            self.pending.fail_all(self.leader(), actions);
        }
        self.advance_change(actions);
        self.take_snapshot_if_due(actions);
        if let Some(before) = before {
            self.assert_drive(before, actions);
        }
        self.after_step();
        Ok(())
    }

    /// Returns whether there is a Ready that can be handled now.
    pub fn has_ready(&self) -> bool {
        self.in_flight.has_space() && !self.snapshots.installing() && self.node.has_ready()
    }

    /// The number of proposals that are not applied, plus 1 if a Ready is not durable.
    pub fn unfinished(&self) -> usize {
        self.pending.len() + usize::from(!self.in_flight.is_empty())
    }

    /// Returns whether the message is a vote request that brings a new term to an idle node without a leader.
    pub(super) fn announces_term(&self, message: &Message) -> bool {
        let raft = &self.node.raft;
        let is_request = message.get_msg_type() == MessageType::MsgRequestVote && message.to == raft.id;
        let is_news = message.term > raft.term && raft.leader_id == raft::INVALID_ID;
        is_request && is_news && self.is_idle() && !self.node.has_ready()
    }

    /// Moves to a new term without voting, as a node does when it first learns of the term from another voter.
    pub(super) fn store_term(&mut self, term: u64, actions: &mut Vec<Action>) -> Result<(), QuorumError> {
        self.node.raft.become_follower(term, raft::INVALID_ID);
        self.after_step();
        let ready = self.node.ready();
        self.handle(ready, actions)
    }

    fn handle(&mut self, mut ready: Ready, actions: &mut Vec<Action>) -> Result<(), QuorumError> {
        self.assert_ready(&ready);
        let number = ready.number();
        let messages = ready.take_messages();
        self.send(messages, actions);
        self.reads.answered(ready.take_read_states());

        let records = self.records(&ready);
        if let Some(state) = ready.hs() {
            self.node.mut_store().set_hard_state(state.clone());
        }
        let snapshot = ready.snapshot();
        let installed = if snapshot.is_empty() { None } else { Some(snapshot.get_metadata().clone()) };
        if let Some(metadata) = &installed {
            self.node.mut_store().install(metadata);
            self.snapshots.install(metadata.clone());
        }
        self.node.mut_store().append(ready.entries());
        let committed = ready.take_committed_entries();
        let messages = ready.take_persisted_messages();
        let (messages, prompt) = messages.into_iter().partition(waits_for_sync);
        self.send(prompt, actions);
        let payload_bytes: usize = records.iter().map(|record| record.payload.len()).sum();
        let bytes = if records.is_empty() { None } else { Some(payload_bytes) };
        self.in_flight.push(InFlightReady { number, bytes, messages });
        if !records.is_empty() {
            actions.push(Action::Persist { number, records, installed });
        }
        self.node.advance_append_async(ready);
        if bytes.is_none() {
            // Without records, the Ready is durable unless an earlier one is in flight.
            self.persisted(0, actions);
        }
        self.apply(committed, actions)
    }

    /// The records of a Ready that must be durable. A commit index that moved by itself is not written: it is a lower
    /// bound that an election finds again, and would cost each proposal a second fdatasync. It is written together
    /// with the next entries.
    fn records(&mut self, ready: &Ready) -> Vec<wal::Record> {
        let mut records = vec![];
        if !ready.snapshot().is_empty() {
            records.push(Record::Installed(ready.snapshot().get_metadata().clone()).encode());
        }
        records.extend(ready.entries().iter().map(|entry| Record::Entry(entry.clone()).encode()));
        let state = ready.hs().unwrap_or(self.node.store().hard_state());
        if ready.must_sync() && *state != self.written {
            if state.vote != 0 && (state.term, state.vote) != (self.written.term, self.written.vote) {
                norn_env::sometimes!("vote cast, before it is durable");
            }
            records.push(Record::HardState(state.clone()).encode());
            self.written = state.clone();
        }
        self.snapshots.wal_grew(records.iter().map(|record| record.payload.len() as u64).sum());
        records
    }

    /// Reports to raft-rs that all records up to Ready `number` are durable, and sends the messages that waited for
    /// them.
    pub(super) fn persisted(&mut self, number: u64, actions: &mut Vec<Action>) {
        let (messages, number) = self.in_flight.durable(number);
        if number > 0 {
            self.node.on_persist_ready(number);
        }
        self.send(messages, actions);
        if self.in_flight.is_empty() {
            self.restore_installed(actions);
        }
    }

    fn send(&mut self, messages: Vec<Message>, actions: &mut Vec<Action>) {
        for message in messages {
            self.assert_promise(&message);
            match message.get_msg_type() {
                MessageType::MsgSnapshot => {
                    let send = self.snapshots.begin_send(message.to);
                    actions.push(Action::SendSnapshot { send, message });
                }
                // This node would not accept the response. The controller counts each message as a heartbeat, so the repeated
                // requests would keep a broker unfenced for as long as its disk hangs.
                MessageType::MsgReadIndex if self.write_stalled() => {}
                _ => actions.push(Action::Send(message)),
            }
        }
    }
}
