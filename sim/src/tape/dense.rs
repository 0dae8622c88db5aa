//! Dense worlds: a small cluster with few clients, in which a fault begins about every second.
//!
//! A broad world combines features and leaves quiet periods, so it has few elections, truncations and recoveries per CPU second. A
//! dense world spends its time on those. Most have no feature. The others have exactly one, whose operations go on during all faults.

use std::collections::BTreeMap;
use std::ops::Range;

use norn_clients::workload::{Plan, Role, TopicPlan, TrimPlan};
use norn_env::sim::Stream;
use strum::VariantArray;

use super::changes::Shape;
use super::features::Feature;
use super::schedule::QUIET_MS;
use super::subject::Subject;
use super::{Tape, throughput, tiering, transactions};
use super::{
    class, compaction, compression, groups, holds, limits, mirror, misbehaviour, racks, sequence, shares,
    single_faults,
};
use crate::faults::FaultKind::{self, *};

/// All lower seeds are broad, and have no throughput limits. The gate, the demonstration and the searches for mutants begin at seed 1,
/// and rely on those worlds.
pub const MIXED_FROM: u64 = 10_000;
/// The share of the dense worlds among the other seeds. It gives them about half of a sweep's CPU time.
const DENSE: f64 = 0.55;
/// The share of the dense worlds that have a feature.
const WITH_FEATURE: f64 = 0.35;
/// The share of the dense worlds with fast disks and a network without losses.
const FAST: f64 = 0.7;
/// The mean time between the starts of two faults. Holds replace half of them in a world that has any.
const FAULT_EVERY_MS: u64 = 1_000;
/// The number of kinds of faults in one world.
const KIND_COUNT: Range<u64> = 3..8;
/// The fault kinds from which a world selects. A kind that is listed twice is twice as likely. None of them waits for a quiet
/// period.
#[rustfmt::skip]
const KINDS: &[FaultKind] = &[
    Kill, Kill, Kill, Restart, GracefulStop, GracefulStop, Reconfigure, PowerLoss, PowerLoss, PowerLoss, Pause, Pause,
    PeerCut, PeerCut, PeerCut, PeerCut, PeerSlow, PeerSlow, PeerReset, PeerLoss, PeerThrottle,
    DiskSlow, DiskSlow, DiskStall, LogStall, WriteStall, WriteStall, DiskError, DiskError, DiskFull,
    AtProbe, AtProbe, AtProbe, AtProbe, AtUnsynced, AtUnsynced,
    MetadataCorruption, MetadataCorruption, DiskReplace, DiskReplace, DiskRestore, FileCorruption, LogCorruption,
    BitFlip, SegmentLoss,
];
/// The number of targets that a step tries until it finds one that permits it.
const SUBJECTS_TRIED: usize = 16;
/// The longest pause of the clients of a feature.
const FEATURE_THINK_MS: u64 = 200;

/// The only feature of a dense world.
#[derive(Clone, Copy, Debug, PartialEq, Eq, VariantArray)]
pub(super) enum DenseFeature {
    /// DeleteRecords or retention moves the log start.
    Deletions,
    /// Clients and the operator create, change and delete topics.
    Administration,
    /// Nodes join and leave, and replicas move.
    Changes,
    Cleaner,
    Transactions,
    ConsumerGroups,
    ShareGroups,
    Tiering,
    Mirror,
}

/// Whether the world of a seed is dense.
pub fn is_dense(seed: u64) -> bool {
    seed >= MIXED_FROM && Stream::detached(seed, "tape/is-dense").chance(DENSE)
}

impl DenseFeature {
    /// The feature of a dense seed.
    pub fn for_seed(seed: u64) -> Option<Self> {
        let rng = Stream::detached(seed, "tape/dense/feature");
        rng.chance(WITH_FEATURE).then(|| *rng.pick(Self::VARIANTS))
    }

    /// The kinds of steps that accompany the faults, and the mean time between two of them.
    fn operations(self) -> (&'static [FaultKind], u64) {
        match self {
            Self::Deletions => (&[Trim], 500),
            Self::Administration => (&[Requests], 3_000),
            Self::Changes => (&[Reassign, Reassign, Reassign, Reassign, Balance, Throttle, Drain], 600),
            Self::Cleaner => (&[Configure, Trim, AtProbe, AtProbe], 1_500),
            Self::Transactions => {
                (&[ClientCrash, ClientCrash, ClientPause, ClientPause, Configure, Trim], 1_500)
            }
            Self::ConsumerGroups | Self::ShareGroups => (&[ClientCrash, ClientPause], 1_500),
            Self::Tiering => {
                (&[SwitchTier, Trim, Trim, Reassign, StoreSlow, StoreError, StoreLatePut], 1_000)
            }
            Self::Mirror => (&[AtProbe, FailPoint], 2_000),
        }
    }

