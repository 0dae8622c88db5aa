//! Worlds with a mirror: a second cluster as its source, the faults of that cluster, and what happens to each topic.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

pub use norn_clients::workload::mirrored::PREFIX;
use norn_clients::workload::txn_plan::TIMEOUT_MS_MAX;
use norn_clients::workload::{TopicPlan, TrimPlan};
use norn_env::sim::Stream;
use serde::{Deserialize, Serialize};

use super::sequence::{self, Weather};
use super::{BrokerNode, Tape, Timed, World, config};
use crate::faults::FaultKind::{self, *};
use crate::faults::{Fault, Role};

pub const CONFIG_DIR: &str = "/etc/mirrors";
/// The listener of a source that needs a login, and the password of the mirror there.
pub const LOGIN_PORT: u16 = 9094;
pub const PASSWORD: &str = "s3cret-of-the-mirror";

/// The fault kinds that can be injected into a source. Its `link-` faults affect the links to the brokers that mirror it.
#[rustfmt::skip]
pub(super) const SOURCE_KINDS: &[FaultKind] = &[
    Kill, Restart, GracefulStop, PowerLoss, Pause, DiskSlow, DiskStall, LogStall, WriteStall, DiskError,
    DiskFull, DiskReplace, BitFlip, PeerCut, PeerSlow, PeerReset, PeerLoss, LinkSlow, LinkLoss, LinkCut,
    LinkReset, AcceptError, FailPoint, ClockJump, Reassign, Configure, Trim, Recreate, UncleanElection,
];
/// The fault kinds that matter especially for a source. Each source gets some of them in addition to its sequences.
const OWN_KINDS: [FaultKind; 7] = [LinkCut, LinkCut, LinkSlow, LinkReset, Trim, Recreate, UncleanElection];
/// The share of sources with three nodes. They cost far more than one node, but only they can diverge.
const REPLICATED: f64 = 0.35;
/// The share of replicated sources with faults that lose copied records on purpose.
const DIVERGING: f64 = 0.65;
/// The share of those losses that affect a topic without compaction, retention or tiering. Each of these features can hide a
/// missed divergence.
const KEEPS_RECORDS: f64 = 0.7;
/// The share of the sources without a divergence that lose power instead of having sequences. A fetch then outlasts its leader's epoch.
const FALLS_SILENT: f64 = 0.3;

/// A mirror and its source. Its times count from the start of the run, except those of faults.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mirror {
    pub source: Vec<BrokerNode>,
    pub replication_factor: i16,
    /// The faults of the source.
    pub faults: Vec<Timed>,
    pub create_ms: u64,
    /// Whether the brokers have a file with the source's address and a password.
    pub has_login: bool,
    /// Bytes per second.
    pub rate: Option<u64>,
    pub topics: Vec<MirroredTopic>,
    #[serde(default)]
    pub acts: MirrorScenarios,
    #[serde(default)]
    pub dialect: Dialect,
}

/// The kind of broker that the source imitates in its responses to the mirror.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Dialect {
    #[default]
    Norn,
    /// Fetches have incomplete last batches, and Kafka's order of aborted transactions.
    Kafka,
    /// As [`Dialect::Kafka`], in the versions of Kafka 2.8.
    OldKafka,
}

/// The events that occur in addition to the migration of the topics.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorScenarios {
    /// Whether the source gets a topic whose name the mirroring cluster already has.
    pub has_taken_name: bool,
    /// Whether the source gets a topic that the mirror excludes.
    pub has_excluded_topic: bool,
    /// When one more topic is promoted, and then deleted in the mirroring cluster.
    pub retire_ms: Option<u64>,
    /// Whether a share group has start offsets at the source.
    pub has_share_group: bool,
}

/// A topic of the source, and the plan for its migration.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MirroredTopic {
    pub plan: TopicPlan,
    pub create_ms: u64,
    pub has_transactions: bool,
    /// The longest pause of its writer.
    pub think_ms: u64,
    /// The settings that the operator gives the copy.
    pub local_configs: BTreeMap<String, String>,
    /// When the topic is promoted. `None` means after the faults.
    pub promote_ms: Option<u64>,
    pub is_forced: bool,
    /// Whether the operator deletes the copy after its first halt, instead of promoting it by force.
    pub is_copied_again: bool,
}

