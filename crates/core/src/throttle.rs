//! Limits on the rate at which replicas outside the ISR get records: Kafka's replication quotas (KIP-73), and `reassignment.rate`.
//!
//! Leaders push records, so they enforce all limits. The limit of a follower's broker is divided among the leaders that copy to
//! it. Each leader counts those from the image.
//!
//! A leader cannot see a follower's settings file, so it uses the rate from its own file instead. Replicas in
//! the ISR or the ELR, and those about to join the ISR, are never throttled, and their bytes do not count. A
//! batch is never split, so a rate holds only as an average over several batches.

mod invariants;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::types::{NodeId, PartitionIndex};

use crate::metadata::{ConfigMap, Image, Partition, list};
use crate::token_bucket::TokenBucket;

pub const LEADER_RATE: &str = "leader.replication.throttled.rate";
pub const FOLLOWER_RATE: &str = "follower.replication.throttled.rate";
pub const MOVE_RATE: &str = "reassignment.rate";
pub(crate) const LEADER_REPLICAS: &str = "leader.replication.throttled.replicas";
pub(crate) const FOLLOWER_REPLICAS: &str = "follower.replication.throttled.replicas";

/// The default of each rate.
pub const UNLIMITED: &str = "9223372036854775807";

/// The bytes per second that stand in for an unlimited `reassignment.rate` during a repair, since no operator watches its load.
pub const REPAIR_RATE: u64 = 50 << 20;

/// The burst size, as a duration. One message carries the records for this much time, and an idle bucket saves up the same
/// amount.
const BURST: Duration = Duration::from_millis(100);
/// The maximum number of bytes that producers can add to a bucket's balance.
const CREDIT_MAX: u64 = 16 << 20;
const NANOS_PER_S: u128 = 1_000_000_000;

/// The value of one of a topic's two lists: `partition:broker` pairs, or `*`. Other entries name no replica.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ThrottledReplicas {
    is_all: bool,
    /// Shared, since each partition has a copy of its topic's settings.
    listed: Option<Arc<BTreeSet<(PartitionIndex, NodeId)>>>,
}

impl ThrottledReplicas {
    pub fn parse(value: &str) -> ThrottledReplicas {
        let entries = list(value);
        let pair = |entry: &&str| {
            let (index, node) = entry.split_once(':')?;
            Some((PartitionIndex(index.trim().parse().ok()?), NodeId(node.trim().parse().ok()?)))
        };
        let listed: BTreeSet<_> = entries.iter().filter_map(pair).collect();
        let listed = if listed.is_empty() { None } else { Some(Arc::new(listed)) };
        ThrottledReplicas { is_all: entries.contains(&"*"), listed }
    }

    pub fn contains(&self, index: PartitionIndex, node: NodeId) -> bool {
        self.is_all || self.listed.as_ref().is_some_and(|listed| listed.contains(&(index, node)))
    }
}

/// The reasons why replication to a follower outside the ISR may be throttled.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Throttle {
    pub is_leader_listed: bool,
    pub is_follower_listed: bool,
    /// A reassignment adds the follower.
    pub is_move: bool,
}

/// One rate that is enforced.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Limit {
    Leader,
    Follower,
    /// `reassignment.rate` of the leader's broker.
    MoveOut,
    /// `reassignment.rate` of the follower's broker.
    MoveIn,
}

impl Limit {
    /// Returns whether the limit applies to one follower's broker. The other limits apply to everything that the leader's broker
    /// sends.
    pub fn is_of_follower(self) -> bool {
        matches!(self, Limit::Follower | Limit::MoveIn)
    }
}

/// The limits on some records: at most one of the leader's broker, and one of the follower's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Limits([Option<Limit>; 2]);

impl Limits {
    pub fn iter(self) -> impl Iterator<Item = Limit> {
        self.0.into_iter().flatten()
    }

    pub fn is_empty(self) -> bool {
        self == Limits::default()
    }
}

/// The rates from one broker to another, in bytes per second, by [`Limit`]. `None`: unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Rates([Option<u64>; 4]);

