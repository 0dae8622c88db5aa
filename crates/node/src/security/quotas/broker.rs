//! This broker's quota token buckets, and the throttling of its connections.

use std::{net::IpAddr, sync::Arc};

use bytes::Bytes;
use norn_config::Config;
use norn_core::{
    metadata::Image,
    quota::{Balance, Buckets, Limit, QuotaKind, Turn, Windows},
};
use norn_env::{
    clock::{self, Duration, Instant},
    select,
    sync::{Mutex, MutexGuard},
    task::{self, Shutdown},
};
use norn_protocol::{ApiKey, produce, request::RequestHead};
use tokio::sync::watch;

use super::{
    metrics::QuotaMetrics,
    throttle::{Limits, Paced, Throttle},
};
use crate::metrics::Metrics;

/// The maximum time that a Produce waits for the quota debts of other connections. Its client is not told about this wait, so it
/// stays far below the request timeout.
const TURN_WAIT_MAX: Duration = Duration::from_secs(5);

/// A connection that would have to wait this long for the connections before it is closed, as in Kafka.
const CONNECTION_WAIT_MAX: Duration = Duration::from_secs(1);

/// The number of leading frame bytes that are searched for the request header. A Produce with a longer header is charged once it
/// has fully arrived.
const HEADER_WITHIN: usize = 1024;

/// A connection's [`Turn`]. Dropping it ends the turn.
pub(super) struct HeldTurn(Arc<Quotas>, Turn);

impl Drop for HeldTurn {
    fn drop(&mut self) {
        let HeldTurn(quotas, turn) = self;
        quotas.buckets().end_turn(turn, clock::now() - quotas.began);
    }
}

/// The quotas that all connections share. The buckets are locked for one lookup at a time, and only for clients with a quota.
pub struct Quotas {
    images: watch::Receiver<Arc<Image>>,
    stopping: Shutdown,
    buckets: Mutex<Buckets>,
    /// The origin of the times in the token buckets.
    began: Instant,
    pub(super) window: Duration,
    pub(super) metrics: QuotaMetrics,
}

impl Quotas {
    pub fn new(
        config: &Config,
        images: watch::Receiver<Arc<Image>>,
        stopping: Shutdown,
        registry: &Metrics,
    ) -> Arc<Quotas> {
        let windows = Windows::of(&config.values().effective());
        let buckets = Mutex::new(Buckets::new(windows));
        let metrics = QuotaMetrics::default();
        registry.register_with(|registry| metrics.register(registry));
        Arc::new(Quotas {
            images,
            stopping,
            buckets,
            began: clock::now(),
            window: windows.client.size,
            metrics,
        })
    }

    /// Waits until a connection may take the permits for its next request, which has `len` bytes.
    pub async fn pace(self: &Arc<Self>, throttle: &Throttle, user: &str, frame_start: &[u8], len: usize) {
        if self.exist() {
            // Boxed, so that the future of a connection stays small.
            Box::pin(self.wait_for_turn(throttle, user, frame_start, len)).await;
        }
    }

    fn exist(&self) -> bool {
        !self.images.borrow().quotas().is_empty()
    }

    /// Charges a Produce, and waits until the bytes charged before it are paid off. Otherwise each additional or new connection
    /// could exceed the quota by one request.
    async fn wait_for_turn(
        self: &Arc<Self>,
        throttle: &Throttle,
        user: &str,
        frame_start: &[u8],
        len: usize,
    ) {
        self.wait_out_pause(throttle).await;
        let mut paid_at = None;
        let limits = produce_head(frame_start).map(|head| self.limits(throttle, user, &head));
        if let Some(limit) = limits.as_ref().and_then(|limits| limits.get(QuotaKind::Produce)) {
            let (wait, pause) = self.take_turn(throttle, limit, user, len);
            paid_at = Some(self.pause(throttle, QuotaKind::Produce, pause));
            self.sleep_until(clock::now() + wait.min(TURN_WAIT_MAX)).await;
        }
        throttle.set_paced(Paced { len, paid_at });
    }

    /// Charges a Produce. Returns how long it should wait, and how long its connection pauses.
    pub(super) fn take_turn(
        self: &Arc<Self>,
        throttle: &Throttle,
        limit: &Limit,
        user: &str,
        len: usize,
    ) -> (Duration, Duration) {
        drop(throttle.replace_turn(None));
        let turn = {
            let mut buckets = self.buckets();
            let turn = buckets.take_turn(limit, user, len as f64, clock::now() - self.began);
            self.metrics.buckets.set(buckets.count() as i64);
            turn
        };
        let times = (turn.wait, turn.pause);
        throttle.replace_turn(Some(HeldTurn(self.clone(), turn)));
        times
    }

