//! The first broker writes tombstones for deleted topics, and deletes their objects when the deletion delay has expired.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::try_join_all;
use norn_core::{
    controller::TierRequest,
    tier::{Delay, ObjectId, Prefix, Retirement, SILENT_CHECKS},
};
use norn_env::{
    clock::{self, Instant},
    rand,
    watched_task::WatchedTask,
};
use norn_node::{metrics::GaugeShare, status::TierWork};
use norn_protocol::types::TopicId;
use tracing::info;

use super::{
    TierContext,
    error::TierError,
    reporter::Reporter,
    retired::RetiredFolder,
    scan::{FolderScan, partitions_of, taken_topics},
};

const PARTITIONS_AT_ONCE: usize = 8;
/// A tombstone's id skips this many sequence numbers, because the last leader may still use them.
const SKIPPED_SEQUENCES: u64 = 1 << 20;

struct Purger {
    context: Arc<TierContext>,
    topics: BTreeMap<TopicId, Deletion>,
    scan: FolderScan,
    waiting_bytes: GaugeShare,
}

/// The progress of one topic's deletion.
struct Deletion {
    id: TopicId,
    name: String,
    bytes: u64,
    /// The latest time in its tombstones, once all partitions have one.
    deleted_ms: Option<i64>,
    /// When the tombstones are checked once more. A put of a former leader may still arrive meanwhile.
    mark_again_at: Option<Instant>,
    /// When the emptied folders are listed again, because a put of a former leader may still arrive.
    purge_again_at: Option<Instant>,
}

/// One partition with its tombstone.
struct Marked {
    topic: Option<String>,
    bytes: u64,
    deleted_ms: i64,
}

/// Runs as long as any topic uses the store.
pub(super) async fn purge_deleted(context: Arc<TierContext>) {
    let mut reporter = Reporter::new(&context, TierWork::Purge, "deleted topics".to_owned());
    let mut purger = Purger {
        topics: BTreeMap::new(),
        scan: FolderScan::new(&context),
        waiting_bytes: GaugeShare::new(&context.metrics.tier.waiting_bytes, 0),
        context,
    };
    let watched_task = WatchedTask::new("tier purge rounds");
    loop {
        watched_task.due_in(purger.context.manifest_interval());
        match Box::pin(purger.step()).await {
            Ok(()) => reporter.succeeded(),
            Err(error) => reporter.failed(error).await,
        }
        purger.context.tick().await;
    }
}

/// Resumes the deletions that were forgotten in a take-over, for a store that has no purger because no topic uses it.
pub(super) async fn resume_deletions(context: Arc<TierContext>) {
    let mut reporter = Reporter::new(&context, TierWork::Purge, "deleted topics".to_owned());
    while context.is_first_broker() {
        let Err(error) = Box::pin(scan_once(&context)).await else { return };
        reporter.failed(error).await;
    }
}

async fn scan_once(context: &TierContext) -> Result<(), TierError> {
    context.await_owner(context.store.deadline() + SILENT_CHECKS * context.manifest_interval()).await?;
    FolderScan::new(context).step(context).await
}

impl Purger {
    async fn step(&mut self) -> Result<(), TierError> {
        if !self.context.is_first_broker() || !self.context.may_change() {
            self.topics.clear();
            self.scan = FolderScan::new(&self.context);
            self.show();
            return Ok(());
        }

        let image = self.context.controller.image();
        self.topics.retain(|id, _| image.is_deleted_tier(*id));
        for id in image.deleted_tiers() {
            self.topics.entry(id).or_insert_with(|| Deletion::new(&self.context, id));
        }
        drop(image);
        self.show();

        let mut result = Ok(());
        for deletion in self.topics.values_mut() {
            // A deletion that keeps failing must not block the others.
            result = deletion.step(&self.context).await.and(result);
        }
        self.show();
        self.scan.step(&self.context).await.and(result)
    }

    fn show(&mut self) {
        let waiting = self.topics.values().filter(|deletion| deletion.purge_again_at.is_none());
        let rows: Vec<_> =
            waiting.map(|deletion| (deletion.id, deletion.name.clone(), deletion.bytes)).collect();
        self.waiting_bytes.set(rows.iter().map(|(_, _, bytes)| *bytes as usize).sum());
        self.context.waiting.set_deleted(rows);
    }
}

impl Drop for Purger {
    fn drop(&mut self) {
        self.context.waiting.set_deleted(vec![]);
    }
}

impl Deletion {
    /// The metadata provides the name and the size until the manifests are read.
    fn new(context: &TierContext, id: TopicId) -> Deletion {
        let topic = context.waiting.last_tiered(id);
        let name = topic.as_ref().map(|topic| topic.name.to_string()).unwrap_or_default();
        let bytes = topic.as_ref().map_or(0, |topic| topic.tiers().map(|(_, tier)| tier.bytes).sum::<u64>());
        Deletion { id, name, bytes, deleted_ms: None, mark_again_at: None, purge_again_at: None }
    }

