//! Worlds with tiered storage: their store, their settings, and the topics that are tiered from the start or later.

use std::collections::BTreeMap;

use norn_clients::workload::{Role, TopicPlan, TrimPlan, share_plan};
use norn_core::metadata::TIERED_SETTING;
use norn_env::sim::Stream;
use serde::{Deserialize, Serialize};
use strum::VariantArray;

use super::schedule::QUIET_MS;
use super::{Tape, Timed, World};
use crate::faults::operator::TierMode;
use crate::faults::{self, Fault, FaultKind, store};

/// The setting that names the store, and its value in all worlds.
pub const STORE_URL: (&str, &str) = ("remote.log.storage.url", "s3://sim");
/// The setting that delays deletions, and the most that a world draws. A tape without it has the default of a day.
pub const DELETE_DELAY: &str = "remote.log.delete.delay.ms";
pub const DELETE_DELAY_MS_MAX: u64 = 5_000;

/// The topic of these worlds whose oldest records are always deleted in some way.
const TRIMMED_TOPIC: &str = "r0";
/// The probability that another topic is tiered.
const TIERED: f64 = 0.75;
/// The probability that a topic becomes tiered only during the faults.
const LATER: f64 = 0.15;
/// The further probability for a topic that DeleteRecords trims.
const TRIMMED_LATER: f64 = 0.4;
/// The probability that the operator switches the tiering of the trimmed topic off, if DeleteRecords trims it from the start.
const SWITCHED_OFF: f64 = 0.6;
/// The most partitions of a tiered topic.
/// Each tiered partition has its own commits, so larger topics would make a seed expensive.
const PARTITIONS_MAX: i32 = 4;
/// How long after a fault a put may still arrive.
const LATE_PUTS_MS: u64 = 6_000;
/// About how long the operator takes to see that a switch has taken effect.
const CONFIRMED_MS: u64 = 200;
/// The probability that a world ends with a disaster recovery scenario.
const SCENARIO: f64 = 0.5;
/// The faults of the whole store, each with the probability that a world has it.
const MISHAPS: [(FaultKind, f64); 3] =
    [(FaultKind::StoreFull, 0.22), (FaultKind::StoreFalseMiss, 0.22), (FaultKind::ObjectCorruption, 1.0)];
/// The probability that a cluster is cloned, beside the copies that its sequences draw.
const CLONED: f64 = 0.15;

/// The object store of a world.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Store {
    /// The longest time of a request without faults.
    pub latency_ms: u64,
    /// Whether a new cluster restores the topics after the faults.
    pub has_drill: bool,
    /// Whether the store hangs during the final failovers and the shutdown.
    pub ends_dead: bool,
    /// The scenario that additional clusters run after the shutdown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub act: Option<StoreScenario>,
}

/// A scenario with an operator error or a store failure, and the recovery from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, VariantArray)]
#[serde(rename_all = "kebab-case")]
pub enum StoreScenario {
    /// A snapshot of a running cluster starts beside it.
    LiveClone,
    /// An earlier backup starts beside its cluster.
    BackupBeside,
    /// An earlier backup replaces its cluster, which later starts again.
    BackupInstead,
    /// A new cluster takes the topic over, and the old one starts again.
    TakeOver,
    /// The topic is deleted and restored, and then deleted and purged.
    Undelete,
    /// The store returns to an earlier state, while the disk has the later records.
    Rollback,
    /// The store's directory is unmounted for some time.
    Unmount,
    /// A lifecycle rule removes the marker and the owner epoch.
    Expiry,
}

impl Tape {
    /// Whether the topic is created as a tiered one, or the operator tries to make it one.
    pub(super) fn tiers(&self, topic: &str) -> bool {
        let is_switched =
            |timed: &Timed| matches!(&timed.fault, Fault::SwitchTier { topic: its, .. } if its == topic);
        self.clients.is_tiered(topic) || self.faults.iter().any(is_switched)
    }