impl Rates {
    /// The rates from `leader` to a follower. `file` has the leader's static settings. They stand in for the follower's too,
    /// which the leader cannot see.
    pub fn between(image: &Image, file: &ConfigMap, leader: NodeId, follower: NodeId) -> Rates {
        let rate = |node: NodeId, name: &str| -> Option<u64> {
            let layers = [image.broker_configs(node), Some(image.cluster_configs()), Some(file)];
            let value = layers.into_iter().flatten().find_map(|layer| layer.get(name))?;
            value.trim().parse().ok().filter(|rate| *rate < i64::MAX as u64)
        };
        let default = if image.is_repairing() { Some(REPAIR_RATE) } else { None };
        Rates([
            rate(leader, LEADER_RATE),
            rate(follower, FOLLOWER_RATE),
            rate(leader, MOVE_RATE).or(default),
            rate(follower, MOVE_RATE).or(default),
        ])
    }

    /// Returns the limits that apply. Kafka's throttle settings replace `reassignment.rate`, even if they are higher.
    pub fn limits(&self, throttle: Throttle) -> Limits {
        let of = |limit: Limit, applies: bool| (applies && self.0[limit as usize].is_some()).then_some(limit);
        let of_kafka =
            [of(Limit::Leader, throttle.is_leader_listed), of(Limit::Follower, throttle.is_follower_listed)];
        let limits = match of_kafka {
            [None, None] => Limits([Limit::MoveOut, Limit::MoveIn].map(|limit| of(limit, throttle.is_move))),
            _ => Limits(of_kafka),
        };
        if cfg!(debug_assertions) {
            invariants::check_limits(self, throttle, limits);
        }
        limits
    }

    /// The rate of one leader's broker.
    pub fn of(&self, limit: Limit, sources: Sources) -> u64 {
        let leaders = match limit {
            Limit::Leader | Limit::MoveOut => 1,
            Limit::Follower => sources.of_listed,
            Limit::MoveIn => sources.of_moves,
        };
        self.0[limit as usize].map_or(u64::MAX, |rate| rate.div_ceil(leaders.max(1) as u64))
    }

    /// Returns the maximum size of one message under these limits. A single batch may exceed it.
    pub fn message_bytes(&self, limits: Limits, sources: Sources) -> u64 {
        let burst = |limit| (u128::from(self.of(limit, sources)) * BURST.as_nanos() / NANOS_PER_S) as u64;
        limits.iter().map(burst).min().unwrap_or(u64::MAX).max(1)
    }
}

/// How many brokers copy records to one follower's broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Sources {
    /// For the replicas in `follower.replication.throttled.replicas`.
    of_listed: usize,
    of_moves: usize,
}

impl Sources {
    /// Counts the brokers that copy to `follower`. Costs a pass over all topics, and over the partitions that move or whose
    /// topics list throttled replicas.
    pub fn of(image: &Image, follower: NodeId) -> Sources {
        let source = |partition: &Partition| {
            let is_behind = partition.replicas.contains(&follower) && !partition.is_electable(follower);
            if is_behind { partition.leader } else { None }
        };
        let mut of_listed = BTreeSet::new();
        for topic in image.topics() {
            let Some(value) = topic.configs.get(FOLLOWER_REPLICAS) else { continue };
            let throttled = ThrottledReplicas::parse(value);
            let listed = topic.partitions().filter(|(index, _)| throttled.contains(*index, follower));
            of_listed.extend(listed.filter_map(|(_, partition)| source(partition)));
        }

        let added = image.reassignments().filter(|(.., partition)| partition.is_new_replica(follower));
        let of_moves: BTreeSet<NodeId> = added.filter_map(|(.., partition)| source(partition)).collect();
        Sources { of_listed: of_listed.len(), of_moves: of_moves.len() }
    }
}

/// A token bucket of bytes that several senders share.
///
/// Each sender keeps the total that [`Bucket::spend`] has returned, and sends again once that much is paid. So senders are served
/// in their order, and none starves.
#[derive(Clone, Debug)]
pub struct Bucket {
    spent: u64,
    bytes: TokenBucket,
    /// The rate of the last refill.
    rate: u64,
}

impl Bucket {
    pub fn new(now: Instant) -> Bucket {
        Bucket { spent: 0, bytes: TokenBucket::new(0.0, now), rate: 0 }
    }

    /// Counts bytes that were sent, and returns the total.
    pub fn spend(&mut self, bytes: u64) -> u64 {
        self.bytes.charge(bytes as f64);
        self.spent += bytes;
        self.spent
    }

