//! The task of a connection. It writes the queued requests, renews the login, and hands each response to its requester.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use norn_env::net::{ReadHalf, WriteHalf};
use norn_env::sync::Mutex;
use norn_env::{clock, select};
use tokio::sync::{mpsc, oneshot};

use super::{Outgoing, Reply, Waiting, name};
use crate::check::{Event, Route, Subject};
use crate::client::identity::Identity;
use crate::client::sasl::{Exchange, Login, Session};
use crate::client::wire::next_frame;
use crate::client::{BareConnection, CallError};

/// A response is recorded as late if it exceeds its allowed wait by more than this.
const LATE_BY: Duration = Duration::from_millis(100);
/// The pause before each byte when the client reads slowly.
const DRIBBLE_PAUSE: Duration = Duration::from_secs(1);

/// Reads and writes until either direction ends.
pub(super) async fn run(
    bare: BareConnection,
    session: Option<Session>,
    queue: mpsc::Receiver<Outgoing>,
    waiting: Arc<Mutex<Waiting>>,
    who: Identity,
    broker: usize,
) {
    let BareConnection { reader, writer } = bare;
    select! {
        () = read(reader, &waiting, &who) => {}
        () = write(writer, session, queue, &waiting, &who, broker) => {}
    }
    let mut waiting = waiting.lock();
    // A broker may disconnect a client that does not read its responses.
    if !waiting.closed && !waiting.reads_slowly {
        let awaited = waiting.replies.front().map(|reply| reply.route.needs.clone()).unwrap_or_default();
        who.note_disconnected(
            broker,
            waiting.sent_unanswered,
            awaited,
            who.history.since(waiting.known_open),
        );
    }
    waiting.close();
}

async fn write(
    mut writer: WriteHalf,
    mut session: Option<Session>,
    mut queue: mpsc::Receiver<Outgoing>,
    waiting: &Mutex<Waiting>,
    who: &Identity,
    broker: usize,
) {
    let mut bufs = VecDeque::new();
    while let Some(first) = queue.recv().await {
        if let Some(Session { login, .. }) =
            session.take_if(|session| session.renew_at.is_some_and(|at| at <= clock::now()))
        {
            let began = who.history.now();
            match renew(login.clone(), &mut writer, waiting, who).await {
                Ok(renewed) => session = Some(renewed),
                Err(CallError::Lost) => return,
                Err(error) => {
                    who.note_failed(&login, broker, &error, who.history.since(began));
                    return waiting.lock().close();
                }
            }
        }
        let mut next = Some(first);
        while let Some(outgoing) = next {
            bufs.push_back(outgoing.bytes);
            waiting.lock().replies.extend(outgoing.reply);
            next = queue.try_recv().ok();
        }
        if writer.write_all(&mut bufs).await.is_err() {
            return;
        }
    }
}

/// Re-authenticates (KIP-368) after the requests that are in flight. Later requests wait, subject to their own deadlines.
async fn renew(
    login: Login,
    writer: &mut WriteHalf,
    waiting: &Mutex<Waiting>,
    who: &Identity,
) -> Result<Session, CallError> {
    let mut exchange = Exchange::new(login);
    loop {
        let (key, version) = exchange.api().ok_or(CallError::Unsupported)?;
        let (to, reply) = oneshot::channel();
        let request = {
            let mut waiting = waiting.lock();
            let correlation = waiting.next_correlation();
            let sent = who.history.now();
            let route = Arc::default();
            waiting.replies.push_back(Reply { correlation, key, version, sent, allowed: None, route, to });
            exchange.request(correlation)?
        };
        writer.write_all(&mut VecDeque::from([request])).await.map_err(|_| CallError::Lost)?;
        let response = reply.await.map_err(|_| CallError::Lost)?;
        if let Some(session) = exchange.take(response)? {
            return Ok(session);
        }
    }
}

/// Records a response that came later than its request allows.
fn note_if_late(reply: &Reply, bytes: u32, last_answered: Duration, who: &Identity) {
    let Some(allowed) = reply.allowed else { return };
    let span = who.history.since(reply.sent.max(last_answered));
    if span.done - span.sent > allowed + LATE_BY {
        let what = name(reply.key, reply.version);
        let mut route = Route::clone(&reply.route);
        // A client with its own login may lack a permission, and a broker waits for the latest metadata before it denies a
        // request.
        if who.own_login.is_some() {
            route.needs.push(Subject::Metadata);
        }
        who.history.record(Event::Late { client: who.client, what, allowed, span, bytes, route });
    }
}

/// Reads one byte after a pause.
async fn read_byte(reader: &mut ReadHalf, buf: &mut BytesMut) -> std::io::Result<usize> {
    clock::sleep(DRIBBLE_PAUSE).await;
    let mut byte = BytesMut::with_capacity(1);
    let read = reader.read_buf(&mut byte).await?;
    buf.extend_from_slice(&byte);
    Ok(read)
}

async fn read(mut reader: ReadHalf, waiting: &Mutex<Waiting>, who: &Identity) {
    let mut received = BytesMut::new();
    loop {
        let reads_slowly = waiting.lock().reads_slowly;
        let read = if reads_slowly {
            read_byte(&mut reader, &mut received).await
        } else {
            reader.read_buf(&mut received).await
        };
        match read {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
        loop {
            let (correlation, frame) = match next_frame(&mut received) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(error) => return who.note_malformed(&error),
            };
            let (expected, last_answered) = {
                let mut waiting = waiting.lock();
                let expected = waiting.replies.pop_front();
                waiting.known_open = expected.as_ref().map_or(waiting.known_open, |reply| reply.sent);
                (expected, std::mem::replace(&mut waiting.answered, who.history.now()))
            };
            // A client that reads slowly causes the delay itself.
            if !reads_slowly && let Some(reply) = &expected {
                note_if_late(reply, frame.len() as u32, last_answered, who);
            }
            match (expected, correlation) {
                // The requester may have stopped waiting.
                (Some(reply), got) if reply.correlation == got => drop(reply.to.send(frame)),
                (Some(reply), got) => {
                    return who.note_malformed(&format!(
                        "a response with correlation id {got:?} instead of {}",
                        reply.correlation
                    ));
                }
                (None, got) => {
                    return who.note_malformed(&format!(
                        "a response with correlation id {got:?}, but no request is in flight"
                    ));
                }
            }
        }
    }
}
