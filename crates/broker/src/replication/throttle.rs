//! Enforces the limits of `norn_core::throttle` on the records for followers outside the ISR.
//!
//! A partition says why a follower may be throttled, in a [`Pace`] that its Appends carry. So the verdict can change while a long
//! Append waits. The sender of each connection has a [`Throttler`], and all of them pay into the broker's [`Buckets`].

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use norn_core::throttle::{Bucket, Limit, Limits, Rates, Sources, Throttle};
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::types::NodeId;

use super::{backlogs::Backlogs, links::ToReplica, Connections};

/// How often a sender with throttled records checks whether it may send them. Far less than a bucket saves up.
pub(super) const REVIEW_INTERVAL: Duration = Duration::from_millis(25);
/// How often the leaders that share a follower's rate are counted, at most.
const COUNT_INTERVAL: Duration = Duration::from_millis(250);
/// How long a follower counts as throttled after its last records were. Their acknowledgement may take so long.
const HELD_FOR: Duration = Duration::from_secs(1);

/// What a leader and the sender of its Appends know of one follower's throttle.
#[derive(Debug, Default)]
pub(crate) struct Pace(Mutex<PaceState>);

#[derive(Debug, Default)]
struct PaceState {
    /// Written by the partition. `None` once the follower takes none of the Appends any more.
    throttle: Option<Throttle>,
    /// Written by the sender: when a limit last applied to an Append.
    held_at: Option<Instant>,
}

impl Pace {
    // Locked only to read or write a field.
    fn state(&self) -> MutexGuard<'_, PaceState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set(&self, throttle: Option<Throttle>) {
        self.state().throttle = throttle;
    }

    pub fn is_move(&self) -> bool {
        self.state().throttle.is_some_and(|throttle| throttle.is_move)
    }

    /// Whether a limit explains that the follower acknowledges nothing.
    pub fn is_held(&self, now: Instant) -> bool {
        self.state().held_at.is_some_and(|at| now < at + HELD_FOR)
    }
}

/// A limit, and the follower's broker if the limit is for one.
type BucketId = (Limit, Option<NodeId>);

fn bucket_id(limit: Limit, follower: NodeId) -> BucketId {
    (limit, limit.is_of_follower().then_some(follower))
}

/// What this broker has sent under each limit. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Buckets(Arc<Mutex<BTreeMap<BucketId, Bucket>>>);

impl Buckets {
    // Locked only for one operation on a bucket.
    fn with<T>(&self, limit: Limit, follower: NodeId, operation: impl FnOnce(&mut Bucket) -> T) -> T {
        let mut buckets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        operation(buckets.entry(bucket_id(limit, follower)).or_insert_with(|| Bucket::new(clock::now())))
    }

    /// Producers have added so many bytes to a partition that moves to `follower`. These come on top of `reassignment.rate`, so
    /// that the move ends at any load.
    pub fn credit_move(&self, follower: NodeId, bytes: u64) {
        for limit in [Limit::MoveOut, Limit::MoveIn] {
            self.with(limit, follower, |bucket| bucket.credit(bytes));
        }
    }
}

/// Decides when the throttled Appends of one data directory are sent to one broker.
pub(super) struct Throttler<'a> {
    follower: NodeId,
    pub context: &'a Connections,
    /// With the index of the image that they are from.
    rates: Option<(u64, Rates)>,
    sources: Sources,
    /// The index of the image in which they were counted, and when.
    counted: Option<(u64, Instant)>,
    /// What each bucket must have paid before the next message.
    totals: BTreeMap<Limit, u64>,
    reviewed_at: Instant,
}

impl<'a> Throttler<'a> {
    pub fn new(follower: NodeId, context: &'a Connections) -> Self {
        let (sources, totals, reviewed_at) = (Sources::default(), BTreeMap::new(), clock::now());
        Throttler { follower, context, rates: None, sources, counted: None, totals, reviewed_at }
    }

    /// The limits on a message now; `None` if it need not be sent at all.
    pub fn limits(&mut self, message: &ToReplica) -> Option<Limits> {
        let Some(pace) = &message.pace else { return Some(Limits::default()) };
        let throttle = pace.state().throttle?;
        let limits = self.rates().limits(throttle);
        if !limits.is_empty() {
            pace.state().held_at = Some(clock::now());
        }
        Some(limits)
    }

    /// The next paused Append that its limits allow now.
    pub fn release(&mut self, backlogs: &mut Backlogs) -> Option<(ToReplica, Limits)> {
        if !backlogs.has_paused() {
            return None;
        }
        let now = clock::now();
        if self.reviewed_at + REVIEW_INTERVAL <= now {
            self.reviewed_at = now;
            backlogs.review_paused(|append| self.limits(append));
        }
        self.count_sources(now);
        let rates = self.rates();
        backlogs.next_paused(|limits| limits.iter().all(|limit| self.has_paid(limit, &rates, now)))
    }

    fn has_paid(&mut self, limit: Limit, rates: &Rates, now: Instant) -> bool {
        let (rate, totals) = (rates.of(limit, self.sources), &mut self.totals);
        self.context.links.buckets().with(limit, self.follower, |bucket| {
            let total = *totals.entry(limit).or_insert_with(|| bucket.spend(0));
            bucket.has_paid(total, rate, now)
        })
    }

    /// The most bytes of records in one message under these limits.
    pub fn message_bytes(&self, limits: Limits) -> u64 {
        self.rates.map_or(u64::MAX, |(_, rates)| rates.message_bytes(limits, self.sources))
    }

    /// So many bytes were sent under these limits.
    pub fn sent(&mut self, limits: Limits, bytes: usize) {
        for limit in limits.iter() {
            let total = self.context.links.buckets().with(limit, self.follower, |it| it.spend(bytes as u64));
            self.totals.insert(limit, total);
        }
    }

    fn rates(&mut self) -> Rates {
        let image = self.context.images.borrow();
        if let Some((_, rates)) = self.rates.filter(|(applied, _)| *applied == image.applied()) {
            return rates;
        }
        let rates = self.context.effective_config.throttle_rates(&image, self.follower);
        self.rates = Some((image.applied(), rates));
        rates
    }

    fn count_sources(&mut self, now: Instant) {
        let image = self.context.images.borrow().clone();
        if self.counted.is_none_or(|(applied, at)| applied != image.applied() && at + COUNT_INTERVAL <= now) {
            (self.sources, self.counted) = (Sources::of(&image, self.follower), Some((image.applied(), now)));
        }
    }
}
