//! Skips the deletion delay. The leaders and the purger then delete the objects, and the client repeats the command until they
//! are done.

use std::collections::BTreeSet;

use norn_core::{
    controller::{Failure, TierRequest},
    metadata::Image,
    tier::{
        ObjectName, Prefix,
        api::{Detail, Source, TopicState},
        restoring::unfinished_name,
        topic_folder,
    },
};
use norn_env::clock;

use super::{
    CLUSTER_TIMEOUT, COMMAND_TIMEOUT, SUCCESSORS_MAX,
    catalog::{self, CatalogEntry},
    fence,
    readers::Readers,
    refusal,
};
use crate::{
    TierContext,
    error::TierError,
    probe::{check_marker, while_mounted},
    retired::RetiredFolder,
    sealed,
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Remove,
    /// A dry run, which ends after the last check.
    Check,
}

/// Returns whether the topic's objects are gone from the store. `requested_state` is the topic's state when the command arrived.
pub(super) async fn purge(
    context: &TierContext,
    source: &Source,
    requested_state: Option<TopicState>,
    mode: Mode,
) -> Result<bool, Failure> {
    let image = context.controller.current_image(clock::now() + CLUSTER_TIMEOUT).await?;
    if image.tier_store().is_none() {
        return Err(foreign());
    }
    context.await_owner(clock::now() + CLUSTER_TIMEOUT).await?;
    if !context.may_delete() {
        return Err(TierError::Unfenced(context.store.objects.location().to_owned()).into());
    }

    let topic = source.topic_id;
    if !catalog::is_known(&image, topic) {
        return purge_unknown(context, &image, source, mode).await;
    }
    if *source.cluster != *context.cluster {
        return Err(foreign());
    }
    let is_tiered = image.topic(topic).is_some_and(|topic| topic.is_tiered());
    if context.is_taken(topic) || (!is_tiered && sealed::taken(&context.store, source).await?.is_some()) {
        return Err(taken());
    }
    if mode == Mode::Check {
        return Ok(false);
    }

    let image = context.controller.current_image(clock::now() + CLUSTER_TIMEOUT).await?;
    let has_existed = matches!(requested_state, Some(TopicState::Tiered | TopicState::SwitchedOff));
    if has_existed && catalog::state_in(&image, topic) != requested_state {
        return Ok(false);
    }
    let before_ms = clock::wall_ms();
    let request = match image.topic(topic) {
        Some(present) => TierRequest::PurgeWithin { topic, before_ms, is_tiered: present.is_tiered() },
        None => TierRequest::Purge { topic, before_ms },
    };
    context.request(request).await?;
    Ok(!is_tiered && is_emptied(context, source).await?)
}

/// Whether the folder has no objects, or only those of forks.
async fn is_emptied(context: &TierContext, source: &Source) -> Result<bool, TierError> {
    for partition in while_mounted(context, catalog::partitions(&context.store, source)).await? {
        let folder = RetiredFolder::read(context, catalog::prefix_of(source, partition)).await?;
        let has_forks = folder.manifest().is_some_and(|manifest| !manifest.forks().is_empty());
        let is_purged = folder.is_empty() || (has_forks && folder.bytes() == 0);
        if !is_purged {
            return Ok(false);
        }
    }
    Ok(true)
}

fn foreign() -> Failure {
    refusal(
        "the topic does not belong to this cluster: only the cluster that owns a topic can purge it"
            .to_owned(),
    )
}

fn taken() -> Failure {
    let advice = "complete that restore if it was interrupted, and purge that topic";
    refusal(format!("the topic's objects belong to a topic that was restored from it: {advice}"))
}

/// Purges a folder that the metadata does not have.
async fn purge_unknown(
    context: &TierContext,
    image: &Image,
    source: &Source,
    mode: Mode,
) -> Result<bool, Failure> {
    let Some(found) = while_mounted(context, catalog::inspect_records(context, source, Detail::Full)).await?
    else {
        return Ok(true);
    };
    let is_written_here =
        *source.cluster == *context.cluster && found.scan.store == Some(catalog::own_store(context));
    let is_inherited_fork =
        found.state == TopicState::Fork && !is_written_here && owns_parent(context, &found).await?;
    match found.state {
        TopicState::Taken => Err(taken()),
        // The leaders delete the fork's objects once they notice that its manifests are gone.
        _ if is_inherited_fork => {
            check_unread(context, image, &found).await?;
            if mode == Mode::Check {
                return Ok(false);
            }
            remove_folder(context, source).await?;
            Ok(true)
        }
        _ if !is_written_here => Err(foreign()),
        TopicState::Unfinished => {
            remove_unfinished(context, &found, mode).await.map(|()| mode == Mode::Remove)
        }
        TopicState::Fork | TopicState::Deleted => {
            check_unread(context, image, &found).await?;
            if mode == Mode::Check {
                return Ok(false);
            }
            let topic = source.topic_id;
            context.request(TierRequest::Deleted(topic)).await?;
            context.request(TierRequest::Purge { topic, before_ms: clock::wall_ms() }).await?;
            Ok(false)
        }
        _ => {
            let advice = "restore it with --take-over, and then delete it";
            Err(refusal(format!("the topic is unknown to this cluster and was never deleted: {advice}")))
        }
    }
}

