//! The replies of the handlers. A connection sends them in the order of the requests, and combines those that are ready into
//! one write.

use std::{io, time::Duration};

use bytes::Bytes;
use futures::{future::BoxFuture, FutureExt};
use norn_env::{
    budget::{Budget, Permit},
    clock::{self, Instant},
    disk::File,
    net::{WriteHalf, TLS_BUFFER_BYTES},
    select, task,
};
use norn_protocol::fetch::Part;
use tokio::sync::{mpsc, watch};
use tracing::error;

pub(crate) use super::response::Response;
use super::{admission::ResponsePermits, response::Unsent, write_buffer::WriteBuffer};
use crate::{
    budgets::{charged, Reservation},
    metrics::RequestTimer,
    tier::remote::Shortage,
};

/// A handler's reply to one request, which is already queued for the tasks that execute it.
pub(crate) enum Reply {
    Ready(Response),
    Pending(BoxFuture<'static, Response>),
    /// Produce with `acks=0`: the client expects no response. An error closes the connection, with this reason.
    NoResponse(BoxFuture<'static, Result<(), String>>),
    /// The request was malformed or not supported. The connection is closed, with this reason.
    Close(String),
}

/// A reply in the queue of its connection.
pub(super) struct QueuedReply {
    pub reply: Reply,
    pub timer: RequestTimer,
    /// The permit of the request.
    pub _in_flight: Permit,
    /// The permits of the response, if it was ready when the reply was queued.
    pub response: Option<ResponsePermits>,
}

/// The permits for the memory of a response until it is sent.
struct ResponseMemory {
    /// The permits of a response that was ready when it was queued.
    _queued: Option<ResponsePermits>,
    /// The permit of a response that was made after it was queued. It may exceed the budget, since each connection makes one such
    /// response at a time while the budget is exhausted.
    _made: Option<Permit>,
}

/// A response that is sent next.
struct Outgoing {
    response: Response,
    timer: RequestTimer,
    memory: ResponseMemory,
}

impl Outgoing {
    fn new(
        response: Response,
        timer: RequestTimer,
        queued: Option<ResponsePermits>,
        budget: &Budget,
    ) -> Self {
        let made = queued.is_none().then(|| budget.acquire_beyond(response.memory()));
        Outgoing { response, timer, memory: ResponseMemory { _queued: queued, _made: made } }
    }
}

/// Why the sending side of a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum SendEnd {
    #[error("all responses are sent")]
    Drained,
    #[error("{0}")]
    Closed(String),
    #[error("the peer read no response for {0:?} (connections.max.idle.ms)")]
    Stalled(Duration),
    #[error(
        "the peer did not read a long response, and other requests are waiting for its memory \
         (queued.max.request.bytes)"
    )]
    HoldsMemory,
    #[error(
        "the peer did not read tiered records, and other requests are waiting for their memory \
         (remote.log.cache.bytes)"
    )]
    HoldsCache,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<Unsent> for SendEnd {
    fn from(unsent: Unsent) -> SendEnd {
        SendEnd::Closed(match unsent {
            Unsent::Broken(reason) => reason,
            Unsent::Withheld(reason) => reason.to_owned(),
        })
    }
}

/// Bytes of a file range that are sent at once. The idle timeout applies to each such step, not to the whole response.
const SEND_STEP: u64 = 1 << 20;
/// The step size for responses with tiered records, whose peer has only seconds for each step.
const TIERED_STEP: u64 = 256 << 10;

/// The limits of one write. When its responses reach this number of bytes, no more are added.
const WRITE_REPLIES_MAX: usize = 256;
const WRITE_BYTES_MAX: usize = 1 << 20;

/// A range up to this length that is in the page cache is copied into the write buffer. That makes one system call and one
/// packet instead of three.
const COPIED_RANGE_MAX: u64 = 16 << 10;
/// Copied ranges are written once the buffer has this many bytes. A slow peer keeps them in memory.
const COPIED_BYTES_MAX: usize = 128 << 10;

