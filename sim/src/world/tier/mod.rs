//! The object store of a world: what the checkers must know of it, and its final checks. `invariants/tier` has the others.
//!
//! `corruption` and `clones` implement faults, and `waits` finds the delays other than reads that store faults explain. `tidy`,
//! `upkeep`, `drill` and `scenarios` are the final checks.
//!
//! # Not covered
//!
//! - All brokers share one simulated store. It always supports conditional puts, never loses the only copy of
//!   a record, and never returns a stale listing.
//! - Any power loss or permitted unclean election disables the checks of forks, markers and producers in the
//!   store.
//! - Drills and scenarios run without other faults, and the clusters of a scenario have one broker.
//! - No restore fails after its take-over, is repeated, or revives overlapping objects. No lost manifest
//!   returns during its rebuild.
//! - Readers hardly ever miss an object that the newest manifest lists, or ask for offsets below that
//!   manifest's start.
//! - Nothing notices stale broker defaults in a manifest, a needless listing, or a snapshot of offsets that
//!   does not wait for high watermarks.
//! - Nothing aims at the purge of a partition that is no longer tiered, and has objects with higher sequence
//!   numbers than its leader's.
//! - The cache may exceed its limit by half, and nothing requires that it reads ahead.
//! - No drill restores group offsets. Their snapshots are not checked for share groups, or once a coordinator
//!   has no offsets left.
//! - Objects with mirrored or compacted records are checked only through what consumers read.

mod clones;
mod corruption;
mod drill;
mod leftovers;
mod offsets;
pub mod scenarios;
mod site;
mod tidy;
pub mod times;
mod upkeep;
pub mod waits;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use norn_broker::Monitor;
use norn_clients::check::{Event, History, LocalStart, StoreFacts, TopicPartition};
use norn_core::group::Coordinator;
use norn_core::health::Subject;
use norn_core::metadata::{Image, Topic};
use norn_core::tier::{Manifest, ObjectId, Prefix};
use norn_env::clock;
use norn_env::sim::objects::{Change, ObjectFaults, RequestedChange};
use norn_env::sim::{ObjectsCtl, node};
use norn_env::sync::Mutex;
use norn_node::observation::{
    CoordinatorQueried, DerivedObservation, Observation, ProducersAwaited, ReplicaObservation,
};
use norn_protocol::types::{PartitionId, PartitionIndex, TopicId};
use uuid::Uuid;

use self::clones::Clones;
use self::corruption::StoreCorruptions;
use self::offsets::GroupOffsets;
use super::replicas::{AGREED_WITHIN, lasting};
use super::{BrokerHost, current_host};
use crate::faults::Fault;
use crate::faults::store::ObjectHarm;
use crate::report::Finding;
use crate::tape::{STORE_URL, Tape};
use crate::world::FaultLog;

/// How long a broker repeats the error of a failed load before it asks the store again.
const RETRIES_WITHIN: Duration = Duration::from_millis(1_250);
/// The longest pause between two attempts of one request.
const ATTEMPT_PAUSE_MAX: Duration = Duration::from_millis(200);
/// The topic of a foreign object in the cluster's folder.
const UNKNOWN_TOPIC: TopicId = TopicId(Uuid::from_u128(7));

/// The observations of tiered partitions. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct TierLog(Arc<Mutex<Observed>>);

#[derive(Debug, Default)]
struct Observed {
    image: Arc<Image>,
    /// The local log start offset of each replica, by the index of its broker.
    starts: BTreeMap<(usize, TopicId, i32), i64>,
    /// The local log start offsets of tiered partitions over time.
    history: Vec<LocalStart>,
    /// Unrelated objects in the cluster's folder, which the cluster must not touch.
    foreign: Vec<String>,
    /// The topics whose objects were pending deletion while the cluster's store was read-only. A takeover forgets those
    /// deletions.
    forgotten: BTreeSet<TopicId>,
    /// The replicas that lack the producers of their tiered records, by the keys of their nodes.
    without_producers: BTreeSet<(u64, PartitionId)>,
    corruption: StoreCorruptions,
    clones: Clones,
    offsets: GroupOffsets,
    changed_objects: u64,
}

impl TierLog {
    fn with<T>(&self, f: impl FnOnce(&mut Observed) -> T) -> T {
        f(&mut self.0.lock())
    }

    /// Whether a replica of the topic may have deleted records because the store had them.
    pub fn has_offloaded(&self, topic: &str) -> bool {
        self.with(|observed| observed.history.iter().any(|start| start.topic == topic))
    }

    /// Sets the corruption for the next suitable upload, with the number that selects its byte.
    pub fn set_pending_harm(&self, harm: Option<(ObjectHarm, u64)>) {
        self.with(|observed| observed.corruption.pending = harm);
    }

    /// The puts and deletions so far, without those that keep the store owned.
    pub fn changed_objects(&self) -> u64 {
        self.with(|observed| observed.changed_objects)
    }

