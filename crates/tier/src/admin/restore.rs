//! Decides which kind of restore a command is: a drill (a restore without take-over), a take-over, the recovery of a deleted
//! topic, or a retry of one of these. Nothing is written to a topic's folder until all checks have passed, and a dry run ends
//! at that point.
//!
//! A take-over is refused while another topic of this cluster reads the same objects. A drill cannot read
//! objects that a third cluster has since taken over and merged.

use std::sync::Arc;

use norn_core::{
    controller::{CreatableTopic, Failure, Request},
    metadata::{Image, TIERED_SETTING, Topic},
    tier::{
        api::{Detail, Restore, Restored, Source, TopicState},
        is_fork,
        restoring::TopicScan,
    },
};
use norn_env::{clock, rand};
use norn_protocol::{ErrorCode, types::TopicId};
use uuid::Uuid;

use super::{
    CLUSTER_TIMEOUT, SUCCESSORS_MAX,
    catalog::{self, CatalogEntry},
    creation::{Creation, request},
    fence, late,
    readers::Readers,
    refusal,
    stored::StoredRecords,
};
use crate::{TierContext, error::TierError, probe_store, sealed};

pub(super) async fn restore(
    context: &TierContext,
    readers: &Readers,
    requested: &Restore,
) -> Result<Restored, Failure> {
    let found = catalog::inspect_records(context, &requested.source, Detail::Full).await?;
    let found = found.filter(|found| found.scan.topic.name == requested.name);
    let found = found.ok_or_else(|| no_such_topic(context))?;
    let image = prepare(context, requested).await?;

    let mut warnings = vec![];
    let existing = image.topic_by_name(requested.target_name());
    let mut found =
        follow_successors(context, requested, found, existing.map(|topic| topic.id), &mut warnings).await?;
    let owns = check_source(context, &image, requested, &found).await?;
    if owns && !found.is_own && !found.is_taken_here {
        check_no_drill(context, readers, &image, requested, &found).await?;
    }
    if let Some(existing) = existing {
        return repeat(context, requested, &found, existing, owns).await;
    }
    let has_manifests = found.scan.topic.manifests > 0;
    if !has_manifests {
        warnings.push(check_without_manifests(context, requested, &mut found).await?);
    }

    // A source that still exists keeps deleting its objects even if another topic reads them, so they must be copied.
    let copies = image.topic(found.source.topic_id).is_some();
    let records = Box::pin(StoredRecords::read(context, &image, &found, requested.with_deleted)).await?;
    if records.scan.topic.manifests == 0 {
        return Err(no_such_topic(context));
    }
    warnings.extend(records.check(requested.accepts_loss)?);
    let mut fitted = records.scan;
    warnings.extend(fit(context, &image, requested, &mut fitted, found.is_own && has_manifests)?);
    if copies && !fitted.is_copyable() {
        return Err(too_large(context, &found));
    }
    warnings.extend(source_warnings(requested, &found, owns, copies));
    let obstacle = obstacle_to_groups(requested, &found);
    if let Some(obstacle) = obstacle {
        warnings.push(format!("the offsets of its consumer groups are not restored, because {obstacle}"));
    }

    let mut stored = fitted.topic;
    stored.offsets = stored.offsets.saturating_sub(records.missing_offsets);
    let topic = CreatableTopic {
        name: stored.name.clone(),
        id: new_id(&found),
        partitions: stored.partitions,
        replication_factor: stored.replication_factor,
        assignments: vec![],
        configs: stored.configs.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect(),
    };
    validate(context, &image, topic.clone()).await?;
    if requested.is_dry_run {
        return Ok(Restored { topic: stored, warnings });
    }

    let creation = Creation {
        context,
        found: &found,
        topic,
        configs: &stored.configs,
        owns,
        copies,
        was_pending: image.is_deleted_tier(found.source.topic_id),
        with_deleted: requested.with_deleted,
        accepts_loss: requested.accepts_loss,
        with_groups: obstacle.is_none(),
    };
    let (tiers, uncopied) = Box::pin(creation.run()).await?;
    warnings.extend(uncopied.warning(&stored.name));
    let spanned = tiers.iter().map(|tier| tier.end.0.abs_diff(tier.start.0)).fold(0, u64::saturating_add);
    stored.offsets = spanned.saturating_sub(records.missing_offsets);
    stored.bytes = tiers.iter().map(|tier| tier.bytes).fold(0, u64::saturating_add);
    Ok(Restored { topic: stored, warnings })
}

