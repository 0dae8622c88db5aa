//! The invariants of a mirror, checked at each write and each change of the metadata.
//!
//! - `mirror-equal`: a leader writes only what its source has committed, without its producers. A copy begins with the source's cleanup
//!   policy, and halts only if the source has lost the topic or has had an unclean election. An excluded topic has no copy.
//! - `mirror-promote`: clients write only after the promotion, and the mirror only before it. A promoted topic is
//!   never copied again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use norn_clients::check::Seen;
use norn_clients::client::{Decoded, decode_batches};
use norn_core::group::partition_for;
use norn_core::metadata::{Image, Topic};
use norn_node::observation::{DerivedObservation, Observation, ReplicaObservation};
use norn_protocol::batch::{Batch, EndMarker};
use norn_protocol::types::{LeaderEpoch, Offset, PartitionId, PartitionIndex, TopicId};

use super::original::{Entry, Original};
use super::scenarios::EXCLUDED_TOPIC;
use super::{Checked, EQUAL, MOVED_CLIENT, OFFSETS_TOPIC, PROMOTE};
use crate::invariants::{ensure, with_subject};
use crate::report::Finding;
use crate::tape::mirror::PREFIX;

/// The record of what both clusters have done with the mirrored topics.
#[derive(Default)]
pub(super) struct MirrorHistory {
    /// The newest images.
    source: Arc<Image>,
    image: Arc<Image>,
    /// The last image of each host of the source.
    source_views: BTreeMap<u64, Arc<Image>>,
    /// The epoch in which each host of the source believes that it leads, by the partition of the offsets topic.
    coordinators: BTreeMap<i32, BTreeMap<u64, Option<LeaderEpoch>>>,
    /// Each cleanup policy that a topic of the source has had.
    policies: BTreeMap<TopicId, BTreeSet<String>>,
    pub originals: BTreeMap<PartitionId, Original>,
    /// The source's id of each copy.
    origins: BTreeMap<TopicId, TopicId>,
    pub copies: BTreeMap<PartitionId, Copied>,
    /// The highest high watermark of any copy with this name.
    pub high_watermarks: BTreeMap<(String, i32), i64>,
    /// The names of the topics that have ever halted or been promoted.
    pub stopped: BTreeSet<String>,
    /// The names of the promoted topics.
    promoted: BTreeSet<String>,
}

/// A partition of the mirror.
#[derive(Default)]
pub(super) struct Copied {
    /// The copy's last leader epoch before the promotion, and its first one after it.
    mirrored_in: Option<LeaderEpoch>,
    promoted_in: Option<LeaderEpoch>,
    /// The lowest offset at which a client has written.
    pub local_from: Option<i64>,
    local_keys: BTreeSet<u32>,
}

fn policy(topic: &Topic) -> String {
    topic.configs.get("cleanup.policy").map_or("delete", String::as_str).to_owned()
}

/// The batch as a consumer will get it.
fn decode(batch: &Batch, base: Offset, log_append_time: Option<i64>) -> Decoded {
    decode_batches(&batch.patched(base, LeaderEpoch::NONE, log_append_time).concat().into(), base.0)
}

impl MirrorHistory {
    pub fn observe_source(&mut self, host: u64, observation: &Observation) {
        if let Observation::Image(image) = observation {
            self.source_views.insert(host, image.clone());
        }
        match observation {
            Observation::Image(image) if image.applied() > self.source.applied() => {
                for topic in image.topics() {
                    self.policies.entry(topic.id).or_default().insert(policy(topic));
                }
                self.source = image.clone();
            }
            Observation::Replica(log, ReplicaObservation::State(state)) if &*log.topic == OFFSETS_TOPIC => {
                self.coordinators.entry(log.partition).or_default().insert(host, state.leads_in);
            }
            Observation::Replica(log, observation) if log.topic.starts_with(PREFIX) => {
                let original = self.originals.entry(log.partition_id()).or_default();
                match observation {
                    ReplicaObservation::State(state) if let Some(epoch) = state.leads_in => {
                        original.leads(host, epoch, state.last, state.high_watermark.0);
                    }
                    ReplicaObservation::LogStart(start) => original.starts_at(host, start.0),
                    _ => {}
                }
            }
            Observation::Derived(
                log,
                DerivedObservation::Appends { epoch, after, batches, log_append_time },
            ) if log.topic.starts_with(PREFIX) => {
                let original = self.originals.entry(log.partition_id()).or_default();
                for (batch, base) in batches {
                    let Batch { header, bytes } = batch;
                    let records = decode(batch, *base, *log_append_time).records.into_iter();
                    let producer = header.producer_id;
                    let entries = match EndMarker::of_batch(header, bytes) {
                        Some(marker) => vec![Entry::Marker { producer, is_commit: marker.is_commit }],
                        None if header.is_transactional() => {
                            records.map(|record| Entry::InTransaction(record, producer)).collect()
                        }
                        None => records.map(Entry::Plain).collect(),
                    };
                    original.append(*epoch, *after, base.0 as usize, entries);
                }
            }
            _ => {}
        }
    }