    fn buckets(&self) -> MutexGuard<'_, Buckets> {
        self.buckets.lock()
    }

    /// Waits for a new connection's turn. False if the connection must be closed instead.
    pub async fn admit_connection(&self, address: IpAddr) -> bool {
        let limit = self.exist().then(|| self.images.borrow().quotas().connection_limit(address));
        let Some(limit) = limit.flatten() else { return true };
        if self.charge(&limit, "", 0.0).delay() >= CONNECTION_WAIT_MAX {
            self.metrics.throttled(QuotaKind::Connection, Duration::ZERO);
            return false;
        }
        let delay = self.charge(&limit, "", 1.0).delay();
        self.delay_connection(delay).await;
        true
    }

    /// Charges a new connection to `max.connection.creation.rate`, of a listener or of the whole broker, and waits for its turn.
    /// The listener accepts no other connection meanwhile, so the wait is short.
    pub async fn pace_listener(&self, per_second: u64, listener: Option<&str>) {
        let delay = self.charge(&Limit::of_new_connections(per_second, listener), "", 1.0).delay();
        self.delay_connection(delay).await;
    }

    async fn delay_connection(&self, delay: Duration) {
        if !delay.is_zero() {
            self.metrics.throttled(QuotaKind::Connection, delay);
            self.sleep_until(clock::now() + delay).await;
        }
    }

    pub(super) fn limits(&self, throttle: &Throttle, user: &str, head: &RequestHead) -> Arc<Limits> {
        let image = self.images.borrow().clone();
        throttle.limits(&image, user, head.client_id.as_deref().unwrap_or_default())
    }

    pub(super) fn charge(&self, limit: &Limit, user: &str, tokens: f64) -> Balance {
        let now = clock::now() - self.began;
        let mut buckets = self.buckets();
        let balance = buckets.charge(limit, user, tokens, now);
        self.metrics.buckets.set(buckets.count() as i64);
        balance
    }

    /// Pauses a connection for a quota, and returns the end of that pause.
    pub(super) fn pause(&self, throttle: &Throttle, kind: QuotaKind, delay: Duration) -> Instant {
        let until = clock::now() + delay;
        if !delay.is_zero() {
            self.metrics.throttled(kind, delay);
            throttle.pause(until);
        }
        until
    }

    /// Waits until the connection's pause is over, its quotas change, or the broker stops.
    pub(super) async fn wait_out_pause(&self, throttle: &Throttle) {
        let pause = || throttle.paused_until().filter(|until| *until > clock::now());
        if pause().is_none() {
            return;
        }
        let mut images = self.images.clone();
        let mut stopping = self.stopping.clone();
        loop {
            let image = images.borrow_and_update().clone();
            throttle.refresh(&image);
            drop(image);
            let Some(until) = pause() else { return };
            let changed = clock::wait_until(until, images.changed());
            let changed = select! {
                _ = stopping.signaled() => return,
                changed = task::idle(|| "the end of a quota's pause".into(), changed) => changed,
            };
            // This error means that no new image will come, because the broker is shutting down.
            if matches!(changed, Ok(Err(_))) {
                return;
            }
        }
    }

    async fn sleep_until(&self, until: Instant) {
        if until > clock::now() {
            let mut stopping = self.stopping.clone();
            let stopped = clock::wait_until(until, stopping.signaled());
            let _ = task::idle(|| "its turn within a quota".into(), stopped).await;
        }
    }
}

/// Whether a frame that begins with these bytes is a Produce whose client sends it again if it gets no response.
pub fn is_acknowledged_produce(frame_start: &[u8]) -> bool {
    produce::acks(&frame_start[..frame_start.len().min(HEADER_WITHIN)]).is_some_and(|acks| acks != 0)
}

/// The header of a Produce request, from the first bytes of its frame.
fn produce_head(frame_start: &[u8]) -> Option<RequestHead> {
    if !frame_start.starts_with(&(ApiKey::Produce as i16).to_be_bytes()) {
        return None;
    }
    RequestHead::parse(Bytes::copy_from_slice(&frame_start[..frame_start.len().min(HEADER_WITHIN)])).ok()
}
