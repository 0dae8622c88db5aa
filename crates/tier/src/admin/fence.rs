//! Makes one topic the sole owner of another topic's objects, and fences the cluster that wrote them.

use bytes::Bytes;
use norn_core::{
    controller::Failure,
    tier::{api::Source, closed_name, marker_name, restoring::Taken, store_folder, taken_name},
};
use norn_env::{clock, objects::Created};
use norn_protocol::types::TopicId;
use tracing::info;

use super::{
    catalog::{self, CatalogEntry},
    refusal,
};
use crate::{
    TierContext,
    error::TierError,
    probe::{put_while_mounted, while_mounted},
    sealed,
};

/// Records that `successor` owns the topic's objects. Fails if another topic has already taken them over.
pub(super) async fn take(
    context: &TierContext,
    found: &CatalogEntry,
    successor: TopicId,
) -> Result<(), Failure> {
    let name = found.scan.topic.name.clone();
    let successor = catalog::own_source(context, successor);
    let own = Taken::new(name, successor, catalog::own_store(context), clock::wall_ms());
    context.confirm_owner().await?;
    match while_mounted(context, create(context, &found.source, &own)).await? {
        Some(taken) if taken.successor == own.successor => Ok(()),
        Some(taken) => Err(already_taken(&found.source, &taken)),
        None => Err(refusal("another take-over of the topic has just failed: repeat the command".to_owned())),
    }
}

/// Creates the take-over marker unless one exists. Returns the marker that the store has afterwards.
async fn create(context: &TierContext, source: &Source, own: &Taken) -> Result<Option<Taken>, TierError> {
    let store = &context.store;
    let name = taken_name(&source.cluster, source.topic_id);
    // A store without conditional puts may ignore the condition.
    if let Some(earlier) = sealed::taken(store, source).await? {
        return Ok(Some(earlier));
    }
    if store.objects.create(&name, own.encode(), store.deadline()).await? == Created::Unsupported {
        store.put(&name, vec![own.encode()]).await?;
    }
    sealed::taken(store, source).await
}

pub(super) fn already_taken(source: &Source, taken: &Taken) -> Failure {
    let Source { cluster, topic_id } = &taken.successor;
    refusal(format!(
        "the topic was taken over by topic {topic_id} of cluster {cluster}: restore that topic with \
         --from={cluster}. If that cluster was lost before it created the topic, delete {} in the store",
        taken_name(&source.cluster, source.topic_id)
    ))
}

/// Reverses [`take`] for a topic that was not created.
pub(super) async fn withdraw(
    context: &TierContext,
    source: &Source,
    successor: TopicId,
) -> Result<(), TierError> {
    let taken = sealed::taken(&context.store, source).await?;
    if taken.is_some_and(|taken| taken.successor.topic_id == successor) {
        context.store.delete(&[taken_name(&source.cluster, source.topic_id)]).await?;
    }
    Ok(())
}

/// Closes the folder of the cluster that wrote the topic, unless that is this cluster. A manifest without an extension
/// does not say which of the clusters with its cluster id wrote it.
pub(super) async fn close(context: &TierContext, found: &CatalogEntry) -> Result<(), TierError> {
    if found.is_own {
        return Ok(());
    }
    let store = &context.store;
    let cluster = &found.source.cluster;
    let mut ids = match found.scan.store {
        Some(id) => vec![id],
        None => while_mounted(context, catalog::stores(store, cluster)).await?,
    };
    ids.retain(|id| *id != catalog::own_store(context));

    for id in ids {
        let folder = store_folder(cluster, id);
        let text = Bytes::from(format!("taken over by cluster {}\n", context.cluster));
        put_while_mounted(context, &closed_name(&folder), vec![text]).await?;
        // Norn 0.4 does not know closed folders, and stops only if its marker is gone.
        while_mounted(context, store.delete(&[marker_name(&folder)])).await?;
        info!(
            topic_id = %found.source.topic_id,
            "this cluster is taking over a topic, and has fenced the cluster that wrote it: marked {folder} \
             in the remote storage as closed"
        );
    }
    Ok(())
}