    /// Returns whether the bucket has refilled enough to cover `total`, assuming `rate` since the last call.
    pub fn has_paid(&mut self, total: u64, rate: u64, now: Instant) -> bool {
        let burst = rate as f64 * BURST.as_secs_f64();
        // The savings from a higher rate would suspend a lower one. After an unlimited rate they would never run out.
        if rate < self.rate {
            self.bytes.limit_savings(burst);
        }
        self.rate = rate;
        self.bytes.refill(rate as f64, burst, now);

        // A sender does not wait for the bytes that others have sent after its own.
        let spent_later = i128::from(self.spent) - i128::from(total);
        self.bytes.balance() + spent_later as f64 >= 0.0
    }

    /// Counts all bytes so far as paid.
    pub fn forgive(&mut self) {
        self.bytes.limit_debt(0.0);
    }

    /// Allows `bytes` more bytes beyond the rate.
    pub fn credit(&mut self, bytes: u64) {
        self.bytes.credit(bytes as f64, CREDIT_MAX as f64);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn a_list_names_pairs_or_all() {
        let has = |value, index, node| {
            ThrottledReplicas::parse(value).contains(PartitionIndex(index), NodeId(node))
        };
        assert!(has("0:1, 7:2", 7, 2) && has("*", 3, 4) && has("x,1:,5:6", 5, 6));
        assert!(!has("0:1,7:2", 0, 2) && !has("", 0, 0) && !has("1:2:3", 1, 2));
    }

    #[test]
    fn kafkas_settings_replace_the_rate_of_moves_where_a_list_and_a_rate_are_set() {
        let limits = |names: &[&str], is_listed| {
            let file = names.iter().map(|name| ((*name).to_owned(), "5".to_owned())).collect();
            let rates = Rates::between(&Image::default(), &file, NodeId(1), NodeId(2));
            let throttle =
                Throttle { is_leader_listed: is_listed, is_follower_listed: is_listed, is_move: true };
            rates.limits(throttle).iter().collect::<Vec<_>>()
        };
        assert!(limits(&[], true).is_empty() && limits(&[LEADER_RATE], false).is_empty());
        assert_eq!(limits(&[FOLLOWER_RATE, MOVE_RATE], true), [Limit::Follower]);
        assert_eq!(limits(&[LEADER_RATE, FOLLOWER_RATE], true), [Limit::Leader, Limit::Follower]);
        assert_eq!(limits(&[LEADER_RATE, MOVE_RATE], false), [Limit::MoveOut, Limit::MoveIn]);
    }

    #[test]
    fn an_idle_bucket_saves_little_and_a_credit_is_sent_at_once() {
        let mut bucket = Bucket::new(start());
        let later = start() + Duration::from_secs(60);
        assert!(bucket.has_paid(100, 1_000, later) && !bucket.has_paid(101, 1_000, later));
        bucket.credit(5_000);
        assert!(bucket.has_paid(5_100, 1_000, later) && !bucket.has_paid(5_101, 1_000, later));
    }

    #[test]
    fn a_rate_applies_at_once_after_a_higher_or_unlimited_one() {
        for former in [1_000_000, u64::MAX] {
            let mut bucket = Bucket::new(start());
            let later = start() + Duration::from_secs(1);
            assert!(bucket.has_paid(0, former, later));
            assert!(bucket.has_paid(100, 1_000, later) && !bucket.has_paid(101, 1_000, later));
        }
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn senders_share_the_rate_and_none_starves(
            rate in 1_000..100_000_000_u64,
            tenths in prop::collection::vec(1..20_u64, 1..4),
            steps_ms in prop::collection::vec(1..90_u64, 1..20),
        ) {
            let began = start();
            let mut bucket = Bucket::new(began);
            let mut now = began;
            // For each sender the size of its messages, its total, and how many it has sent.
            let mut senders: Vec<_> = tenths.iter().map(|tenths| (rate * tenths / 10, 0, 0_u64)).collect();
            for step in steps_ms.iter().cycle() {
                now += Duration::from_millis(*step);
                for (bytes, total, messages) in &mut senders {
                    while bucket.has_paid(*total, rate, now) {
                        *total = bucket.spend(*bytes);
                        *messages += 1;
                    }
                }
                if now >= began + Duration::from_secs(100) {
                    break;
                }
            }

            let sent = bucket.spend(0);
            prop_assert!((99 * rate..108 * rate).contains(&sent), "{} s of the rate", sent / rate);
            prop_assert!(senders.iter().all(|(.., messages)| *messages >= 10), "{:?}", senders);
        }
    }
}
