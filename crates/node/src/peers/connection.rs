//! A connection between two nodes, carrying length-prefixed frames as in Kafka's protocol.

use std::collections::VecDeque;
use std::io;

use bytes::{Bytes, BytesMut};
use norn_env::{
    clock::{self, Duration, Instant},
    disk::CachedRange,
    net::{ReadHalf, WriteHalf},
};
use norn_protocol::frame::FrameReader;

use crate::security::{pending::LoginSlot, tls::PeerTransport};

/// The size limit of a frame without records. Even a Raft message with one of the largest commands is far below it.
pub(super) const FRAME_BYTES_MAX: usize = 128 << 20;
/// How long the peer may take to accept more bytes, in addition to the time for bytes already sent. Then the connection is
/// closed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The slowest link that is sure to work, in bytes per second of one connection.
const RATE_MIN: u64 = 16 << 10;
/// The most bytes that the kernels and proxies between two nodes are assumed to hold.
const BUFFERED_BYTES_MAX: u64 = 8 << 20;
/// Parts up to this length are copied, which is cheaper than giving them their own buffer in a vectored write.
const GATHERED_BYTES_MAX: usize = 512;

/// The purpose of a connection, which its first bytes declare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Raft,
    Snapshot,
    Replication,
    /// gRPC: the first bytes of HTTP/2.
    Rpc,
}

/// The length of the first bytes of each connection.
pub(super) const PURPOSE_LEN: usize = 4;

impl Purpose {
    const ALL: [Purpose; 4] = [Purpose::Raft, Purpose::Snapshot, Purpose::Replication, Purpose::Rpc];

    const fn first_bytes(self) -> &'static [u8; PURPOSE_LEN] {
        match self {
            Purpose::Raft => b"RAFT",
            Purpose::Snapshot => b"SNAP",
            Purpose::Replication => b"REPL",
            Purpose::Rpc => b"PRI ",
        }
    }

    pub fn from_first_bytes(first_bytes: &[u8]) -> Option<Purpose> {
        Purpose::ALL.into_iter().find(|purpose| purpose.first_bytes() == first_bytes)
    }
}

/// Receives the frames of a connection.
pub struct FrameSource {
    half: ReadHalf,
    frames: FrameReader,
    /// The first frame, from its arrival until it is asked for.
    first: Option<Bytes>,
}

/// Sends frames.
pub struct FrameSink {
    half: WriteHalf,
    queue: VecDeque<Bytes>,
    /// The small frame parts that were copied together. They are sent after `queue`.
    gathered: BytesMut,
    /// The bytes of all frames so far.
    pushed: u64,
}

/// A part of a frame.
#[derive(Debug)]
pub enum Piece {
    Bytes(Bytes),
    Cached(CachedRange),
}

impl Piece {
    pub fn size(&self) -> usize {
        match self {
            Piece::Bytes(bytes) => bytes.len(),
            Piece::Cached(range) => range.len(),
        }
    }
}

/// Splits a connection for frames.
pub(super) fn frames(reader: ReadHalf, writer: WriteHalf) -> (FrameSource, FrameSink) {
    let source = FrameSource { half: reader, frames: FrameReader::new(FRAME_BYTES_MAX), first: None };
    (source, FrameSink { half: writer, queue: VecDeque::new(), gathered: BytesMut::new(), pushed: 0 })
}

/// Opens a connection, and declares its purpose.
pub async fn open(
    transport: &PeerTransport,
    host: &str,
    port: u16,
    purpose: Purpose,
    deadline: Instant,
) -> io::Result<(FrameSource, FrameSink)> {
    let (reader, writer) = transport.dial(host, port, deadline).await?;
    let (source, mut sink) = frames(reader, writer);
    sink.queue.push_back(Bytes::from_static(purpose.first_bytes()));
    Ok((source, sink))
}

