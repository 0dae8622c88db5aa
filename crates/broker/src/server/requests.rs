//! Receives the requests of one connection: waits for their bytes, for the earlier requests, for their turn within a quota,
//! and for the memory of large ones.

use std::{pin::pin, time::Duration};

use bytes::Bytes;
use norn_env::{
    clock::{self, Instant},
    net::ReadHalf,
    rand, select,
    task::{self, Shutdown},
};
use norn_node::security::{
    pending::{Evicted, LoginSlot},
    quotas::is_acknowledged_produce,
};
use norn_protocol::frame::{FrameError, FrameReader};
use tokio::sync::watch;

use super::{
    admission::{Admission, LargeRequest, REQUEST_TIMEOUT},
    connection::{DRAIN_TIMEOUT, NEVER, ReadEnd},
    order::Order,
};
use crate::api::{self, Client, Context};

/// Slow peers that hold memory which others wait for are disconnected at random times within this period, since closing the first
/// one may free enough.
const SLOW_PEER_JITTER_MS: u64 = 2000;

/// A large Produce names its first partition within this many bytes. Otherwise it is charged like other large requests.
const FIRST_PARTITION_WITHIN: usize = 1024;

/// A request up to this length that is not charged to a log directory does not wait for memory. A connection has one at a time.
/// Otherwise an ordinary Fetch would queue behind very large requests, which are decoded one by one.
const COUNTED_BYTES_MAX: usize = 64 << 10;

/// How often a throttled connection checks whether its peer has disconnected.
const ABANDONMENT_INTERVAL: Duration = Duration::from_secs(1);

/// The receiving side of a connection.
pub(super) struct Requests<'a> {
    pub rd: ReadHalf,
    pub frames: FrameReader,
    /// The login slot of an anonymous client, until its first request has arrived.
    pub slot: Option<LoginSlot>,
    /// When the connection became idle.
    pub used_at: Instant,
    /// The time at which the last response was sent.
    pub last_sent: watch::Receiver<Instant>,
    /// Whether the last request is a Produce that its client may have abandoned during a long throttle pause.
    pub is_overdue: bool,
    pub order: Order,
    pub shutdown: Shutdown,
    pub admission: &'a Admission,
    pub client: &'a Client,
    pub ctx: &'a Context,
}