pub fn source_ip(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 101, index as u8 + 1)
}

pub fn is_of_source(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V4(ip) if ip.octets()[..3] == source_ip(0).octets()[..3])
}

/// A text about the source's hosts, with their names in place of those of the other cluster. Both have the same node ids.
pub fn at_source(text: &str) -> String {
    text.replace("broker-", "source-")
}

impl BrokerNode {
    /// Whether the host belongs to the source of a mirror, which its addresses tell.
    pub fn is_source(&self) -> bool {
        self.config.get("listeners").is_some_and(|listeners| listeners.contains("//10.0.101."))
    }
}

impl World {
    pub fn is_source(&self) -> bool {
        self.brokers.iter().any(BrokerNode::is_source)
    }
}

impl Mirror {
    /// The source as a world of its own, without clients.
    pub fn source_tape(&self, of: &Tape) -> Tape {
        let mut tape = Tape { faults: self.faults.clone(), ..Tape::idle(of.seed) };
        let World { brokers, net, phases, .. } = &mut tape.world;
        *brokers = self.source.clone();
        *net = of.world.net.clone();
        *phases = of.world.phases.clone();
        tape.clients.topics = self.topics.iter().map(|topic| topic.plan.clone()).collect();
        tape.clients.replication_factor = self.replication_factor;
        tape
    }

    pub(super) fn contradictions(&self, of: &Tape) -> Vec<String> {
        let mut found = self.source_tape(of).contradictions();
        let kinds: BTreeSet<_> = self.faults.iter().map(|timed| timed.fault.kind()).collect();
        found.extend(
            kinds
                .iter()
                .filter(|kind| !SOURCE_KINDS.contains(kind))
                .map(|kind| format!("{kind} cannot be injected into a mirror's source")),
        );
        let misnamed =
            self.topics.iter().map(|topic| &topic.plan.name).filter(|name| !name.starts_with(PREFIX));
        found.extend(misnamed.map(|name| format!("the name {name} does not begin with {PREFIX}")));
        if !self.source.iter().all(BrokerNode::is_source) {
            found.push(format!(
                "the source's brokers must listen on consecutive addresses starting at {}",
                source_ip(0)
            ));
        }
        found.into_iter().map(|what| format!("mirror: {what}")).collect()
    }
}

impl Tape {
    pub fn mirrored_topics(&self) -> impl Iterator<Item = &TopicPlan> {
        self.mirror.iter().flat_map(|mirror| &mirror.topics).map(|topic| &topic.plan)
    }

    /// The topics of the clients, of the mirror and of the transactions.
    pub fn planned_topics(&self) -> impl Iterator<Item = TopicPlan> {
        self.clients.topics.iter().chain(self.mirrored_topics()).cloned().chain(self.clients.txn_topics())
    }

    /// Removes the mirrored topics whose names begin with `prefix`, with their faults in both clusters. The mirror goes with its last
    /// topic.
    pub fn remove_mirrored(&mut self, prefix: &str) {
        let stays = |timed: &Timed| match (&timed.role, &timed.fault) {
            (Some(Role::Leader(name) | Role::Follower(name)), _)
            | (
                _,
                Fault::Trim { topic: name, .. }
                | Fault::UncleanElection { topic: name, .. }
                | Fault::Configure { topic: name, .. }
                | Fault::Recreate { topic: name }
                | Fault::Reassign { topic: name, .. }
                | Fault::LogStall { log: name, .. },
            ) => !name.starts_with(prefix),
            _ => true,
        };
        self.faults.retain(stays);
        self.mirror.take_if(|mirror| {
            mirror.faults.retain(stays);
            mirror.topics.retain(|topic| !topic.plan.name.starts_with(prefix));
            mirror.topics.is_empty()
        });
    }
}

