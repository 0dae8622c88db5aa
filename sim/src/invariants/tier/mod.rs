//! The invariants of tiered storage, checked at each commit and at each change of the store, also on a single broker.
//!
//! - `tier-complete`: the objects of each committed manifest exist, and contain what the leaders wrote. No replica deletes
//!   records that the objects lack, or forgets their producers. Each later leader's log continues them. No object is overwritten
//!   with different content.
//! - `tier-restore`: the newest manifest in the store, committed or not, is enough to restore all these records without the
//!   metadata.
//! - `retention`: retention leaves at least `retention.bytes`, with each offset counted once.
//! - `tier-owner` and `tier-delay` have their own modules.

mod delay;
mod objects;
mod owner;
mod requests;
mod summaries;
mod written;

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use norn_core::metadata::{Image, ImageDelta, Tier, Topic};
use norn_core::producer::{ProducerTable, StoredProducers, Trust};
use norn_core::replica::EpochEnd;
use norn_core::tier::{Manifest, ObjectKind, ObjectName, Prefix};
use norn_env::sim::objects::{Change, ChangeKind};
use norn_env::sim::{node, world};
use norn_env::sync::Mutex;
use norn_log::LogId;
use norn_node::observation::{DerivedObservation, Observation, ReplicaObservation};
use norn_protocol::types::{LeaderEpoch, Offset, PartitionId, PartitionIndex};

use self::objects::{Expected, Verified, end_of};
use self::requests::RequestCheck;
use self::written::Written;
use super::{Checked, ensure, with_subject};
use crate::faults::FaultKind;
use crate::report::Finding;
use crate::world::tier::times::slowest_clock_ms;
use crate::world::tier::{manifest, newest_manifest, prefix, store};
use crate::world::{BrokerHost, FaultLog};

const COMPLETE: &str = "tier-complete";
const RESTORE: &str = "tier-restore";

#[derive(Default)]
pub(super) struct TierCheck {
    /// The newest image that any node has applied.
    image: Arc<Image>,
    partitions: BTreeMap<PartitionId, PartitionTier>,
    requests: RequestCheck,
}

#[derive(Default)]
struct PartitionTier {
    /// `None` while the topic is not tiered.
    tier: Option<Tier>,
    /// The tier's manifest, while that has records.
    committed: Option<Manifest>,
    /// The leader epoch at the last commit.
    committed_in: LeaderEpoch,
    written: Written,
    verified: Verified,
    /// See [`Expected::exact_from`].
    exact_from: Offset,
    /// A replica that has not learned of the switch to tiering yet applies retention by itself.
    was_untiered: bool,
    /// The last local log start offset of each replica, by the key of its node.
    local_starts: BTreeMap<u64, Offset>,
    /// The producers of the batches below this offset may be unknown for a good reason.
    forgotten_below: Offset,
}

impl TierCheck {
    pub fn new(broker: &BrokerHost) -> Self {
        Self { requests: RequestCheck::new(broker), ..Self::default() }
    }

    pub fn observe(&mut self, value: &dyn Any, fault_log: &Mutex<FaultLog>) -> Checked {
        let faults = || fault_log.lock();
        if let Some(change) = value.downcast_ref() {
            return self.store_changed(change, &faults());
        }
        if let Some(request) = value.downcast_ref() {
            return self.requests.observe(request, &faults());
        }
        match value.downcast_ref() {
            Some(Observation::Image(image)) if image.applied() > self.image.applied() => {
                self.follow(image, &faults())
            }
            Some(Observation::Replica(log, observation)) => {
                let partition = self.tier_mut(log);
                let mut checked = partition.observe_replica(observation);
                if let ReplicaObservation::LogStart(start) = observation {
                    checked = checked.and(partition.check_proven(*start, &faults()));
                }
                checked.map_err(|finding| with_subject(log, finding))
            }
            Some(Observation::Derived(log, observation)) if !log.topic.starts_with("__") => {
                let partition = self.tier_mut(log);
                let may_forget = || faults().is_corrupt(&log.topic, Some(log.partition));
                let checked = partition.observe_batches(observation, may_forget);
                checked.map_err(|finding| with_subject(log, finding))
            }
            _ => Ok(()),
        }
    }