/// Sends the replies of one connection in order, until the queue is closed, the peer closes the connection, or it reads
/// nothing for `idle_timeout`. `budget` limits the responses of all connections. `sent` gets the time of each write.
pub(super) async fn send_replies(
    mut wr: WriteHalf,
    mut queue: mpsc::Receiver<QueuedReply>,
    idle_timeout: Duration,
    budget: &Budget,
    sent: watch::Sender<Instant>,
) -> SendEnd {
    let mut buffer = WriteBuffer::default();
    let mut sent_memory = vec![];
    let mut next = None;
    loop {
        debug_assert!(
            sent_memory.is_empty() && buffer.bytes == 0,
            "no memory or buffered bytes may be held between two writes"
        );
        let first = match next.take() {
            Some(queued) => queued,
            None => match queue.recv().await {
                Some(queued) => queued,
                None => {
                    let _ = wr.shutdown().await;
                    return SendEnd::Drained;
                }
            },
        };
        let mut outgoing = vec![];
        let QueuedReply { reply, timer, _in_flight, response: permits } = first;
        let was_pending = matches!(reply, Reply::Pending(_));
        match norn_env::task::unless_named(|| "the response to a request".into(), resolve(reply)).await {
            Err(reason) => return SendEnd::Closed(reason),
            Ok(None) => timer.done(),
            Ok(Some(response)) => outgoing.push(Outgoing::new(response, timer, permits, budget)),
        }
        if was_pending {
            let_others_complete().await;
        }
        next = add_ready_replies(&mut queue, &mut outgoing, budget);
        if norn_env::buggify!("replies are slow to leave") {
            clock::idle_for(Duration::from_millis(200)).await;
        }

        let _encrypted = wr.is_tls().then(|| budget.acquire_beyond(encrypted_bytes(&outgoing)));
        // Tiered records also stay in memory while the peer reads the responses before theirs.
        let shortage = outgoing.iter().find_map(|one| one.response.shortage.clone());
        for Outgoing { response, timer, memory } in outgoing {
            sent_memory.push(memory);
            let parts = match response.parts {
                Ok(parts) => parts,
                Err(unsent) => return close(&mut wr, &mut buffer, unsent, idle_timeout).await,
            };
            let written = match (response.reservation.as_deref(), &shortage) {
                // Boxed, so that the futures of all connections stay small.
                (None, Some(shortage)) => {
                    Box::pin(send_tiered(&mut wr, &mut buffer, parts, shortage, budget, idle_timeout)).await
                }
                (reservation, _) => {
                    send_parts(&mut wr, &mut buffer, parts, reservation, budget, idle_timeout).await
                }
            };
            if let Err(end) = written {
                return end;
            }
            timer.done();
        }
        if let Err(end) = flush(&mut wr, &mut buffer, idle_timeout).await {
            return end;
        }
        sent.send_replace(clock::now());
        sent_memory.clear();
    }
}

/// Sends the responses that precede a missing response.
async fn close(
    wr: &mut WriteHalf,
    buffer: &mut WriteBuffer,
    unsent: Unsent,
    idle_timeout: Duration,
) -> SendEnd {
    if let Unsent::Broken(reason) = &unsent {
        error!(
            code = "response-encoding-failed",
            "could not encode a response, its connection is closed: {reason}"
        );
    }
    let _it_ends_either_way = flush(wr, buffer, idle_timeout).await;
    unsent.into()
}

/// Yields once, so that one write can send the many responses that often become ready together, such as after a group commit. The
/// first response must be charged to the budget before this, or other connections would consider its memory free.
async fn let_others_complete() {
    tokio::task::yield_now().await;
}

/// The memory that TLS holds while the peer is slow to read these responses. File ranges need it too, since sendfile cannot encrypt.
fn encrypted_bytes(outgoing: &[Outgoing]) -> usize {
    let parts = outgoing.iter().flat_map(|one| one.response.parts.iter().flatten());
    let len = |part: &Part<File>| match part {
        Part::Bytes(bytes) => bytes.len(),
        Part::File { len, .. } => *len as usize,
    };
    parts.map(len).sum::<usize>().min(TLS_BUFFER_BYTES)
}

/// Sends one reply of a connection that has no queue yet.
pub(super) async fn send_one(wr: &mut WriteHalf, reply: Reply, timeout: Duration) -> Result<(), SendEnd> {
    let Some(response) = resolve(reply).await.map_err(SendEnd::Closed)? else { return Ok(()) };
    let mut buffer = WriteBuffer::default();
    for part in response.parts? {
        if let Part::Bytes(bytes) = part {
            buffer.push(bytes);
        }
    }
    flush(wr, &mut buffer, timeout).await
}

/// Adds the replies that are already complete, so that they are sent with the first one. Returns the first incomplete reply.
fn add_ready_replies(
    queue: &mut mpsc::Receiver<QueuedReply>,
    outgoing: &mut Vec<Outgoing>,
    budget: &Budget,
) -> Option<QueuedReply> {
    let mut bytes: usize = outgoing.iter().map(|one| one.response.memory()).sum();
    while outgoing.len() < WRITE_REPLIES_MAX && bytes < WRITE_BYTES_MAX && !budget.is_exhausted() {
        match resolve_now(queue.try_recv().ok()?) {
            Resolved::Response(response, timer, permits) => {
                bytes += response.memory();
                outgoing.push(Outgoing::new(response, timer, permits, budget));
            }
            Resolved::NoResponse(timer) => timer.done(),
            Resolved::Incomplete(queued) => return Some(queued),
        }
    }
    None
}