    /// Whether all of the source's `hosts` know the partition, and its present leader.
    pub fn is_agreed(&self, hosts: usize, topic: &str, partition: i32) -> bool {
        self.source_views.len() == hosts
            && self.source_views.keys().all(|host| self.knows(*host, topic, partition))
    }

    /// Whether each host that could store a commit of the group now knows the partition, and its present leader.
    pub fn coordinator_knows(&self, group: &str, topic: &str, partition: i32) -> bool {
        let Some(offsets) = self.source.topic_by_name(OFFSETS_TOPIC) else { return false };
        let index = partition_for(group, offsets.partition_count());
        let Some((newest, hosts)) = offsets.partition(index).zip(self.coordinators.get(&index.0)) else {
            return false;
        };
        newest.last_unclean_epoch == LeaderEpoch::NONE
            && hosts.values().any(|epoch| *epoch == Some(newest.leader_epoch))
            && hosts.iter().all(|(host, epoch)| epoch.is_none() || self.knows(*host, topic, partition))
    }

    fn knows(&self, host: u64, topic: &str, partition: i32) -> bool {
        let epoch_in = |image: &Arc<Image>| {
            Some(image.topic_by_name(topic)?.partition(PartitionIndex(partition))?.leader_epoch)
        };
        let newest = epoch_in(&self.source);
        newest.is_some() && self.source_views.get(&host).and_then(epoch_in) == newest
    }

