//! The replies of the handlers. A connection sends them in the order of the requests, and combines those that are ready into
//! one write.

use std::{io, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use kafka_protocol::messages::ApiKey;
use norn_env::{
    budget::{Budget, Permit},
    clock::{self, Instant},
    disk::File,
    net::{TLS_BUFFER_BYTES, WriteHalf},
    select, task,
};
use norn_node::{
    budgets::{Budgets, Charge, Holdings},
    metrics::RequestTimer,
};
use norn_protocol::fetch::Part;
use tokio::sync::{mpsc, watch};
use tracing::error;

pub(crate) use super::response::Response;
use super::{
    admission::ResponsePermits,
    order::{Unfinished, api_key},
    response::Unsent,
    write_buffer::WriteBuffer,
    writer::Writer,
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
    /// See [`may_poll_early`].
    pub may_poll_early: bool,
    pub timer: RequestTimer,
    /// The permit of the request.
    pub _in_flight: Permit,
    /// The memory of the request, while its response is pending.
    pub charge: Option<Charge>,
    /// Holds back later requests while the response is pending.
    pub unfinished: Option<Unfinished>,
    /// The permits of the response, if it was ready when the reply was queued.
    pub response: Option<ResponsePermits>,
}

/// Returns whether the pending reply to this request may be polled before the earlier responses are sent.
///
/// A reply that turns out incomplete is not polled again until the peer has read those responses, which may take minutes. That
/// is harmless only if the reply merely awaits the results of other tasks. A Fetch would stop in the middle of a read, keep its
/// permits from other clients, and later mistake the delay for a hanging disk.
pub(super) fn may_poll_early(frame: &[u8]) -> bool {
    matches!(api_key(frame), Some(ApiKey::Produce | ApiKey::OffsetCommit))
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
        "the peer did not read a long response, or one that precedes large requests, and other requests are \
         waiting for that memory (queued.max.request.bytes)"
    )]
    HoldsMemory,
    #[error(
        "a response took more than {REPLY_WAIT_MAX:?}, and other requests are waiting for the memory of this \
         connection's requests (queued.max.request.bytes)"
    )]
    Overdue,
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

/// How long a response may take while other requests wait for the memory that its connection holds. A client can delay some
/// responses at will, for example that of SyncGroup. Long polls end much sooner.
const REPLY_WAIT_MAX: Duration = Duration::from_secs(30);

/// The limits of one write. When its responses reach this number of bytes, no more are added.
const WRITE_REPLIES_MAX: usize = 256;
const WRITE_BYTES_MAX: usize = 1 << 20;

/// Sends the replies of one connection in order, until the queue is closed, the peer closes the connection, or it reads
/// nothing for `idle_timeout`. `sent` gets the time of each write.
pub(super) async fn send_replies(
    mut wr: WriteHalf,
    mut queue: mpsc::Receiver<QueuedReply>,
    idle_timeout: Duration,
    budgets: &Budgets,
    holdings: &Holdings,
    sent: watch::Sender<Instant>,
) -> SendEnd {
    let budget = budgets.responses();
    let mut writer = Writer { wr: &mut wr, buffer: WriteBuffer::default(), idle_timeout, budget, holdings };
    let mut sent_memory = vec![];
    let mut next = None;
    loop {
        debug_assert!(
            sent_memory.is_empty() && writer.buffer.bytes == 0,
            "no memory or buffered bytes may be held between two writes"
        );
        let first = match next.take() {
            Some(queued) => queued,
            None => match queue.recv().await {
                Some(queued) => queued,
                None => {
                    let _ = writer.wr.shutdown().await;
                    return SendEnd::Drained;
                }
            },
        };
        let mut outgoing = vec![];
        let QueuedReply { reply, timer, _in_flight, charge, unfinished, response: permits, .. } = first;
        let was_pending = matches!(reply, Reply::Pending(_));
        let resolved = select! {
            resolved = task::unless_named(|| "the response to a request".into(), resolve(reply)) => resolved,
            () = holdings.wanted_after(REPLY_WAIT_MAX) => return SendEnd::Overdue,
        };
        match resolved {
            Err(reason) => return SendEnd::Closed(reason),
            Ok(None) => timer.done(),
            Ok(Some(mut response)) => {
                if !response.try_admit(holdings) {
                    response = Box::pin(response.admit(budgets.long_responses(), holdings)).await;
                }
                outgoing.push(Outgoing::new(response, timer, permits, budget));
            }
        }
        drop(charge);
        drop(unfinished);
        if was_pending {
            let_others_complete().await;
        }
        next = add_ready_replies(&mut queue, &mut outgoing, budget, holdings);
        if norn_env::buggify!("replies are slow to leave") {
            clock::idle_for(Duration::from_millis(200)).await;
        }

        let _encrypted = writer.wr.is_tls().then(|| budget.acquire_beyond(encrypted_bytes(&outgoing)));
        // Tiered records also stay in memory while the peer reads the responses before theirs.
        let shortage = outgoing.iter().find_map(|one| one.response.shortage.clone());
        for Outgoing { response, timer, memory } in outgoing {
            sent_memory.push(memory);
            let parts = match response.parts {
                Ok(parts) => parts,
                Err(unsent) => return close(&mut writer, unsent).await,
            };
            let written = if response.reservation.is_some() {
                // Boxed, so that the futures of all connections stay small.
                Box::pin(writer.send_long(parts, shortage.as_ref())).await
            } else if shortage.is_some() {
                Box::pin(writer.send_in_steps(parts, shortage.as_ref())).await
            } else {
                writer.send(parts).await
            };
            if let Err(end) = written {
                return end;
            }
            timer.done();
        }
        if let Err(end) = writer.flush().await {
            return end;
        }
        sent.send_replace(clock::now());
        sent_memory.clear();
    }
}

