//! Tiered storage in the controller: the commits of leaders, the store's identity, and topics that begin or cease to be tiered.

use norn_protocol::ErrorCode;
use norn_protocol::types::{LeaderEpoch, Offset, PartitionId, PartitionIndex, TopicId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::configs::ConfigChange;
use super::draft::Draft;
use super::error::ControllerError;
use super::message::{Failure, Response};
use super::reach::ReachRequest;
use super::replication::{min_insync_replicas, record_of_change};
use crate::metadata::{
    ConfigError, ConfigLayers, ConfigResource, FeatureLevel, Image, Partition, Record, TIERED_SETTING, Tier,
    TierOwner, TierStore, Topic, check_tier_change, is_internal, is_tiered,
};
use crate::tier::{FencingToken, OwnerEpoch, TierChange, TierCommit};

/// A restore accepts only leader epochs below this. That leaves epochs for the partition's own elections.
const RESTORED_EPOCH_MAX: i32 = i32::MAX - (1 << 20);

/// A request about tiered storage. A request about the object store does nothing if another one came first, so its sender must
/// read the result from the image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum TierRequest {
    /// Each commit succeeds or fails by itself.
    Commit(Vec<TierCommit>),
    /// All live brokers have read the marker with this id. A store is replaced only while nothing uses it.
    RegisterStore { id: Uuid, replaces: Option<Uuid> },
    /// The sender is about to write the fencing token `next` to the object store.
    #[serde(rename = "Claim")]
    RaiseFencingToken { present: FencingToken, next: FencingToken, takes_over: bool },
    /// The object store has this fencing token. If it exceeds the cluster's own, this metadata is marked as superseded.
    /// Only brokers below feature level 7 send it.
    Yield(FencingToken),
    /// The store has no object of this deleted topic any more.
    Purged(TopicId),
    /// The sender is about to create the owner epoch `next`, and then a lease with `fencing_token`. A takeover may reuse the number of an
    /// epoch that was never created in the store.
    Acquire {
        present: OwnerEpoch,
        next: OwnerEpoch,
        #[serde(rename = "claim")]
        fencing_token: FencingToken,
        takes_over: bool,
    },
    /// A clone of this cluster has used the store since this owner epoch began.
    Resign(OwnerEpoch),
    /// Ends the deletion delay of the objects that this topic deleted up to this time (Unix ms). If the topic itself is deleted,
    /// its deletion becomes final.
    Purge { topic: TopicId, before_ms: i64 },
    /// The objects of this topic, which the metadata does not have, are to be deleted.
    Deleted(TopicId),
    /// A report that brokers can or cannot access the object store.
    Reach(ReachRequest),
    /// Purges a topic that exists. It has no effect if the topic was deleted or its tiering disabled first, since those keep
    /// their deletion delay.
    PurgeWithin { topic: TopicId, before_ms: i64, is_tiered: bool },
}

impl TierRequest {
    /// Returns the lowest feature level at which this request may be sent and executed.
    pub(super) fn level(&self) -> FeatureLevel {
        let adopts = |commit: &TierCommit| match commit.change {
            TierChange::Found { newest, .. } => newest.adopted_end > Offset::ZERO,
            _ => false,
        };
        match self {
            TierRequest::Commit(commits) if commits.iter().any(adopts) => FeatureLevel::SAFE_DEFAULTS,
            _ => FeatureLevel::LOWEST_SERVED,
        }
    }

    pub(super) fn items(&self) -> usize {
        match self {
            TierRequest::Commit(commits) => commits.len(),
            _ => 1,
        }
    }
}