/// Returns whether this cluster was the last to take over the fork's parent topic.
async fn owns_parent(context: &TierContext, fork: &CatalogEntry) -> Result<bool, TierError> {
    let Some(mut topic) = fork.scan.parent.clone() else { return Ok(false) };
    let mut is_own = false;
    for _ in 0..SUCCESSORS_MAX {
        let Some(taken) = sealed::taken(&context.store, &topic).await? else { return Ok(is_own) };
        is_own = taken.store == catalog::own_store(context);
        topic = taken.successor;
    }
    Ok(false)
}

/// Fails if a topic of this cluster needs objects that the purge would delete.
async fn check_unread(context: &TierContext, image: &Image, found: &CatalogEntry) -> Result<(), Failure> {
    let origin = found.scan.owned.iter().copied().find(|origin| image.topic(*origin).is_some());
    let user = origin.or(Readers::default().find(context, image, &found.source, None).await?);
    if let Some(topic) = user.and_then(|id| image.topic(id)) {
        return Err(refusal(format!(
            "topic {} still reads this topic's objects: delete that topic first",
            topic.name
        )));
    }
    check_parent_is_whole(context, image, found).await?;
    // An empty mount point would pass both checks above, so the marker is checked too.
    Ok(check_marker(context).await?)
}

/// Fails if the fork's parent topic is missing objects. The fork's writer may have merged them, and readers then find the
/// records through the fork.
async fn check_parent_is_whole(
    context: &TierContext,
    image: &Image,
    found: &CatalogEntry,
) -> Result<(), Failure> {
    let (TopicState::Fork, Some(parent)) = (found.state, &found.scan.parent) else { return Ok(()) };
    let Some(topic) = image.topic(parent.topic_id).filter(|topic| topic.is_tiered()) else { return Ok(()) };
    for partition in catalog::partitions(&context.store, &found.source).await? {
        let prefix = catalog::prefix_of(parent, partition);
        let missing = first_missing(context, &prefix).await?;
        // The leader may have replaced the object during the first check, so the check is repeated.
        if missing.is_some() && missing == first_missing(context, &prefix).await? {
            let advice =
                "copy them out with a consumer, and trim past the offsets that `norn tier verify` reports";
            return Err(refusal(format!(
                "it may hold the only copy of records of {}-{partition}: {advice}",
                topic.name
            )));
        }
    }
    Ok(())
}

/// The name of the first object that a partition owns and the store lacks.
async fn first_missing(context: &TierContext, prefix: &Prefix) -> Result<Option<String>, TierError> {
    let Some(manifest) = catalog::committed(context, prefix.clone()).await? else { return Ok(None) };
    let mut stored = BTreeSet::new();
    for owned in manifest.owned_prefixes() {
        stored.extend(context.store.list(&owned.folder()).await?);
    }
    let owned = manifest.objects.iter().filter(|object| manifest.owns(object));
    Ok(owned.map(|object| manifest.name_of(object)).find(|name| !stored.contains(name)))
}

/// Abandons an interrupted restore. The purger cannot do this, because it would also empty the folders that the restore's
/// manifests take over.
async fn remove_unfinished(context: &TierContext, found: &CatalogEntry, mode: Mode) -> Result<(), Failure> {
    let age_ms = clock::wall_ms().saturating_sub(found.scan.topic.written_ms);
    if age_ms < COMMAND_TIMEOUT.as_millis() as i64 {
        let minutes = COMMAND_TIMEOUT.as_secs() / 60;
        return Err(refusal(format!(
            "a restore of the topic may still be running: repeat the command in {minutes} minutes"
        )));
    }

    let Source { cluster, topic_id } = &found.source;
    if let Some(parent) = &found.scan.parent {
        // The source's manifests are deleted only by a topic that was actually created. That topic's manifests are then the
        // only ones.
        let original = catalog::inspect(context, parent, Detail::Full).await?;
        let manifests = original.map_or(0, |original| original.scan.topic.manifests);
        if found.scan.owned.contains(&parent.topic_id) && manifests < found.scan.topic.manifests {
            return Err(refusal(
                "no other manifests list the topic's records: restore it by its id".to_owned(),
            ));
        }
    }
    if mode == Mode::Check {
        return Ok(());
    }

    if let Some(parent) = &found.scan.parent {
        fence::withdraw(context, parent, *topic_id).await?;
    }
    remove_folder(context, &found.source).await?;
    Ok(context.store.delete(&[unfinished_name(cluster, *topic_id)]).await?)
}

async fn remove_folder(context: &TierContext, source: &Source) -> Result<(), TierError> {
    let mut names = context.store.list(&topic_folder(&source.cluster, source.topic_id)).await?;
    names.retain(|name| ObjectName::parse(name).is_some());
    context.confirm_owner().await?;
    while_mounted(context, context.store.delete(&names)).await
}
