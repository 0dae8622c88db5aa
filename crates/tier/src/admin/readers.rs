//! Finds the topics of this cluster that read the objects of another folder. Only their manifests record this.

use std::collections::BTreeMap;

use norn_core::{metadata::Image, tier::api::Source};
use norn_env::sync::Mutex;
use norn_protocol::types::{PartitionIndex, TopicId};

use super::{
    catalog,
    concurrent::{self, PARTITIONS_AT_ONCE},
};
use crate::{TierContext, error::TierError};

#[derive(Default)]
pub(super) struct Readers {
    /// The cached origins of the partitions that were checked. A partition never gains origins, so a take-over of many topics
    /// reads a manifest again only if its cached origins include the topic that is being taken over.
    origins: Mutex<BTreeMap<(TopicId, i32), Vec<TopicId>>>,
}

impl Readers {
    /// Finds a topic other than `except` that was restored from the folder and still references objects from before the
    /// restore.
    pub async fn find(
        &self,
        context: &TierContext,
        image: &Image,
        source: &Source,
        except: Option<TopicId>,
    ) -> Result<Option<TopicId>, TierError> {
        let partitions = catalog::partitions(&context.store, source).await?;
        let mut candidates = self.candidates(image, source.topic_id, &partitions);
        candidates.retain(|(topic, _)| Some(*topic) != except);

        let mut reader = None;
        let read = |(topic, partition): (TopicId, i32)| async move {
            let origins = self.read_origins(context, topic, partition).await?;
            Ok::<_, TierError>(origins.contains(&source.topic_id).then_some(topic))
        };
        concurrent::run(candidates, PARTITIONS_AT_ONCE, read, |found| reader = reader.or(found)).await?;
        Ok(reader)
    }

    fn candidates(&self, image: &Image, source: TopicId, partitions: &[i32]) -> Vec<(TopicId, i32)> {
        let mut known = self.origins.lock();
        known.retain(|(topic, _), _| image.topic(*topic).is_some());
        let mut candidates = vec![];
        for topic in image.topics().filter(|topic| topic.is_tiered()) {
            for partition in partitions {
                let key = (topic.id, *partition);
                let has_records =
                    topic.tier(PartitionIndex(*partition)).is_some_and(|tier| tier.has_records());
                if has_records && known.get(&key).is_none_or(|origins| origins.contains(&source)) {
                    candidates.push(key);
                }
            }
        }
        candidates
    }

    async fn read_origins(
        &self,
        context: &TierContext,
        topic: TopicId,
        partition: i32,
    ) -> Result<Vec<TopicId>, TierError> {
        let prefix = catalog::prefix_of(&catalog::own_source(context, topic), partition);
        let manifest = match catalog::committed(context, prefix).await {
            Ok(Some(manifest)) => manifest,
            Err(error) if !error.is_lost_object() => return Err(error),
            // One topic's lost manifest must not stop the restore of all others.
            _ => return Ok(vec![]),
        };
        // The newest origin comes first. The objects of origins beyond the oldest referenced one were copied, or have expired.
        let oldest = manifest.objects.iter().map(|object| object.origin as usize).max().unwrap_or_default();
        let origins: Vec<TopicId> =
            manifest.origins.iter().take(oldest).map(|origin| origin.prefix.topic_id).collect();
        self.origins.lock().insert((topic, partition), origins.clone());
        Ok(origins)
    }
}
