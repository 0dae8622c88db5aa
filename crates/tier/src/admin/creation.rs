//! Creates a restored topic. A manifest for each partition is uploaded to a new folder, and then one metadata entry creates the
//! topic with its tiers. The records stay where they are. They are copied only if the source topic still exists in this
//! cluster.

use bytes::Bytes;
use norn_core::{
    controller::{CreatableTopic, Failure, Request, Response},
    metadata::{ConfigMap, Tier},
    tier::{
        ObjectName, Prefix,
        restoring::{OffsetsMarker, offsets_markers_folder, unfinished_name},
        topic_folder,
    },
};
use norn_env::{clock, rand};
use norn_node::controller::RequestError;
use tracing::warn;

use super::{
    CLUSTER_TIMEOUT,
    catalog::{self, CatalogEntry},
    concurrent::{self, PARTITIONS_AT_ONCE},
    fence, refusal,
    revival::{self, Uncopied},
    stored,
};
use crate::{
    TierContext,
    probe::{put_while_mounted, while_mounted},
    producers::prepare_restore,
};

/// One attempt to create a topic. Several attempts may use the same topic id, so the nonces of their objects tell them apart.
#[derive(Clone, Copy)]
struct Attempt(u64);

impl Attempt {
    /// The lowest bits of a nonce count the objects of a partition.
    const COUNTER_BITS: u32 = 16;

    /// Starts an attempt. The time is in the high bits of the nonce, so the manifests of a later attempt count as newer.
    fn new() -> Attempt {
        let seconds = clock::wall_ms().unsigned_abs() / 1000;
        Attempt((seconds << 32) | (rand::below(1 << 16) << Self::COUNTER_BITS))
    }

    fn has_put(self, object: &ObjectName) -> bool {
        (object.id.nonce ^ self.0) >> Self::COUNTER_BITS == 0
    }
}

/// A restore that has passed its checks.
pub(super) struct Creation<'a> {
    pub context: &'a TierContext,
    pub found: &'a CatalogEntry,
    pub topic: CreatableTopic,
    pub configs: &'a ConfigMap,
    /// Whether the topic takes the objects over.
    pub owns: bool,
    /// Whether the topic gets copies of the objects.
    pub copies: bool,
    /// Whether the metadata lists the source among its deleted topics.
    pub was_pending: bool,
    pub with_deleted: bool,
    pub accepts_loss: bool,
    pub with_groups: bool,
}

