//! Sends Raft's messages to one member of the quorum. Connects again whenever the connection ends.

mod invariants;

use std::{io, sync::Arc};

use bytes::Bytes;
use norn_core::{controller::SESSION_TICK, health::Link, metadata::Endpoint};
use norn_env::backoff::Backoff;
use norn_env::{
    clock::{self, Duration, Instant},
    select,
    stall::{Awaited, Kind, Work},
    task::{self, Handle},
};
use norn_protocol::types::NodeId;
use norn_quorum::{Incoming, Member, Outgoing, bootstrap::HelloError};
use tokio::sync::{mpsc, watch};
use tracing::debug;
use uuid::Uuid;

use super::{
    connection::{FrameSink, FrameSource, Purpose},
    context::{HANDSHAKE_TIMEOUT, PeerContext, PeerReport},
    handshake::Refusal,
    liveness::Question,
    lost_data::{Side, describe_split},
    snapshot,
};

/// The minimum acknowledgement timeout, regardless of the settings. The peer acknowledges progress on a large frame more often
/// than this.
const CONFIRM_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// An idle connection sends a ping after this time. So both ends notice when it is broken, and a controller sees that this process runs.
const PING_INTERVAL: Duration = Duration::from_millis(500);
/// A frame of at least this length is not sent again while an identical one is in flight.
const LONG_FRAME_BYTES: usize = 16 << 10;
/// The messages that are written together.
const MESSAGES_PER_WRITE: usize = 64;

/// Runs until the member is removed.
pub(super) async fn run(
    raft_id: u64,
    member: Member,
    mut messages: mpsc::Receiver<Outgoing>,
    context: Arc<PeerContext>,
) {
    let node = member.node;
    let mut backoff = Backoff::default();
    // The process that had the last connection, until it is known to have ended.
    let mut connected: Option<Uuid> = None;
    let mut questions = context.liveness.questions();
    let reach = context.liveness.reachability.track(NodeId(node as i32), Link::Raft, raft_id);
    let pending_work = norn_env::pending::PendingWork::of(format_args!("Raft's messages to node {node}"));
    pending_work.show(|| [("connections to open", 1)]);
    loop {
        let question = questions.borrow_and_update().number;
        let attempt = connect(&member, &context).await;
        let has_ended = match &attempt {
            Ok((incarnation, ..)) => connected.is_some_and(|before| before != *incarnation),
            Err(error) => connected.is_some() && error.kind() == io::ErrorKind::ConnectionRefused,
        };
        if has_ended {
            connected = None;
            // If the queue is full, the quorum is busy with other messages from its members, and the notice is dropped.
            let _ = context.incoming.try_send(Incoming::Ended { raft_id });
        }

        let error = match attempt {
            Ok((incarnation, source, sink)) => {
                norn_env::sometimes!("connected for Raft");
                debug!(node, "opened the Raft connection");
                pending_work.show(|| []);
                connected = Some(incarnation);
                backoff = Backoff::default();
                context.liveness.connected(raft_id, node, question);
                reach.opened();

                let peer = ConnectedPeer { raft_id, member: &member, incarnation };
                let ended = carry(peer, source, sink, &mut messages, &mut questions, &context).await;
                context.liveness.disconnected(node, incarnation);
                context.report(PeerReport::Ended { node, incarnation });
                let Err(error) = ended else { return };
                Work::new("send Raft's messages", Awaited::Peer(node as i32))
                    .report(Kind::Reconnected, Duration::ZERO);
                error
            }
            Err(error) => {
                if let Some(known) = context.incarnation_of(node)
                    && error.kind() == io::ErrorKind::ConnectionRefused
                {
                    context.liveness.refused(node, known);
                }
                context.liveness.removed(raft_id);
                error
            }
        };
        context.lost(|other| *other == member);
        reach.failed(&error);
        norn_env::stall::inspect(|| invariants::check_disconnected(&context, raft_id, &member, &error));
        pending_work.show(|| [("connections to open", 1)]);
        debug!(node, "Raft connection failed: {error}");
        backoff.pause("connect", Awaited::Peer(node as i32)).await;
    }
}

