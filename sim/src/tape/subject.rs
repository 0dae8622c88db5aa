//! The target of a fault sequence: a node, and a partition with the probes, fail points and clients of its feature.

use norn_clients::workload::{COMPACTED_TOPIC, Role, TrimPlan, share_plan, txn_plan};
use norn_core::share_state::SHARE_STATE_TOPIC;
use norn_core::txn::TRANSACTION_STATE_TOPIC;
use norn_env::sim::Stream;

use super::{Tape, changes, is_dense, schedule};
use crate::faults::effect::LATE_POINTS;
use crate::faults::fail_points::{FAIL_POINTS, LATE_COMMIT, LATE_SWAP, OF_MIRRORS, OF_TRANSACTIONS};
use crate::faults::operator::{OperatorError, TierMode};
use crate::faults::{Fault, FaultKind, fail_points};
use crate::probes::KNOWN;

const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The probability that a step takes its probe, fail point or client from the subject's feature.
const OWN: f64 = 0.65;
/// The longest fault in a world whose faults only delay.
const DELAY_MS_MAX: u64 = 200;
/// Parts of the names of the probes in Raft, the logs and replication, at which dense worlds aim.
const OF_CORE: &[&str] =
    &[", before", "begins", "elect", "ISR", "leader", "truncat", "voter", "learner", "journal"];
/// Parts of the names of the probes that need a feature.
const OF_FEATURES: [&str; 7] = ["cleane", "transaction", "marker", "share", "group ", "group's", "tier"];

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Feature {
    Records,
    Metadata,
    Groups,
    Cleaner,
    Transactions,
    Shares,
    Tiers,
    /// A mirrored topic, in the mirror and at its source.
    Mirror,
    Source,
}

pub(super) struct Subject {
    pub feature: Feature,
    topic: String,
    partition: i32,
    pub node: usize,
    pub only_delays: bool,
}

impl Subject {
    /// Draws a subject whose faults are not limited to delays.
    pub fn draw_unlimited(rng: &Stream, tape: &Tape) -> Self {
        let only_delays = false;
        Self::draw(rng, tape, only_delays)
    }

    pub fn draw(rng: &Stream, tape: &Tape, only_delays: bool) -> Self {
        let Tape { world, clients, .. } = tape;
        let any = &rng.pick(&clients.topics).name;
        let has_cleaner = clients.is_compacted(COMPACTED_TOPIC);
        let has_shares = !clients.share_groups().is_empty();
        let candidates: [(Feature, &[&str], bool); 7] = [
            (Feature::Records, &["t0", any], true),
            (Feature::Metadata, &["t0"], true),
            (Feature::Groups, &[OFFSETS_TOPIC], true),
            (Feature::Groups, &[OFFSETS_TOPIC], clients.groups.is_some()),
            (Feature::Cleaner, &[COMPACTED_TOPIC; 3], has_cleaner),
            (
                Feature::Transactions,
                &[txn_plan::TOPICS[0], txn_plan::TOPICS[1], txn_plan::TOPICS[1], TRANSACTION_STATE_TOPIC],
                clients.transactions.is_some(),
            ),
            (Feature::Shares, &[share_plan::TOPIC, share_plan::TOPIC, SHARE_STATE_TOPIC], has_shares),
        ];
        let mut tiered: Vec<_> =
            clients.topics.iter().map(|topic| topic.name.as_str()).chain(txn_plan::TOPICS).collect();
        tiered.retain(|topic| tape.tiers(topic));

        let of_tiers = [(Feature::Tiers, &tiered[..], true); 3];
        let present = candidates.iter().chain(&of_tiers).filter(|(.., is_present)| *is_present);
        let choices: Vec<_> =
            present.flat_map(|(feature, topics, _)| topics.iter().map(|topic| (*feature, *topic))).collect();
        let (feature, topic) = *rng.pick(&choices);
        let mirrored: Vec<_> = tape.mirrored_topics().collect();
        let (feature, topic) = match feature {
            Feature::Groups if world.is_source() => (Feature::Source, topic),
            _ if world.is_source() => (Feature::Source, any.as_str()),
            _ if !mirrored.is_empty() && rng.chance(0.5) => {
                (Feature::Mirror, rng.pick(&mirrored).name.as_str())
            }
            _ => (feature, topic),
        };
        let planned = tape.planned_topics().find(|plan| plan.name == topic);
        let partition = rng.below(planned.map_or(1, |plan| plan.partitions) as u64) as i32;
        let initial_voters = world.brokers.iter().filter(|host| !host.is_newcomer()).count();
        let node =
            rng.below(if rng.chance(0.8) { initial_voters } else { world.brokers.len() } as u64) as usize;
        Self { feature, topic: topic.to_owned(), partition, node, only_delays }
    }