/// Fails unless a topic without manifests can be rebuilt from its objects. Returns a warning.
async fn check_without_manifests(
    context: &TierContext,
    requested: &Restore,
    found: &mut CatalogEntry,
) -> Result<String, Failure> {
    // Any other successor has deleted the manifests, and owns the objects.
    if found.is_taken_here {
        catalog::guess_layout(context, &found.source, &mut found.scan).await?;
    }
    if found.scan.topic.partitions == 0 {
        return Err(no_such_topic(context));
    }

    let id = found.source.topic_id.to_string();
    if requested.target_name() == id {
        return Err(refusal(format!(
            "it has records, but no manifest with its name: restore it alone, with `--as NAME -- {id}`"
        )));
    }
    Ok("it has no manifest, so its settings are unknown, and it may have had more partitions".to_owned())
}

fn no_such_topic(context: &TierContext) -> Failure {
    let message = format!("{} has no such topic", context.store.objects.location());
    Failure { code: ErrorCode::UnknownTopicId, message }
}

fn too_large(context: &TierContext, found: &CatalogEntry) -> Failure {
    let cluster = &found.source.cluster;
    // Without a delay, the deletion of the topic would be final.
    if context.settings.delete_delay.is_zero() {
        return refusal(format!(
            "the topic is too large to be copied within this cluster: restore it in another cluster with \
             --from={cluster}"
        ));
    }
    let switch = if found.state == TopicState::SwitchedOff { "switch its tiering on, " } else { "" };
    refusal(format!(
        "the topic is too large to be copied within this cluster. To get its records back in place, stop \
         its clients, {switch}wait for LAG 0 in `norn tier status`, delete it, and restore it with \
         --with-deleted. Or restore it in another cluster with --from={cluster}, and copy the records out \
         there. Deleted records are kept only for remote.log.delete.delay.ms"
    ))
}

/// Checks that this cluster can host the topic, and returns the current metadata image.
async fn prepare(context: &TierContext, requested: &Restore) -> Result<Arc<Image>, Failure> {
    if !requested.is_dry_run {
        probe_store(&context.controller, clock::now() + CLUSTER_TIMEOUT).await?;
        context.await_owner(clock::now() + CLUSTER_TIMEOUT).await?;
    } else if !context.settings.is_enabled {
        return Err(refusal("this broker has remote.log.storage.system.enable=false".to_owned()));
    }

    let image = context.controller.current_image(clock::now() + CLUSTER_TIMEOUT).await?;
    if image.tier_store().is_some_and(|store| store.is_superseded) {
        return Err(TierError::Superseded(context.store.objects.location().to_owned()).into());
    }
    Ok(image)
}

/// Returns the folder whose manifests now describe the records. A successor deletes the manifests of the topic that it took
/// over.
///
/// The result is marked as taken over only if its successor is `existing`, or was never created.
async fn follow_successors(
    context: &TierContext,
    requested: &Restore,
    mut found: CatalogEntry,
    existing: Option<TopicId>,
    warnings: &mut Vec<String>,
) -> Result<CatalogEntry, Failure> {
    for _ in 0..SUCCESSORS_MAX {
        let Some(taken) = found.taken.clone() else { return Ok(found) };
        let Source { cluster, topic_id } = &taken.successor;
        if existing == Some(*topic_id) {
            return Ok(found);
        }
        if requested.takes_over && !found.is_taken_here {
            return Err(fence::already_taken(&found.source, &taken));
        }

        let next = catalog::inspect(context, &taken.successor, Detail::Full).await?;
        let next = next.filter(|next| next.state != TopicState::Unfinished);
        let was_created = next.is_some() || catalog::is_known(&context.controller.image(), *topic_id);
        let is_last = next.as_ref().is_none_or(|next| next.taken.is_none());
        if found.is_taken_here && was_created && is_last {
            return Err(refusal(format!(
                "this cluster has already restored the topic, with the id {topic_id}: `norn tier list` \
                 shows that topic"
            )));
        }
        let Some(next) = next else { return Ok(found) };
        if is_last {
            warnings.push(format!(
                "the topic was taken over, so it is restored from the data of cluster {cluster}"
            ));
        }
        found = next;
    }
    Err(refusal(format!(
        "the topic was taken over too many times to follow: restore it with --from={}",
        found.source.cluster
    )))
}

