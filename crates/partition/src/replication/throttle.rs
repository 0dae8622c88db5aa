//! Enforces the limits of `norn_core::throttle` on the records for followers outside the ISR.
//!
//! The sender of each connection has a [`Throttler`].

use std::collections::BTreeMap;

use norn_core::throttle::{Limit, Limits, Rates, Sources};
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::types::NodeId;

use super::{Connections, backlogs::Backlogs, links::ToReplica};

/// The interval at which a sender with throttled records checks whether it may send them. It is far shorter than a bucket's
/// burst.
pub(super) const REVIEW_INTERVAL: Duration = Duration::from_millis(25);
/// The minimum interval between counts of the leaders that share a follower's rate.
const COUNT_INTERVAL: Duration = Duration::from_millis(250);

/// Decides when the throttled Appends of one data directory are sent in one connection.
pub(super) struct Throttler<'a> {
    pub follower: NodeId,
    /// The number of connections to that broker, which share a bucket's burst.
    connections: u64,
    pub context: &'a Connections,
    /// The rates, with the index of the image that they are from.
    rates: Option<(u64, Rates)>,
    sources: Sources,
    /// The index of the image in which the leaders were counted, and when.
    counted: Option<(u64, Instant)>,
    /// For each limit, the byte total that its bucket must cover before the next message is sent.
    totals: BTreeMap<Limit, u64>,
    reviewed_at: Instant,
}

impl<'a> Throttler<'a> {
    pub fn new(follower: NodeId, connections: usize, context: &'a Connections) -> Self {
        let sources = Sources::default();
        let totals = BTreeMap::new();
        let reviewed_at = clock::now();
        Throttler {
            follower,
            connections: connections as u64,
            context,
            rates: None,
            sources,
            counted: None,
            totals,
            reviewed_at,
        }
    }

    /// Returns the limits that currently apply to a message, or `None` if it need not be sent at all.
    pub fn limits(&mut self, message: &ToReplica) -> Option<Limits> {
        let Some(pace) = &message.pace else { return Some(Limits::default()) };
        let throttle = pace.throttle()?;
        let limits = self.rates().limits(throttle);
        if !limits.is_empty() {
            pace.hold();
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
        let rate = rates.of(limit, self.sources);
        if rate == u64::MAX {
            norn_env::sometimes!("rare: replication throttle is removed while records wait for it");
        }
        let totals = &mut self.totals;
        self.context.links.buckets().with(limit, self.follower, |bucket| {
            let total = *totals.entry(limit).or_insert_with(|| bucket.spend(0));
            bucket.has_paid(total, rate, now)
        })
    }

    /// Returns the maximum bytes of records per message under these limits.
    pub fn message_bytes(&self, limits: Limits) -> u64 {
        self.rates.map_or(u64::MAX, |(_, rates)| {
            rates.message_bytes(limits, self.sources).div_ceil(self.connections)
        })
    }

    /// Charges the bytes that were sent to each of these limits.
    pub fn sent(&mut self, limits: Limits, bytes: usize) {
        for limit in limits.iter() {
            let total =
                self.context.links.buckets().with(limit, self.follower, |bucket| bucket.spend(bytes as u64));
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
            self.sources = Sources::of(&image, self.follower);
            self.counted = Some((image.applied(), now));
        }
    }
}
