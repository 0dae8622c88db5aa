//! Takes frames from the relays without ever making them wait.
//!
//! One task owns the recording, and decodes the queued frames on a thread for blocking work. The queue is bounded in
//! length and in bytes. An exchange that does not fit is dropped, and the report says so. Reports visit the recording
//! through the same queue. The task ends with the last [`Recorder`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::Mutex;
use norn_env::task::{self, Handle};
use norn_protocol::ApiKey;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::coverage::Omission;
use super::decode::{self, Exchange, Source};
use super::moment::Moment;
use super::recording::Recording;

const QUEUE_LEN_MAX: usize = 1 << 17;
const QUEUE_BYTES_MAX: usize = 128 << 20;
/// Frames up to this size are copied, so that they do not keep a connection's whole buffer alive.
const COPIED_BYTES_MAX: usize = 16 << 10;
/// Exchanges gather for this time, so that a request does not wake a thread of its own.
const GATHER_TIME: Duration = Duration::from_millis(5);
/// How long the task may take for a visit, and for the queue before it.
const VISIT_TIMEOUT: Duration = Duration::from_secs(120);

enum Message {
    Exchange(Exchange, OwnedSemaphorePermit),
    Visit(Box<dyn FnOnce(&mut Recording) + Send>),
}

/// Records the traffic of one run. Frames are without their size prefix.
#[derive(Clone)]
pub struct Recorder(Arc<Shared>);

struct Shared {
    queue: mpsc::Sender<Message>,
    free_bytes: Arc<Semaphore>,
    began: Instant,
    last_moment: AtomicU64,
    has_seen_client: AtomicBool,
    /// The APIs of the dropped exchanges, each once, with the end of its last one.
    dropped: Mutex<Vec<(ApiKey, Moment)>>,
    _task: Handle<()>,
}

impl Recorder {
    /// Starts the recorder's task on the current runtime.
    pub fn new() -> Recorder {
        let (queue, messages) = mpsc::channel(QUEUE_LEN_MAX);
        Recorder(Arc::new(Shared {
            queue,
            free_bytes: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)),
            began: clock::now(),
            last_moment: AtomicU64::new(0),
            has_seen_client: AtomicBool::new(false),
            dropped: Mutex::new(Vec::new()),
            _task: task::spawn("dev-recorder", keep_recording(messages)),
        }))
    }

    /// Records a request that a client has sent, whether or not it will reach a node.
    pub fn request(&self, frame: &Bytes, source: Source) -> Pending {
        self.0.has_seen_client.store(true, Ordering::Relaxed);
        let request = decode::recorded_api(frame).map(|api| Sent {
            api,
            frame: retained(frame),
            source,
            at: self.now(),
        });
        Pending { recorder: self.clone(), request }
    }

    pub fn has_seen_client(&self) -> bool {
        self.0.has_seen_client.load(Ordering::Relaxed)
    }

    /// Calls `visit` with a recording that has all exchanges that have ended so far. Returns `None` after a timeout.
    pub async fn visit<T: Send + 'static>(
        &self,
        visit: impl FnOnce(&mut Recording) -> T + Send + 'static,
    ) -> Option<T> {
        let (reply, replied) = oneshot::channel();
        let recorder = self.clone();
        let message = Message::Visit(Box::new(move |recording: &mut Recording| {
            let dropped = std::mem::take(&mut *recorder.0.dropped.lock());
            for (api, at) in dropped {
                recording.missed(api, Omission::TooFast, at);
            }
            let _ = reply.send(visit(recording));
        }));
        let handover = async {
            self.0.queue.send(message).await.ok()?;
            replied.await.ok()
        };
        clock::timeout_at(clock::now() + VISIT_TIMEOUT, handover).await.ok()?
    }

    /// A moment after all that this method has returned so far.
    pub fn now(&self) -> Moment {
        let elapsed = self.moment_of(clock::now());
        self.0.last_moment.fetch_max(elapsed.0, Ordering::Relaxed);
        Moment(self.0.last_moment.fetch_add(1, Ordering::Relaxed))
    }

    pub fn moment_of(&self, instant: Instant) -> Moment {
        Moment(0).plus(instant.saturating_duration_since(self.0.began))
    }

    fn enqueue(&self, api: ApiKey, exchange: Exchange) {
        let ended_at = exchange.ended_at;
        let bytes = exchange.request.len() + exchange.response.as_ref().map_or(0, Bytes::len);
        let permit =
            Arc::clone(&self.0.free_bytes).try_acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX));
        let is_queued =
            permit.is_ok_and(|permit| self.0.queue.try_send(Message::Exchange(exchange, permit)).is_ok());
        if is_queued || self.0.queue.is_closed() {
            return;
        }
        let mut dropped = self.0.dropped.lock();
        dropped.retain(|(known, _)| *known != api);
        dropped.push((api, ended_at));
    }
}

struct Sent {
    api: ApiKey,
    frame: Bytes,
    source: Source,
    at: Moment,
}

/// A request that awaits its response. Dropping it records that none has come.
pub struct Pending {
    recorder: Recorder,
    request: Option<Sent>,
}

impl Pending {
    /// Records the response. Call this before the client can read the response, so that its reaction comes later.
    pub fn response(mut self, frame: &Bytes, is_delivered: bool) {
        self.end(Some(frame), is_delivered);
    }

    fn end(&mut self, response: Option<&Bytes>, is_delivered: bool) {
        let Some(sent) = self.request.take() else { return };
        let exchange = Exchange {
            request: sent.frame,
            response: response.map(retained),
            is_delivered,
            source: sent.source,
            sent_at: sent.at,
            ended_at: self.recorder.now(),
        };
        self.recorder.enqueue(sent.api, exchange);
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.end(None, false);
    }
}

fn retained(frame: &Bytes) -> Bytes {
    if frame.len() <= COPIED_BYTES_MAX { Bytes::copy_from_slice(frame) } else { frame.clone() }
}

async fn keep_recording(mut queue: mpsc::Receiver<Message>) {
    let mut recording = Recording::default();
    loop {
        let mut messages = Vec::new();
        let received = queue.recv_many(&mut messages, QUEUE_LEN_MAX);
        if task::idle(|| "traffic to record".to_owned(), received).await == 0 {
            return;
        }
        recording = task::blocking("dev-recorder", move || apply(recording, messages)).await;
        clock::sleep(GATHER_TIME).await;
    }
}

fn apply(mut recording: Recording, messages: Vec<Message>) -> Recording {
    for message in messages {
        match message {
            Message::Exchange(exchange, permit) => {
                decode::enter(exchange, &mut recording);
                drop(permit);
            }
            Message::Visit(visit) => visit(&mut recording),
        }
    }
    recording
}