impl Requests<'_> {
    /// The next request that may be handled. A large one comes with its permits.
    pub async fn next(&mut self) -> Result<(Bytes, Option<LargeRequest>), ReadEnd> {
        let mut large_request = None;
        let slot = self.slot.take();
        let mut first_request_deadline = None;
        self.is_overdue = false;
        loop {
            match self.frames.next() {
                Err(error) => return Err(malformed(error, &self.frames, self.client, self.ctx)),
                Ok(Some(frame)) => {
                    drop(slot);
                    match large_request {
                        None => self.is_overdue = self.pace(&frame, frame.len()).await?,
                        // Check again, because the peer's close may have been queued behind these bytes.
                        Some(_) => self.check_abandoned(&frame)?,
                    }
                    return Ok((frame, large_request));
                }
                Ok(None) => {}
            }
            if large_request.is_none() {
                large_request = match &slot {
                    None => self.admit_large().await?,
                    Some(slot) => {
                        let admitted = slot.unless_displaced(self.admit_large()).await?;
                        admitted?
                    }
                };
            }
            if let Some(slot) = &slot {
                // Silence is bounded by the idle timeout alone. The time for a first request begins with its first byte, and a large
                // request may take longer as long as its bytes keep coming.
                if first_request_deadline.is_none() && self.frames.is_mid_frame() {
                    slot.progress();
                    first_request_deadline = Some(clock::now() + slot.timeout());
                } else if large_request.is_some() {
                    first_request_deadline = Some(clock::now() + slot.timeout());
                }
            }
            let receive = self.receive(large_request.as_ref());
            match &slot {
                None => receive.await?,
                Some(slot) => {
                    let received = guard(slot, first_request_deadline, receive).await?;
                    received?;
                }
            }
        }
    }

    /// Waits for more bytes, or until the idle deadline has moved.
    async fn receive(&mut self, large_request: Option<&LargeRequest>) -> Result<(), ReadEnd> {
        let since = self.used_at;
        let read =
            read_some(&mut self.rd, &mut self.frames, large_request, since, self.ctx, &mut self.shutdown)
                .await;
        // A client that waits out its throttle time is not idle.
        let last_use =
            || self.client.throttle.paused_until().into_iter().fold(*self.last_sent.borrow(), Instant::max);
        self.used_at = match read {
            Ok(()) => clock::now(),
            // The client waits for a response, such as that of a long poll, so the connection is not idle.
            Err(ReadEnd::Idle) if self.admission.has_pending_responses(large_request) => clock::now(),
            Err(ReadEnd::Idle) if last_use() > since => last_use(),
            Err(end) => return Err(end),
        };
        Ok(())
    }

    /// If a large request has begun to arrive, waits until there is memory for it. `None` if there is no such request, or if its
    /// first bytes do not determine its memory budget yet.
    async fn admit_large(&mut self) -> Result<Option<LargeRequest>, ReadEnd> {
        let Some((len, frame_start)) = self.frames.large() else { return Ok(None) };
        let budgets = &self.ctx.budgets;
        if len as u64 > budgets.request_bytes_max() {
            return Err(ReadEnd::TooLarge { len, max: budgets.request_bytes_max() });
        }
        let budget = match api::memory_budget(frame_start, &self.ctx.replicas.table(), budgets) {
            Some(budget) => budget,
            None if frame_start.len() < FIRST_PARTITION_WITHIN => return Ok(None),
            None => budgets.large(),
        };
        self.is_overdue = self.pace(frame_start, len).await?;

        let admission = self.admission;
        let admitted = async {
            if len <= COUNTED_BYTES_MAX && budget.is(budgets.large()) {
                admission.admit_counted(frame_start, len, budgets.requests()).await
            } else {
                admission.admit_large(frame_start, len, budget).await
            }
        };
        let admitted = clock::timeout_at(clock::now() + REQUEST_TIMEOUT, admitted);
        select! {
            _ = self.shutdown.signaled() => Err(ReadEnd::Shutdown),
            admitted = admitted => match admitted {
                Ok(request) => Ok(Some(request)),
                Err(_) => Err(ReadEnd::NoMemory { len, budget: budget.name().to_owned() }),
            },
        }
    }

    /// Waits until the earlier requests have taken effect. Each of them has its own deadline.
    async fn await_earlier(&self) -> Result<(), ReadEnd> {
        norn_env::sometimes!("request waits for the earlier ones of its connection");
        let mut effective = pin!(async {
            task::idle(|| "the earlier requests of its connection".into(), self.order.until_finished()).await;
            self.client.unacknowledged.until_readable(self.ctx).await;
        });
        let mut shutdown = self.shutdown.clone();
        loop {
            select! {
                () = &mut effective => return Ok(()),
                () = shutdown.signaled() => return Err(ReadEnd::Shutdown),
                // Nothing reads the socket meanwhile, so a long poll would keep the connection of a peer that has left.
                () = clock::idle_for(DRAIN_TIMEOUT) => {
                    if self.rd.has_ended() {
                        return Err(ReadEnd::Closed);
                    }
                }
            }
        }
    }

    /// Waits for the turn of a request of `len` bytes, in the connection's order and within its quotas. The request holds no shared
    /// memory yet. Returns whether it [is overdue](Self::is_overdue) then.
    async fn pace(&self, frame_start: &[u8], len: usize) -> Result<bool, ReadEnd> {
        if self.order.must_wait(frame_start) {
            // Boxed, so that the futures of all connections stay small.
            Box::pin(self.await_earlier()).await?;
        }

        let client = self.client;
        // This check comes before the quota, so that an abandoned request is not charged.
        self.check_abandoned(frame_start)?;
        let mut paced =
            pin!(self.ctx.quotas.pace(&client.throttle, client.principal().name(), frame_start, len));
        let mut is_overdue = false;
        loop {
            select! {
                () = &mut paced => return self.check_abandoned(frame_start).map(|()| is_overdue),
                // The async block creates the timer lazily, so that an unthrottled request sets none.
                () = async { clock::idle_for(ABANDONMENT_INTERVAL).await } => self.check_abandoned(frame_start)?,
            }
            is_overdue = is_acknowledged_produce(frame_start);
        }
    }

    /// Fails if the client has abandoned a delayed Produce. librdkafka ignores throttle times, so its requests queue up in the socket
    /// until they time out. It then sends them again on a new connection, and they would be appended twice.
    pub fn check_abandoned(&self, frame_start: &[u8]) -> Result<(), ReadEnd> {
        let was_paused = self.client.throttle.paused_until().is_some();
        if was_paused && self.rd.has_ended() && is_acknowledged_produce(frame_start) {
            Err(ReadEnd::Abandoned)
        } else {
            Ok(())
        }
    }
}