    /// Gives the metadata the traffic that other subjects have anyway.
    pub fn prepare(&self, rng: &Stream, tape: &mut Tape) {
        let Tape { world, clients, .. } = tape;
        if self.feature == Feature::Metadata
            && clients.clients.iter().all(|client| client.role != Role::Contender)
        {
            for _ in 0..3 {
                clients.add_client(rng, Role::Contender);
            }
            world.configure("internal.metadata.snapshot.entries", rng.range(5..40));
        }
    }

    /// Whether a client of a dense world uses the subject's partition. Most of these worlds have no group.
    pub fn has_clients(&self, tape: &Tape) -> bool {
        self.feature != Feature::Groups || tape.clients.groups.is_some()
    }

    pub fn log(&self) -> String {
        format!("{}-{}", self.topic, self.partition)
    }

    pub fn is_tiered(&self, tape: &Tape) -> bool {
        tape.tiers(&self.topic)
    }

    /// Returns whether the checkers support a step of this kind for this subject.
    pub fn permits(&self, kind: FaultKind, tape: &Tape) -> bool {
        let of_transactions = txn_plan::TOPICS.contains(&self.topic.as_str());
        match kind {
            _ if self.feature == Feature::Source && !super::mirror::SOURCE_KINDS.contains(&kind) => false,
            FaultKind::Configure if self.feature == Feature::Source => tape.clients.is_compacted(&self.topic),
            FaultKind::Recreate if self.feature == Feature::Source => self.topic != OFFSETS_TOPIC,
            FaultKind::SwitchTier => self.is_tiered(tape),
            // A tiered topic cannot be compacted.
            FaultKind::Configure if self.is_tiered(tape) => false,
            // Only these topics have keys.
            FaultKind::Configure => self.feature == Feature::Transactions || self.feature == Feature::Cleaner,
            FaultKind::Trim => {
                of_transactions
                    || tape
                        .clients
                        .topics
                        .iter()
                        .any(|topic| topic.name == self.topic && topic.trim == TrimPlan::Records)
            }
            // The offsets of the copiers would go with their input.
            FaultKind::Recreate => [txn_plan::TOPICS[1], share_plan::TOPIC].contains(&self.topic.as_str()),
            FaultKind::LostMajority => !tape.is_secured_later(),
            _ => true,
        }
    }

