//! Receives Raft's messages from one connection of another node.

use std::io;

use bytes::Bytes;
use norn_env::{
    clock::{self, Duration},
    task::wait,
};
use norn_quorum::{Incoming, RaftMessage};

use super::{
    connection::{FrameSink, FrameSource},
    context::{HANDSHAKE_TIMEOUT, PeerContext, PeerReport},
    handshake::{HandshakeRequest, HandshakeResponse, Refusal},
    lost_data::Side,
};

/// The connection counts as lost if no byte arrives for this long. A sender pings far more often.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// While a long frame arrives, the last confirmation is repeated this often, so that the sender sees the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// The minimum delay before an unknown peer gets its rejection, because each attempt triggers probes to other nodes.
const REFUSAL_PAUSE: Duration = Duration::from_millis(500);

/// Encodes the transport ack for this number of frames.
pub(super) fn encode_ack(frames: u64) -> Bytes {
    Bytes::copy_from_slice(&frames.to_be_bytes())
}

/// Returns the number of frames that a transport ack confirms.
pub(super) fn decode_ack(ack: &[u8]) -> io::Result<u64> {
    let count = ack.try_into().map_err(|_| io::ErrorKind::InvalidData)?;
    Ok(u64::from_be_bytes(count))
}

/// Reads the handshake and responds to it. Returns `None` if this node rejects the other.
pub(super) async fn accept_handshake(
    source: &mut FrameSource,
    sink: &mut FrameSink,
    context: &PeerContext,
) -> io::Result<Option<HandshakeRequest>> {
    let handshake = HandshakeRequest::decode(&source.next_by(clock::now() + HANDSHAKE_TIMEOUT).await?)?;
    let began = clock::now();
    let other = Side { hello: &handshake.hello, endpoint: &handshake.endpoint };
    let (response, is_accepted) = if handshake.is_question {
        (
            HandshakeResponse { hello: context.hello_with_cluster_id(), is_accepted: false, committed: None }
                .encode(),
            false,
        )
    } else if let Some(refusal) = context.vet(&handshake).await? {
        context.unknown_peers.refused(handshake.hello.from.node, &refusal);
        clock::idle_until(began + REFUSAL_PAUSE).await;
        (refusal.encode(&context.hello()), false)
    } else if let Some(own) = context.check_log(other, handshake.committed)? {
        let refusal = Refusal { has_lost_data: true, ..Refusal::new(own.to_string()) };
        sink.push(refusal.encode(&context.hello()));
        let flushed = sink.flush().await;
        context.log_check.announce();
        return flushed.map(|()| None);
    } else {
        let response = context.respond(handshake.clone()).await?;
        (response.encode(), response.is_accepted)
    };
    sink.push(response);
    sink.flush().await?;
    Ok(is_accepted.then_some(handshake))
}

/// Passes messages to the quorum until the connection ends. Confirms each on arrival with the number of frames so far, which
/// shows the sender that this process is alive. An empty frame is a ping, and is only confirmed.
pub(super) async fn run(
    mut source: FrameSource,
    mut sink: FrameSink,
    context: &PeerContext,
) -> io::Result<()> {
    let Some(handshake) = accept_handshake(&mut source, &mut sink, context).await? else { return Ok(()) };
    let raft_id = handshake.hello.raft_id;
    let member = handshake.hello.member();
    let from = handshake.hello.from;
    let mut received = 0u64;
    let mut confirmed_at = clock::now();
    loop {
        let mut frames = vec![];
        while let Some(frame) = source.received()? {
            frames.push(frame);
        }
        if frames.is_empty() && clock::now() < confirmed_at + PROGRESS_INTERVAL {
            source.read_within(SILENCE_MAX).await?;
            continue;
        }
        if from.protocol.max < context.levels.protocol().min {
            return Err(io::Error::other(
                "the cluster's feature level is now higher than the node's build supports",
            ));
        }
        if raft_id.is_some_and(|raft_id| context.has_removed(raft_id)) {
            // The node learns of its removal from the response to its next handshake.
            return Err(io::Error::other("the node's data directory is no longer a member of the quorum"));
        }
        context.check_present(&member, from.incarnation)?;
        confirmed_at = clock::now();
        received += frames.len() as u64;
        sink.push(encode_ack(received));
        sink.flush().await?;
        frames.retain(|frame| !frame.is_empty());
        if frames.is_empty() {
            context.report(PeerReport::Runs { node: from.node, incarnation: from.incarnation });
            continue;
        }

        let mut follows = false;
        for frame in frames {
            let message = RaftMessage::decode(&frame);
            let message = message.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))?;
            follows |= !message.asks_for_vote();
            let passed = context.incoming.send(Incoming::Message(message));
            let passed = wait(|| "the quorum to accept a message".into(), passed);
            // While the metadata log hangs, the sender keeps reconnecting. The abandoned connections must not add up.
            let Ok(passed) = clock::wait_until(clock::now() + SILENCE_MAX, passed).await else {
                return Err(io::ErrorKind::TimedOut.into());
            };
            if passed.is_err() {
                return Ok(());
            }
        }

        // Report only followers: a node that does not hear from the leader requests votes, and has stale metadata.
        if follows {
            context.report(PeerReport::Heard { node: from.node, incarnation: from.incarnation });
        }
    }
}