/// Connects to the member. The peer must have the member's data directory, since any other directory has a different Raft id.
async fn connect(member: &Member, context: &PeerContext) -> io::Result<(Uuid, FrameSource, FrameSink)> {
    let endpoint = context.endpoint_of_member(member).ok_or(io::ErrorKind::NotFound)?;
    let connected = send_handshake(member, &endpoint, context).await;
    if let Err(error) = &connected {
        context.note_refusal(&endpoint, error);
        if let Some(refusal) = Refusal::from_error(error).filter(|refusal| refusal.has_lost_data) {
            context.note_conflict(member.node, refusal.to_string());
        }
    }
    context.with_addresses(|addresses| {
        if connected.is_ok() {
            addresses.reached(member.node, endpoint)
        } else {
            addresses.failed(member.node, &endpoint)
        }
    });
    connected
}

async fn send_handshake(
    member: &Member,
    endpoint: &Endpoint,
    context: &PeerContext,
) -> io::Result<(Uuid, FrameSource, FrameSink)> {
    let handshake = context.handshake(endpoint);
    let deadline = clock::now() + HANDSHAKE_TIMEOUT;
    let (response, source, sink) =
        handshake.send(&context.transport, endpoint, Purpose::Raft, deadline).await?;
    // Work out why the other node rejected this one. The reason counts only if that node belongs to the same cluster.
    let removal = match response.hello.accept(&handshake.hello) {
        Err(HelloError::Ended { .. }) => Some(Incoming::MembershipEnded),
        Err(HelloError::RaftId { raft_id, .. }) if response.hello.has_removed(raft_id) => {
            Some(Incoming::Removed)
        }
        _ => context.outdated_by(&response.hello).map(|recovery| Incoming::Outdated { recovery }),
    };
    if !response.is_accepted
        && let Some(removal) = removal
    {
        let _ = context.incoming.try_send(removal);
    }

    let other = Side { hello: &response.hello, endpoint };
    if let Some(split) = describe_split(&handshake.hello, other) {
        context.note_conflict(member.node, split);
    }

    let from = &response.hello.from;
    if !response.is_accepted || from.node != member.node || from.directory != member.directory {
        return Err(io::Error::other(
            "a different node or data directory responded, or the peer refuses this one",
        ));
    }
    // This node stops at the member's own handshake, whose response tells the member why.
    if let Some(refusal) = context.check_log(other, response.committed)? {
        return Err(io::Error::other(refusal));
    }
    context.admit(&response.hello, Some(endpoint.clone()));
    Ok((from.incarnation, source, sink))
}

/// The transport acknowledgements of one connection. The peer acknowledges with the number of frames that it has received.
#[derive(Default)]
struct Confirmations {
    /// How long the peer may take to confirm a frame or a part of it. After that its process or the network counts as hanging, and
    /// the sender reconnects, which may take another route.
    timeout: Duration,
    sent: u64,
    confirmed: u64,
    /// The deadline for the next acknowledgement, after which the connection counts as lost.
    deadline: Option<Instant>,
    /// The unanswered liveness ping, as its round number and its frame number.
    question: Option<(u64, u64)>,
    /// The last long frame and its number, until it is confirmed.
    long_frame: Option<(Bytes, u64)>,
}

impl Confirmations {
    /// Adds a frame to those that are sent, and awaits its confirmation.
    fn send(&mut self, frame: Bytes, sink: &mut FrameSink) {
        if frame.len() >= LONG_FRAME_BYTES {
            // Skip duplicates. Raft resends entries on every heartbeat response, and behind a large frame on a slow link hundreds
            // of those arrive at once.
            if self.long_frame.as_ref().is_some_and(|(on_its_way, _)| *on_its_way == frame) {
                return;
            }
            self.long_frame = Some((frame.clone(), self.sent + 1));
        }
        sink.push(frame);
        self.sent += 1;
        self.deadline.get_or_insert_with(|| clock::now() + self.timeout);
    }