    pub fn fail_point(&self, rng: &Stream) -> &'static str {
        match self.feature {
            _ if self.only_delays => {
                rng.pick::<&str>(&LATE_POINTS[..if self.feature == Feature::Transactions { 5 } else { 3 }])
            }
            Feature::Cleaner if rng.chance(OWN) => LATE_SWAP,
            Feature::Tiers if rng.chance(OWN) => LATE_COMMIT.name,
            Feature::Mirror if rng.chance(OWN) => rng.pick(&OF_MIRRORS).name,
            Feature::Transactions if rng.chance(OWN) => rng.pick(&OF_TRANSACTIONS).name,
            Feature::Groups | Feature::Shares if rng.chance(OWN / 2.0) => "coordinator has a short timeout",
            _ => rng.pick(&FAIL_POINTS).name,
        }
    }

    /// Picks a probe. Half of the probes outside the subject's feature lie before or between the steps of a file operation, as
    /// their names show.
    fn probe(&self, rng: &Stream, tape: &Tape) -> String {
        let parts: &[&str] = match self.feature {
            Feature::Cleaner if rng.chance(OWN) => &["cleaned", "cleaner", "cleaning"],
            Feature::Transactions if rng.chance(OWN) => &["transaction", "marker", "verifi"],
            Feature::Shares if rng.chance(OWN) => &["share ", "share-"],
            Feature::Groups if rng.chance(OWN) => &["group"],
            Feature::Tiers if rng.chance(OWN) => &["tier"],
            Feature::Mirror if rng.chance(OWN) => &["mirror"],
            _ if is_dense(tape.seed) => OF_CORE,
            _ if rng.chance(0.5) => &[", before", "begins"],
            _ => &[""],
        };
        let reachable = KNOWN.iter().filter(|name| tape.world.store.is_some() || !name.contains("tier"));
        let reachable = reachable.filter(|name| tape.mirror.is_some() || !name.contains("mirror"));
        let needs_feature = |name: &str| OF_FEATURES.iter().any(|part| name.contains(part));
        let reachable = reachable.filter(|name| parts != OF_CORE || !needs_feature(name));
        let matching: Vec<_> =
            reachable.filter(|name| parts.iter().any(|part| name.contains(part))).collect();
        rng.pick(&matching).to_string()
    }

    fn client(&self, rng: &Stream, tape: &Tape) -> usize {
        if self.feature == Feature::Source {
            return rng.below(3) as usize;
        }
        let is_own = |role: &Role| match self.feature {
            Feature::Transactions => matches!(role, Role::Transactional(_)),
            Feature::Shares => matches!(role, Role::Share(_)),
            Feature::Groups => {
                matches!(role, Role::Grouped(_) | Role::Member { .. } | Role::Committer { .. })
            }
            _ => false,
        };
        let own: Vec<_> = tape
            .clients
            .clients
            .iter()
            .filter(|client| is_own(&client.role))
            .map(|client| client.number)
            .collect();
        if !own.is_empty() && rng.chance(OWN) {
            *rng.pick(&own)
        } else {
            rng.below(tape.clients.client_count().max(1) as u64) as usize
        }
    }

    /// Generates a fault of this kind. It affects `broker` for at most `for_ms`, if its kind has a broker and a duration.
    pub fn fault(&self, kind: FaultKind, rng: &Stream, tape: &Tape, broker: usize, for_ms: u64) -> Fault {
        let topic = self.topic.clone();
        let partition = self.partition;
        let world = &tape.world;
        let own_log = || rng.chance(OWN).then(|| self.log());
        let fault = match kind {
            FaultKind::FailPoint => return self.fault_at(self.fail_point(rng), rng, tape, broker, for_ms),
            FaultKind::LogStall => Fault::LogStall { broker, log: self.log(), for_ms },
            FaultKind::BitFlip => Fault::BitFlip {
                broker,
                file: rng.u64(),
                batch: rng.u64(),
                bit: rng.u64(),
                log: own_log(),
                in_epoch: rng.chance(0.4),
                in_frame: for_ms.is_multiple_of(3),
                within_ms: if world.brokers.len() > 2 && rng.chance(0.6) { 8_000 } else { 0 },
            },
            FaultKind::SegmentLoss => Fault::SegmentLoss {
                broker,
                of_offsets: rng.chance(0.5),
                file: rng.u64(),
                down_ms: for_ms.min(1_000),
                log: own_log(),
            },
            FaultKind::AtProbe => schedule::at_probe(
                self.probe(rng, tape),
                6_000,
                rng,
                &world.brokers[broker],
                for_ms.min(4_000),
            ),
            FaultKind::Reassign => changes::reassign(rng, &topic),
            FaultKind::Configure if topic == TRANSACTION_STATE_TOPIC => Fault::Configure {
                topic,
                name: "max.message.bytes".to_owned(),
                value: rng.range(100..260).to_string(),
                for_ms,
            },
            FaultKind::Configure => {
                let value = rng.pick(&["delete", "compact", "compact,delete"]).to_string();
                Fault::Configure { topic, name: "cleanup.policy".to_owned(), value, for_ms }
            }
            FaultKind::Trim => Fault::Trim { topic, partition, kept: rng.below(12) as i64 },
            FaultKind::Recreate => Fault::Recreate { topic },
            FaultKind::SwitchTier => {
                let may_delete = self.permits(FaultKind::Trim, tape) && rng.chance(0.8);
                Fault::SwitchTier {
                    topic,
                    mode: if may_delete { TierMode::Off } else { TierMode::Paused },
                    for_ms,
                }
            }
            FaultKind::UncleanElection => Fault::UncleanElection {
                topic,
                partition,
                lag_ms: rng.range(800..3_000),
                down_ms: rng.range(1_000..4_000),
            },
            FaultKind::LostMajority => Fault::LostMajority { broker, is_wiped: rng.chance(0.5) },
            FaultKind::Copies => Fault::Copies {
                broker,
                count: *rng.pick(&[1, 2, 2]),
                is_stopped: rng.chance(0.6),
                for_ms: rng.range(1_500..5_000),
            },
            FaultKind::Blunder => Fault::Blunder { broker, blunder: OperatorError::Demote },
            kind if kind.is_of_tls() => super::tls::fault(kind, rng, world, broker, for_ms),
            kind => schedule::fault(kind, rng, world, self.client(rng, tape), broker, for_ms),
        };
        self.limited(fault, rng)
    }

    /// Generates a fault at the fail point with this name.
    pub fn fault_at(&self, point: &str, rng: &Stream, tape: &Tape, broker: usize, for_ms: u64) -> Fault {
        // A fail point needs no client, but without this draw each seed would get other faults.
        self.client(rng, tape);
        self.limited(fail_points::draw(point, rng, broker, for_ms), rng)
    }

    /// Weakens the fault, if the faults of this world only delay.
    fn limited(&self, mut fault: Fault, rng: &Stream) -> Fault {
        match &mut fault {
            _ if !self.only_delays => {}
            Fault::DiskSlow { factor, .. }
            | Fault::PeerSlow { factor, .. }
            | Fault::LinkSlow { factor, .. } => *factor = rng.range(2..5) as u32,
            Fault::DiskStall { for_ms: ms, .. }
            | Fault::LogStall { for_ms: ms, .. }
            | Fault::WriteStall { for_ms: ms, .. }
            | Fault::FailPoint { delay_ms: ms, .. } => *ms = rng.range(5..DELAY_MS_MAX),
            _ => {}
        }
        fault
    }
}
