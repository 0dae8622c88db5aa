//! The features of a world. Each seed enables a random subset, so that any two features can occur together.
//!
//! A test generates 5,000 tapes, and fails if two features never meet, unless this module excludes the pair.

use norn_env::sim::Stream;

use self::Feature::*;
use super::dense::{DenseFeature, is_dense};
use super::{Class, World};
use crate::faults::operator::LEVEL_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feature {
    Cleaner,
    Transactions,
    ShareGroups,
    ConsumerGroups,
    /// Nodes join and leave, and replicas move.
    Changes,
    /// The world begins with an old build.
    Upgrade,
    Logins,
    Tls,
    IdlePartitions,
    Tiering,
}

/// The probability of each feature, before the class of the world limits their number.
const SHARES: [(Feature, f64); 9] = [
    (Cleaner, 0.5),
    (Transactions, 0.45),
    (ShareGroups, 0.33),
    (ConsumerGroups, 0.4),
    (Changes, 0.35),
    (Upgrade, 0.15),
    (Logins, 0.4),
    (Tls, 0.12),
    (IdlePartitions, 0.02),
];
const TIERED: f64 = 0.2;
/// The pairs of features that are never combined. The first feature displaces the second.
const EXCLUDED: [(Feature, Feature); 4] = [
    // Moving thousands of logs outlasts the time limit of a removal.
    (IdlePartitions, Changes),
    // Opening thousands of logs outlasts the timeouts of transactions, locks and sessions.
    (IdlePartitions, Transactions),
    (IdlePartitions, ShareGroups),
    (IdlePartitions, ConsumerGroups),
];
/// The most initial brokers of a world that changes or is upgraded. More are not restarted in time.
const INITIAL_VOTERS_MAX: usize = 5;

/// Whether the world of a seed has tiered storage. That comes on top of its other features, since it changes where their records are.
pub fn is_tiered(seed: u64) -> bool {
    if is_dense(seed) {
        return DenseFeature::for_seed(seed) == Some(DenseFeature::Tiering);
    }
    Stream::detached(seed, "tape/tier").chance(TIERED)
}

/// At least two features for a world that begins with this number of `brokers`.
pub(super) fn draw(rng: &Stream, class: &Class, brokers: usize) -> Vec<Feature> {
    let is_permitted = |feature: &Feature| match feature {
        Changes => (2..=INITIAL_VOTERS_MAX).contains(&brokers),
        Upgrade => brokers <= INITIAL_VOTERS_MAX,
        _ => true,
    };
    let mut features = vec![];
    while features.len() < 2 {
        let drawn = SHARES.into_iter().filter(|(_, share)| rng.chance(*share));
        features = drawn.map(|(feature, _)| feature).filter(is_permitted).collect();
        for (first, second) in EXCLUDED {
            if features.contains(&first) {
                features.retain(|feature| *feature != second);
            }
        }
    }
    for _ in *rng.pick(class.features_max)..features.len() as u64 {
        features.remove(rng.below(features.len() as u64) as usize);
    }
    features
}

/// Draws whether the world has a mirror.
/// A mirror comes on top of the other features, whatever their number. Opening thousands of logs would outlast its time limits.
pub(super) fn has_mirror(rng: &Stream, others: &[Feature]) -> bool {
    rng.chance(0.125) && !others.contains(&IdlePartitions)
}

impl World {
    /// Whether the world begins with an old build.
    pub(super) fn has_old_build(&self) -> bool {
        self.brokers.iter().any(|host| host.config.contains_key(LEVEL_MAX))
    }

    /// Gives all brokers this setting.
    pub(super) fn configure(&mut self, name: &str, value: impl ToString) {
        for broker in &mut self.brokers {
            broker.config.insert(name.to_owned(), value.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tape::Tape;

    fn has(tape: &Tape, feature: Feature) -> bool {
        let Tape { world, clients, .. } = tape;
        match feature {
            Cleaner => world.brokers[0].config.contains_key("log.cleaner.backoff.ms"),
            Transactions => clients.transactions.is_some(),
            ShareGroups => !clients.share_groups().is_empty(),
            ConsumerGroups => clients.groups.is_some(),
            Changes => world.is_changing(),
            Upgrade => world.has_old_build(),
            Logins => world.security.auth.is_some(),
            Tls => world.security.tls.is_some(),
            Tiering => world.store.is_some(),
            IdlePartitions => clients.idle_partitions > 0,
        }
    }

    #[test]
    fn each_feature_meets_each_other_one_unless_the_pair_is_excluded() {
        let tapes: Vec<_> = (0..5_000).map(Tape::draw).collect();
        let features = SHARES.map(|(feature, _)| feature);
        for (one, other) in features.into_iter().flat_map(|one| features.map(|other| (one, other))) {
            let meets = tapes.iter().any(|tape| has(tape, one) && has(tape, other));
            let is_excluded = EXCLUDED.contains(&(one, other)) || EXCLUDED.contains(&(other, one));
            assert_ne!(meets, is_excluded, "{one:?} and {other:?}");
        }
        for feature in features {
            let meets_mirror = tapes.iter().any(|tape| has(tape, feature) && tape.mirror.is_some());
            assert_eq!(meets_mirror, feature != IdlePartitions, "{feature:?} and a mirror");
            assert!(tapes.iter().any(|tape| has(tape, Tiering) && has(tape, feature)), "{feature:?}");
        }
        let is_quiet = |feature| tapes.iter().any(|tape| has(tape, feature) && tape.faults.is_empty());
        assert!([Cleaner, Transactions, ShareGroups, ConsumerGroups, Logins, Tls].into_iter().all(is_quiet));
    }
}