/// Sends the responses that precede a missing response.
async fn close(writer: &mut Writer<'_>, unsent: Unsent) -> SendEnd {
    if let Unsent::Broken(reason) = &unsent {
        error!(
            code = "response-encoding-failed",
            "could not encode a response, its connection is closed: {reason}"
        );
    }
    let _it_ends_either_way = writer.flush().await;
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
pub(super) async fn send_one(
    wr: &mut WriteHalf,
    reply: Reply,
    idle_timeout: Duration,
    budget: &Budget,
) -> Result<(), SendEnd> {
    let Some(response) = resolve(reply).await.map_err(SendEnd::Closed)? else { return Ok(()) };
    let holdings = &Holdings::default();
    let mut writer = Writer { wr, buffer: WriteBuffer::default(), idle_timeout, budget, holdings };
    writer.send(response.parts?).await?;
    writer.flush().await
}

/// Adds the replies that are already complete, so that they are sent with the first one. Returns the first incomplete reply.
fn add_ready_replies(
    queue: &mut mpsc::Receiver<QueuedReply>,
    outgoing: &mut Vec<Outgoing>,
    budget: &Budget,
    holdings: &Holdings,
) -> Option<QueuedReply> {
    let mut bytes: usize = outgoing.iter().map(|one| one.response.memory()).sum();
    while outgoing.len() < WRITE_REPLIES_MAX && bytes < WRITE_BYTES_MAX && !budget.is_exhausted() {
        match resolve_now(queue.try_recv().ok()?, holdings) {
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

enum Resolved {
    Response(Response, RequestTimer, Option<ResponsePermits>),
    NoResponse(RequestTimer),
    /// The reply is still pending, has to wait for memory, or closes the connection.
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

fn resolve_now(mut queued: QueuedReply, holdings: &Holdings) -> Resolved {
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
        Reply::Pending(_) if !queued.may_poll_early => {
            norn_env::sometimes!("rare: reply starts only after the earlier responses are sent");
            Resolved::Incomplete(queued)
        }
        Reply::Pending(mut pending) => match (&mut pending).now_or_never() {
            Some(mut response) => {
                if response.try_admit(holdings) {
                    return Resolved::Response(response, queued.timer, None);
                }
                queued.reply = Reply::Ready(response);
                Resolved::Incomplete(queued)
            }
            None => {
                queued.reply = Reply::Pending(pending);
                Resolved::Incomplete(queued)
            }
        },
        Reply::Close(_) => Resolved::Incomplete(queued),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use norn_node::metrics::Metrics;

    use super::*;

    /// A reply that is complete, but whose response of `len` bytes is not made yet.
    fn pending(len: usize) -> QueuedReply {
        let made = async move { Response::bytes(Bytes::from(vec![0; len])) };
        let in_flight = Budget::new("requests", 1).acquire_beyond(1);
        let timer = Metrics::new(&[]).request_started(None);
        QueuedReply {
            reply: Reply::Pending(Box::pin(made)),
            may_poll_early: true,
            timer,
            _in_flight: in_flight,
            charge: None,
            unfinished: None,
            response: None,
        }
    }

    #[test]
    fn a_fetch_does_not_start_before_the_earlier_responses_are_sent() {
        norn_env::testing::run(|| async {
            let memory = Budget::new("memory", 1000);
            let (tx, mut queue) = mpsc::channel(2);
            for key in [ApiKey::Produce, ApiKey::Fetch] {
                let frame = (key as i16).to_be_bytes();
                let queued = QueuedReply { may_poll_early: may_poll_early(&frame), ..pending(10) };
                assert!(tx.try_send(queued).is_ok());
            }

            let mut outgoing = vec![];
            let next = add_ready_replies(&mut queue, &mut outgoing, &memory, &Holdings::default());
            assert_eq!(outgoing.len(), 1, "a single poll would have completed the Fetch too");
            assert!(matches!(next, Some(QueuedReply { reply: Reply::Pending(_), .. })));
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

            let holdings = Holdings::default();
            let mut outgoing = vec![];
            let others = memory.acquire_beyond(1000);
            assert!(add_ready_replies(&mut queue, &mut outgoing, &memory, &holdings).is_none());
            assert!(outgoing.is_empty(), "other connections use all of it");
            drop(others);
            for made in [2usize, 1, 0] {
                assert!(add_ready_replies(&mut queue, &mut outgoing, &memory, &holdings).is_none());
                assert_eq!((outgoing.len(), memory.in_flight()), (made, 600 * made as u64));
                // The responses are sent.
                outgoing.clear();
            }
        });
    }
}