    async fn step(&mut self, context: &TierContext) -> Result<(), TierError> {
        if context.is_taken(self.id) {
            return self.forget_taken(context).await;
        }
        if self.purge_again_at.is_some_and(|at| clock::now() < at) {
            return Ok(());
        }
        if !is_final(context, self.id) {
            self.wait(context).await?;
        }
        if !is_final(context, self.id) || !context.may_delete() {
            return Ok(());
        }
        // A restore creates the take-over marker before its commit, and the controller rejects that commit from now on.
        if taken_topics(context).await?.contains(&self.id) {
            return self.forget_taken(context).await;
        }
        self.purge(context).await
    }

    async fn forget_taken(&self, context: &TierContext) -> Result<(), TierError> {
        info!(
            topic_id = %self.id,
            "the objects of a deleted topic are kept in the remote storage, because a restore has taken \
             them over"
        );
        context.request(TierRequest::Purged(self.id)).await
    }

    /// Uploads the tombstones, and makes the deletion final when the deletion delay has expired.
    async fn wait(&mut self, context: &TierContext) -> Result<(), TierError> {
        let delay = Delay::new(context.settings.delete_delay, None, clock::wall_ms());
        if delay.retirement(self.deleted_ms, false) == Retirement::Purge && context.may_delete() {
            return context.request(TierRequest::Purge { topic: self.id, before_ms: delay.now_ms() }).await;
        }
        if self.deleted_ms.is_none() {
            self.deleted_ms = Some(self.mark(context).await?);
            self.mark_again_at = Some(clock::now() + context.settings.deletion_grace);
        } else if self.mark_again_at.is_some_and(|at| at <= clock::now()) {
            self.mark(context).await?;
            self.mark_again_at = None;
        }
        Ok(())
    }

    /// Writes the tombstones, and returns the latest time in them. Returns 0 for a topic without objects, which needs no delay.
    async fn mark(&mut self, context: &TierContext) -> Result<i64, TierError> {
        let mut bytes = 0;
        let mut deleted_ms = 0_i64;
        let prefixes = partitions_of(context, self.id).await?;
        for some in prefixes.chunks(PARTITIONS_AT_ONCE) {
            let marks: Vec<_> = some.iter().map(|prefix| mark_partition(context, prefix)).collect();
            for marked in try_join_all(marks).await?.into_iter().flatten() {
                bytes += marked.bytes;
                deleted_ms = deleted_ms.max(marked.deleted_ms);
                if let Some(name) = marked.topic {
                    self.name = name;
                }
            }
        }
        self.bytes = bytes;
        Ok(deleted_ms)
    }

    async fn purge(&mut self, context: &TierContext) -> Result<(), TierError> {
        let mut had_objects = false;
        let prefixes = partitions_of(context, self.id).await?;
        for some in prefixes.chunks(PARTITIONS_AT_ONCE) {
            let purges: Vec<_> = some.iter().map(|prefix| purge_partition(context, prefix)).collect();
            had_objects |= try_join_all(purges).await?.contains(&true);
        }
        if self.purge_again_at.is_none() {
            info!(topic_id = %self.id, "removed a deleted topic from the remote storage");
        } else if !had_objects {
            norn_env::sometimes!("deleted topic's tier is empty for good");
            return context.request(TierRequest::Purged(self.id)).await;
        }
        self.purge_again_at = Some(clock::now() + context.settings.deletion_grace);
        Ok(())
    }
}

/// Returns whether the topic is deleted and can no longer be restored.
fn is_final(context: &TierContext, topic: TopicId) -> bool {
    let image = context.controller.image();
    image.is_deleted_tier(topic) && image.tier_purged_ms(topic).is_some()
}

fn tombstone_id(folder: &RetiredFolder) -> ObjectId {
    let last = folder.last_id();
    ObjectId { sequence: last.sequence.saturating_add(SKIPPED_SEQUENCES), nonce: rand::u64(), ..last }
}

/// Writes one partition's tombstone. Returns `None` if the folder is empty, or if a restore has cancelled the deletion.
async fn mark_partition(context: &TierContext, prefix: &Prefix) -> Result<Option<Marked>, TierError> {
    let _permit = context.permits.acquire(1).await;
    let folder = RetiredFolder::read(context, prefix.clone()).await?;
    if folder.is_empty() || !context.controller.image().is_deleted_tier(prefix.topic_id) {
        return Ok(None);
    }
    let topic = folder.manifest().map(|manifest| manifest.topic.clone());
    let bytes = folder.bytes();
    let deleted_ms = match folder.deleted_ms() {
        Some(deleted_ms) => deleted_ms,
        None => {
            let id = tombstone_id(&folder);
            folder.put_tombstone(context, id).await?
        }
    };
    Ok(Some(Marked { topic, bytes, deleted_ms }))
}

/// Returns whether the folder had any object.
async fn purge_partition(context: &TierContext, prefix: &Prefix) -> Result<bool, TierError> {
    let _permit = context.permits.acquire(1).await;
    let folder = RetiredFolder::read(context, prefix.clone()).await?;
    let has_objects = !folder.is_empty();
    if is_final(context, prefix.topic_id) {
        let id = tombstone_id(&folder);
        folder.purge(context, id).await?;
    }
    Ok(has_objects)
}
