//! Finds out what a store contains without the metadata of the clusters that wrote it. Those clusters may be modifying the
//! store at the same time.

use futures::future::try_join;
use norn_core::{
    metadata::Image,
    tier::{
        FencingToken, Lease, LeaseState, Manifest, ObjectKind, ObjectName, Prefix,
        api::{Detail, Entry, Leases, PAGE, Source, TopicState},
        cluster_folder, cluster_of_folder, is_fork, newest_manifest,
        restoring::{Taken, TopicScan, unfinished_name},
        store_folder, topic_folder,
    },
};
use norn_protocol::types::{PartitionIndex, TopicId, parse_uuid};
use uuid::Uuid;

use super::{
    SUCCESSORS_MAX,
    concurrent::{self, PARTITIONS_AT_ONCE},
};
use crate::{TierContext, error::TierError, owner::holder, sealed, store::Store};

/// The maximum number of times that a folder is listed if its leader replaces the manifest during the listing.
const LISTINGS_MAX: usize = 5;
/// The number of names that are read to tell whether a folder is in use. The first few may not be Norn's objects.
const NAMES_CHECKED: usize = 100;
/// The replication factor for a topic whose manifests are all lost, if the cluster has enough brokers.
const UNKNOWN_REPLICAS: usize = 3;

/// Everything that the store and this cluster's metadata record about a topic's folder.
pub(super) struct CatalogEntry {
    pub source: Source,
    /// The summary of the folder. It has no manifests if the topic that took the folder over has deleted them.
    pub scan: TopicScan,
    pub state: TopicState,
    pub taken: Option<Taken>,
    /// Whether this cluster has the topic, or has deleted it.
    pub is_own: bool,
    pub is_taken_here: bool,
}

impl From<CatalogEntry> for Entry {
    fn from(found: CatalogEntry) -> Entry {
        Entry {
            source: found.source,
            topic: found.scan.topic,
            state: found.state,
            is_own: found.is_own,
            store: found.scan.store,
            successor: found.taken.map(|taken| taken.successor),
            is_taken_here: found.is_taken_here,
        }
    }
}

pub(super) fn prefix_of(source: &Source, partition: i32) -> Prefix {
    Prefix { cluster: source.cluster.as_str().into(), topic_id: source.topic_id, partition }
}

/// Returns the folder of one of this cluster's topics.
pub(super) fn own_source(context: &TierContext, topic_id: TopicId) -> Source {
    Source { cluster: context.cluster.to_string(), topic_id }
}

/// Returns this cluster's store id, or the nil UUID while the cluster has no store.
pub(super) fn own_store(context: &TierContext) -> Uuid {
    context.controller.image().tier_store().map(|store| store.id).unwrap_or_default()
}

/// Whether this cluster has the topic, or is deleting its objects.
pub(super) fn is_known(image: &Image, topic: TopicId) -> bool {
    image.topic(topic).is_some() || image.is_deleted_tier(topic)
}

/// Returns the state of a topic according to the metadata, if the metadata knows the topic.
pub(super) fn state_in(image: &Image, id: TopicId) -> Option<TopicState> {
    match image.topic(id) {
        Some(topic) if topic.is_tiered() => Some(TopicState::Tiered),
        Some(_) => Some(TopicState::SwitchedOff),
        None if !image.is_deleted_tier(id) => None,
        None if image.tier_purged_ms(id).is_some() => Some(TopicState::Purged),
        None => Some(TopicState::Deleted),
    }
}

/// Returns a page of the ids of all clusters, or of the topic ids of one cluster.
pub(super) async fn folders(
    store: &Store,
    cluster: Option<String>,
    after: Option<String>,
) -> Result<Vec<String>, TierError> {
    let parent = cluster.as_deref().map(cluster_folder).unwrap_or_default();
    let folders = store.objects.folders(&parent, store.deadline()).await?;
    let mut ids: Vec<_> = folders
        .into_iter()
        .filter_map(|folder| match cluster {
            None => cluster_of_folder(&folder),
            Some(_) => parse_uuid(&folder).map(|_| folder),
        })
        .collect();
    ids.retain(|id| Some(id) > after.as_ref());
    ids.sort_unstable();
    ids.truncate(PAGE);
    Ok(ids)
}

/// Inspects a topic's folder. Returns `None` if no partition has a manifest and the topic was not taken over.
pub(super) async fn inspect(
    context: &TierContext,
    source: &Source,
    detail: Detail,
) -> Result<Option<CatalogEntry>, TierError> {
    let store = &context.store;
    let (mut scanned, taken) = try_join(scan(store, source, detail), sealed::taken(store, source)).await?;
    if scanned.topic.manifests == 0 {
        let Some(taken) = &taken else { return Ok(None) };
        scanned.topic.name = taken.name.clone();
    }
    classify(context, source, scanned, taken).await.map(Some)
}

