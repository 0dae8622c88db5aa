//! The first broker removes the objects of deleted topics, and reports folders that belong to no topic or partition.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_core::{
    controller::TierRequest,
    health::Partitions,
    metadata::Image,
    tier::{cluster_folder, topic_folder, Prefix},
};
use norn_env::clock::{self, Instant};
use norn_protocol::types::{parse_uuid, TopicId};
use tracing::{info, warn};

use super::{
    error::TierError,
    probe::while_mounted,
    reporter::{GaugePart, Reporter},
    TierContext,
};
use crate::status::TierWork;

struct Purger {
    context: Arc<TierContext>,
    /// When the topics whose folders were emptied are listed again. A put of a former leader may still arrive meanwhile.
    emptied: BTreeMap<TopicId, Instant>,
    survey_at: Instant,
    unknown: GaugePart,
}

/// Runs as long as any topic uses the store.
pub(super) async fn purge_deleted(context: Arc<TierContext>) {
    let mut reporter = Reporter::new(&context, TierWork::Purge, "deleted topics".to_owned());
    let unknown = GaugePart::of(&context.metrics.tier.unknown_topics);
    let mut purger = Purger { context, emptied: BTreeMap::new(), survey_at: clock::now(), unknown };
    loop {
        match purger.step().await {
            Ok(()) => reporter.succeeded(),
            Err(error) => reporter.failed(error).await,
        }
        purger.context.tick().await;
    }
}

impl Purger {
    async fn step(&mut self) -> Result<(), TierError> {
        if !self.context.is_first_broker() || !self.context.may_change() {
            self.unknown.set(0);
            self.survey_at = clock::now();
            return Ok(());
        }

        let deleted: BTreeSet<_> = self.context.controller.image().deleted_tiers().collect();
        self.emptied.retain(|topic, _| deleted.contains(topic));
        let mut result = Ok(());
        for topic in deleted {
            if self.emptied.get(&topic).is_none_or(|at| *at <= clock::now()) {
                // One that keeps failing must not hold up the others.
                result = self.purge(topic).await.and(result);
            }
        }
        if self.survey_at <= clock::now() {
            self.survey().await?;
            self.survey_at = clock::now() + self.context.settings.sweep_interval;
        }
        result
    }

    async fn purge(&mut self, topic_id: TopicId) -> Result<(), TierError> {
        let context = &*self.context;
        let mut had_objects = false;
        let parent = topic_folder(&context.cluster, topic_id);
        let folders = async { Ok(context.store.objects.folders(&parent, context.store.deadline()).await?) };
        for folder in while_mounted(context, folders).await? {
            let Ok(partition) = folder.parse() else { continue };
            let prefix = Prefix { cluster: context.cluster.clone(), topic_id, partition };
            had_objects |= while_mounted(context, context.store.purge(&prefix, u64::MAX)).await?;
        }
        if had_objects || !self.emptied.contains_key(&topic_id) {
            info!(%topic_id, "removed a deleted topic from the remote storage");
            self.emptied.insert(topic_id, clock::now() + context.settings.deletion_grace);
            return Ok(());
        }
        norn_env::sometimes!("deleted topic's tier is empty for good");
        context.request(TierRequest::Purged(topic_id)).await
    }

    /// Such a folder may be of a topic that a recovery has lost, or of another cluster with the same id. So it stays.
    async fn survey(&mut self) -> Result<(), TierError> {
        let context = &*self.context;
        let store = &self.context.store;
        let folders = store.objects.folders(&cluster_folder(&context.cluster), store.deadline()).await?;
        let image = context.controller.current_image(store.deadline()).await?;
        let deleted: BTreeSet<_> = image.deleted_tiers().collect();
        let mut unknown = Partitions::default();
        for folder in folders {
            let Some(id) = parse_uuid(&folder).map(TopicId) else { continue };
            if deleted.contains(&id) || image.topic(id).is_some_and(|topic| topic.uses_store()) {
                continue;
            }
            // A directory may outlast its files.
            if !store
                .objects
                .list(&topic_folder(&context.cluster, id), None, 1, store.deadline())
                .await?
                .is_empty()
            {
                unknown.add(id);
            }
        }
        if unknown.count > 0 {
            warn!(
                "the remote storage has objects of the topic ids {unknown}, which are no tiered topics of this cluster. They stay: \
                 `norn tier list` shows their names"
            );
        }

        let outgrown = self.survey_partitions(&image).await?;
        self.unknown.set(unknown.count as i64 + outgrown);
        Ok(())
    }

    /// Reports and counts the topics to which only the original of this cluster has added partitions.
    async fn survey_partitions(&self, image: &Image) -> Result<i64, TierError> {
        if !image.tier_store().is_some_and(|store| store.is_inherited) {
            return Ok(0);
        }

        let context = &*self.context;
        let store = &self.context.store;
        let mut count = 0;
        let tiered: Vec<_> = image.topics().filter(|topic| topic.is_tiered()).map(|topic| topic.id).collect();
        for id in tiered {
            let folders =
                store.objects.folders(&topic_folder(&context.cluster, id), store.deadline()).await?;
            let last = folders.iter().filter_map(|folder| folder.parse::<i32>().ok()).max();
            let total = last.map_or(0, |last| last.saturating_add(1));
            // The topic may have grown during the survey.
            if let Some(topic) =
                context.controller.image().topic(id).filter(|topic| topic.partition_count() < total)
            {
                warn!(
                    "the remote storage has partitions that this cluster has lost with a backup or a recovery: \
                     `norn topic add-partitions {} --total {total}` brings their records back",
                    topic.name
                );
                count += 1;
            }
        }
        Ok(count)
    }
}