pub(super) fn decide(draft: &mut Draft<'_>, request: TierRequest) -> Result<Response, ControllerError> {
    let image = draft.image();
    let records = match (request, image.tier_store()) {
        (TierRequest::Commit(commits), _) => {
            // Omit the message, since the result is stored in the metadata and no leader reads it.
            let failure = |code| Failure { code, message: String::new() };
            return Ok(Response::Items(
                commits.iter().map(|requested| commit(draft, requested).map_err(failure)).collect(),
            ));
        }
        (TierRequest::RegisterStore { id, replaces }, store)
            if replaces == store.map(|store| store.id) && !image.uses_store() =>
        {
            let store = TierStore {
                id,
                fencing_token: FencingToken::default(),
                is_superseded: false,
                is_inherited: false,
            };
            let mut records = vec![Record::TierStore(store)];
            records.extend(owner_record(image, TierOwner::default()));
            records
        }
        (TierRequest::RaiseFencingToken { present, next, takes_over }, Some(store))
            if store.fencing_token == present && store.is_superseded == takes_over && next > present =>
        {
            let is_inherited = store.is_inherited || takes_over;
            vec![Record::TierStore(TierStore {
                fencing_token: next,
                is_superseded: false,
                is_inherited,
                ..store
            })]
        }
        (TierRequest::Yield(seen), Some(store)) if seen > store.fencing_token && !store.is_superseded => {
            superseding_records(image)
        }
        (TierRequest::Purged(topic), _) => forgetting_records(image, topic),
        (TierRequest::Acquire { present, next, fencing_token, takes_over }, Some(store))
            if image.tier_owner().epoch == present
                && store.is_superseded == takes_over
                && (next.number > present.number || (takes_over && next.number == present.number)) =>
        {
            acquiring_records(
                image,
                TierStore { fencing_token: fencing_token.max(store.fencing_token), ..store },
                next,
            )
        }
        (TierRequest::Resign(epoch), Some(store))
            if image.tier_owner().epoch == epoch && !store.is_superseded =>
        {
            resigning_records(image, TierOwner { epoch, has_yielded: true })
        }
        (TierRequest::Purge { topic, before_ms }, Some(store)) if !store.is_superseded => {
            let is_known = image.is_deleted_tier(topic) || image.topic(topic).is_some();
            if is_known && image.tier_purged_ms(topic) < Some(before_ms) {
                vec![Record::TierPurge { topic, before_ms: Some(before_ms) }]
            } else {
                vec![]
            }
        }
        (TierRequest::PurgeWithin { topic, before_ms, is_tiered }, _)
            if image.topic(topic).is_some_and(|present| present.is_tiered() == is_tiered) =>
        {
            return decide(draft, TierRequest::Purge { topic, before_ms });
        }
        (TierRequest::Deleted(topic), Some(store))
            if !store.is_superseded && image.topic(topic).is_none() =>
        {
            vec![Record::DeletedTier { topic, is_purged: false }]
        }
        _ => vec![],
    };
    for record in &records {
        draft.write_splitting(record);
    }
    Ok(Response::Done)
}

fn commit(draft: &mut Draft<'_>, requested: &TierCommit) -> Result<(), ErrorCode> {
    let image = draft.image();
    let index = requested.partition;
    let topic = image.topic(requested.topic).ok_or(ErrorCode::UnknownTopicId)?;
    let partition = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if partition.leader_epoch != requested.leader_epoch {
        return Err(ErrorCode::FencedLeaderEpoch);
    }
    let leader = partition.leader.ok_or(ErrorCode::FencedLeaderEpoch)?;
    let present = topic.tier(index);
    let tier =
        present.and_then(|present| present.committed(requested)).ok_or(ErrorCode::InvalidUpdateVersion)?;
    if present == Some(tier) {
        return Ok(());
    }

    let mut records = vec![Record::Tier { topic: topic.id, index, tier }];
    if let TierChange::Found { is_continued, .. } = requested.change {
        // The lost commits may have later epochs than this metadata knows, and records that no replica here has.
        let known = tier.manifest.map_or(LeaderEpoch::NONE, |id| id.epoch.max(tier.end_epoch));
        if known.0 == i32::MAX {
            return Err(ErrorCode::InvalidRequest);
        }
        if !is_continued || known >= partition.leader_epoch {
            let later =
                Partition { leader_epoch: known.max(partition.leader_epoch), ..Partition::clone(partition) };
            let min_isr = min_insync_replicas(image, topic.id);
            let id = PartitionId::new(topic.id, index);
            records.push(record_of_change(id, partition, later.elect_uncleanly(leader), min_isr));
        }
    }
    draft.write_splitting_before(&records);
    Ok(())
}