    /// Adds the feature's settings, topics and clients.
    fn add(self, rng: &Stream, tape: &mut Tape, shape: Shape) {
        let has_faults = true;
        match self {
            Self::Deletions => add_trimmed_topic(rng, tape),
            Self::Administration => {
                for _ in 0..3 {
                    tape.clients.add_client(rng, Role::Contender);
                }
            }
            Self::Changes => shape.add_changes(rng, tape),
            Self::Cleaner => compaction::draw(rng, tape, has_faults),
            Self::Transactions => transactions::draw(rng, tape),
            Self::ConsumerGroups => groups::draw(rng, tape),
            Self::ShareGroups => shares::draw(rng, tape),
            Self::Tiering => tiering::draw(rng, tape, has_faults),
            Self::Mirror => mirror::draw(rng, tape, has_faults),
        }
        for client in &mut tape.clients.clients {
            if matches!(client.role, Role::Transactional(_) | Role::Share(_) | Role::Grouped(_)) {
                client.think_ms = client.think_ms.min(FEATURE_THINK_MS);
            }
        }
    }
}

impl Tape {
    /// The dense world of a seed.
    pub(super) fn dense(seed: u64) -> Self {
        let stream = |name: &str| Stream::detached(seed, &format!("tape/dense/{name}"));
        let feature = DenseFeature::for_seed(seed);
        let shape = if feature == Some(DenseFeature::Changes) {
            Shape::draw(&stream("changing"), class::DENSE.broker_count(seed), &[Feature::Changes])
        } else {
            Shape::default()
        };

        let mut tape = Self::without_features(seed, &class::DENSE, shape, stream("fast").chance(FAST));
        tape.experiments = Some(vec![]);
        reduce_clients(&stream("clients"), &mut tape.clients);
        if let Some(feature) = feature {
            feature.add(&stream("own"), &mut tape, shape);
        }
        tape.hasten_turnover();
        shorten_cycles(&stream("settings"), &mut tape);
        throughput::draw(&stream("throughput"), &mut tape);

        let end_ms = tape.world.phases.chaos_ms - QUIET_MS;
        let kinds = draw_kinds(&stream("kinds"), &tape);
        let holds = holds::enabled(&tape);
        let every_ms = if holds.is_some() { 2 * FAULT_EVERY_MS } else { FAULT_EVERY_MS };
        add_steps(&stream("faults"), &mut tape, &kinds, every_ms);
        if let Some(rng) = holds {
            holds::add(&rng, &mut tape, 0..end_ms);
        }
        if let Some((kinds, every_ms)) = feature.map(DenseFeature::operations) {
            add_steps(&stream("operations"), &mut tape, kinds, every_ms);
        }
        single_faults::arm(&mut tape, 0..end_ms / 2);
        single_faults::arm(&mut tape, end_ms / 2..end_ms);
        tape.faults.retain(|timed| timed.at_ms < end_ms);
        tape.faults.sort_by_key(|timed| timed.at_ms);

        let only_delays = false;
        compression::draw(&stream("compression"), &mut tape, !only_delays);
        tape.fit_timeouts(only_delays);
        racks::complete(&stream("new-rack"), &mut tape.world.brokers);
        limits::draw(&stream("small-limits"), &mut tape);
        limits::draw_open_files(&stream("open-files"), &mut tape);
        mirror::draw_scenarios(&stream("mirror-acts"), &mut tape);
        misbehaviour::draw(&stream("manners"), &mut tape);
        tape.draw_liveness();
        tape
    }
}

/// Leaves one topic with three partitions, two producers and a consumer. They never pause for long.
fn reduce_clients(rng: &Stream, plan: &mut Plan) {
    plan.scenarios.clear();
    plan.topics.truncate(1);
    plan.topics[0].partitions = 3;

    // The first client of each plan is an idempotent producer, and the second a consumer.
    plan.clients.truncate(2);
    let window = rng.range(1..6) as usize;
    let acks = *rng.pick(&[-1, -1, 1]);
    plan.add_client(rng, Role::Plain { topics: vec![0], window, acks, records_max: 6, padding_max: 300 });
    for client in &mut plan.clients {
        client.think_ms = *rng.pick(&[150, 250, 400]);
        match &mut client.role {
            Role::Idempotent { topics, records_max, padding_max, .. } => {
                *topics = vec![0];
                *records_max = 6;
                *padding_max = 300;
            }
            Role::Consumer { topics, .. } => *topics = vec![0],
            _ => {}
        }
    }
}

/// Gives all clients a second topic, whose oldest records are deleted all the time.
fn add_trimmed_topic(rng: &Stream, tape: &mut Tape) {
    let mut topic = TopicPlan {
        name: "t1".to_owned(),
        partitions: rng.range(1..3) as i32,
        auto: false,
        sync: tape.clients.default_sync,
        trim: TrimPlan::Records,
        configs: [("internal.segment.bytes".to_owned(), rng.range(3_000..8_000).to_string())].into(),
    };
    if rng.chance(0.3) {
        topic.trim = TrimPlan::Retention;
        topic.configs.insert("retention.bytes".to_owned(), rng.range(10_000..20_000).to_string());
    }
    tape.world.configure("log.retention.check.interval.ms", 1_000);

    let index = tape.clients.topics.len();
    tape.clients.topics.push(topic);
    for client in &mut tape.clients.clients {
        if let Role::Idempotent { topics, .. } | Role::Plain { topics, .. } | Role::Consumer { topics, .. } =
            &mut client.role
        {
            topics.push(index);
        }
    }
}