impl Creation<'_> {
    /// Returns the tiers of the new topic.
    pub async fn run(&self) -> Result<(Vec<Tier>, Uncopied), Failure> {
        let context = self.context;
        let topic_id = self.topic.id;
        let attempt = Attempt::new();
        let created = match self.put_all(attempt).await {
            // Without a decision from the controller, nothing may be deleted, because the topic may still be created.
            Ok((tiers, uncopied)) => {
                request(context, self.request(tiers.clone())).await?.map(|()| (tiers, uncopied))
            }
            Err(failure) => Err(failure),
        };

        let tidied = if created.is_ok() { self.complete().await } else { self.abandon(attempt).await };
        if let Err(error) = tidied {
            warn!(%topic_id, "a restore may have left objects in the remote storage: {error}");
        }
        if created.is_ok() {
            context.partitions.wait_until_usable(&[topic_id], clock::now() + CLUSTER_TIMEOUT).await;
        }
        created
    }

    fn request(&self, tiers: Vec<Tier>) -> Request {
        let topic = self.topic.clone();
        if self.owns && self.found.is_own {
            let former = self.found.source.topic_id;
            Request::RestoreDeleted { topic, tiers, former, was_pending: self.was_pending }
        } else {
            Request::RestoreTopic { topic, tiers }
        }
    }

    async fn put_all(&self, attempt: Attempt) -> Result<(Vec<Tier>, Uncopied), Failure> {
        let context = self.context;
        // The manifests are read again after the old cluster is fenced, so that they are its final ones.
        if self.owns {
            fence::take(context, self.found, self.topic.id).await?;
            fence::close(context, self.found).await?;
        }
        let text = Bytes::from(format!("topic {}\n", self.topic.name));
        put_while_mounted(context, &unfinished_name(&context.cluster, self.topic.id), vec![text]).await?;

        let partitions: Vec<i32> = (0..self.topic.partitions).collect();
        let mut tiers = vec![Tier::default(); partitions.len()];
        let put = |partition: i32| async move {
            self.put_manifest(partition, attempt).await.map(|(tier, uncopied)| (partition, tier, uncopied))
        };
        let mut uncopied = Uncopied::default();
        let note = |(partition, tier, part): (i32, Tier, Uncopied)| {
            tiers[partition as usize] = tier;
            uncopied.add(part);
        };
        concurrent::run(partitions, PARTITIONS_AT_ONCE, put, note).await?;
        if !self.accepts_loss {
            uncopied.require_none()?;
        }
        let manifests = tiers.iter().filter(|tier| tier.manifest.is_some()).count();
        if manifests < self.found.scan.topic.manifests as usize {
            return Err(refusal(
                "the topic's manifests are being deleted: `norn tier list` shows its state".to_owned(),
            ));
        }

        if self.with_groups {
            let ends = tiers.iter().map(|tier| tier.end).collect();
            let store = self.found.scan.store.unwrap_or_default();
            let offsets_marker = OffsetsMarker::new(self.found.source.clone(), store, clock::wall_ms(), ends);
            put_while_mounted(context, &self.offsets_marker_name(), vec![offsets_marker.encode()]).await?;
        }
        Ok((tiers, uncopied))
    }

    fn offsets_marker_name(&self) -> String {
        format!(
            "{}/{}",
            offsets_markers_folder(&self.context.cluster, catalog::own_store(self.context)),
            self.topic.id
        )
    }

    async fn put_manifest(&self, partition: i32, attempt: Attempt) -> Result<(Tier, Uncopied), Failure> {
        let mut uncopied = Uncopied::default();
        let context = self.context;
        let source = catalog::prefix_of(&self.found.source, partition);
        let read = Box::pin(stored::read(&context.store, &source));
        let Some(stored) = while_mounted(context, read).await? else {
            return Ok((Tier::default(), uncopied));
        };
        let holes = stored.holes.clone();
        if !holes.is_empty() && !self.accepts_loss {
            return Err(refusal(
                "the topic lost objects while the command was running: repeat the command".to_owned(),
            ));
        }
        let old = Box::pin(stored.into_manifest(&context.store)).await?;
        if old.partitions > self.topic.partitions {
            return Err(refusal(
                "the topic gained partitions while the command was running: repeat the command".to_owned(),
            ));
        }

        let prefix = Prefix { cluster: context.cluster.clone(), topic_id: self.topic.id, partition };
        let mut new = old.restored(prefix, self.owns);
        drop(old);
        new.id.nonce = attempt.0;
        new.written_ms = clock::wall_ms();
        new.topic = self.topic.name.clone();
        new.partitions = self.topic.partitions;
        new.replication_factor = self.topic.replication_factor;
        new.configs = self.configs.clone();
        // A hole may precede the first object, and the revived records must end where that hole begins.
        Box::pin(revival::fill(context, &mut new, holes)).await?;
        if self.with_deleted {
            Box::pin(revival::revive(context, &mut new)).await?;
        }

        new.extension.store = Some(catalog::own_store(context));
        new.retain_dropped(|manifest, dropped| manifest.owns(&dropped.object));
        prepare_restore(context, &mut new).await?;
        context.confirm_owner().await?;
        let name = new.prefix.manifest(new.id);
        put_while_mounted(context, &name, vec![new.encode()]).await?;
        // A manifest is uploaded before the copies. Otherwise a purge would not find the copies of an interrupted restore.
        if self.copies {
            uncopied = Box::pin(revival::copy(context, &mut new)).await?;
            context.confirm_owner().await?;
            put_while_mounted(context, &name, vec![new.encode()]).await?;
        }
        Ok((Tier::of(&new), uncopied))
    }

    async fn complete(&self) -> Result<(), Failure> {
        let context = self.context;
        context.note_change();
        context.store.delete(&[unfinished_name(&context.cluster, self.topic.id)]).await?;
        if self.owns {
            // Another attempt may have failed meanwhile, and withdrawn the take-over.
            fence::take(context, self.found, self.topic.id).await?;
        }
        Ok(())
    }

    /// Deletes the objects that this attempt uploaded. The folder stays marked as unfinished, because a put that failed may
    /// still take effect.
    async fn abandon(&self, attempt: Attempt) -> Result<(), Failure> {
        let context = self.context;
        let image = context.controller.current_image(clock::now() + CLUSTER_TIMEOUT).await?;
        // Another attempt may have succeeded.
        let is_created = catalog::is_known(&image, self.topic.id);
        if self.owns && !is_created {
            fence::withdraw(context, &self.found.source, self.topic.id).await?;
        }

        // A purge would also empty the folders that the manifests take over.
        let mut names = context.store.list(&topic_folder(&context.cluster, self.topic.id)).await?;
        names.retain(|name| ObjectName::parse(name).is_some_and(|object| attempt.has_put(&object)));
        context.store.delete(&names).await?;
        if self.with_groups && !is_created {
            context.store.delete(&[self.offsets_marker_name()]).await?;
        }
        Ok(())
    }
}

/// Asks the controller to create the topic. The inner result is the controller's decision.
pub(super) async fn request(
    context: &TierContext,
    request: Request,
) -> Result<Result<(), Failure>, RequestError> {
    match context.controller.request(request, clock::now() + CLUSTER_TIMEOUT).await? {
        Response::Topics(topics) => Ok(topics.into_iter().try_for_each(|topic| topic.map(drop))),
        other => Err(RequestError::unexpected(&other)),
    }
}
