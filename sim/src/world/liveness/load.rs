//! The topics and clients of the liveness phase, and the conditions under which each client can go on.

use norn_clients::check::TopicPartition;
use norn_clients::workload::liveness::{Client, Settings, Work, assigned_topic};
use norn_core::metadata::{Image, TIERED_SETTING};
use norn_core::share_state::SHARE_STATE_TOPIC;
use norn_core::txn::TRANSACTION_STATE_TOPIC;
use norn_env::sim::Stream;
use norn_protocol::types::PartitionIndex;

use super::victims::Victims;
use super::{Phase, onset};
use crate::tape::LastingFault;
use crate::world::{BrokerHost, FaultLog};

const OFFSETS_TOPIC: &str = "__consumer_offsets";
const TRIMMED: &str = "liveness-trimmed";
const EXPIRING: &str = "liveness-expiring";
const TIERED: &str = "liveness-tiered";
const REPLICAS_MAX: usize = 3;
/// One batch fills a segment, so that the few batches of the phase cause rolls, deletions and cleaning.
const SEGMENT_BYTES: &str = "300";
/// The most partitions of an internal topic that a finding describes.
const DESCRIBED_MAX: usize = 5;
/// The share of the clients that have the defaults of Java and librdkafka.
const PATIENT: f64 = 0.5;

/// What runs during a lasting fault.
pub struct Load {
    /// The clients that create the topics of the others.
    pub creators: Vec<Client>,
    pub busy: Vec<Client>,
    /// The clients that send nothing before the fault.
    pub idle: Vec<Client>,
}

impl Load {
    pub fn plan(phase: &Phase<'_>) -> Self {
        let image = phase.fault_log.newest.image();
        let replicas = replicas(&phase.victims);
        let replication_factor = replicas[0].len();
        let mut creators = vec![];
        let mut works = vec![];
        let mut add = |name: &'static str, own: &[(&'static str, &str)], work: fn(TopicPartition) -> Work| {
            let min_isr = (replication_factor - 1).max(1).to_string();
            let mut common =
                vec![("internal.segment.bytes", SEGMENT_BYTES), ("min.insync.replicas", min_isr.as_str())];
            // Under `async`, replicas compare only their writes, and so miss the slow syncs of each roll.
            if matches!(phase.spec.fault, LastingFault::DiskSlow { .. }) {
                common.push(("flush.mode", "sync"));
            }
            common.extend(own);
            creators.push(phase.creator(assigned_topic(name, &replicas, &common)));
            works.extend((0..replicas.len()).map(|index| work(partition(name, index as i32))));
        };

        add(TRIMMED, &[], Work::Deletions);
        let expiring = [
            ("cleanup.policy", "compact,delete"),
            ("retention.bytes", "200"),
            ("min.cleanable.dirty.ratio", "0"),
        ];
        add(EXPIRING, &expiring, Work::Records);
        if has_working_store(phase) && image.topics().any(|topic| topic.is_tiered()) {
            let work = if phase.spec.fault.is_of_store() { Work::Records } else { Work::RemoteReads };
            add(TIERED, &[(TIERED_SETTING, "true"), ("local.retention.bytes", "1")], work);
        }

        works.extend(old_partitions(phase, &image));
        works.extend(coordinated_works(phase, &image));
        // A new partition must have a healthy replica, wherever the controller places it.
        if replication_factor > phase.victims.lost_brokers().len() {
            works.push(Work::Topics { replication_factor: replication_factor as i16 });
        }

        let rng = Stream::detached(phase.spec.choice, "patience");
        let client = |work: Work| {
            let settings = if may_be_patient(phase.spec.fault, &work) && rng.chance(PATIENT) {
                Settings::PATIENT
            } else {
                Settings::impatient(phase.timeouts.request_of(&work))
            };
            Client::new(work, settings)
        };
        // New topics cost the most CPU time, so they wait unless the onset needs them.
        let is_busy = |client: &Client| match client.work {
            Work::IdleRecords(_) => false,
            Work::Topics { .. } => onset::needs_new_topics(phase.spec.onset),
            _ => true,
        };
        let (busy, idle) = works.into_iter().map(client).partition(is_busy);
        Self { creators, busy, idle }
    }
}

/// Whether each request of the work gets a response by the fault's deadline, however long the client would wait.
fn may_be_patient(fault: LastingFault, work: &Work) -> bool {
    // As in Kafka, a broker keeps a change of the metadata until its timeout while it reaches no controller.
    let may_lack_controller =
        matches!(fault, LastingFault::Isolation { .. }) && matches!(work, Work::Topics { .. });
    !fault.silences_nodes() && !may_lack_controller
}

/// A partition that the first faulty broker led before the fault.
pub fn first_partition() -> TopicPartition {
    partition(TRIMMED, 0)
}

fn partition(topic: &str, index: i32) -> TopicPartition {
    TopicPartition::new(&topic.into(), index)
}

/// The replicas of the two partitions of each new topic. A faulty broker leads the first, and follows in the second.
fn replicas(victims: &Victims) -> Vec<Vec<i32>> {
    let ids = |hosts: &[BrokerHost]| -> Vec<i32> {
        hosts.iter().filter(|host| host.is_broker()).map(|host| host.node().0).collect()
    };
    let faulty = ids(&victims.faulty);
    let healthy = ids(&victims.healthy);

    let led = faulty.first().into_iter().chain(&healthy).take(REPLICAS_MAX);
    let others = healthy.iter().rev().take(REPLICAS_MAX - faulty.len().min(1));
    vec![led.copied().collect(), others.chain(faulty.last()).copied().collect()]
}