/// Fails if the folder must not be restored in this way. Returns whether the new topic owns its objects.
async fn check_source(
    context: &TierContext,
    image: &Image,
    requested: &Restore,
    found: &CatalogEntry,
) -> Result<bool, Failure> {
    let id = found.source.topic_id;
    if image.topic(id).is_some() {
        if requested.new_name.is_none() {
            let advice = "restore its stored records as a separate topic with --as NAME";
            return Err(refusal(format!("it is this cluster's own topic, and still exists: {advice}")));
        }
        return Ok(false);
    }
    if image.tier_purged_ms(id).is_some() {
        return Err(refusal(
            "the topic's objects are being deleted, because it was purged or remote.log.delete.delay.ms \
             has passed"
                .to_owned(),
        ));
    }

    // The objects of a fork belong to its parent topic.
    let is_ownable = found.state != TopicState::Fork && (found.taken.is_none() || found.is_taken_here);
    let owns = is_ownable && (found.is_own || requested.takes_over);
    if found.state == TopicState::Unfinished && !is_whole(context, found).await? {
        return Err(refusal(
            "the topic was left behind by an interrupted restore: restore the original topic".to_owned(),
        ));
    }
    match found.scan.owned.iter().find(|origin| catalog::is_known(image, **origin)) {
        Some(origin) if owns => Err(refusal(format!(
            "it has records of topic {origin}, which this cluster uses or is deleting: delete that topic first"
        ))),
        _ => Ok(owns),
    }
}

/// Fails if a take-over would own objects that another topic of this cluster reads.
async fn check_no_drill(
    context: &TierContext,
    readers: &Readers,
    image: &Image,
    requested: &Restore,
    found: &CatalogEntry,
) -> Result<(), Failure> {
    let owner = image.topic_by_name(requested.target_name()).map(|topic| topic.id);
    let drill = Box::pin(readers.find(context, image, &found.source, owner)).await?;
    if let Some(drill) = drill.and_then(|id| image.topic(id)) {
        let name = &drill.name;
        return Err(refusal(format!(
            "topic {name} reads this topic's objects, and would lose any that the new owner deletes: omit \
             --take-over, or delete that topic first"
        )));
    }
    Ok(())
}

/// Returns whether an unfinished restore completed every step before the creation of its topic. If so, the topic may have
/// existed.
async fn is_whole(context: &TierContext, found: &CatalogEntry) -> Result<bool, TierError> {
    let scan = &found.scan;
    if scan.topic.manifests < scan.topic.partitions {
        return Ok(false);
    }
    let Some(parent) = scan.parent.as_ref().filter(|parent| scan.owned.contains(&parent.topic_id)) else {
        return Ok(true);
    };
    Ok(sealed::taken(&context.store, parent).await?.is_some_and(|taken| taken.successor == found.source))
}

/// Handles a restore under the name of an existing topic. That topic can change only if it was restored from this same folder,
/// in which case it takes the folder over.
async fn repeat(
    context: &TierContext,
    requested: &Restore,
    found: &CatalogEntry,
    existing: &Topic,
    owns: bool,
) -> Result<Restored, Failure> {
    let name = &existing.name;
    let exists = |message| Failure { code: ErrorCode::TopicAlreadyExists, message };
    let is_successor = found.taken.as_ref().is_some_and(|taken| taken.successor.topic_id == existing.id);
    if !is_successor && !late::descends(context, existing.id, &found.source).await? {
        return Err(exists(format!(
            "another topic {name} exists, and a restore never overwrites a topic. Restore this one under \
             another name with --as NAME. Or, if a client has created that topic, stop the clients, delete \
             it, and repeat the command"
        )));
    }
    // The purger of this cluster may be deleting the source, and only the creation of a topic cancels that.
    if !is_successor && (!owns || found.is_own) {
        return Err(exists(format!("the topic is already restored, as topic {name}")));
    }

    let mut warnings = vec!["it was restored before, and keeps its records and settings".to_owned()];
    if owns && !found.is_own {
        warnings.extend(Box::pin(late::take_over(context, found, existing, requested.is_dry_run)).await?);
    }
    let mut topic = found.scan.topic.clone();
    topic.name = name.to_string();
    topic.partitions = existing.partition_count();
    topic.replication_factor = existing.replication_factor() as i16;
    topic.offsets =
        existing.tiers().map(|(_, tier)| tier.end.0.abs_diff(tier.start.0)).fold(0, u64::saturating_add);
    topic.bytes = existing.tiers().map(|(_, tier)| tier.bytes).fold(0, u64::saturating_add);
    Ok(Restored { topic, warnings })
}