/// Like [`inspect`], but also finds a topic that has records and has lost all manifests. The topic's id is then used as its
/// name.
pub(super) async fn inspect_records(
    context: &TierContext,
    source: &Source,
    detail: Detail,
) -> Result<Option<CatalogEntry>, TierError> {
    if let Some(found) = inspect(context, source, detail).await? {
        return Ok(Some(found));
    }
    let mut scan = TopicScan::default();
    scan.topic.name = source.topic_id.to_string();
    guess_layout(context, source, &mut scan).await?;
    if scan.topic.partitions == 0 {
        return Ok(None);
    }

    let found = classify(context, source, scan, None).await?;
    // The leaders of an existing topic upload new manifests, and a purge deletes the manifests first.
    let is_restorable = match found.state {
        TopicState::Tiered => !found.is_own,
        state => state == TopicState::Deleted,
    };
    Ok(is_restorable.then_some(found))
}

/// Infers the partitions of a topic without manifests from its partition folders, if it has any records.
pub(super) async fn guess_layout(
    context: &TierContext,
    source: &Source,
    scan: &mut TopicScan,
) -> Result<(), TierError> {
    let store = &context.store;
    let folder = topic_folder(&source.cluster, source.topic_id);
    let listed = store.objects.list(&folder, None, NAMES_CHECKED, store.deadline()).await?;
    let mut names = listed.iter().filter_map(|object| ObjectName::parse(&object.name));
    if !names.any(|name| name.kind == ObjectKind::Records) {
        return Ok(());
    }

    let last = partitions(store, source).await?.into_iter().max().unwrap_or(0);
    let brokers = context.controller.image().brokers().count();
    scan.topic.partitions = last.saturating_add(1);
    scan.topic.replication_factor = brokers.min(UNKNOWN_REPLICAS) as i16;
    Ok(())
}

async fn classify(
    context: &TierContext,
    source: &Source,
    scan: TopicScan,
    taken: Option<Taken>,
) -> Result<CatalogEntry, TierError> {
    let store = &context.store;
    let image = context.controller.catch_up().await;
    let known = state_in(&image, source.topic_id);
    let state = if taken.is_some() {
        TopicState::Taken
    } else if let Some(state) = known {
        state
    } else if is_fork(source.topic_id) {
        TopicState::Fork
    } else if scan.is_deleted {
        TopicState::Deleted
    } else if !scan.was_led && is_unfinished(store, source).await? {
        TopicState::Unfinished
    } else {
        TopicState::Tiered
    };

    let own = own_store(context);
    let is_taken_here = taken.as_ref().is_some_and(|taken| taken.store == own);
    // The metadata has no record of a deletion after a startup from a backup, or after an interrupted restore.
    let was_deleted_here = scan.store == Some(own) && (scan.is_deleted || is_taken_here);
    let is_own = known.is_some() || was_deleted_here;
    Ok(CatalogEntry { source: source.clone(), scan, state, taken, is_own, is_taken_here })
}

async fn is_unfinished(store: &Store, source: &Source) -> Result<bool, TierError> {
    let name = unfinished_name(&source.cluster, source.topic_id);
    Ok(sealed::read(store, &name, sealed::MARK_BYTES_MAX, |_| Ok(())).await?.is_some())
}

/// Returns whether the topic's folder contains any of Norn's objects. A directory may still exist after its files are deleted.
pub(crate) async fn has_objects(store: &Store, source: &Source) -> Result<bool, TierError> {
    let folder = topic_folder(&source.cluster, source.topic_id);
    let listed = store.objects.list(&folder, None, NAMES_CHECKED, store.deadline()).await?;
    Ok(listed.iter().any(|object| ObjectName::parse(&object.name).is_some()))
}

/// Follows a chain of take-overs, skipping the successors that were themselves taken over and have no objects left.
pub(super) async fn listed_successor(store: &Store, mut successor: Source) -> Result<Source, TierError> {
    for _ in 0..SUCCESSORS_MAX {
        if has_objects(store, &successor).await? {
            break;
        }
        let Some(taken) = sealed::taken(store, &successor).await? else { break };
        successor = taken.successor;
    }
    Ok(successor)
}

/// The partitions that have a folder.
pub(super) async fn partitions(store: &Store, source: &Source) -> Result<Vec<i32>, TierError> {
    let parent = topic_folder(&source.cluster, source.topic_id);
    let folders = store.objects.folders(&parent, store.deadline()).await?;
    Ok(folders.iter().filter_map(|folder| folder.parse().ok()).collect())
}

async fn scan(store: &Store, source: &Source, detail: Detail) -> Result<TopicScan, TierError> {
    let mut partitions = partitions(store, source).await?;
    let mut scan = TopicScan::default();
    if detail == Detail::Brief && !partitions.is_empty() {
        match newest(store, prefix_of(source, partitions[0])).await {
            Ok(Some(manifest)) => {
                scan.add(&manifest);
                return Ok(scan);
            }
            Ok(None) => {
                partitions.swap_remove(0);
            }
            Err(error) if error.is_lost_object() => {}
            Err(error) => return Err(error),
        }
    }

    let read = |partition: i32| async move {
        match newest(store, prefix_of(source, partition)).await {
            // The manifest of another partition also has the topic's name.
            Err(error) if detail == Detail::Brief && error.is_lost_object() => Ok(Err(error)),
            other => other.map(Ok),
        }
    };
    let mut unreadable = None;
    let add = |read: Result<Option<Manifest>, TierError>| match read {
        Ok(Some(manifest)) => scan.add(&manifest),
        Ok(None) => {}
        Err(error) => unreadable = Some(error),
    };
    concurrent::run(partitions, PARTITIONS_AT_ONCE, read, add).await?;
    match unreadable {
        Some(error) if scan.topic.manifests == 0 => Err(error),
        _ => Ok(scan),
    }
}