/// Gives the partitions among the `records` of a new topic their restored tiers, and leader epochs above those of the old records.
pub(super) fn add_restored(records: &mut Vec<Record>, tiers: &[Tier]) -> Result<(), ControllerError> {
    let mut added = vec![];
    for record in records.iter_mut() {
        let Record::Partition { topic, index, partition } = record else { continue };
        let Some(&tier @ Tier { manifest: Some(id), .. }) = tiers.get(index.0 as usize) else { continue };
        if !(0..RESTORED_EPOCH_MAX).contains(&id.epoch.0) || !(0..=tier.end.0).contains(&tier.start.0) {
            let allowed = format!("false, since the manifest of partition {index} is invalid");
            return Err(ConfigError::Value { name: TIERED_SETTING, value: "true".to_owned(), allowed }.into());
        }
        partition.leader_epoch = LeaderEpoch(id.epoch.0 + 1);
        added.push(Record::Tier { topic: *topic, index: *index, tier });
    }
    records.extend(added);
    Ok(())
}

/// The records that mark this metadata as an old copy, which has lost some of its own commits.
pub(crate) fn superseding_records(image: &Image) -> Vec<Record> {
    resigning_records(image, TierOwner { has_yielded: false, ..image.tier_owner() })
}

/// Returns the records that make the object store read-only for this cluster. The store's record comes last, since it shows that
/// all others are written.
fn resigning_records(image: &Image, owner: TierOwner) -> Vec<Record> {
    let mut records: Vec<_> = owner_record(image, owner).into_iter().collect();
    records.extend(outdating_records(image));
    if let Some(store) = image.tier_store() {
        records.push(Record::TierStore(TierStore { is_superseded: true, ..store }));
    }
    records
}

/// The records that make each leader look for newer manifests.
fn outdating_records(image: &Image) -> Vec<Record> {
    let mut records = vec![];
    for topic in image.topics().filter(|topic| topic.is_tiered()) {
        for (index, tier) in topic.tiers() {
            records.push(Record::Tier { topic: topic.id, index, tier: tier.outdated() });
        }
    }
    records
}

/// Returns the record for `owner`, or `None` if the owner is unchanged.
fn owner_record(image: &Image, owner: TierOwner) -> Option<Record> {
    (owner != image.tier_owner()).then_some(Record::TierOwner(owner))
}

/// The records that begin an owner epoch.
///
/// A cluster that takes over the object store drops its pending deletions. They were decided during a recovery drill, or before
/// the previous owner wrote further records. Deletions that the previous owner has started have tombstones in the store, and
/// resume from there.
fn acquiring_records(image: &Image, store: TierStore, epoch: OwnerEpoch) -> Vec<Record> {
    let mut records = vec![];
    if store.is_superseded {
        records.extend(outdating_records(image));
        for topic in image.deleted_tiers() {
            records.extend(forgetting_records(image, topic));
        }
        for topic in image.topics().filter(|topic| !topic.is_tiered()) {
            for (index, tier) in topic.tiers().filter(|(_, tier)| tier.is_trimmed) {
                records.push(Record::Tier { topic: topic.id, index, tier: tier.outdated() });
            }
        }
    }

    let is_inherited = store.is_inherited || store.is_superseded;
    records.push(Record::TierOwner(TierOwner { epoch, ..image.tier_owner() }));
    records.push(Record::TierStore(TierStore { is_superseded: false, is_inherited, ..store }));
    records
}

/// The records after which nothing more of a deleted topic is removed from the store.
pub(super) fn forgetting_records(image: &Image, topic: TopicId) -> Vec<Record> {
    let mut records = vec![Record::DeletedTier { topic, is_purged: true }];
    records.extend(end_of_purge(image, topic));
    records
}

fn end_of_purge(image: &Image, topic: TopicId) -> Option<Record> {
    image.tier_purged_ms(topic).is_some().then_some(Record::TierPurge { topic, before_ms: None })
}