    fn tier_mut(&mut self, log: &LogId) -> &mut PartitionTier {
        self.partitions.entry(log.partition_id()).or_default()
    }

    fn follow(&mut self, image: &Arc<Image>, faults: &FaultLog) -> Checked {
        let delta = ImageDelta::between(&self.image, image);
        self.image = image.clone();
        let mut checked = ensure(!image.tier_owner().has_yielded, "tier-owner", || {
            "the cluster gave up ownership of its object store, although no other cluster has owned it"
                .to_owned()
        });
        for topic in &delta.deleted {
            self.partitions.retain(|id, _| id.topic != topic.id);
        }
        for topic in delta.changed.iter().map(|changed| &changed.topic) {
            for (index, assignment) in topic.partitions() {
                let partition = self.partitions.entry(PartitionId::new(topic.id, index)).or_default();
                partition.was_untiered |= !topic.is_tiered();
                if topic.mirrored().is_some() {
                    partition.exact_from = Offset(i64::MAX);
                }

                let tier = if topic.is_tiered() { topic.tier(index) } else { None };
                let former = std::mem::replace(&mut partition.tier, tier);
                if former != tier {
                    partition.committed = None;
                    partition.committed_in = assignment.leader_epoch;
                    let moved = match (former, tier) {
                        (Some(former), Some(next)) => partition.check_commit(topic, &former, &next),
                        _ => Ok(()),
                    };
                    let mut stored = partition.check_store(topic, &prefix(image, topic, index), faults);
                    let name =
                        partition.committed.as_ref().map(|manifest| manifest.prefix.manifest(manifest.id));
                    if let Some(Ok(manifest)) = name.as_deref().map(manifest) {
                        self.requests.delays.committed(&manifest, slowest_clock_ms(&faults.host_keys));
                        stored = stored.and(partition.check_extension(topic, &manifest, faults));
                    }
                    let with_name = |finding| with_subject(format_args!("{}-{index}", topic.name), finding);
                    let committed = moved.and(stored).map_err(with_name);
                    checked = checked.and(committed);
                }
            }
        }
        checked
    }

    fn store_changed(&mut self, change: &Change, faults: &FaultLog) -> Checked {
        let Change { name, kind } = change;
        if let Some(content) = store().get(name) {
            self.requests.owners.stored(name, content, world().elapsed());
        }
        // A repeated upload repairs a corrupt object.
        let may_differ = faults.tiers.before_corruption(name).is_some();
        ensure(*kind != ChangeKind::Overwritten || may_differ, COMPLETE, || {
            format!("{name} was overwritten with different content")
        })?;
        let object = ObjectName::parse(name)
            .filter(|object| object.kind == ObjectKind::Manifest || *kind == ChangeKind::Deleted);
        let Some((topic, index)) = object
            .and_then(|object| Some((self.image.topic(object.prefix.topic_id)?, object.prefix.partition)))
        else {
            return Ok(());
        };
        let partition = self.partitions.entry(PartitionId::new(topic.id, PartitionIndex(index))).or_default();
        let checked =
            partition.check_store(topic, &prefix(&self.image, topic, PartitionIndex(index)), faults);
        checked.map_err(|finding| with_subject(format_args!("{}-{index}", topic.name), finding))
    }
}

impl PartitionTier {
    fn check_commit(&self, topic: &Topic, former: &Tier, next: &Tier) -> Checked {
        // A node may apply a switch off and on at once.
        let has_risen = (next.start >= former.start && next.end >= former.end) || next.manifest.is_none();
        // A recovered cluster uploads its local records again if an uncommitted manifest has deleted some of them.
        let begins_anew = former.is_outdated && next.start >= former.start && !next.has_records();
        ensure(has_risen || begins_anew, COMPLETE, || {
            format!("the tiered offset range moved backwards, from {former:?} to {next:?}")
        })?;
        let limit = topic.configs.get("retention.bytes").and_then(|bytes| bytes.parse().ok());
        let Some(limit) = limit else { return Ok(()) };
        if next.start <= former.start || self.exact_from != Offset::ZERO {
            return Ok(());
        }

        let left = self.written.bytes_max(next.start..Offset(i64::MAX));
        ensure(left >= limit, "retention", || {
            format!(
                "retention deleted too much: at most {left} bytes remain from offset {} on, but \
                 retention.bytes={limit}",
                next.start
            )
        })
    }

