//! Token buckets that may go into debt. A request is never refused for its size: its client waits until the debt is paid.
//!
//! Kafka measures a rate in samples, and forgets what a client exceeded once a sample expires. A bucket forgets nothing, so the
//! rate holds over any longer time.
//!
//! A Produce request is appended before its debt is paid, so producers can build up a large debt. Connected producers share the
//! rate meanwhile, and a producer's part of the debt is dropped when it disconnects ([`Buckets::take_turn`]).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::limit::Limit;
use super::rates::QuotaKind;
use crate::metadata::ConfigMap;
use crate::token_bucket::TokenBucket;

/// The limit on the number of buckets, since clients choose their ids. Above it, a user's new client ids share one bucket. Above
/// twice the limit, new users do too.
const BUCKETS_MAX: usize = 10_000;

/// The minimum time between two searches for buckets that can be dropped.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The largest debt. It bounds the time for which a connection is paused.
const DEBT_MAX: Duration = Duration::from_secs(3600);

/// A Fetch may always read this part of a window's tokens, so that a throttled consumer needs few requests.
const SHARE_MIN: f64 = 0.1;

/// `quota.window.size.seconds` and `quota.window.num`, or those of the controller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Window {
    pub size: Duration,
    /// The number of windows whose tokens a bucket can save.
    pub count: u32,
}

/// The windows of all kinds of quotas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Windows {
    pub client: Window,
    pub controller: Window,
}

impl Windows {
    /// Reads the windows from a node's settings, with Kafka's defaults.
    pub fn of(settings: &ConfigMap) -> Windows {
        let number = |name: String| settings.get(&name).and_then(|value| value.trim().parse::<u32>().ok());
        let window = |prefix: &str| Window {
            size: Duration::from_secs(number(format!("{prefix}.size.seconds")).unwrap_or(1).into()),
            count: number(format!("{prefix}.num")).unwrap_or(11),
        };
        Windows { client: window("quota.window"), controller: window("controller.quota.window") }
    }

    fn terms(&self, kind: QuotaKind) -> Terms {
        let window = if kind == QuotaKind::Mutation { self.controller } else { self.client };
        let size = window.size.as_secs_f64();
        let savings_max = size * f64::from(window.count);
        let debt_max = DEBT_MAX.as_secs_f64();
        match kind {
            // Start with few tokens, since a client that only sends usually measures its rate from its first byte.
            QuotaKind::Produce | QuotaKind::Fetch => Terms { size, start: size / 2.0, savings_max, debt_max },
            // Request quotas cause short pauses, so a larger debt would punish a client long after it has slowed down.
            QuotaKind::Request => {
                Terms { size, start: size, savings_max, debt_max: savings_max.min(debt_max) }
            }
            QuotaKind::Mutation => Terms { size, start: savings_max, savings_max, debt_max },
            QuotaKind::Connection => Terms { size, start: size, savings_max, debt_max },
        }
    }
}

/// The bounds of a bucket, in seconds of its rate.
struct Terms {
    size: f64,
    start: f64,
    savings_max: f64,
    debt_max: f64,
}

/// Counts its tokens in seconds of its rate, so that no rate overflows it.
#[derive(Debug)]
struct Bucket {
    seconds: TokenBucket<Duration>,
    /// The turns of the connections that share the rate now, by their end and their number.
    turns: BTreeSet<(Duration, u64)>,
}

impl Bucket {
    fn new(terms: &Terms, now: Duration) -> Bucket {
        Bucket { seconds: TokenBucket::new(terms.start, now), turns: BTreeSet::new() }
    }

    fn refill(&mut self, terms: &Terms, now: Duration) {
        self.seconds.refill(1.0, terms.savings_max, now);
        self.seconds.limit_savings(terms.savings_max);
    }

    fn take(&mut self, seconds: f64, terms: &Terms, now: Duration) {
        self.refill(terms, now);
        self.seconds.charge(seconds);
        self.seconds.limit_debt(terms.debt_max);
    }

    /// Checks a bucket that was used at `now`.
    fn check_invariants(&self, terms: &Terms, now: Duration) {
        let balance = self.seconds.balance();
        debug_assert!(
            (-terms.debt_max..=terms.savings_max).contains(&balance),
            "a quota's token balance must stay within its limits"
        );
        let mut refilled = self.seconds.clone();
        refilled.refill(1.0, terms.savings_max, now);
        debug_assert_eq!(
            balance,
            refilled.balance(),
            "a quota's token bucket must be refilled up to the current time"
        );
    }
}

/// A connection's share of a bucket's debt, from one request. The caller returns it with [`Buckets::end_turn`].
#[derive(Debug)]
pub struct Turn {
    /// The time until the requests before it are paid.
    pub wait: Duration,
    /// The time until the connection may send its next request.
    pub pause: Duration,
    bucket: Limit,
    number: u64,
    ends: Duration,
    seconds: f64,
}

/// The delay for a debt, in whole milliseconds. The remainder is carried over to the next request.
fn delay_of(debt_seconds: f64) -> Duration {
    Duration::from_millis((debt_seconds * 1000.0).max(0.0) as u64)
}

/// A bucket's token balance at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Balance {
    seconds: f64,
    window_seconds: f64,
    per_second: f64,
}

impl Balance {
    /// The time until the debt is paid, in whole milliseconds.
    pub fn delay(&self) -> Duration {
        delay_of(-self.seconds)
    }