/// Bounds a wait for the bytes of a first request. Without a deadline, only a connection that needs the slot ends the wait.
async fn guard<F: Future>(
    slot: &LoginSlot,
    deadline: Option<Instant>,
    receive: F,
) -> Result<F::Output, Evicted> {
    let Some(deadline) = deadline else { return slot.unless_displaced(receive).await };
    let received = slot.unless_displaced(clock::wait_until(deadline, receive)).await?;
    received.map_err(|_| Evicted::TimedOut(slot.timeout()))
}

/// Returns the reason why a frame cannot be read. It says so explicitly if the client speaks TLS on a plaintext listener.
fn malformed(error: FrameError, frames: &FrameReader, client: &Client, ctx: &Context) -> ReadEnd {
    if ctx.tls.explain_malformed(&client.listener, client.peer, frames.unread()) {
        ReadEnd::Malformed(format!("the peer seems to speak TLS: {error}"))
    } else {
        ReadEnd::Malformed(error.to_string())
    }
}

/// Reads more bytes from the socket. They belong to `large_request`, if there is one. The connection has been idle
/// since `used_at`.
async fn read_some(
    rd: &mut ReadHalf,
    frames: &mut FrameReader,
    large_request: Option<&LargeRequest>,
    used_at: Instant,
    ctx: &Context,
    shutdown: &mut Shutdown,
) -> Result<(), ReadEnd> {
    let idle_deadline = used_at + ctx.config.network.connections_max_idle.unwrap_or(NEVER);
    let large_request = large_request.map(|request| (request, request.deadline(frames.received())));
    let too_slow = async {
        let Some((LargeRequest { len, budget, .. }, deadline)) = large_request else {
            return std::future::pending().await;
        };
        clock::idle_until(deadline).await;
        loop {
            budget.contended().await;
            clock::idle_for(Duration::from_millis(rand::below(SLOW_PEER_JITTER_MS))).await;
            if budget.is_contended() {
                return *len;
            }
        }
    };
    let read = clock::wait_until(idle_deadline, rd.read_buf(frames.buf()));
    let read = select! {
        _ = shutdown.signaled() => return Err(ReadEnd::Shutdown),
        read = task::idle(|| "the peer's next request".into(), read) => read,
        len = too_slow => return Err(ReadEnd::TooSlow { len }),
    };
    match read {
        Ok(Ok(0)) if frames.is_mid_frame() => {
            Err(ReadEnd::ClosedWithinRequest { received: frames.received() })
        }
        Ok(Ok(0)) => Err(ReadEnd::Closed),
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(ReadEnd::Idle),
    }
}