/// The records that go with the growth of a topic to `total` partitions. If this cluster is a clone, its original may have added
/// the same partitions, so their leaders must look into the store first. Their first manifests would otherwise turn its records
/// into garbage.
pub(super) fn growth(image: &Image, topic: &Topic, total: i32) -> Vec<Record> {
    let is_copy = image.tier_store().is_some_and(|store| store.is_superseded || store.is_inherited);
    if !is_copy || !topic.is_tiered() {
        return vec![];
    }
    let added = (topic.partition_count()..total).map(PartitionIndex);
    added.map(|index| Record::Tier { topic: topic.id, index, tier: Tier::default().outdated() }).collect()
}

/// Returns the record that protects the tiered records of a single-replica partition, if `record` completes a reassignment that
/// adds replicas. The replica's log starts after any segments whose files it has lost, and so do the new replicas' logs. With
/// several replicas, the leader would mistake that start offset for a deletion.
pub(super) fn first_replication(image: &Image, record: &Record) -> Option<Record> {
    let Record::PartitionReplicas { topic, index, partition: next } = record else { return None };
    let topic = image.topic(*topic)?;
    if topic.partition(*index)?.replication_factor() > 1 || next.replication_factor() == 1 {
        return None;
    }
    let tier = topic.tier(*index)?.with_possible_loss()?;
    Some(Record::Tier { topic: topic.id, index: *index, tier })
}

/// Checks the settings that a new or present topic is about to get.
pub(super) fn check_configs(
    image: &Image,
    name: &str,
    layers: &ConfigLayers<'_>,
) -> Result<(), ControllerError> {
    let was_tiered = image.topic_by_name(name).is_some_and(|topic| topic.is_tiered());
    check_tier_change(was_tiered, layers)?;
    if !is_tiered(layers.topic) {
        return if was_tiered { check_switch_off(image) } else { Ok(()) };
    }
    let reason = if is_internal(name) {
        "the topic is internal"
    } else if image.tier_store().is_none() {
        "no broker has checked the remote storage yet: try again"
    } else {
        return Ok(());
    };
    let allowed = format!("false, since {reason}");
    Err(ConfigError::Value { name: TIERED_SETTING, value: "true".to_owned(), allowed }.into())
}

/// Rejects disabling tiering between a recovery and its takeover of the object store. No leader could write a tombstone, so the
/// deleted records would return once the topic is tiered again. A clone may disable tiering, since a recovery drill must not
/// delete from the store anyway.
fn check_switch_off(image: &Image) -> Result<(), ControllerError> {
    let is_superseded = image.tier_store().is_some_and(|store| store.is_superseded);
    let is_recovering = is_superseded && !image.tier_owner().has_yielded;
    if !is_recovering {
        return Ok(());
    }

    let allowed = "true, until this recovered cluster owns the remote storage again and can delete records there. That takes about \
                   six minutes by default: try again then, or see `norn cluster health`";
    Err(ConfigError::Value { name: TIERED_SETTING, value: "false".into(), allowed: allowed.into() }.into())
}

/// The records that must take effect together with these changes of settings.
pub(super) fn switch_off(image: &Image, target: ConfigResource, changes: &[ConfigChange]) -> Vec<Record> {
    let ConfigResource::Topic(id) = target else { return vec![] };
    let is_switched = changes.iter().any(|change| change.name == TIERED_SETTING);
    let Some(topic) = image.topic(id).filter(|topic| is_switched && topic.is_tiered()) else { return vec![] };
    topic.tiers().map(|(index, tier)| Record::Tier { topic: id, index, tier: tier.switched_off() }).collect()
}

/// The records that keep a deleted topic's id until its objects are gone, if it may have any. An earlier purge does not cover them.
pub(super) fn deletion(image: &Image, topic: &Topic) -> Vec<Record> {
    let mut records: Vec<_> = end_of_purge(image, topic.id).into_iter().collect();
    if topic.uses_store() {
        records.push(Record::DeletedTier { topic: topic.id, is_purged: false });
    }
    records
}