/// Gives the world a mirror.
pub(super) fn draw(rng: &Stream, tape: &mut Tape, has_faults: bool) {
    tape.world.configure("mirror.sync.interval.ms", rng.range(500..1_500));
    tape.world.configure("mirror.config.dir", CONFIG_DIR);
    let count = if rng.chance(REPLICATED) { 3 } else { 1 };
    let chaos = tape.world.phases.chaos();
    let mut topics: Vec<_> =
        ["plain", "keyed", "txn"].map(|kind| topic(rng, tape, kind)).into_iter().collect();
    if rng.chance(0.6) {
        topics.remove(rng.below(3) as usize);
    }
    // A copy gets the replicas of its source, and a third one would keep a grown cluster from shrinking to two brokers again.
    let is_small =
        tape.world.brokers.iter().any(|broker| broker.config.contains_key("default.replication.factor"));
    let replicas_max = if is_small { 2 } else { 3 };
    let mut mirror = Mirror {
        source: hosts(rng, tape, count),
        replication_factor: (count as i16).min(replicas_max),
        faults: vec![],
        // A late mirror finds its source trimmed and cleaned.
        create_ms: rng.range(1_000..if rng.chance(0.3) { chaos.end * 2 / 3 } else { chaos.start }),
        has_login: rng.chance(0.4),
        rate: rng.chance(0.2).then(|| rng.range(10_000..40_000)),
        topics,
        acts: MirrorScenarios::default(),
        dialect: Dialect::Norn,
    };
    let diverges = has_faults && count > 1 && rng.chance(DIVERGING);
    let divergence = diverges.then(|| prepare_divergence(rng, &mut mirror, chaos.start));

    let mut source = mirror.source_tape(tape);
    source.hasten_turnover();
    if has_faults {
        // A divergence takes the time of the sequences, and needs the other two nodes.
        match divergence {
            Some(election) => source.faults.push(election),
            None if rng.chance(FALLS_SILENT) => sequence::add_step(rng, &mut source, FaultKind::PowerLoss),
            None => sequence::draw(rng, &mut source, Weather::Showers),
        }
        for _ in 0..rng.range(0..3) {
            let kind = *rng.pick(&OWN_KINDS);
            sequence::add_step(rng, &mut source, kind);
        }
    }
    // The checks tolerate a lagging mirror if the source has corrupt records, so few sources have any.
    if rng.chance(0.8) {
        source.faults.retain(|timed| timed.fault.kind() != BitFlip);
    }
    // A reassignment may give an original that third replica too.
    if is_small && tape.world.is_changing() {
        source.faults.retain(|timed| timed.fault.kind() != Reassign);
    }
    source.fit_unclean_elections(rng);
    // With the default of three nodes no leader commits alone, so an unclean election would lose nothing.
    if source.faults.iter().any(|timed| timed.fault.kind() == UncleanElection) {
        source.world.configure("min.insync.replicas", 1);
    }
    source.fit_timeouts(false);
    mirror.source = source.world.brokers;
    mirror.faults = source.faults;
    mirror.replication_factor = source.clients.replication_factor;
    tape.mirror = Some(mirror);
}

/// Returns an unclean election that loses copied records. Its topic is copied from the start of the faults at `start_ms` to their end.
fn prepare_divergence(rng: &Stream, mirror: &mut Mirror, start_ms: u64) -> Timed {
    mirror.create_ms = mirror.create_ms.min(start_ms);
    // Both halves of the election must outlast a session.
    for host in &mut mirror.source {
        host.config
            .extend(settings(&[("broker.session.timeout.ms", "1500"), ("replica.lag.time.max.ms", "1000")]));
    }

    let keeps_records = rng.chance(KEEPS_RECORDS);
    let mut candidates: Vec<_> =
        mirror.topics.iter_mut().filter(|topic| !keeps_records || !topic.plan.is_compacted()).collect();
    let index = rng.below(candidates.len() as u64) as usize;
    let topic = candidates.swap_remove(index);
    if keeps_records {
        topic.plan.configs.remove("retention.bytes");
        topic.local_configs.clear();
    }
    topic.create_ms = 0;
    topic.promote_ms = None;
    let election = Fault::UncleanElection {
        topic: topic.plan.name.clone(),
        partition: rng.below(topic.plan.partitions as u64) as i32,
        lag_ms: rng.range(4_000..5_500),
        down_ms: rng.range(4_000..5_500),
    };
    Timed::new(rng.below(1_500), election)
}