/// Returns the newest manifest of a partition.
pub(super) async fn newest(store: &Store, prefix: Prefix) -> Result<Option<Manifest>, TierError> {
    let mut outcome = Ok(None);
    for _ in 0..LISTINGS_MAX {
        let names = store.list(&prefix.folder()).await?;
        outcome = match newest_manifest(&names) {
            None if names.is_empty() => return Ok(None),
            // A listing is not atomic, so it may miss both the old manifest and the new one.
            None => Ok(None),
            Some(id) => match store.manifest(&prefix, id).await {
                Err(error) if error.is_lost_object() => Err(error),
                read => return read.map(Some),
            },
        };
    }
    outcome
}

/// The committed manifest of a partition of this cluster, if it has one.
pub(super) async fn committed(context: &TierContext, prefix: Prefix) -> Result<Option<Manifest>, TierError> {
    let index = PartitionIndex(prefix.partition);
    let manifest = || context.controller.image().topic(prefix.topic_id)?.tier(index)?.manifest;
    while let Some(id) = manifest() {
        match context.store.manifest(&prefix, id).await {
            Err(error) if error.is_lost_object() => {
                context.controller.catch_up().await;
                if manifest() == Some(id) {
                    return Err(error);
                }
            }
            read => return read.map(Some),
        }
    }
    Ok(None)
}

/// The store ids of all clusters with this cluster id.
pub(super) async fn stores(store: &Store, cluster: &str) -> Result<Vec<Uuid>, TierError> {
    let children = store.objects.folders(&cluster_folder(cluster), store.deadline()).await?;
    Ok(children.iter().filter_map(|child| Uuid::try_parse(child.strip_prefix("store-")?).ok()).collect())
}

/// Returns the leases of all clusters that have this cluster id, except this cluster's own leases.
pub(super) async fn leases(context: &TierContext, cluster: &str) -> Result<Leases, TierError> {
    let store = &context.store;
    let mut names = vec![];
    for id in stores(store, cluster).await? {
        let listed = store.list(&store_folder(cluster, id)).await?;
        names.extend(listed.into_iter().filter(|name| FencingToken::of_name(name).is_some()));
        names.truncate(PAGE);
    }

    let image = context.controller.current_image(store.deadline()).await?;
    names.retain(|name: &String| !is_own_lease(&context.cluster, &image, name));
    let intervals = names.iter().filter_map(|name| Lease::of_name(name)).map(|lease| lease.interval);
    let interval = intervals.fold(context.settings.task_interval, Ord::max);
    Ok(Leases { names, interval_ms: interval.as_millis() as u64 })
}

/// Returns whether a lease belongs to this cluster. A clone shares its folder with the original, and possibly its fencing token
///, so only the brokers' incarnation ids tell them apart.
fn is_own_lease(cluster: &str, image: &Image, name: &str) -> bool {
    let Some(own) = image.tier_store() else { return false };
    if !name.starts_with(&store_folder(cluster, own.id))
        || FencingToken::of_name(name) > Some(own.fencing_token)
    {
        return false;
    }
    let Some(lease) = Lease::of_name(name) else { return true };
    // A fenced registration may predate the cloning. Its process is then still active in the original cluster.
    image.brokers().any(|broker| {
        holder(broker.incarnation) == lease.holder && (!broker.fenced || lease.state != LeaseState::Held)
    })
}

#[cfg(test)]
mod tests {
    use norn_core::metadata::{Broker, Record, TierStore};
    use norn_env::clock::Duration;
    use norn_protocol::types::BrokerEpoch;

    use super::*;
    use crate::testing::{NODE, image_of};

    #[test]
    fn a_lease_with_a_higher_fencing_token_or_of_another_process_is_foreign() {
        let fencing_token = FencingToken(5);
        let store =
            TierStore { id: Uuid::from_u128(1), fencing_token, is_superseded: false, is_inherited: false };
        let incarnation = Uuid::from_u128(2);
        let broker = Broker { node: NODE, epoch: BrokerEpoch(1), incarnation, ..Broker::default() };
        let image = image_of(vec![Record::TierStore(store), Record::RegisterBroker(broker)]);
        let is_own = |lease: Lease| is_own_lease("c", &image, &lease.name(&store_folder("c", store.id)));

        let own = Lease {
            fencing_token,
            state: LeaseState::Held,
            ..Lease::new(holder(incarnation), Duration::from_secs(1))
        };
        assert!(is_own(own));
        assert!(
            !is_own(Lease { fencing_token: FencingToken(6), ..own }),
            "the original has written it since the cloning"
        );
        assert!(
            !is_own(Lease { holder: holder(Uuid::from_u128(3)), ..own }),
            "a clone has the same fencing token"
        );
    }
}