/// Makes journals, segments and metadata snapshots roll within seconds, and timeouts expire within a fault.
fn shorten_cycles(rng: &Stream, tape: &mut Tape) {
    tape.world.configure("internal.journal.file.bytes", 32 << 10);
    tape.world.configure("internal.metadata.snapshot.entries", rng.range(5..40));
    tape.world.configure("broker.session.timeout.ms", 1_500);
    tape.world.configure("replica.lag.time.max.ms", rng.range(500..2_500));

    let segment_bytes = rng.range(3_000..8_000).to_string();
    tape.clients.topics[0].configs.insert("internal.segment.bytes".to_owned(), segment_bytes);
}

/// Draws the kinds of faults of a world, in the order of their names.
fn draw_kinds(rng: &Stream, tape: &Tape) -> Vec<FaultKind> {
    let permitted: Vec<_> = KINDS.iter().copied().filter(|kind| tape.world.permits(*kind)).collect();
    let count = rng.range(KIND_COUNT) as usize;
    let mut kinds = BTreeMap::new();
    while kinds.len() < count {
        let kind = *rng.pick(&permitted);
        kinds.insert(kind.name(), kind);
    }
    kinds.into_values().collect()
}

/// Adds steps of these kinds throughout the chaos phase. None waits for the end of another.
fn add_steps(rng: &Stream, tape: &mut Tape, kinds: &[FaultKind], every_ms: u64) {
    let mut at_ms = rng.below(every_ms);
    while at_ms < tape.world.phases.chaos_ms - QUIET_MS {
        let kind = *rng.pick(kinds);
        let subject = (0..SUBJECTS_TRIED)
            .map(|_| Subject::draw_unlimited(rng, tape))
            .find(|subject| subject.has_clients(tape) && subject.permits(kind, tape));
        if let Some(subject) = subject {
            sequence::add_step_at(rng, tape, &subject, kind, at_ms);
        }
        at_ms += rng.below(2 * every_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tape::{broker_count, has_mirror, is_tiered};

    fn dense_tapes() -> impl Iterator<Item = Tape> {
        (MIXED_FROM..).filter(|seed| is_dense(*seed)).take(400).map(Tape::draw)
    }

    fn feature_count(tape: &Tape) -> usize {
        let Tape { world, clients, .. } = tape;
        let features = [
            clients.topics.iter().any(|topic| topic.name == "t1"),
            clients.clients.iter().any(|client| client.role == Role::Contender),
            world.is_changing(),
            world.brokers[0].config.contains_key("log.cleaner.backoff.ms"),
            clients.transactions.is_some(),
            clients.groups.is_some(),
            !clients.share_groups().is_empty(),
            world.store.is_some(),
            tape.mirror.is_some(),
            !world.security.is_off(),
        ];
        features.into_iter().filter(|is_present| *is_present).count()
    }

    #[test]
    fn small_seeds_are_broad_and_any_later_range_is_mixed() {
        assert!(!(0..MIXED_FROM).any(is_dense));
        for first in [MIXED_FROM, 7_600_001, 1 << 40] {
            let dense = (first..first + 200).filter(|seed| is_dense(*seed)).count() as f64;
            assert!((dense / 200.0 - DENSE).abs() < 0.12, "{dense} of 200 seeds from {first}");
        }
    }

    #[test]
    fn most_dense_worlds_have_no_feature_and_the_others_one() {
        let mut plain = 0;
        for tape in dense_tapes() {
            let expected = usize::from(DenseFeature::for_seed(tape.seed).is_some());
            assert_eq!(feature_count(&tape), expected, "seed {}", tape.seed);
            plain += 1 - expected;
        }
        assert!((220..300).contains(&plain), "{plain} of 400");
    }

    #[test]
    fn the_filters_of_sweeps_and_mutants_describe_dense_worlds() {
        for tape in dense_tapes() {
            let hosts = tape.world.brokers.iter();
            let initial_voters = hosts.filter(|host| host.is_broker() && !host.is_newcomer()).count();
            assert_eq!(broker_count(tape.seed), initial_voters, "seed {}", tape.seed);
            assert_eq!(is_tiered(tape.seed), tape.world.store.is_some(), "seed {}", tape.seed);
            assert_eq!(has_mirror(tape.seed), tape.mirror.is_some(), "seed {}", tape.seed);
        }
    }

    #[test]
    fn dense_tapes_are_valid_and_have_faults_throughout() {
        for tape in dense_tapes() {
            assert_eq!(tape.contradictions(), [""; 0], "seed {}", tape.seed);
            for quarter in 0..4 {
                let span_ms = quarter * 6_000..(quarter + 1) * 6_000;
                let mut faults = tape.faults.iter().filter(|timed| span_ms.contains(&timed.at_ms));
                assert!(faults.any(|timed| timed.fault.kind() != FailPoint), "seed {}", tape.seed);
            }
        }
    }
}