fn draw_dialect(rng: &Stream, mirror: &mut Mirror) {
    // Old versions know no share groups. They also fetch by name, and so cannot tell a topic from its successor.
    let needs_new =
        mirror.acts.has_share_group || mirror.faults.iter().any(|timed| timed.fault.kind() == Recreate);
    let oldest = if needs_new { Dialect::Kafka } else { Dialect::OldKafka };
    mirror.dialect = *rng.pick(&[Dialect::Norn, Dialect::Kafka, oldest]);
    if mirror.dialect != Dialect::Norn {
        // All relayed connections come from one address.
        for host in &mut mirror.source {
            host.config.remove("max.connections.per.ip");
        }
    }
}

/// Generates the additional events and the source's dialect, if the world has a mirror.
pub(super) fn draw_scenarios(rng: &Stream, tape: &mut Tape) {
    let Some(mirror) = &mut tape.mirror else { return };
    let end_ms = tape.world.phases.chaos().end;
    mirror.acts = MirrorScenarios {
        has_taken_name: rng.chance(0.35),
        has_excluded_topic: rng.chance(0.25),
        retire_ms: rng.chance(0.3).then(|| rng.range(end_ms / 3..end_ms * 2 / 3)),
        // In any other world the topic of the states would have 50 partitions.
        has_share_group: !tape.clients.share_groups().is_empty(),
    };
    draw_dialect(rng, mirror);
    if mirror.acts.has_share_group {
        for host in &mut mirror.source {
            host.config.extend(settings(&[("share.coordinator.state.topic.num.partitions", "1")]));
        }
    }
}