    pub fn observe_mirror(&mut self, observation: &Observation) -> Checked {
        match observation {
            Observation::Image(image) if image.applied() > self.image.applied() => {
                self.image = image.clone();
                let topics = image.topics().filter(|topic| topic.name.starts_with(PREFIX));
                // A finding of one topic does not keep the others from being followed.
                let followed: Vec<_> = topics
                    .map(|topic| self.follow(topic).map_err(|finding| with_subject(&topic.name, finding)))
                    .collect();
                followed.into_iter().collect()
            }
            Observation::Replica(log, ReplicaObservation::State(state)) if log.topic.starts_with(PREFIX) => {
                let highest = self.high_watermarks.entry((log.topic.to_string(), log.partition)).or_default();
                *highest = state.high_watermark.0.max(*highest);
                Ok(())
            }
            Observation::Derived(
                log,
                DerivedObservation::Appends { epoch, batches, log_append_time, .. },
            ) if log.topic.starts_with(PREFIX) => {
                for (batch, base) in batches {
                    let decoded = decode(batch, *base, *log_append_time);
                    let checked = self.appends(log.partition_id(), *epoch, batch, *base, decoded);
                    checked.map_err(|finding| with_subject(log, finding))?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn follow(&mut self, topic: &Topic) -> Checked {
        for (index, partition) in topic.partitions() {
            let copied = self.copies.entry(PartitionId::new(topic.id, index)).or_default();
            match topic.mirrored() {
                Some(_) => copied.mirrored_in = Some(partition.leader_epoch),
                None => {
                    copied.promoted_in.get_or_insert(partition.leader_epoch);
                }
            }
        }

        let Some(origin) = topic.origin() else { return Ok(()) };
        self.origins.insert(topic.id, origin.source_id);
        let name: &str = &topic.name;
        if !origin.is_copying() {
            self.stopped.insert(name.to_owned());
        }
        if topic.mirrored().is_none() {
            self.promoted.insert(name.to_owned());
        }

        ensure(topic.mirrored().is_none() || !self.promoted.contains(name), PROMOTE, || {
            "the topic is mirrored again after its promotion".to_owned()
        })?;
        ensure(name != EXCLUDED_TOPIC, EQUAL, || {
            "the topic is mirrored although the mirror excludes it".to_owned()
        })?;
        let policy = policy(topic);
        let is_of_source = self.policies.get(&origin.source_id).is_some_and(|known| known.contains(&policy));
        ensure(is_of_source, EQUAL, || {
            format!("the mirrored topic has cleanup.policy={policy}, which its source never had")
        })?;

        let is_clean = |original: &Arc<Topic>| {
            original.partitions().all(|(_, partition)| partition.last_unclean_epoch == LeaderEpoch::NONE)
        };
        let Some(reason) = origin.halt() else { return Ok(()) };
        ensure(!self.source.topic(origin.source_id).is_some_and(is_clean), EQUAL, || {
            format!("mirroring halted although the source lost no records: {reason}")
        })
    }

    fn appends(
        &mut self,
        id: PartitionId,
        epoch: LeaderEpoch,
        batch: &Batch,
        base: Offset,
        decoded: Decoded,
    ) -> Checked {
        let copied = self.copies.entry(id).or_default();
        if decoded.records.first().is_some_and(|first| first.content.client == MOVED_CLIENT) {
            copied.local_from = Some(copied.local_from.map_or(base.0, |from| from.min(base.0)));
            copied.local_keys.extend(decoded.records.iter().map(|record| record.content.key()));
            return ensure(Some(epoch) > copied.mirrored_in, PROMOTE, || {
                format!("a client wrote offset {base} in epoch {epoch}, before the promotion")
            });
        }
        ensure(copied.promoted_in.is_none_or(|promoted_in| epoch < promoted_in), PROMOTE, || {
            format!("the mirror wrote offset {base} in epoch {epoch}, after the promotion")
        })?;
        let has_producer = batch.header.producer_id.is_some() && !batch.header.is_control();
        ensure(!has_producer, EQUAL, || {
            format!("the batch at offset {base} still has a producer id from the source")
        })?;
        self.check(id, base.0, &decoded).map_err(|detail| Finding::new(EQUAL, detail))
    }

    pub fn original_of(&self, id: PartitionId) -> Option<&Original> {
        self.originals.get(&PartitionId::new(*self.origins.get(&id.topic)?, id.index))
    }

    /// Compares the batches of a copy from an offset on with its source, up to the first record of a client.
    pub fn check(&self, id: PartitionId, from: i64, decoded: &Decoded) -> Result<(), String> {
        if let Some((offset, what)) = &decoded.bad {
            return Err(format!("offset {offset} has {what}"));
        }

        let copied = self.copies.get(&id).ok_or("the metadata has no such partition")?;
        let mut offsets: Range<i64> =
            from..decoded.next.unwrap_or(from).min(copied.local_from.unwrap_or(i64::MAX));
        let source_id = self.origins.get(&id.topic);
        let mut policies = source_id.and_then(|source_id| self.policies.get(source_id)).into_iter().flatten();
        let is_replaced: &dyn Fn(u32) -> bool = &|key| copied.local_keys.contains(&key);
        let is_replaced = policies.any(|policy| policy.contains("compact")).then_some(is_replaced);
        let records: BTreeMap<i64, &Seen> =
            decoded.records.iter().map(|record| (record.offset, record)).collect();
        if records.len() < decoded.records.len() || records.keys().any(|offset| Some(*offset) >= decoded.next)
        {
            return Err(format!(
                "the records from offset {from} on have duplicate offsets or lie outside their batches"
            ));
        }
        offsets.try_for_each(|offset| {
            let original = self.original_of(id).ok_or("the source has no such partition")?;
            original.check(offset, records.get(&offset).copied(), is_replaced)
        })
    }
}