/// Reads the first bytes of an accepted connection, and none after them.
pub(super) async fn read_first(reader: &mut ReadHalf) -> io::Result<BytesMut> {
    let mut first = BytesMut::with_capacity(PURPOSE_LEN);
    while first.len() < PURPOSE_LEN {
        if reader.read_buf(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(first)
}

impl FrameSource {
    /// Waits until the first frame has arrived, without consuming it. A large frame first reserves its memory from `slot`.
    pub(super) async fn await_first(&mut self, slot: &LoginSlot) -> io::Result<()> {
        let mut memory = None;
        loop {
            self.first = self.received()?;
            if self.first.is_some() {
                return Ok(());
            }
            if memory.is_none()
                && let Some(len) = self.frames.large_len()
            {
                memory = Some(slot.reserve(len).await);
            }
            self.read().await?;
        }
    }

    /// Returns the next frame. Cancellation safe.
    pub async fn next(&mut self) -> io::Result<Bytes> {
        loop {
            if let Some(frame) = self.received()? {
                return Ok(frame);
            }
            self.read().await?;
        }
    }

    /// Returns the next frame, however long it takes. Fails if no byte arrives for `silence_max`. Cancellation safe.
    pub async fn next_unless_silent(&mut self, silence_max: Duration) -> io::Result<Bytes> {
        loop {
            if let Some(frame) = self.received()? {
                return Ok(frame);
            }
            self.read_within(silence_max).await?;
        }
    }

    /// Waits for more bytes.
    pub async fn read_within(&mut self, silence_max: Duration) -> io::Result<()> {
        clock::timeout_at(clock::now() + silence_max, self.read()).await?
    }

    async fn read(&mut self) -> io::Result<()> {
        match self.half.read_buf(self.frames.buf()).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Accepts frames of any length, as for a batch of records: settings allow those up to the range of the length field. Memory is
    /// taken only as bytes arrive.
    pub fn accept_any_length(&mut self) {
        self.frames.set_max(i32::MAX as usize);
    }

    /// The next frame, if all of it is here.
    pub fn received(&mut self) -> io::Result<Option<Bytes>> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        self.frames.next().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }

    /// The next frame, which has to come by the deadline.
    pub async fn next_by(&mut self, deadline: Instant) -> io::Result<Bytes> {
        clock::timeout_at(deadline, self.next()).await?
    }
}

impl FrameSink {
    /// Adds a frame, which [`FrameSink::flush`] sends.
    pub fn push(&mut self, frame: Bytes) {
        self.begin_frame(frame.len());
        self.add(frame);
    }

    fn add(&mut self, bytes: Bytes) {
        if bytes.len() <= GATHERED_BYTES_MAX {
            self.gathered.extend_from_slice(&bytes);
        } else {
            self.queue_gathered();
            self.queue.push_back(bytes);
        }
    }

    fn queue_gathered(&mut self) {
        if !self.gathered.is_empty() {
            self.queue.push_back(std::mem::take(&mut self.gathered).freeze());
        }
    }

    fn begin_frame(&mut self, len: usize) {
        let len = u32::try_from(len).expect("a frame is bounded");
        self.gathered.extend_from_slice(&len.to_be_bytes());
        self.pushed += u64::from(len);
    }

    /// Adds a frame of `head` and `pieces`, without copying long ones. A piece in a file is sent at once, after the bytes queued before it.
    /// The connection has to end after an error, or if the future is dropped.
    pub async fn push_pieces(&mut self, head: Bytes, pieces: Vec<Piece>) -> io::Result<()> {
        self.begin_frame(head.len() + pieces.iter().map(Piece::size).sum::<usize>());
        self.add(head);
        for piece in pieces {
            match piece {
                Piece::Bytes(bytes) => self.add(bytes),
                Piece::Cached(range) => {
                    self.flush().await?;
                    let own_time = Duration::from_secs(range.len() as u64 / RATE_MIN);
                    let deadline = clock::now() + WRITE_TIMEOUT + self.drain_time() + own_time;
                    let sent = clock::timeout_at(deadline, self.half.send_cached(&range)).await?;
                    sent?;
                }
            }
        }
        Ok(())
    }

    /// Whether all frames are sent.
    pub fn is_flushed(&self) -> bool {
        self.queue.is_empty() && self.gathered.is_empty()
    }

    /// Returns how long sent bytes may still be in transit over the slowest supported link. The sender cannot see their progress:
    /// even the kernel accepts more only when a large part of its buffer is free.
    pub fn drain_time(&self) -> Duration {
        Duration::from_secs(self.pushed.min(BUFFERED_BYTES_MAX) / RATE_MIN)
    }

    /// Sends all frames, however long it takes. Fails if the peer accepts nothing for too long. Cancellation safe.
    pub async fn flush(&mut self) -> io::Result<()> {
        self.queue_gathered();
        let unsent = |queue: &VecDeque<Bytes>| (queue.len(), queue.front().map(Bytes::len));
        loop {
            let before = unsent(&self.queue);
            let deadline = clock::now() + WRITE_TIMEOUT + self.drain_time();
            match clock::timeout_at(deadline, self.half.write_all(&mut self.queue)).await {
                // The peer has accepted some bytes, so it gets a new deadline.
                Err(_elapsed) if unsent(&self.queue) != before => {}
                written => return written?,
            }
        }
    }
}