fn settings(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn topic(rng: &Stream, tape: &Tape, kind: &str) -> MirroredTopic {
    let mut configs = settings(&[("internal.segment.bytes", &rng.range(1_200..3_000).to_string())]);
    let mut local_configs = BTreeMap::new();
    let chaos = tape.world.phases.chaos();
    if kind == "keyed" {
        configs.extend(settings(&[
            ("cleanup.policy", *rng.pick(&["compact", "compact,delete"])),
            ("min.cleanable.dirty.ratio", "0"),
            ("delete.retention.ms", *rng.pick(&["500", "3000", "86400000"])),
        ]));
    } else if tape.world.store.is_some() {
        local_configs = super::tiering::topic_settings(rng);
    }
    if rng.chance(0.25) {
        configs.insert("retention.bytes".to_owned(), "4000".to_owned());
    }

    let name = format!("{PREFIX}{kind}");
    let partitions = rng.range(1..3) as i32;
    MirroredTopic {
        plan: TopicPlan { name, partitions, auto: false, sync: true, trim: TrimPlan::Records, configs },
        create_ms: if rng.chance(0.25) { rng.below(chaos.end / 2) } else { 0 },
        has_transactions: kind == "txn" || (kind == "keyed" && rng.chance(0.4)),
        think_ms: chaos.end / rng.range(40..80),
        local_configs,
        promote_ms: rng.chance(0.45).then(|| rng.range(chaos.end / 3..chaos.end - 2_000)),
        is_forced: rng.chance(0.35),
        is_copied_again: rng.chance(0.5),
    }
}

/// The source's settings are drawn like any cluster's, so its defaults differ from those of its mirror.
fn hosts(rng: &Stream, tape: &Tape, count: usize) -> Vec<BrokerNode> {
    let mut common = if count > 1 { config::draw_member(rng, 0, count) } else { config::draw(rng, 0) };
    common.retain(|name, _| {
        !["flush.mode", "advertised.listeners", "num.replica.fetchers", "broker.heartbeat.interval.ms"]
            .contains(&name.as_str())
    });
    common.entry("controller.quorum.voters".to_owned()).and_modify(|voters| *voters = at_source(voters));
    let users = format!(
        "org.apache.kafka.common.security.plain.PlainLoginModule required user_mirror=\"{PASSWORD}\";"
    );
    common.extend(settings(&[
        ("auto.create.topics.enable", "false"),
        ("log.cleaner.backoff.ms", "1500"),
        ("offsets.topic.num.partitions", "2"),
        ("transaction.state.log.num.partitions", "1"),
        ("transaction.max.timeout.ms", &TIMEOUT_MS_MAX.to_string()),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("listener.name.sasl_plaintext.plain.sasl.jaas.config", &users),
        ("connections.max.reauth.ms", *rng.pick(&["0", "8000"])),
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:ANONYMOUS;User:mirror"),
    ]));

    let host = |index: usize| {
        let ip = source_ip(index);
        let mut config = common.clone();
        let for_peers = if count > 1 { format!(",CONTROLLER://{ip}:5001") } else { String::new() };
        let listeners = format!("PLAINTEXT://{ip}:9092,SASL_PLAINTEXT://{ip}:{LOGIN_PORT}{for_peers}");
        config.extend(settings(&[
            ("node.id", &(index + 1).to_string()),
            ("listeners", &listeners),
            (
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
            ),
        ]));
        BrokerNode { config, ..rng.pick(&tape.world.brokers).clone() }
    };
    (0..count).map(host).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_eighth_of_the_seeds_have_a_mirror_and_each_kind_is_injected_some_source() {
        let tapes: Vec<_> = (0..9_000).map(Tape::draw).filter(|tape| tape.mirror.is_some()).collect();
        assert!((950..1_300).contains(&tapes.len()), "{}", tapes.len());
        for tape in &tapes {
            assert_eq!(tape.contradictions(), [""; 0], "seed {}", tape.seed);
        }
        let faults = tapes.iter().flat_map(|tape| &tape.mirror).flat_map(|mirror| &mirror.faults);
        assert_eq!(
            faults.map(|timed| timed.fault.kind()).collect::<BTreeSet<_>>(),
            SOURCE_KINDS.iter().copied().collect::<BTreeSet<_>>()
        );
    }

    #[test]
    fn many_sources_can_lose_committed_records() {
        let mirrors = (0..).filter_map(|seed| Tape::draw(seed).mirror).take(200);
        let diverging = mirrors.filter(|mirror| {
            let commits_alone =
                mirror.source[0].config.get("min.insync.replicas").is_some_and(|count| count == "1");
            commits_alone && mirror.faults.iter().any(|timed| timed.fault.kind() == UncleanElection)
        });
        assert!(diverging.count() >= 20);
    }

    #[test]
    fn a_tape_that_names_no_scenarios_has_none() {
        let drawn =
            (0..).filter_map(|seed| Tape::draw(seed).mirror).find(|mirror| mirror.acts.has_taken_name);
        let mut json = serde_json::to_value(drawn.unwrap()).unwrap();
        json.as_object_mut().unwrap().remove("acts");
        assert_eq!(serde_json::from_value::<Mirror>(json).unwrap().acts, MirrorScenarios::default());
    }

    #[test]
    fn a_fault_that_the_source_cannot_have_is_rejected() {
        let mut tape = (0..).map(Tape::draw).find(|tape| tape.mirror.is_some()).unwrap();
        tape.mirror.as_mut().unwrap().faults =
            vec![Timed::new(0, Fault::Restart { broker: 3 }), Timed::new(0, Fault::Upgrade)];
        assert_eq!(
            tape.contradictions(),
            [
                "mirror: faults[0]: there is no broker 3",
                "mirror: upgrade cannot be injected into a mirror's source"
            ]
        );
        tape.remove_mirrored(PREFIX);
        assert!(tape.mirror.is_none() && tape.contradictions().is_empty());
    }
}