fn has_working_store(phase: &Phase<'_>) -> bool {
    phase.tape.world.store.as_ref().is_some_and(|store| !store.ends_dead)
}

/// Whether a fault may have left the partition with records that no replica can repair.
fn is_corrupt(log: &FaultLog, topic: &str, index: PartitionIndex) -> bool {
    log.is_corrupt(topic, Some(index.0))
}

/// The clients of up to two partitions that have been through the faults of the tape. The idle one has a faulty leader.
fn old_partitions(phase: &Phase<'_>, image: &Image) -> Vec<Work> {
    let plan = &phase.tape.clients;
    let txn_topics = plan.txn_topics();
    let planned = plan.topics.iter().chain(&txn_topics).chain(phase.tape.mirrored_topics());
    let reaches_store = has_working_store(phase) && !phase.spec.fault.is_of_store();
    let lost = phase.victims.lost_brokers();
    let mut writable = vec![];
    let mut led_by_faulty = vec![];
    for topic in planned.filter_map(|planned| image.topic_by_name(&planned.name)) {
        // A new leader may need the store for the producers of tiered records.
        if topic.mirrored().is_some() || (topic.uses_store() && !reaches_store) {
            continue;
        }
        for (index, state) in topic.partitions() {
            if phase.victims.spares(image, topic, state) && !is_corrupt(&phase.fault_log, &topic.name, index)
            {
                writable.push(partition(&topic.name, index.0));
                if state.leader.is_some_and(|leader| lost.contains(&leader)) {
                    led_by_faulty.push(partition(&topic.name, index.0));
                }
            }
        }
    }

    let rng = Stream::detached(phase.spec.choice, "partitions");
    let mut works = vec![];
    if !led_by_faulty.is_empty() {
        let idle = rng.pick(&led_by_faulty);
        writable.retain(|other| other != idle);
        works.push(Work::IdleRecords(idle.clone()));
    }
    if !writable.is_empty() {
        works.push(Work::Records(rng.pick(&writable).clone()));
    }
    works
}

/// The clients of the coordinators that the world has. The first client of another one would create 50 partitions.
fn coordinated_works(phase: &Phase<'_>, image: &Image) -> Vec<Work> {
    let all = [
        (Work::Group(partition(EXPIRING, 0)), "offsets.topic.num.partitions"),
        (Work::ConsumerGroup(partition(EXPIRING, 0)), "offsets.topic.num.partitions"),
        (Work::Transactions(partition(EXPIRING, 0)), "transaction.state.log.num.partitions"),
        (Work::ShareGroup(partition(EXPIRING, 0)), "share.coordinator.state.topic.num.partitions"),
    ];
    let is_intact = |name: &&str| {
        let Some(topic) = image.topic_by_name(name) else { return true };
        topic.partitions().all(|(index, _)| !is_corrupt(&phase.fault_log, name, index))
    };

    let mut works = vec![];
    for (work, setting) in all {
        let is_set_up = phase.victims.first().setting(setting).is_some();
        if is_set_up && internal_topics(&work).iter().all(is_intact) {
            works.push(work);
        }
    }
    works
}

fn internal_topics(work: &Work) -> &'static [&'static str] {
    match work {
        Work::Group(_) | Work::ConsumerGroup(_) => &[OFFSETS_TOPIC],
        Work::Transactions(_) => &[TRANSACTION_STATE_TOPIC],
        Work::ShareGroup(_) => &[OFFSETS_TOPIC, SHARE_STATE_TOPIC],
        _ => &[],
    }
}

/// Whether each partition that the work may need can do without the faulty nodes.
pub fn can_go_on(work: &Work, victims: &Victims, image: &Image) -> bool {
    let is_exempt = |name: &str, index: Option<i32>| {
        let Some(topic) = image.topic_by_name(name) else { return false };
        let mut needed = topic.partitions().filter(|(own, _)| index.is_none_or(|index| own.0 == index));
        needed.all(|(_, state)| victims.spares(image, topic, state))
    };
    let has_partition = work.partition().is_none_or(|tp| is_exempt(&tp.topic, Some(tp.partition)));
    has_partition && internal_topics(work).iter().all(|name| is_exempt(name, None))
}

/// The leaders and ISRs of the partitions that the work may need.
pub fn describe_partitions(work: &Work, image: &Image) -> Vec<String> {
    let mut lines = vec![];
    for topic in image.topics() {
        let name: &str = &topic.name;
        for (index, state) in topic.partitions().take(DESCRIBED_MAX) {
            let is_needed = match work.partition() {
                Some(tp) => *tp == partition(name, index.0) || internal_topics(work).contains(&name),
                None => name.starts_with("liveness-new"),
            };
            if is_needed {
                let leader = state.leader.map_or(-1, |node| node.0);
                let isr: Vec<_> = state.isr.iter().map(|node| node.0).collect();
                lines.push(format!("{name}-{index} has the leader {leader} and the ISR {isr:?}"));
            }
        }
    }
    lines
}