    fn check_store(&mut self, topic: &Topic, prefix: &Prefix, faults: &FaultLog) -> Checked {
        let Some(tier) = self.tier.filter(Tier::has_records) else { return Ok(()) };
        // In a cluster, another replica has the records that one replica lost, unless the operator accepted the loss.
        let may_be_lost = |offset: Offset| {
            let is_alone = faults.host_keys.len() == 1
                || faults
                    .declared_losses
                    .iter()
                    .any(|loss| *loss.topic == *topic.name && loss.partition == prefix.partition);
            let is_corrupt = faults.corrupt_logs(&topic.name, Some(prefix.partition)).next().is_some();
            is_alone
                && (is_corrupt
                    || faults.corrupted_at(&topic.name, prefix.partition, offset.0).next().is_some())
        };
        let expected = Expected {
            written: &self.written,
            exact_from: self.exact_from,
            may_be_lost: &may_be_lost,
            may_disagree: faults.may_have_dropped() || faults.is_corrupt(&topic.name, Some(prefix.partition)),
            tiers: &faults.tiers,
        };
        let mut covering = |checker: &str, name: &str, start: Offset| {
            let manifest =
                self.verified.manifest(name, &expected).map_err(|detail| Finding::new(checker, detail))?;
            ensure(manifest.start <= start && tier.end <= manifest.end, checker, || {
                format!(
                    "{name} covers the offsets {}..{}, but the metadata says that {}..{} are tiered",
                    manifest.start, manifest.end, tier.start, tier.end
                )
            })?;
            Ok::<_, Finding>(manifest)
        };
        let name = prefix.manifest(tier.manifest.unwrap_or_default());
        let committed = self.committed.insert(covering(COMPLETE, &name, tier.start)?);
        summaries::check_tier(&tier, committed).map_err(|detail| Finding::new(COMPLETE, detail))?;
        if let Some(newest) = newest_manifest(prefix).filter(|newest| *newest != name) {
            // The manifest's writer may have applied retention.
            let expires = topic.configs.keys().any(|name| name.starts_with("retention."));
            covering(RESTORE, &newest, if expires { Offset(i64::MAX) } else { tier.start })?;
        }
        Ok(())
    }

    /// Checks that a committed manifest names its store, and has the producers of its batches.
    fn check_extension(&self, topic: &Topic, manifest: &Manifest, faults: &FaultLog) -> Checked {
        let extension = &manifest.extension;
        let id = manifest.id;
        ensure(extension.store.is_some(), COMPLETE, || format!("manifest {id} has no store id"))?;
        let producers = StoredProducers::decode(&extension.producers).map_err(|error| {
            Finding::new(COMPLETE, format!("cannot decode the producer state in manifest {id}: {error}"))
        })?;
        ensure(producers.end() == manifest.end, COMPLETE, || {
            format!(
                "manifest {id} ends at offset {}, but its producer state ends at {}",
                manifest.end,
                producers.end()
            )
        })?;

        let had_full_disk = faults.periods.iter().any(|period| period.fault.kind() == FaultKind::DiskFull);
        let is_corrupt = faults.is_corrupt(&topic.name, Some(manifest.prefix.partition));
        if had_full_disk || is_corrupt || faults.may_have_dropped() {
            return Ok(());
        }
        self.check_producers(manifest.end, &producers.table(Trust::All)).map_err(|finding| Finding {
            detail: format!("according to manifest {id}, {}", finding.detail),
            ..finding
        })
    }

