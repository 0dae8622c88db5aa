//! The interface to the transport between nodes: a bounded queue to each peer, and one for all incoming messages.
//!
//! A full queue drops the message, and Raft learns that the peer is unreachable; Raft resends. A snapshot is sent
//! from its file, before its message. Its [`SnapshotSend`] reports its outcome exactly once, even if it is dropped.

use crate::error::ProposeError;
use crate::members::{Address, Change, Member};
use bytes::Bytes;
use norn_env::sync::{Mutex, MutexGuard};
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of concurrent snapshot transfers.
pub(crate) const SNAPSHOT_SENDS_MAX: usize = 8;

/// A message of Raft, which the transport carries as bytes.
#[derive(Debug, Clone, PartialEq)]
pub struct RaftMessage(pub(crate) Message);

impl RaftMessage {
    pub fn encode(&self) -> Bytes {
        self.0.write_to_bytes().expect("a protobuf message encodes").into()
    }

    /// Returns whether the message requests a vote, which shows that its sender hears no leader.
    pub fn asks_for_vote(&self) -> bool {
        matches!(self.0.get_msg_type(), MessageType::MsgRequestVote | MessageType::MsgRequestPreVote)
    }

    /// Decodes a message from another node; `None` if the bytes are no message of Raft.
    pub fn decode(bytes: &[u8]) -> Option<RaftMessage> {
        Message::parse_from_bytes(bytes).ok().map(RaftMessage)
    }
}

/// What the transport sends to a peer.
pub enum Outgoing {
    Message(RaftMessage),
    /// First the file of the snapshot that the message names, then the message.
    Snapshot(RaftMessage, SnapshotSend),
}

/// The queues to the other members, by Raft id. Clones share them.
#[derive(Clone, Default)]
pub struct PeerQueues(Arc<Mutex<BTreeMap<u64, mpsc::Sender<Outgoing>>>>);

impl PeerQueues {
    // Locked only to change or read one entry, never across an await.
    fn queues(&self) -> MutexGuard<'_, BTreeMap<u64, mpsc::Sender<Outgoing>>> {
        self.0.lock()
    }

    /// Routes the messages for this member to the queue from now on.
    pub fn insert(&self, raft_id: u64, queue: mpsc::Sender<Outgoing>) {
        self.queues().insert(raft_id, queue);
    }

    /// Drops the messages for this member from now on.
    pub fn remove(&self, raft_id: u64) {
        self.queues().remove(&raft_id);
    }

    /// Queues a message for the member. Returns whether the queue had space.
    pub(crate) fn send(&self, raft_id: u64, outgoing: Outgoing) -> bool {
        self.queues().get(&raft_id).is_some_and(|queue| queue.try_send(outgoing).is_ok())
    }
}

/// What the transport reports.
#[derive(Debug)]
pub enum Incoming {
    /// A message from a member. A `MsgSnapshot` arrives once its file is durable under its received name.
    Message(RaftMessage),
    /// The process of the member with this Raft id has ended: its connection has closed, and its port refuses new ones.
    Ended { raft_id: u64 },
    /// Another member reports that this node's data directory has lost its Raft id. Raft ids are never reused.
    Removed,
    /// A data directory that is not a member asks to join as a learner.
    Admit(Member),
    /// Another member reports that an operator has removed this node.
    MembershipEnded,
    /// Another node of the cluster has the log of a later recovery, with this number.
    Outdated { recovery: u32 },
    /// The addresses that this node and others have announced. The leader replicates them.
    Addresses(BTreeMap<Member, Address>),
    /// An operator asks for a change, which only the leader makes, one at a time. The reply is empty. It comes once no restart can
    /// undo the change.
    Change(Change, oneshot::Sender<Result<Bytes, ProposeError>>),
    /// This node's file of the snapshot that the message names is corrupt or missing, so that it cannot be sent.
    SnapshotUnreadable(RaftMessage),
}

/// The queues between a driver and its transport.
pub struct Peers {
    pub outgoing: PeerQueues,
    pub incoming: mpsc::Receiver<Incoming>,
}

impl Peers {
    /// The peers of a node that is alone.
    pub fn none() -> Peers {
        let (_, incoming) = mpsc::channel(1);
        Peers { outgoing: PeerQueues::default(), incoming }
    }
}

/// The outcome of sending a snapshot.
#[derive(Debug)]
pub(crate) struct SnapshotReport {
    pub peer: u64,
    pub send: u64,
    pub delivered: bool,
}

/// A snapshot in transit. Dropping it reports a failure.
pub struct SnapshotSend {
    peer: u64,
    send: u64,
    delivered: bool,
    reports: Option<mpsc::OwnedPermit<SnapshotReport>>,
}

impl SnapshotSend {
    pub(crate) fn new(peer: u64, send: u64, reports: mpsc::OwnedPermit<SnapshotReport>) -> SnapshotSend {
        SnapshotSend { peer, send, delivered: false, reports: Some(reports) }
    }

    /// Reports that the snapshot is complete and durable at the peer, whose Raft has got the message.
    pub fn delivered(mut self) {
        self.delivered = true;
    }
}

impl Drop for SnapshotSend {
    fn drop(&mut self) {
        let SnapshotSend { peer, send, delivered, .. } = *self;
        if let Some(permit) = self.reports.take() {
            permit.send(SnapshotReport { peer, send, delivered });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_snapshot_reports_once_and_dropping_it_reports_a_failure() {
        let (sender, mut reports) = mpsc::channel(2);
        for send in [1, 2] {
            let permit = sender.clone().try_reserve_owned().ok().unwrap();
            let sent = SnapshotSend::new(7, send, permit);
            if send == 1 {
                sent.delivered();
            }
        }
        let report = |report: SnapshotReport| (report.peer, report.send, report.delivered);
        assert_eq!(reports.try_recv().map(report).unwrap(), (7, 1, true));
        assert_eq!(reports.try_recv().map(report).unwrap(), (7, 2, false));
        assert!(reports.try_recv().is_err());
    }
}