    /// Handles an acknowledgement. Returns the number of the ping round that it answers, if any.
    fn received(&mut self, confirmation: &[u8]) -> io::Result<Option<u64>> {
        self.confirmed = super::raft_receiver::decode_ack(confirmation)?;
        self.deadline = (self.confirmed < self.sent).then(|| clock::now() + self.timeout);
        self.long_frame.take_if(|(_, frame)| *frame <= self.confirmed);
        Ok(self.question.take_if(|(_, frame)| *frame <= self.confirmed).map(|(question, _)| question))
    }
}

/// The process at the other end of a connection.
struct ConnectedPeer<'a> {
    raft_id: u64,
    member: &'a Member,
    incarnation: Uuid,
}

/// Carries messages until the connection ends. `Ok` if the member was removed.
async fn carry(
    peer: ConnectedPeer<'_>,
    mut source: FrameSource,
    mut sink: FrameSink,
    messages: &mut mpsc::Receiver<Outgoing>,
    questions: &mut watch::Receiver<Question>,
    context: &Arc<PeerContext>,
) -> io::Result<()> {
    norn_env::stall::inspect(|| invariants::check_connected(context, &peer));
    let ConnectedPeer { raft_id, member, incarnation } = peer;
    let timeout = context.request_timeout.max(CONFIRM_TIMEOUT_MIN);
    let mut confirmations = Confirmations { timeout, ..Confirmations::default() };
    let mut sending: Option<Handle<()>> = None;
    let mut next_report = clock::now();
    loop {
        let is_flushed = sink.is_flushed();
        select! {
            confirmation = source.next() => {
                if let Some(question) = confirmations.received(&confirmation?)? {
                    context.liveness.answered(raft_id, question);
                }
                // Acknowledgements also count as a sign of life: while a large frame crosses a slow link, the peer's own pings
                // may stall, because this node's acknowledgements of them are delayed by that frame.
                if next_report <= clock::now() {
                    next_report = clock::now() + SESSION_TICK;
                    context.check_present(member, incarnation)?;
                    context.report(PeerReport::Runs { node: member.node, incarnation });
                }
            }
            // Confirmations are read meanwhile: they tell whether a write that takes long makes progress.
            flushed = sink.flush(), if !is_flushed => flushed?,
            Ok(()) = questions.changed(), if confirmations.question.is_none() => {
                // Send a new ping, because an earlier acknowledgement must not answer a later round.
                let question = questions.borrow_and_update().number;
                confirmations.send(Bytes::new(), &mut sink);
                confirmations.question = Some((question, confirmations.sent));
            }
            first = task::idle(|| format!("a message to node {}", member.node), messages.recv()), if is_flushed => {
                let Some(first) = first else { return Ok(()) };
                let more = std::iter::from_fn(|| messages.try_recv().ok()).take(MESSAGES_PER_WRITE - 1);
                for outgoing in std::iter::once(first).chain(more) {
                    match outgoing {
                        Outgoing::Message(message) => confirmations.send(message.encode(), &mut sink),
                        Outgoing::Snapshot(message, send) => {
                            let sent = snapshot::send(member.clone(), message, send, context.clone());
                            // Raft sends one snapshot at a time, so an earlier transfer is no longer needed.
                            sending = Some(task::spawn(format!("snapshot to node {}", member.node), sent));
                        }
                    }
                }
            }
            _ = finished(&mut sending), if sending.is_some() => sending = None,
            _ = clock::idle_until(confirmations.deadline.unwrap_or_else(|| clock::now() + PING_INTERVAL)) => {
                if confirmations.deadline.is_some() {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                confirmations.send(Bytes::new(), &mut sink);
            }
        }
        norn_env::stall::inspect(|| {
            invariants::check_confirmations(context, raft_id, &confirmations, questions)
        });
    }
}

async fn finished(sending: &mut Option<Handle<()>>) {
    match sending {
        Some(sending) => {
            let _ = sending.await;
        }
        None => std::future::pending().await,
    }
}