    /// Checks that a replica whose log starts at `start` has deleted no record whose remote copy is corrupt. It may have
    /// deleted earlier records on request, before the topic was tiered.
    fn check_proven(&mut self, start: Offset, faults: &FaultLog) -> Checked {
        let former = self.local_starts.insert(node::current(), start).unwrap_or(Offset::ZERO);
        let Some((manifest, tier)) = self.committed.as_ref().zip(self.tier) else { return Ok(()) };
        let first = former.max(tier.start);
        // Local retention never passes the tier's end.
        let began_untiered = self.was_untiered && start > tier.end;
        if faults.tiers.corrupt_count() == 0 || start <= first || began_untiered {
            return Ok(());
        }
        for entry in manifest.objects_from(first).iter().take_while(|entry| entry.first < start) {
            let name = manifest.name_of(entry);
            let is_intact =
                faults.tiers.before_corruption(&name).is_none_or(|put| store().get(&name) == Some(put));
            ensure(is_intact, COMPLETE, || {
                format!(
                    "the local log of {} starts at {start}, but {name}, which has earlier records, is \
                     corrupt",
                    node::name(node::current())
                )
            })?;
        }
        Ok(())
    }

    fn observe_replica(&mut self, observation: &ReplicaObservation) -> Checked {
        match (observation, self.tier) {
            (ReplicaObservation::Cleans(end), _) => self.exact_from = self.exact_from.max(*end),
            (ReplicaObservation::LogStart(start), Some(tier)) if !self.was_untiered => {
                return ensure(*start <= tier.end, COMPLETE, || {
                    format!(
                        "the local log of {} starts at {start}, but the remote log ends at {}, which \
                         leaves a gap",
                        node::name(node::current()),
                        tier.end
                    )
                });
            }
            _ => {}
        }
        Ok(())
    }

    fn observe_batches(
        &mut self,
        observation: &DerivedObservation,
        may_forget: impl FnOnce() -> bool,
    ) -> Checked {
        match observation {
            DerivedObservation::Appends { epoch, after, batches, .. } => {
                let begins_epoch = self.written.add(*epoch, *after, batches);
                if begins_epoch && *epoch >= self.committed_in {
                    return self.check_continued(*epoch, *after);
                }
            }
            DerivedObservation::Expired(end) | DerivedObservation::Incomplete(end) => {
                self.forgotten_below = self.forgotten_below.max(*end)
            }
            // A log that has just been reset has yet to ask its leader.
            DerivedObservation::State { start, producers, .. } if producers.end() >= *start => {
                return self
                    .check_producers(*start, producers)
                    .or_else(|finding| if may_forget() { Ok(()) } else { Err(finding) });
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that the leader of `epoch`, whose log ends with `after`, continues the tiered records.
    fn check_continued(&self, epoch: LeaderEpoch, after: EpochEnd) -> Checked {
        let Some((manifest, tier)) = self.committed.as_ref().zip(self.tier) else { return Ok(()) };
        // The manifest's records beyond the tier's end belong to a fork.
        let last = self.verified.batches(manifest).rfind(|batch| batch.base_offset < tier.end);
        let Some(last) = last.filter(|batch| batch.base_offset >= self.exact_from).map(end_of) else {
            return Ok(());
        };
        ensure(self.written.continues(after, last), COMPLETE, || {
            format!(
                "the leader of epoch {epoch} appended after {after:?}, but its log does not contain the \
                 last tiered batch {last:?}"
            )
        })
    }

    /// Checks that a replica whose log begins at `start` knows the producers of earlier batches. Otherwise it would append a retry
    /// again.
    fn check_producers(&self, start: Offset, producers: &ProducerTable) -> Checked {
        let Some((manifest, tier)) = self.committed.as_ref().zip(self.tier) else { return Ok(()) };
        let only_tiered = tier.start.max(self.forgotten_below).max(self.exact_from)..start;
        let batches = self
            .verified
            .batches(manifest)
            .filter(|batch| only_tiered.contains(&batch.base_offset) && batch.next_offset() <= start);
        let lasts = batches.filter(|batch| {
            batch.producer_id.0 >= 0
                && !batch.is_control()
                && self.written.is_last_of(batch.producer_id, batch.base_offset)
        });
        for batch in lasts {
            ensure(producers.ids().any(|id| id == batch.producer_id), COMPLETE, || {
                format!(
                    "{} has no state for the producer of the tiered batch at offset {}",
                    node::name(node::current()),
                    batch.base_offset
                )
            })?;
        }
        Ok(())
    }
}