    /// Disables tiered storage, so that all records stay on the disks.
    pub fn remove_tiering(&mut self) {
        self.world.store = None;
        self.liveness.take_if(|phase| phase.fault.is_of_store());
        for topic in self.mirror.iter_mut().flat_map(|mirror| &mut mirror.topics) {
            topic.local_configs.clear();
        }
        self.faults.retain(|timed| !timed.fault.needs_store());
        let keep_others = |settings: &mut BTreeMap<String, String>| {
            settings.retain(|name, _| {
                !["remote.", "local.retention", ".tiered."].iter().any(|part| name.contains(part))
            })
        };
        for settings in self.settings_mut() {
            keep_others(settings);
        }
        if let Some(plan) = &mut self.clients.transactions {
            keep_others(&mut plan.configs);
        }
    }
}

/// Gives the world a store and tiered topics. Its other clients pause longer, so that the seed costs little more.
pub(super) fn draw(rng: &Stream, tape: &mut Tape, has_operator: bool) {
    // Choices with a stream of their own leave the rest of the seed's tape as it is.
    let own_rng = Stream::detached(tape.seed, "tape/store");
    tape.world.store = Some(Store {
        latency_ms: *rng.pick(&[3, 15, 50]),
        has_drill: rng.chance(0.3),
        ends_dead: rng.chance(0.3),
        act: own_rng.chance(SCENARIO).then(|| *own_rng.pick(StoreScenario::VARIANTS)),
    });
    let delay_ms = if own_rng.chance(0.5) { 0 } else { own_rng.range(2_000..DELETE_DELAY_MS_MAX) };
    tape.world.configure(DELETE_DELAY, delay_ms);
    configure_brokers(rng, &mut tape.world);
    for client in &mut tape.clients.clients {
        client.think_ms += client.think_ms / 3;
    }
    tape.clients.topics.push(trimmed_topic(rng, tape.clients.default_sync));

    let mut tiered = vec![];
    let mut later = vec![];
    let draw_is_later = || has_operator && rng.chance(LATER);
    for (index, topic) in tape.clients.topics.iter_mut().enumerate() {
        let is_suited = !topic.auto && !topic.is_compacted() && topic.partitions <= PARTITIONS_MAX;
        if topic.name == TRIMMED_TOPIC || (is_suited && rng.chance(TIERED)) {
            topic.configs.insert("internal.segment.bytes".to_owned(), rng.range(6_000..24_000).to_string());
            // The operator may create that topic again, which only the checks of its share groups follow.
            if topic.name != share_plan::TOPIC {
                tiered.push(index);
            }
            let is_trimmed = has_operator && topic.trim == TrimPlan::Records;
            if draw_is_later() || (is_trimmed && own_rng.chance(TRIMMED_LATER)) {
                later.push(topic.name.clone())
            } else {
                topic.configs.extend(topic_settings(rng))
            }
        }
    }
    let txn_topics = tape.clients.txn_topics();
    if let Some(plan) = &mut tape.clients.transactions {
        plan.configs.entry("internal.segment.bytes".to_owned()).or_insert(rng.range(700..3_000).to_string());
        // The operator ends their compaction, so that objects get gaps.
        if plan.configs.contains_key("cleanup.policy") || draw_is_later() {
            if has_operator {
                later.extend(txn_topics.into_iter().map(|topic| topic.name));
            }
        } else {
            plan.configs.extend(topic_settings(rng));
        }
    }
    add_clients(rng, tape, tiered);
    switch_on(rng, tape, later);
}

/// Adds faults of the whole store, and a clone of the running cluster, if the world has a store.
pub(super) fn draw_mishaps(rng: &Stream, tape: &mut Tape, only_delays: bool) {
    if tape.world.store.is_none() {
        return;
    }
    let mut faults = vec![];
    for (kind, probability) in MISHAPS {
        if rng.chance(probability) {
            faults.push(store::draw(kind, rng, 0, rng.range(1_000..5_000)));
        }
    }
    if !only_delays && tape.world.permits(FaultKind::Copies) && rng.chance(CLONED) {
        faults.push(Fault::Copies {
            broker: 0,
            count: 2,
            is_stopped: false,
            for_ms: rng.range(3_000..5_000),
        });
    }

    for fault in faults {
        tape.faults.push(Timed::new(rng.below(tape.world.phases.chaos_ms - QUIET_MS), fault));
    }
    if !only_delays {
        switch_off(rng, tape);
        trim_before_switches(rng, tape);
    }
    tape.faults.sort_by_key(|timed| timed.at_ms);
}