/// Returns the id for the new topic. An interrupted take-over reuses its id, which the controller assigns to at most one topic.
fn new_id(found: &CatalogEntry) -> TopicId {
    match &found.taken {
        Some(taken) if found.is_taken_here => taken.successor.topic_id,
        _ => TopicId(Uuid::from_bytes(rand::uuid_bytes())),
    }
}

fn source_warnings(requested: &Restore, found: &CatalogEntry, owns: bool, copies: bool) -> Vec<String> {
    let topic = &found.scan.topic;
    let mut warnings = vec![];
    if is_fork(found.source.topic_id) && topic.manifests < topic.partitions {
        let missing = topic.partitions - topic.manifests;
        warnings.push(format!(
            "{missing} of its partitions have no manifest in the store, and begin empty at offset 0"
        ));
    }
    if copies {
        return warnings;
    }

    // Only the metadata has the offsets that a deletion could not upload. Norn 0.5 rejects a tombstone with a further field.
    if found.state == TopicState::Deleted && !found.is_own {
        warnings.push(format!(
            "only cluster {} knows whether its newest records were uploaded before the deletion",
            found.source.cluster
        ));
    }

    let is_deleted = matches!(found.state, TopicState::Deleted | TopicState::SwitchedOff);
    if owns {
        for cluster in &topic.reads_from {
            warnings.push(format!(
                "it was restored without --take-over before, so its records in cluster {cluster} are not taken over: only that \
                 cluster deletes them"
            ));
        }
    } else if found.state == TopicState::Fork {
        let until = "until `norn tier purge` deletes that";
        warnings.push(format!("it reads the objects of a fork {until}"));
    } else if is_deleted || requested.with_deleted {
        let advice = "copy their records out before remote.log.delete.delay.ms expires";
        warnings.push(format!("it reads objects that await deletion, and does not own them: {advice}"));
    } else if found.is_own {
        warnings.push(format!(
            "it reads the objects of topic {}, and loses any records that this source topic deletes",
            topic.name
        ));
    }
    warnings
}

/// Adapts the topic to this cluster and to the command's options. Returns warnings about effects that the operator may not
/// expect.
fn fit(
    context: &TierContext,
    image: &Image,
    requested: &Restore,
    scan: &mut TopicScan,
    is_home: bool,
) -> Result<Vec<String>, Failure> {
    let mut warnings = vec![];
    let former = scan.topic.replication_factor;
    let brokers = i16::try_from(image.brokers().count()).unwrap_or(i16::MAX);
    if requested.replication_factor.is_none() && brokers < former {
        warnings.push(format!(
            "it had {former} replicas, but this cluster has only enough brokers for {brokers}"
        ));
    }
    scan.topic.replication_factor = requested.replication_factor.unwrap_or(former.min(brokers));

    let here = context.effective_config.broker_layers(image);
    let now_ms = clock::wall_ms();
    warnings.extend(scan.fit(requested, &here, is_home, now_ms));
    let checked = scan.check(&here, now_ms);
    if checked.map_err(|error| Failure { code: ErrorCode::InvalidConfig, message: error.to_string() })? {
        warnings
            .push("its oldest records expire at once, because of the retention.ms of --config".to_owned());
    }
    Ok(warnings)
}

fn obstacle_to_groups(requested: &Restore, found: &CatalogEntry) -> Option<&'static str> {
    if is_fork(found.source.topic_id) {
        Some("it is a fork")
    } else if found.scan.topic.manifests == 0 {
        Some("it has no manifest")
    } else if found.scan.store.is_none() {
        Some("its cluster was below feature level 7")
    } else if !requested.with_groups {
        Some("this `norn` command is older than the broker")
    } else {
        None
    }
}

async fn validate(context: &TierContext, image: &Image, mut topic: CreatableTopic) -> Result<(), Failure> {
    // The controller rejects a tiered topic while the cluster has no store, and a dry run does not create the store's marker.
    if image.tier_store().is_none() {
        topic.configs.retain(|(name, _)| name != TIERED_SETTING);
    }
    let validation =
        Request::CreateTopics { topics: vec![topic], validate_only: true, protect_internal: true };
    request(context, validation).await?
}
