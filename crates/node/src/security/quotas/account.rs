//! Charges one request of a client with quotas, and keeps the throttle time for its response.

use std::{future::poll_fn, pin::pin, sync::Arc};

use norn_core::{
    controller::{Request, Response},
    quota::{Balance, QuotaKind},
};
use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::{Mutex, MutexGuard};
use norn_protocol::{ApiKey, request::RequestHead};

use super::{
    broker::Quotas,
    throttle::{Limits, Throttle},
};
use crate::controller::{Controller, RequestError};

/// The maximum throttle times after a share session's request. They are short because record locks keep running. A ShareFetch
/// waits out the rest of a byte quota debt before it acquires records.
const SHARE_BYTES_PAUSE_MAX: Duration = Duration::from_millis(100);
const SHARE_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The quota accounting of one request. The handler and its pending response share it, and clones are cheap.
#[derive(Clone)]
pub struct Account(Arc<Inner>);

struct Inner {
    quotas: Arc<Quotas>,
    throttle: Arc<Throttle>,
    limits: Arc<Limits>,
    key: ApiKey,
    version: i16,
    dues: Mutex<Dues>,
}

#[derive(Default)]
struct Dues {
    /// The thread time that has not been charged yet.
    busy: Duration,
    /// The time at which all quotas that this request exceeded are back in balance.
    paid_at: Option<Instant>,
}

impl Account {
    /// Opens the account. Returns `None` if no quota applies, or if the request was not [paced](Quotas::pace), as is the case
    /// before a login.
    pub fn open(
        quotas: &Arc<Quotas>,
        throttle: &Arc<Throttle>,
        user: &str,
        key: ApiKey,
        head: &RequestHead,
    ) -> Option<Account> {
        let paced = throttle.take_paced()?;
        let limits = quotas.limits(throttle, user, head);
        if limits.is_empty() {
            return None;
        }

        let dues = Mutex::new(Dues { busy: Duration::ZERO, paid_at: paced.paid_at });
        let quotas = quotas.clone();
        let throttle = throttle.clone();
        let version = head.version;
        let account = Account(Arc::new(Inner { quotas, throttle, limits, key, version, dues }));
        let Inner { quotas, throttle, limits, .. } = &*account.0;
        let is_uncharged = key == ApiKey::Produce && paced.paid_at.is_none();
        if is_uncharged && let Some(limit) = limits.get(QuotaKind::Produce) {
            let (_, pause) = quotas.take_turn(throttle, limit, user, paced.len);
            account.pause(QuotaKind::Produce, pause);
        }
        Some(account)
    }

    fn dues(&self) -> MutexGuard<'_, Dues> {
        self.0.dues.lock()
    }

    /// Charges `tokens` to a quota, and returns its balance. `None` if the client has no such quota.
    fn charge(&self, kind: QuotaKind, tokens: f64) -> Option<Balance> {
        let Inner { quotas, limits, .. } = &*self.0;
        Some(quotas.charge(limits.get(kind)?, &limits.payer.user, tokens))
    }

    fn pause(&self, kind: QuotaKind, delay: Duration) {
        let delay = match (self.0.key, kind) {
            (ApiKey::ShareFetch, QuotaKind::Fetch) => delay.min(SHARE_BYTES_PAUSE_MAX),
            (ApiKey::ShareFetch | ApiKey::ShareAcknowledge, _) => delay.min(SHARE_PAUSE_MAX),
            _ => delay,
        };
        let until = self.0.quotas.pause(&self.0.throttle, kind, delay);
        let mut dues = self.dues();
        dues.paid_at = dues.paid_at.max(Some(until));
    }

    /// The throttle time for the response.
    pub fn throttle_time_ms(&self) -> i32 {
        let left =
            self.dues().paid_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(clock::now()));
        i32::try_from(left.as_micros().div_ceil(1000)).unwrap_or(i32::MAX)
    }

    pub fn charge_bytes(&self, kind: QuotaKind, bytes: u64) {
        if let Some(balance) = self.charge(kind, bytes as f64) {
            self.pause(kind, balance.delay());
        }
    }

    /// Runs `work`, and notes its time for [`charge_time`](Self::charge_time).
    pub fn measure<T>(&self, work: impl FnOnce() -> T) -> T {
        if self.0.limits.get(QuotaKind::Request).is_none() {
            return work();
        }
        let (done, busy) = clock::busy(work);
        self.dues().busy += busy;
        done
    }

    /// Awaits `future`, and records the time spent polling it. Time spent waiting is not charged.
    pub async fn measure_polls<F: Future>(&self, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|cx| self.measure(|| future.as_mut().poll(cx))).await
    }

    /// Charges the recorded time. As in Kafka, the throttle time is at most one quota window, so that a client's heartbeats still
    /// arrive.
    pub fn charge_time(&self) {
        let busy = std::mem::take(&mut self.dues().busy);
        if let Some(balance) = self.charge(QuotaKind::Request, busy.as_secs_f64()) {
            self.pause(QuotaKind::Request, balance.delay().min(self.0.quotas.window));
        }
    }

    /// Waits until a Fetch may read, since it may have arrived before the response that paused its connection. Returns how many
    /// bytes it should read. Returns `None` if the connection's first Fetch finds the quota exceeded and gets no records;
    /// otherwise a client could evade the quota by reconnecting. Later Fetches have waited, so they get records regardless of
    /// other connections' usage.
    pub async fn fetch_share(&self) -> Option<u64> {
        self.0.quotas.wait_out_pause(&self.0.throttle).await;
        let Some(balance) = self.charge(QuotaKind::Fetch, 0.0) else { return Some(u64::MAX) };
        let must_wait = self.0.throttle.is_first_fetch() && !balance.delay().is_zero();
        if must_wait {
            return None;
        }
        Some(balance.share())
    }

    /// `None` if the client has no quota on the bytes that it fetches.
    pub fn fetch_balance(&self) -> Option<Balance> {
        self.charge(QuotaKind::Fetch, 0.0)
    }

    /// Returns whether the request may be rejected with THROTTLING_QUOTA_EXCEEDED. A client that creates a topic through Metadata
    /// simply retries.
    fn is_strict(&self) -> bool {
        match self.0.key {
            ApiKey::CreateTopics => self.0.version >= 6,
            ApiKey::CreatePartitions => self.0.version >= 3,
            ApiKey::DeleteTopics => self.0.version >= 5,
            _ => true,
        }
    }
}

/// Sends a request that creates or deletes partitions to the controller, which charges them to the client of `account`.
pub async fn mutate(
    account: Option<&Account>,
    controller: &Controller,
    request: Request,
    deadline: Instant,
) -> Result<Response, RequestError> {
    let account = account
        .filter(|account| account.0.limits.get(QuotaKind::Mutation).is_some() && !request.validate_only());
    let Some(account) = account else { return controller.request(request, deadline).await };
    let payer = account.0.limits.payer.clone();
    let is_strict = account.is_strict();
    let charged = Request::Charged { payer, is_strict, request: Box::new(request) };
    let (delay_ms, response) = match controller.request(charged, deadline).await? {
        Response::Throttled { delay_ms, response } => (delay_ms, *response),
        response => return Ok(response),
    };
    match account.0.key {
        // Do not pause the connection, because it may also carry records for other topics.
        ApiKey::Metadata => account.0.quotas.metrics.throttled(QuotaKind::Mutation, Duration::ZERO),
        _ => account.pause(QuotaKind::Mutation, Duration::from_millis(delay_ms.into())),
    }
    Ok(response)
}