/// Whether DeleteRecords trims the trimmed topic. Only then do its clients expect to lose any of its records.
fn deletes_records(tape: &Tape) -> bool {
    tape.clients.topics.iter().any(|topic| topic.name == TRIMMED_TOPIC && topic.trim == TrimPlan::Records)
}

/// Switches the trimmed topic's tiering off, usually for longer than the deletion delay of its objects.
fn switch_off(rng: &Stream, tape: &mut Tape) {
    if deletes_records(tape) && tape.clients.is_tiered(TRIMMED_TOPIC) && rng.chance(SWITCHED_OFF) {
        let for_ms = DELETE_DELAY_MS_MAX + rng.below(2_000);
        let switch = Fault::SwitchTier { topic: TRIMMED_TOPIC.to_owned(), mode: TierMode::Off, for_ms };
        let chaos_ms = tape.world.phases.chaos_ms;
        tape.faults.push(Timed::new(rng.range(chaos_ms / 6..chaos_ms / 3), switch));
    }
}

/// Makes each switch of the trimmed topic's tiering overlap a DeleteRecords request, which a short stall of the leader's log
/// keeps in progress.
fn trim_before_switches(rng: &Stream, tape: &mut Tape) {
    if !deletes_records(tape) {
        return;
    }

    let switched_on_ms = |timed: &Timed| match &timed.fault {
        Fault::SwitchTier { topic, mode, for_ms } if topic == TRIMMED_TOPIC => {
            let off_ms = if *mode == TierMode::Off { CONFIRMED_MS + for_ms } else { 0 };
            Some(timed.at_ms + off_ms)
        }
        _ => None,
    };
    let switches_ms: Vec<_> = tape.faults.iter().filter_map(switched_on_ms).collect();
    for switch_ms in switches_ms {
        let at_ms = switch_ms.saturating_sub(100);
        let log = format!("{TRIMMED_TOPIC}-0");
        let role = Some(faults::Role::Leader(log.clone()));
        let stall = Fault::LogStall { broker: 0, log, for_ms: rng.range(300..600) };
        let trim = Fault::Trim { topic: TRIMMED_TOPIC.to_owned(), partition: 0, kept: rng.below(3) as i64 };
        tape.faults.extend([Timed { at_ms, role, fault: stall }, Timed::new(at_ms, trim)]);
    }
}

/// Lets the operator tier these topics in the first half of the faults.
fn switch_on(rng: &Stream, tape: &mut Tape, topics: Vec<String>) {
    for topic in topics {
        let at_ms = rng.below(tape.world.phases.chaos_ms / 2);
        tape.faults.push(Timed::new(at_ms, Fault::SwitchTier { topic, mode: TierMode::On, for_ms: 0 }));
    }
    tape.faults.sort_by_key(|timed| timed.at_ms);
}

/// Adds a producer and an administrator of the last topic, and a consumer that goes back in all `tiered` ones.
fn add_clients(rng: &Stream, tape: &mut Tape, tiered: Vec<usize>) {
    let clients = &mut tape.clients;
    let last = clients.topics.len() - 1;
    let first_added = clients.clients.len();
    clients.add_client(
        rng,
        Role::Idempotent { topics: vec![last], window: 2, acks: -1, records_max: 6, padding_max: 300 },
    );

    let max_wait_ms = *rng.pick(&[0, 100, 500]);
    let max_bytes = *rng.pick(&[1, 2_000, 6_000, 1 << 20]);
    let sessions = rng.chance(0.6);
    clients.add_client(
        rng,
        Role::Consumer { topics: tiered, sessions, max_wait_ms, min_bytes: 1, max_bytes, seeks: true },
    );
    if clients.topics[last].trim == TrimPlan::Records {
        clients.add_client(rng, Role::Admin { topics: vec![last] });
    }
    for client in &mut clients.clients[first_added..] {
        client.think_ms = 200;
    }
}