    /// The tokens that one request should take: the saved tokens, but between a tenth of a window and a whole one. Never 0.
    pub fn share(&self) -> u64 {
        let seconds = self.seconds.clamp(self.window_seconds * SHARE_MIN, self.window_seconds);
        ((seconds * self.per_second) as u64).max(1)
    }
}

/// The buckets of one node. Times count from any fixed moment.
#[derive(Debug)]
pub struct Buckets {
    windows: Windows,
    buckets: BTreeMap<Limit, Bucket>,
    len_max: usize,
    next_sweep: Duration,
    turns: u64,
}

impl Buckets {
    pub fn new(windows: Windows) -> Buckets {
        Buckets::bounded(windows, BUCKETS_MAX)
    }

    pub(super) fn bounded(windows: Windows, len_max: usize) -> Buckets {
        Buckets { windows, buckets: BTreeMap::new(), len_max, next_sweep: Duration::ZERO, turns: 0 }
    }

    pub fn count(&self) -> usize {
        self.buckets.len()
    }

    /// As [`charge`](Self::charge), without taking anything.
    pub fn balance(&mut self, limit: &Limit, user: &str, now: Duration) -> Balance {
        self.charge(limit, user, 0.0, now)
    }

    /// Takes tokens, and returns the remaining balance. If there are too many buckets, `user` selects the shared bucket.
    pub fn charge(&mut self, limit: &Limit, user: &str, tokens: f64, now: Duration) -> Balance {
        let terms = self.windows.terms(limit.kind);
        let per_second = limit.per_second().max(f64::MIN_POSITIVE);
        let take = |bucket: &mut Bucket| {
            bucket.take(tokens / per_second, &terms, now);
            if cfg!(debug_assertions) {
                bucket.check_invariants(&terms, now);
            }
            Balance { seconds: bucket.seconds.balance(), window_seconds: terms.size, per_second }
        };
        if let Some(bucket) = self.buckets.get_mut(limit) {
            return take(bucket);
        }
        let key = self.key_for_new(limit, user, now);
        take(self.buckets.entry(key).or_insert_with(|| Bucket::new(&terms, now)))
    }

    /// As [`charge`](Self::charge), for a connection that has no other turn. It waits for the debt, but no longer than its tokens take
    /// at an equal share of the rate, or a window. So a small request does not pay for the large ones of others.
    pub fn take_turn(&mut self, limit: &Limit, user: &str, tokens: f64, now: Duration) -> Turn {
        let terms = self.windows.terms(limit.kind);
        let seconds = tokens / limit.per_second().max(f64::MIN_POSITIVE);
        let key =
            if self.buckets.contains_key(limit) { limit.clone() } else { self.key_for_new(limit, user, now) };
        let bucket = self.buckets.entry(key.clone()).or_insert_with(|| Bucket::new(&terms, now));
        // A connection whose pause has just ended is about to send again.
        let outdated = Duration::from_secs_f64(terms.size);
        while bucket.turns.first().is_some_and(|(ends, _)| *ends + outdated <= now) {
            bucket.turns.pop_first();
        }

        let longest = (seconds * (bucket.turns.len() + 1) as f64).max(terms.size);
        bucket.refill(&terms, now);
        let wait = delay_of((-bucket.seconds.balance()).min(longest));
        bucket.take(seconds, &terms, now);
        let pause = delay_of((-bucket.seconds.balance()).min(longest));
        self.turns += 1;
        bucket.turns.insert((now + pause, self.turns));
        if cfg!(debug_assertions) {
            bucket.check_invariants(&terms, now);
        }
        Turn { wait, pause, bucket: key, number: self.turns, ends: now + pause, seconds }
    }

    /// Ends a turn, since its connection has continued or is closed. Other connections inherit its unpaid debt only up to the
    /// bucket's windows, which is as much as Kafka remembers.
    pub fn end_turn(&mut self, turn: &Turn, now: Duration) {
        let Some(bucket) = self.buckets.get_mut(&turn.bucket) else { return };
        let terms = self.windows.terms(turn.bucket.kind);
        bucket.turns.remove(&(turn.ends, turn.number));
        bucket.refill(&terms, now);
        let unpaid = turn.seconds.min(turn.ends.saturating_sub(now).as_secs_f64());
        bucket.seconds.credit(unpaid, -terms.savings_max);
        if cfg!(debug_assertions) {
            bucket.check_invariants(&terms, now);
        }
    }

    /// The bucket for a limit that has none of its own yet.
    fn key_for_new(&mut self, limit: &Limit, user: &str, now: Duration) -> Limit {
        if self.buckets.len() >= self.len_max && now >= self.next_sweep {
            self.next_sweep = now + SWEEP_INTERVAL;
            let windows = self.windows;
            // Only full buckets are dropped, so no client gains tokens by it.
            self.buckets.retain(|limit, bucket| {
                let terms = windows.terms(limit.kind);
                bucket.refill(&terms, now);
                bucket.seconds.balance() < terms.savings_max
            });
        }
        if self.buckets.len() < self.len_max {
            return limit.clone();
        }
        let of_user = Limit::new(limit.kind, limit.rate, limit.owner.as_deref().or(Some(user)), None);
        if self.buckets.len() < 2 * self.len_max || self.buckets.contains_key(&of_user) {
            of_user
        } else {
            Limit::new(limit.kind, limit.rate, None, None)
        }
    }
}