/// Sends the parts of a response. A response with a memory reservation is written part by part, to detect whether its peer is
/// reading.
async fn send_parts(
    wr: &mut WriteHalf,
    buffer: &mut WriteBuffer,
    parts: Vec<Part<File>>,
    reservation: Option<&Reservation>,
    budget: &Budget,
    idle_timeout: Duration,
) -> Result<(), SendEnd> {
    for part in parts {
        send_part(wr, buffer, part, budget, idle_timeout).await?;
        if let Some(reservation) = reservation {
            select! {
                flushed = flush(wr, buffer, idle_timeout) => flushed?,
                () = reservation.stalled() => return Err(SendEnd::HoldsMemory),
            }
        }
    }
    Ok(())
}

/// Sends a response with tiered records in steps, to distinguish a slow peer from one that has stopped reading.
async fn send_tiered(
    wr: &mut WriteHalf,
    buffer: &mut WriteBuffer,
    parts: Vec<Part<File>>,
    shortage: &Shortage,
    budget: &Budget,
    idle_timeout: Duration,
) -> Result<(), SendEnd> {
    let mut left: u64 = parts.iter().map(Part::len).sum();
    for part in parts {
        for from in (0..part.len()).step_by(TIERED_STEP as usize) {
            let len = TIERED_STEP.min(part.len() - from);
            let piece = match &part {
                Part::Bytes(bytes) => Part::Bytes(bytes.slice(from as usize..(from + len) as usize)),
                Part::File { file, pos, .. } => Part::File { file: file.clone(), pos: pos + from, len },
            };
            left -= len;
            let step = async {
                send_part(wr, buffer, piece, budget, idle_timeout).await?;
                if left == 0 || buffer.bytes as u64 >= TIERED_STEP {
                    flush(wr, buffer, idle_timeout).await
                } else {
                    Ok(())
                }
            };
            select! {
                written = step => written?,
                () = shortage.stalled() => return Err(SendEnd::HoldsCache),
            }
        }
    }
    Ok(())
}

/// Adds bytes in memory to the buffer. A file range that is not in memory is sent at once, after the buffer.
async fn send_part(
    wr: &mut WriteHalf,
    buffer: &mut WriteBuffer,
    part: Part<File>,
    budget: &Budget,
    idle_timeout: Duration,
) -> Result<(), SendEnd> {
    match part {
        Part::Bytes(bytes) => buffer.push(bytes),
        Part::File { file, pos, len } => match read_if_cached(&file, pos, len, budget) {
            Some(bytes) => {
                buffer.push(bytes);
                if buffer.bytes >= COPIED_BYTES_MAX {
                    flush(wr, buffer, idle_timeout).await?;
                }
            }
            None => {
                flush(wr, buffer, idle_timeout).await?;
                send_range(wr, &file, pos, len, idle_timeout).await?;
            }
        },
    }
    Ok(())
}

/// A small range of a file, if it is in the page cache. The copy stays while the peer is slow to read. It is only an optimization, so it
/// leaves half of the budget to responses that need memory.
fn read_if_cached(file: &File, pos: u64, len: u64, budget: &Budget) -> Option<Bytes> {
    let is_affordable = len <= COPIED_RANGE_MAX && budget.in_flight() + len <= budget.limit() / 2;
    if !is_affordable {
        return None;
    }

    let len = usize::try_from(len).ok()?;
    let bytes = file.read_cached(pos, len).and_then(Result::ok)?;
    if bytes.len() != len {
        return None;
    }
    let permit = budget.try_acquire(len)?;
    Some(charged(bytes, permit))
}

enum Resolved {
    Response(Response, RequestTimer, Option<ResponsePermits>),
    NoResponse(RequestTimer),
    /// The reply is still pending, or closes the connection.
    Incomplete(QueuedReply),
}

/// Waits for a reply. `None` if the client expects no response; an error is the reason for closing the connection.
async fn resolve(reply: Reply) -> Result<Option<Response>, String> {
    match reply {
        Reply::Ready(response) => Ok(Some(response)),
        Reply::Pending(pending) => Ok(Some(pending.await)),
        Reply::NoResponse(done) => done.await.map(|()| None),
        Reply::Close(reason) => Err(reason),
    }
}

