//! Copies a snapshot of the metadata to a member that lags: the message that names it, its file, and an empty frame. The
//! receiver confirms once the file is durable and its quorum has the message.

use std::{
    io,
    sync::{atomic::Ordering::Relaxed, Arc},
};

use bytes::Bytes;
use norn_env::clock::{self, Duration};
use norn_quorum::{Incoming, Member, RaftMessage, ReceivedSnapshot, SnapshotSend};
use tracing::{debug, warn};

use super::{
    connection::{FrameSink, FrameSource, Purpose},
    context::{PeerContext, GREETING_TIMEOUT},
    raft_receiver::greeted,
};

const CHUNK_BYTES: u64 = 256 << 10;
/// How long the receiver may take from the last byte to its confirmation, and the sender from one byte to the next.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn send(
    member: Member,
    message: RaftMessage,
    send: SnapshotSend,
    context: Arc<PeerContext>,
) {
    if let Some(delay) = norn_env::fail_point!("snapshot is lost") {
        return clock::sleep(delay).await;
    }
    match try_send(&member, &message, &context).await {
        Ok(()) => send.delivered(),
        // Dropping `send` reports the failure, and Raft tries again.
        Err(error) => debug!(node = member.node, "a snapshot of the metadata was not delivered: {error}"),
    }
}

async fn try_send(member: &Member, message: &RaftMessage, context: &PeerContext) -> io::Result<()> {
    let (file, len) = context.files.open(message).await.map_err(io::Error::other)?;
    let endpoint = context.endpoint_of(member.node).ok_or(io::ErrorKind::NotFound)?;
    let deadline = clock::now() + GREETING_TIMEOUT;
    let (answer, mut source, mut sink) =
        context.greeting().send(&endpoint, Purpose::Snapshot, deadline).await?;
    if !answer.is_accepted || answer.hello.from.directory != member.directory {
        return Err(io::Error::other("another data directory answers"));
    }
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
    sink.push(Bytes::new());
    sink.flush().await?;
    source.next_unless_silent(PROGRESS_TIMEOUT + sink.drain_time()).await.map(drop)
}

/// Receives one snapshot.
pub(super) async fn receive(
    mut source: FrameSource,
    mut sink: FrameSink,
    context: &PeerContext,
) -> io::Result<()> {
    if greeted(&mut source, &mut sink, context).await?.is_none() {
        return Ok(());
    }
    let message = RaftMessage::decode(&source.next_unless_silent(PROGRESS_TIMEOUT).await?);
    let message = message.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))?;
    let stored = store(&mut source, &message, context).await;
    if let Err(error) = stored {
        warn!("a snapshot of the metadata could not be received: {error}");
        return Ok(());
    }
    if context.incoming.send(Incoming::Message(message)).await.is_ok() {
        sink.push(Bytes::new());
        sink.flush().await?;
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
    loop {
        let chunk = source.next_unless_silent(PROGRESS_TIMEOUT).await?;
        if chunk.is_empty() {
            return Ok(file.finish().await?);
        }
        file.write(chunk).await?;
    }
}
