//! Sends a metadata snapshot to a lagging member: first the Raft message that names it, then its file, then an empty frame. The
//! receiver acknowledges once the file is verified and durable, and its quorum has the message.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use norn_env::{
    clock::{self, Duration},
    disk::File,
};
use norn_quorum::{Incoming, Member, QuorumError, RaftMessage, ReceivedSnapshot, SnapshotSend};
use tracing::{debug, warn};

use super::{
    connection::{FrameSink, FrameSource, Purpose},
    context::{HANDSHAKE_TIMEOUT, PeerContext},
    raft_receiver::accept_handshake,
};

const CHUNK_BYTES: u64 = 256 << 10;
/// How long the receiver may take from the last byte to its confirmation, and the sender from one byte to the next.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before a sender learns that its snapshot was not stored. It slows down the sender, which retries immediately.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn send(
    member: Member,
    message: RaftMessage,
    send: SnapshotSend,
    context: Arc<PeerContext>,
) {
    if let Some(delay) = norn_env::fail_point!("snapshot is lost") {
        return clock::idle_for(delay).await;
    }
    let (file, len) = match context.files.open(&message).await {
        Ok(Some(opened)) => opened,
        Ok(None) => return,
        Err(error) => return not_opened(&error, message, &context).await,
    };
    match try_send(&member, &message, file, len, &context).await {
        Ok(()) => send.delivered(),
        // Dropping `send` reports the failure, and Raft tries again.
        Err(error) => debug!(node = member.node, "a snapshot of the metadata was not delivered: {error}"),
    }
}

/// Handles a snapshot that could not be opened. If the file is unreadable, asks the quorum to write a new snapshot from memory.
async fn not_opened(error: &QuorumError, message: RaftMessage, context: &PeerContext) {
    if !error.is_unreadable_snapshot() {
        return debug!("a snapshot of the metadata was not sent: {error}");
    }
    warn!(
        "the metadata snapshot is unreadable, so this node writes a new one; check its disk: {}",
        error.without_remedy()
    );
    context.repairs.count_unreadable_snapshot();
    // If the quorum is busy, the next attempt to send the snapshot reports it again.
    if context.incoming.try_send(Incoming::SnapshotUnreadable(message)).is_err() {
        clock::sleep(FAILURE_PAUSE).await;
    }
}

async fn try_send(
    member: &Member,
    message: &RaftMessage,
    file: File,
    len: u64,
    context: &PeerContext,
) -> io::Result<()> {
    let endpoint = context.endpoint_of_member(member).ok_or(io::ErrorKind::NotFound)?;
    let deadline = clock::now() + HANDSHAKE_TIMEOUT;
    let (response, mut source, mut sink) =
        context.handshake(&endpoint).send(&context.transport, &endpoint, Purpose::Snapshot, deadline).await?;
    if !response.is_accepted || response.hello.from.directory != member.directory {
        return Err(io::Error::other("the peer has a different data directory than expected"));
    }
    write_snapshot(&mut sink, message, &file, len).await?;
    source.next_unless_silent(PROGRESS_TIMEOUT + sink.drain_time()).await.map(drop)
}

/// Sends the frames that follow the handshake.
pub(super) async fn write_snapshot(
    sink: &mut FrameSink,
    message: &RaftMessage,
    file: &File,
    len: u64,
) -> io::Result<()> {
    sink.push(message.encode());

    let mut at = 0;
    while at < len {
        let chunk = file.read_at(at, CHUNK_BYTES.min(len - at) as usize).await?;
        if chunk.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        at += chunk.len() as u64;
        sink.push(chunk);
        sink.flush().await?;
    }
    write_end(sink).await
}

/// Sends the empty frame with which the sender ends the file, and the receiver acknowledges it.
pub(super) async fn write_end(sink: &mut FrameSink) -> io::Result<()> {
    sink.push(Bytes::new());
    sink.flush().await
}

/// Returns the next chunk of the file, or `None` at its end.
pub(super) async fn read_chunk(source: &mut FrameSource) -> io::Result<Option<Bytes>> {
    let frame = source.next_unless_silent(PROGRESS_TIMEOUT).await?;
    Ok((!frame.is_empty()).then_some(frame))
}

/// Receives one snapshot.
pub(super) async fn receive(
    mut source: FrameSource,
    mut sink: FrameSink,
    context: &PeerContext,
) -> io::Result<()> {
    let Some(handshake) = accept_handshake(&mut source, &mut sink, context).await? else { return Ok(()) };
    let message = RaftMessage::decode(&source.next_unless_silent(PROGRESS_TIMEOUT).await?);
    let message = message.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))?;
    let stored = store(&mut source, &message, context).await;
    if let Err(error) = stored {
        let reason = error.downcast_ref().map_or_else(|| error.to_string(), QuorumError::without_remedy);
        let node = handshake.hello.from.node;
        warn!(
            "a snapshot of the metadata could not be received from node {node}, so the local metadata is \
             unchanged: {reason}"
        );
        clock::sleep(FAILURE_PAUSE).await;
        return Ok(());
    }
    if context.incoming.send(Incoming::Message(message)).await.is_ok() {
        write_end(&mut sink).await?;
    }
    Ok(())
}

async fn store(
    source: &mut FrameSource,
    message: &RaftMessage,
    context: &PeerContext,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let number = context.last_snapshot.fetch_add(1, Relaxed);
    let mut file = context.files.receive(message, number).await?;
    let copied = copy(source, &mut file).await;
    if copied.is_err() {
        file.discard().await;
    }
    copied
}

async fn copy(
    source: &mut FrameSource,
    file: &mut ReceivedSnapshot,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    while let Some(chunk) = read_chunk(source).await? {
        file.write(chunk).await?;
    }
    Ok(file.finish().await?)
}
