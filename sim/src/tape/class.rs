//! The size of a seed's world. Most are small: a bug shows in one of many short runs sooner than in one of a few long ones.

use std::mem::discriminant;
use std::ops::Range;

use norn_clients::workload::Plan;
use norn_env::sim::Stream;

use super::Experiment::{Balance, Failover, IdleEmpty, SlowDisks, SlowNetwork, Throttle, Tls};
use super::Tape;

/// The parameters of the worlds of one size.
pub struct Class {
    pub name: &'static str,
    /// The share of the broad worlds.
    percent: u64,
    /// The numbers of brokers with which a world may begin.
    brokers: &'static [usize],
    pub(super) steady_ms: Range<u64>,
    /// The period in which faults are generated. The quiet period after them may lengthen the phase.
    pub(super) chaos_ms: Range<u64>,
    pub(super) features_max: &'static [u64],
    /// The probability that a world keeps the clients of a role, beside its first producer and consumer.
    roles_kept: f64,
    think_ms_min: u64,
    partitions_max: i32,
    experiments_max: usize,
}

const SMALL: Class = Class {
    name: "small",
    percent: 89,
    brokers: &[1, 3, 3, 3],
    steady_ms: 1_500..2_000,
    chaos_ms: 12_000..19_000,
    features_max: &[2, 2, 3],
    roles_kept: 0.3,
    think_ms_min: 100,
    partitions_max: 3,
    experiments_max: 1,
};
const MEDIUM: Class = Class {
    name: "medium",
    percent: 10,
    brokers: &[2, 3, 3, 4, 5],
    chaos_ms: 22_000..30_000,
    features_max: &[3, 4],
    roles_kept: 0.45,
    partitions_max: 6,
    experiments_max: 2,
    ..SMALL
};
pub const LARGE: Class = Class {
    name: "large",
    percent: 1,
    brokers: &[1, 1, 1, 1, 1, 1, 1, 1, 1, 2, 3, 3, 3, 3, 3, 3, 4, 5, 6, 7],
    steady_ms: 2_000..6_000,
    chaos_ms: 60_000..75_000,
    features_max: &[99],
    roles_kept: 1.0,
    think_ms_min: 0,
    partitions_max: i32::MAX,
    experiments_max: usize::MAX,
};
/// The class of all [dense](super::dense) worlds. They select their clients, feature and faults themselves.
pub(super) const DENSE: Class = Class {
    name: "dense",
    percent: 0,
    brokers: &[3, 3, 3, 3, 3, 3, 4, 5],
    chaos_ms: 26_000..26_001,
    ..SMALL
};

/// The broker and topic settings that are scaled down with the chaos phase, each with its minimum. Segments, journals and
/// snapshots then roll as often in a short world as in a long one.
const TURNOVER: [(&str, u64); 16] = [
    ("broker.session.timeout.ms", 1_500),
    ("replica.lag.time.max.ms", 300),
    ("log.dir.stall.timeout.ms", 100),
    ("internal.journal.file.bytes", 1 << 15),
    ("internal.metadata.snapshot.entries", 5),
    ("internal.segment.bytes", 700),
    ("leader.imbalance.check.interval.seconds", 1),
    ("log.cleaner.backoff.ms", 400),
    ("log.retention.check.interval.ms", 1_000),
    ("log.roll.ms", 2_000),
    ("log.segment.delete.delay.ms", 0),
    ("offsets.retention.check.interval.ms", 1_000),
    ("retention.bytes", 5_000),
    ("retention.ms", 3_000),
    ("segment.ms", 1_000),
    ("transactional.id.expiration.ms", 3_000),
];

impl Class {
    pub fn for_seed(seed: u64) -> &'static Self {
        if super::is_dense(seed) {
            return &DENSE;
        }
        match Stream::detached(seed, "tape/class").below(SMALL.percent + MEDIUM.percent + LARGE.percent) {
            drawn if drawn < SMALL.percent => &SMALL,
            drawn if drawn < SMALL.percent + MEDIUM.percent => &MEDIUM,
            _ => &LARGE,
        }
    }

    pub(super) fn broker_count(&self, seed: u64) -> usize {
        *Stream::detached(seed, "tape/size").pick(self.brokers)
    }

    /// Removes partitions and clients. The clients of one role are kept or removed together, because they need to compete with
    /// each other.
    pub(super) fn reduce(&self, rng: &Stream, plan: &mut Plan) {
        for topic in &mut plan.topics {
            topic.partitions = topic.partitions.min(self.partitions_max);
        }
        let others = plan.clients.split_off(2);
        let roles = others.chunk_by(|one, next| discriminant(&one.role) == discriminant(&next.role));
        plan.clients.extend(roles.filter(|_| rng.chance(self.roles_kept)).flatten().cloned());
        for client in &mut plan.clients {
            client.think_ms = client.think_ms.max(self.think_ms_min);
        }
        for (number, client) in plan.clients.iter_mut().enumerate() {
            client.number = number;
        }
    }

    /// Keeps some of the experiments that the world permits. The scenarios together count as one.
    pub(super) fn draw_experiments(&self, rng: &Stream, tape: &mut Tape) {
        let Tape { world, clients, experiments, .. } = tape;
        let replicas = clients.replication_factor;
        let has_racks = world.brokers.iter().any(|host| host.config.contains_key("broker.rack"));
        let can_move = world.brokers.len() > replicas as usize && clients.idle_partitions == 0;
        let weights = [
            (None, 4, !clients.scenarios.is_empty()),
            (Some(Throttle), 3, world.is_changing()),
            (Some(IdleEmpty), 3, true),
            (Some(Tls), 8, world.security.tls.is_some()),
            (Some(SlowNetwork), 2, replicas > 1),
            (Some(Failover), 4, replicas > 2),
            (Some(SlowDisks), 1, replicas > 2),
            (Some(Balance), 6, can_move && !has_racks),
        ];
        let permitted = weights.into_iter().filter(|(.., is_permitted)| *is_permitted);
        let mut lots: Vec<_> =
            permitted.flat_map(|(experiment, weight, _)| vec![experiment; weight]).collect();
        let mut drawn = vec![];
        while drawn.len() < self.experiments_max && !lots.is_empty() {
            let experiment = *rng.pick(&lots);
            lots.retain(|other| *other != experiment);
            drawn.push(experiment);
        }
        clients.scenarios.retain(|_| drawn.contains(&None));
        *experiments = Some(drawn.into_iter().flatten().collect());
    }
}

impl Tape {
    /// Scales the settings of [`TURNOVER`].
    pub(super) fn hasten_turnover(&mut self) {
        let phases = self.world.phases.clone();
        for settings in self.settings_mut() {
            for (name, least) in TURNOVER {
                let Some(text) = settings.get_mut(name) else { continue };
                let value: u64 = text.parse().expect("each was drawn as a number");
                *text = phases.scaled(value).max(least).min(value).to_string();
            }
        }
    }
}
