//! Restores a topic from the store: a manifest for each partition goes into a new folder, and then one entry of the metadata creates
//! the topic with its tiers. No record is copied, and nothing in the old folder changes.

use futures::future::join_all;
use norn_core::{
    controller::{CreatableTopic, Failure, Request, Response},
    metadata::{Tier, TIERED_SETTING},
    tier::{
        api::{Restore, Restored},
        topic_folder, Prefix, StoredTopic,
    },
};
use norn_env::{
    clock::{self, Duration},
    rand,
};
use norn_protocol::{types::TopicId, ErrorCode};
use tracing::warn;
use uuid::Uuid;

use super::catalog::{self, PARTITIONS_AT_ONCE};
use crate::{
    controller::RequestError,
    tier::{
        error::TierError,
        probe::{put_while_mounted, while_mounted},
        probe_store, TierContext,
    },
};

/// How long other nodes may take for each step.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(25);

pub(super) async fn restore(context: &TierContext, asked: &Restore) -> Result<Restored, Failure> {
    let found = catalog::describe(&context.store, &asked.source, false).await?;
    let mut stored = found.filter(|stored| stored.name == asked.name).ok_or_else(|| {
        let message = format!("{} has no such topic", context.store.objects.location());
        Failure { code: ErrorCode::UnknownTopicId, message }
    })?;
    probe_store(&context.controller, clock::now() + CLUSTER_TIMEOUT).await?;
    if context.controller.image().tier_store().is_some_and(|store| store.is_superseded) {
        return Err(TierError::Superseded(context.store.objects.location().to_owned()).into());
    }

    let warnings = adapt(context, asked, &mut stored);
    let id = TopicId(Uuid::from_bytes(rand::uuid_bytes()));
    let topic = CreatableTopic {
        name: stored.name.clone(),
        id,
        partitions: stored.partitions,
        replication_factor: stored.replication_factor,
        assignments: vec![],
        configs: stored.configs.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect(),
    };
    let validation =
        Request::CreateTopics { topics: vec![topic.clone()], validate_only: true, protect_internal: true };
    request(context, validation).await??;
    if !asked.is_dry_run {
        let created = match put_manifests(context, asked, &topic).await {
            // Without a decision the manifests must stay, since the topic may yet be created.
            Ok(tiers) => request(context, Request::RestoreTopic { topic, tiers }).await?,
            Err(failure) => Err(failure),
        };
        if let Err(failure) = created {
            if let Err(error) = remove_manifests(context, id).await {
                warn!(topic_id = %id, "a failed restore may have left manifests in the remote storage: {error}");
            }
            return Err(failure);
        }
        context.partitions.wait_until_usable(&[id], clock::now() + CLUSTER_TIMEOUT).await;
    }
    Ok(Restored { topic: stored, warnings })
}

/// Fits the topic to this cluster and to the command. Returns what the operator may not expect.
fn adapt(context: &TierContext, asked: &Restore, topic: &mut StoredTopic) -> Vec<String> {
    let image = context.controller.image();
    let mut warnings = vec![];
    if topic.manifests < topic.partitions {
        let missing = topic.partitions - topic.manifests;
        warnings.push(format!(
            "{missing} of its partitions have no manifest in the store, and begin empty at offset 0"
        ));
    }

    if asked.takes_over {
        for cluster in &topic.reads_from {
            warnings.push(format!(
                "it was restored without --take-over before, so its records in cluster {cluster} are not taken over: only that cluster deletes them"
            ));
        }
    }

    let brokers = i16::try_from(image.brokers().count()).unwrap_or(i16::MAX);
    if asked.replication_factor.is_none() && brokers < topic.replication_factor {
        warnings.push(format!(
            "it had {} replicas, but this cluster has brokers for only {brokers}",
            topic.replication_factor
        ));
    }
    topic.replication_factor = asked.replication_factor.unwrap_or(topic.replication_factor.min(brokers));

    // Throttles name the brokers of the old cluster.
    topic.configs.retain(|name, _| !name.ends_with(".replication.throttled.replicas"));
    topic.configs.extend(asked.configs.clone());
    topic.configs.insert(TIERED_SETTING.to_owned(), "true".to_owned());
    let defaults = context.effective_config.broker_layers(&image);
    let lifted = topic.lift_retention(&defaults);
    if !lifted.is_empty() {
        let values: Vec<_> = lifted.iter().map(|name| format!("{name}={}", topic.configs[*name])).collect();
        warnings.push(format!(
            "it gets {}, since the old cluster's defaults are unknown. `norn topic config {} --unset {}` applies this cluster's",
            values.join(", "), topic.name, lifted.join(" --unset ")
        ));
    }
    for (name, former) in topic.resolve_conflicts(&defaults, &asked.configs) {
        warnings.push(format!(
            "it gets {name}={}, since {former} conflicts with its other settings in this cluster",
            topic.configs[name]
        ));
    }
    warnings
}

/// The inner result is the controller's decision on the topic.
async fn request(context: &TierContext, request: Request) -> Result<Result<(), Failure>, RequestError> {
    match context.controller.request(request, clock::now() + CLUSTER_TIMEOUT).await? {
        Response::Topics(topics) => Ok(topics.into_iter().try_for_each(|topic| topic.map(drop))),
        other => Err(RequestError::unexpected(&other)),
    }
}

async fn put_manifests(
    context: &TierContext,
    asked: &Restore,
    topic: &CreatableTopic,
) -> Result<Vec<Tier>, Failure> {
    let mut tiers = vec![];
    for first in (0..topic.partitions).step_by(PARTITIONS_AT_ONCE) {
        let some = (first..topic.partitions).take(PARTITIONS_AT_ONCE);
        let puts: Vec<_> = some.map(|partition| put_manifest(context, asked, topic.id, partition)).collect();
        // All puts end before a failure removes their manifests.
        for tier in join_all(puts).await {
            tiers.push(tier?);
        }
    }
    Ok(tiers)
}

async fn put_manifest(
    context: &TierContext,
    asked: &Restore,
    topic_id: TopicId,
    partition: i32,
) -> Result<Tier, Failure> {
    let newest = catalog::newest(&context.store, catalog::prefix_of(&asked.source, partition));
    let Some(old) = while_mounted(context, newest).await? else {
        return Ok(Tier::default());
    };
    let new =
        old.restored(Prefix { cluster: context.cluster.clone(), topic_id, partition }, asked.takes_over);
    let image = context.controller.image();
    if let Some(origin) = new.origins.iter().find(|origin| catalog::is_own(&image, origin.prefix.topic_id)) {
        let message =
            format!("it has records in {}, which this cluster uses or is deleting", origin.prefix.folder());
        return Err(Failure { code: ErrorCode::InvalidRequest, message });
    }
    put_while_mounted(context, &new.prefix.manifest(new.id), vec![new.encode()]).await?;
    Ok(Tier::of(&new))
}

/// Empties the folder of a topic that was not created. A purge would also empty the folders that the manifests take over.
async fn remove_manifests(context: &TierContext, topic: TopicId) -> Result<(), TierError> {
    let names = context.store.list(&topic_folder(&context.cluster, topic)).await?;
    context.store.delete(&names).await
}