    pub fn corrupt_count(&self) -> usize {
        self.with(|observed| observed.corruption.originals.len())
    }

    /// The bytes that were put under this name, if a fault has corrupted them.
    pub fn before_corruption(&self, name: &str) -> Option<Bytes> {
        self.with(|observed| observed.corruption.originals.get(name).cloned())
    }

    /// Lets the clone on this node write to the store, until it could rightly become the owner.
    pub fn admit_clone(&self, node: u64) {
        self.with(|observed| observed.clones.admit(node, &observed.image));
    }

    fn lacks_producers(&self, node: u64, partition: PartitionId) -> bool {
        self.with(|observed| observed.without_producers.contains(&(node, partition)))
    }

    fn set_lacks_producers(&self, partition: PartitionId, lacks: bool) {
        let replica = (node::current(), partition);
        let mut observed = self.0.lock();
        if lacks {
            observed.without_producers.insert(replica);
        } else {
            observed.without_producers.remove(&replica);
        }
    }

    fn observe_other(&self, value: &dyn Any) {
        if let Some(Change { name, .. }) = value.downcast_ref() {
            self.with(|observed| observed.corruption.inject(name, &observed.image));
            self.with(|observed| observed.changed_objects += u64::from(!name.contains("/store-")));
        } else if let Some(RequestedChange { name, content: Some(_), .. }) = value.downcast_ref() {
            self.with(|observed| observed.clones.note_put(name));
        } else if let Some(ProducersAwaited { log, is_awaited, .. }) = value.downcast_ref() {
            self.set_lacks_producers(log.partition_id(), *is_awaited);
        } else if let Some(CoordinatorQueried { partition, .. }) = value.downcast_ref() {
            self.with(|observed| observed.offsets.queried = Some(*partition));
        } else if let Some(coordinator) = value.downcast_ref::<Coordinator>() {
            self.with(|observed| observed.offsets.observe(coordinator, &observed.image));
        }
    }
}

pub fn store() -> ObjectsCtl {
    ObjectsCtl::of(STORE_URL.1)
}

pub fn prefix(image: &Image, topic: &Topic, index: PartitionIndex) -> Prefix {
    Prefix { cluster: image.cluster_id().unwrap_or_default().into(), topic_id: topic.id, partition: index.0 }
}

pub fn manifest(name: &str) -> Result<Manifest, String> {
    let bytes = store().get(name).ok_or_else(|| format!("the store lacks {name}"))?;
    Manifest::decode(&bytes).map_err(|error| format!("{name}: {error}"))
}

/// The name of the manifest that a restore would take.
pub fn newest_manifest(prefix: &Prefix) -> Option<String> {
    let mut names = store().names(&prefix.folder());
    names.retain(|name| name.ends_with(".manifest"));
    norn_core::tier::newest_manifest(&names).map(|id| prefix.manifest(id))
}

/// Returns the health issue with which a running broker reports that its object store fails.
fn store_failure(monitor: &Monitor) -> Option<String> {
    let failure = monitor.problems().into_iter().find(|issue| issue.subject == Subject::TierFailure)?;
    Some(failure.text)
}

/// Whether a recovered cluster has become the store's owner between two images, which outdates all tiers once more.
pub(super) fn is_taken_over(before: &Image, image: &Image) -> bool {
    before.tier_store().is_some_and(|store| store.is_superseded)
        && before.tier_owner().epoch != image.tier_owner().epoch
}

/// Sets the store up and watches these brokers, if the world has one.
pub(super) fn watch(tape: &Tape, hosts: Arc<Vec<BrokerHost>>, history: History, log: TierLog) {
    let Some(spec) = &tape.world.store else { return };
    let latency = Duration::from_millis(spec.latency_ms);
    store().set_latency(latency / 10..latency);
    log.with(|observed| observed.corruption = StoreCorruptions::new(tape));
    super::observe(&hosts.clone(), move |value| match value.downcast_ref() {
        // The core of an idle coordinator may follow, and the last query may have been to another kind.
        Some(Observation::Coordinator(..)) => log.with(|observed| observed.offsets.queried = None),
        Some(Observation::Image(image)) => log.with(|observed| observed.follow(image, &history)),
        Some(Observation::Replica(id, ReplicaObservation::LogStart(start))) => log.with(|observed| {
            let Some(broker) = current_host(&hosts).map(|host| host.index) else { return };
            observed.starts.insert((broker, id.topic_id, id.partition), start.0);
            let tier =
                observed.image.topic(id.topic_id).and_then(|topic| topic.tier(PartitionIndex(id.partition)));
            if tier.is_some() && start.0 > 0 {
                let topic = id.topic.to_string();
                let topic_id = id.topic_id.to_string();
                observed.history.push(LocalStart {
                    broker,
                    topic,
                    topic_id,
                    partition: id.partition,
                    start: start.0,
                    at: history.now(),
                });
            }
        }),
        Some(Observation::Derived(id, DerivedObservation::State { .. })) => {
            log.set_lacks_producers(id.partition_id(), false)
        }
        _ => log.observe_other(value),
    });
}