fn resolve_now(mut queued: QueuedReply) -> Resolved {
    match queued.reply {
        Reply::Ready(response) => Resolved::Response(response, queued.timer, queued.response),
        Reply::NoResponse(mut done) => match (&mut done).now_or_never() {
            Some(Ok(())) => Resolved::NoResponse(queued.timer),
            Some(Err(reason)) => {
                queued.reply = Reply::Close(reason);
                Resolved::Incomplete(queued)
            }
            None => {
                queued.reply = Reply::NoResponse(done);
                Resolved::Incomplete(queued)
            }
        },
        Reply::Pending(mut pending) => match (&mut pending).now_or_never() {
            Some(response) => Resolved::Response(response, queued.timer, None),
            None => {
                queued.reply = Reply::Pending(pending);
                Resolved::Incomplete(queued)
            }
        },
        Reply::Close(_) => Resolved::Incomplete(queued),
    }
}

async fn flush(wr: &mut WriteHalf, buffer: &mut WriteBuffer, idle_timeout: Duration) -> Result<(), SendEnd> {
    if cfg!(debug_assertions) {
        buffer.check_invariants();
    }
    if buffer.parts.is_empty() {
        return Ok(());
    }
    buffer.bytes = 0;
    let deadline = clock::now() + idle_timeout;
    let writing = clock::timeout_at(deadline, wr.write_all(&mut buffer.parts));
    let sending = task::wait(|| "the peer to read a response".into(), writing);
    match sending.await {
        Ok(done) => Ok(done?),
        Err(_) => Err(SendEnd::Stalled(idle_timeout)),
    }
}

async fn send_range(
    wr: &mut WriteHalf,
    file: &File,
    mut pos: u64,
    mut len: u64,
    idle_timeout: Duration,
) -> Result<(), SendEnd> {
    while len > 0 {
        let step = len.min(SEND_STEP);
        let deadline = clock::now() + idle_timeout;
        let sent = task::wait(
            || "the peer to read records".into(),
            clock::timeout_at(deadline, wr.send_file(file, pos, step)),
        );
        match sent.await {
            Ok(done) => done?,
            Err(_) => return Err(SendEnd::Stalled(idle_timeout)),
        }
        pos += step;
        len -= step;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use norn_env::disk::{Disk, Open};

    use super::*;
    use crate::metrics::Metrics;

    /// A reply that is complete, but whose response of `len` bytes is not made yet.
    fn pending(len: usize) -> QueuedReply {
        let made = async move { Response::bytes(Bytes::from(vec![0; len])) };
        let in_flight = Budget::new("requests", 1).acquire_beyond(1);
        let timer = Metrics::new(&[]).request_started(None);
        QueuedReply { reply: Reply::Pending(Box::pin(made)), timer, _in_flight: in_flight, response: None }
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "the test needs a file in the page cache")]
    fn copies_of_ranges_take_at_most_half_of_the_memory_until_they_are_sent() {
        norn_env::testing::run_on_real_disk(|| async {
            let root = tempfile::tempdir().unwrap();
            std::fs::write(root.path().join("f"), [0; 100]).unwrap();
            let file = Disk::open(root.path()).unwrap().open_file("f", Open::Read).await.unwrap();
            let memory = Budget::new("memory", 1000);
            let copies: Vec<_> = (0..20).filter_map(|_| read_if_cached(&file, 0, 100, &memory)).collect();
            // Not each file system can say what is cached.
            let expected = if file.read_cached(0, 100).is_some() { 5 } else { 0 };
            assert_eq!((copies.len(), memory.in_flight()), (expected, 100 * expected as u64));
            drop(copies);
            assert_eq!(memory.in_flight(), 0);
        });
    }

    #[test]
    fn no_more_responses_are_made_than_there_is_memory_for() {
        norn_env::testing::run(|| async {
            let memory = Budget::new("memory", 1000);
            let (tx, mut queue) = mpsc::channel(3);
            for _ in 0..3 {
                assert!(tx.try_send(pending(600)).is_ok());
            }

            let mut outgoing = vec![];
            let others = memory.acquire_beyond(1000);
            assert!(add_ready_replies(&mut queue, &mut outgoing, &memory).is_none());
            assert!(outgoing.is_empty(), "other connections use all of it");
            drop(others);
            for made in [2usize, 1, 0] {
                assert!(add_ready_replies(&mut queue, &mut outgoing, &memory).is_none());
                assert_eq!((outgoing.len(), memory.in_flight()), (made, 600 * made as u64));
                // The responses are sent.
                outgoing.clear();
            }
        });
    }
}