fn trimmed_topic(rng: &Stream, sync: bool) -> TopicPlan {
    let (trim, limit) = match rng.below(4) {
        0 => (TrimPlan::Retention, Some(("retention.ms", rng.range(8_000..24_000)))),
        1 => (TrimPlan::Retention, Some(("retention.bytes", rng.range(15_000..50_000)))),
        _ => (TrimPlan::Records, None),
    };
    let configs = limit.into_iter().map(|(name, value)| (name.to_owned(), value.to_string())).collect();
    TopicPlan { name: TRIMMED_TOPIC.to_owned(), partitions: 1, auto: false, sync, trim, configs }
}

/// The settings of a tiered topic. Its local limits are below the total ones of any world.
pub(super) fn topic_settings(rng: &Stream) -> BTreeMap<String, String> {
    let limits =
        [("local.retention.ms", rng.range(200..3_000)), ("local.retention.bytes", rng.below(2) * 2_000)];
    let own = limits
        .into_iter()
        .filter(|_| rng.chance(0.4))
        .map(|(name, value)| (name.to_owned(), value.to_string()));
    own.chain([(TIERED_SETTING.to_owned(), "true".to_owned())]).collect()
}

/// Names the store, and sets sizes and times with which a short run has many objects, manifests and sweeps.
fn configure_brokers(rng: &Stream, world: &mut World) {
    let chaos_ms = world.phases.chaos_ms;
    let mut numbers = vec![
        ("log.local.retention.bytes", *rng.pick(&[0, 1, 1, 3_000])),
        ("remote.log.storage.timeout.ms", rng.range(1_000..3_000)),
        ("remote.log.copy.interval.ms", rng.range(600..3_000)),
        ("remote.log.manager.task.interval.ms", rng.range(600..1_500) + chaos_ms / 100),
        ("remote.log.cache.bytes", *rng.pick(&[32 << 10, 32 << 10, 32 << 10, 48 << 10, 128 << 10, 16 << 20])),
        ("remote.log.copy.buffer.bytes", *rng.pick(&[16 << 10, 1 << 20])),
        ("internal.remote.log.object.bytes", 1 << rng.range(11..16)),
        ("internal.remote.log.chunk.bytes", 1 << rng.range(8..13)),
        ("internal.remote.log.sweep.interval.ms", rng.range(4_000..10_000)),
        // Like the default, this grace period outlasts each fault after which a former leader may still upload an object.
        ("internal.remote.log.deletion.grace.ms", chaos_ms / 2 + LATE_PUTS_MS),
    ];
    let rates =
        ["remote.log.manager.copy.max.bytes.per.second", "remote.log.manager.fetch.max.bytes.per.second"];
    numbers.extend(rates.into_iter().filter(|_| rng.chance(0.15)).map(|name| (name, 1 << 20)));
    for (name, value) in numbers {
        world.configure(name, value);
    }

    world.configure(STORE_URL.0, STORE_URL.1);
    world.configure("follower.fetch.last.tiered.offset.enable", rng.chance(0.5));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tape_needs_its_store_until_tiering_is_removed() {
        let tiered: Vec<_> = (1..200).map(Tape::draw).filter(|tape| tape.world.store.is_some()).collect();
        assert!((25..55).contains(&tiered.len()), "{}", tiered.len());
        for mut tape in tiered {
            tape.world.store = None;
            assert_ne!(tape.contradictions(), [""; 0], "seed {}", tape.seed);
            tape.remove_tiering();
            assert_eq!(tape.contradictions(), [""; 0], "seed {}", tape.seed);
        }
    }
}