impl Observed {
    fn follow(&mut self, image: &Arc<Image>, history: &History) {
        if image.applied() <= self.image.applied() {
            return;
        }
        let before = std::mem::replace(&mut self.image, image.clone());
        if image.tier_store().is_some_and(|store| store.is_superseded) || is_taken_over(&before, image) {
            let is_kept = |id: &TopicId| image.topic(*id).is_some_and(|topic| topic.is_tiered());
            let used = before.topics().filter(|topic| topic.uses_store()).map(|topic| topic.id);
            self.forgotten.extend(used.chain(before.deleted_tiers()).filter(|id| !is_kept(id)));
        }
        for topic in before.topics().filter(|topic| topic.is_tiered()) {
            // For the checkers, switching off is a request to delete what was tiered.
            let is_off = image.topic(topic.id).is_some_and(|next| !next.is_tiered());
            if !is_off {
                continue;
            }
            for (index, tier) in topic.tiers() {
                let tp = TopicPartition::new(&topic.name.to_string().into(), index.0);
                history.record(Event::DeleteRecordsRequested { tp, before: tier.end.0 });
            }
        }
        let is_new = |topic: &Topic| {
            topic.is_tiered() && before.topic(topic.id).is_none_or(|topic| !topic.is_tiered())
        };
        for topic in image.topics().filter(|topic| is_new(topic)) {
            let own = prefix(image, topic, PartitionIndex(0));
            let unknown = Prefix { topic_id: UNKNOWN_TOPIC, ..own.clone() };
            for name in [format!("{}/notes.txt", own.folder()), unknown.records(ObjectId::default())] {
                store().insert(&name, Bytes::from_static(b"foreign"));
                self.foreign.push(name);
            }
        }
    }
}

/// When faults could delay or fail a read of each broker, by its index.
fn read_faults(log: &FaultLog) -> Vec<(usize, RangeInclusive<Duration>)> {
    let of_reads = |fault: &Fault| fault.kind().is_of_store() && !matches!(fault, Fault::StoreLatePut { .. });
    let faults = log.periods.iter().filter(|period| of_reads(&period.fault)).filter_map(|period| {
        let delay = Duration::from_millis(period.fault.number("delay_ms").unwrap_or_default());
        Some((period.fault.broker()?, *period.span.start()..=*period.span.end() + delay))
    });
    faults.collect()
}

/// Returns the facts about the store for the checkers, for a history that `began` at this virtual time.
pub(super) fn facts(tape: &Tape, log: &FaultLog, began: Duration) -> Option<StoreFacts> {
    let latency_max = Duration::from_millis(tape.world.store.as_ref()?.latency_ms);
    let faults = read_faults(log).into_iter().map(|(broker, span)| {
        // A request's deadline may pass during the attempt that follows the last failed one.
        let end = *span.end() + 2 * latency_max + ATTEMPT_PAUSE_MAX + RETRIES_WITHIN;
        (broker, span.start().saturating_sub(began)..=end.saturating_sub(began))
    });
    Some(StoreFacts {
        latency_max,
        faults: faults.collect(),
        local_starts: log.tiers.with(|observed| observed.history.clone()),
    })
}

/// The checks of a healed store.
pub(super) async fn check(tape: &Tape, brokers: &[BrokerHost], log: &FaultLog) -> Option<Finding> {
    let has_drill = tape.world.store.as_ref()?.has_drill;
    if let Some(finding) = tidy::check(brokers, log).await {
        return Some(finding);
    }
    match upkeep::check(brokers, log).await {
        None if has_drill => drill::check(tape, log).await,
        finding => finding,
    }
}

/// Makes the store hang for the rest of the run, if the tape says so. The later checks apply as usual, and the health status must
/// report the hang.
pub(super) async fn end_dead(tape: &Tape, brokers: &[BrokerHost], log: &FaultLog) -> Option<Finding> {
    let is_used = log.newest.image().topics().any(|topic| topic.is_tiered());
    tape.world.store.as_ref().filter(|store| store.ends_dead && is_used)?;
    tracing::info!(target: "norn_sim::fault", "the store hangs from now on");
    let scopes: Vec<_> = (0..log.host_keys.len()).map(super::Scope::Store).collect();
    log.disruptions.declare_lasting("the store hangs", &scopes);
    store().set_faults(None, ObjectFaults { hangs: true, ..ObjectFaults::default() });
    let is_silent =
        |host: &&BrokerHost| host.monitor().is_some_and(|monitor| store_failure(&monitor).is_none());
    let silent = lasting(clock::now() + AGREED_WITHIN, || ready(brokers.iter().find(is_silent))).await?;
    Some(Finding::new(
        "tier-isolated",
        format!("the health status of {} does not report that the store hangs", silent.name()),
    ))
}
