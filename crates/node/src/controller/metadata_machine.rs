//! The state machine of the metadata quorum: applies committed batches to the metadata, and publishes the result.

use std::sync::Arc;

use bytes::Bytes;
use norn_core::metadata::{Batch, FeatureLevel, Image, Restore, State};
use norn_env::task;
use norn_quorum::{Fatal, StateMachine};
use tokio::sync::watch;

use super::DeletedTopics;

/// A batch of this size takes well below a millisecond.
const BYTES_AT_ONCE: usize = 8 << 10;

/// Applies the metadata log. Owned by the quorum's task. Its state depends only on the batches and their order.
pub struct MetadataMachine {
    state: State,
    image: watch::Sender<Arc<Image>>,
    published: watch::Sender<State>,
    /// The part of a snapshot that was read so far.
    restoring: Restore,
    /// The highest level that this node supports.
    level_max: FeatureLevel,
    deleted_topics: DeletedTopics,
}

/// The receivers of the latest metadata.
#[derive(Clone)]
pub struct PublishedMetadata {
    pub image: watch::Receiver<Arc<Image>>,
    /// The image and the outcomes of requests, with which a newly elected controller starts.
    pub state: watch::Receiver<State>,
}

impl MetadataMachine {
    pub fn new(level_max: FeatureLevel) -> (Self, PublishedMetadata) {
        let (image, watched_image) = watch::channel(Arc::default());
        let (published, state) = watch::channel(State::default());
        let machine = MetadataMachine {
            state: State::default(),
            image,
            published,
            restoring: Restore::default(),
            level_max,
            deleted_topics: DeletedTopics::default(),
        };
        (machine, PublishedMetadata { image: watched_image, state })
    }

    /// Reports the deletions of topics that it applies to `deleted_topics`.
    pub fn reporting_to(self, deleted_topics: DeletedTopics) -> Self {
        MetadataMachine { deleted_topics, ..self }
    }

    /// Fails if the cluster's feature level is above this build's. Other nodes would then write and send data that this one
    /// misreads.
    fn check_level(&self) -> Result<(), Fatal> {
        let level = self.state.image().feature_level();
        let max = self.level_max;
        if level <= max {
            Ok(())
        } else {
            Err(Fatal(format!(
                "the cluster is at feature level {level}, and this node supports levels up to {max}: start a newer Norn"
            )))
        }
    }
}

impl StateMachine for MetadataMachine {
    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Bytes, Fatal> {
        task::compute(entry.len() > BYTES_AT_ONCE, || {
            let batch = Batch::decode(entry).map_err(|error| Fatal(error.to_string()))?;
            tracing::trace!(index, ?batch, "metadata applied");
            norn_env::observe!(batch);
            self.state.apply(index, &batch).map_err(|error| Fatal(error.to_string()))?;
            self.deleted_topics.note(&batch);
            Ok::<(), Fatal>(())
        })?;
        self.check_level()?;
        // The controller decided on the responses before it proposed the batch.
        Ok(Bytes::new())
    }

    fn publish(&mut self) {
        norn_env::observe!(crate::observation::Observation::Image(Arc::new(self.state.image().clone())));
        norn_env::observe!(self.state);
        // Cheap, since the clone shares the persistent maps of the state.
        self.published.send_replace(self.state.clone());
        self.image.send_replace(Arc::new(self.state.image().clone()));
    }

    fn allows_member_changes(&self) -> bool {
        self.state.image().has_level(FeatureLevel::NODE_CHANGES)
    }

    fn snapshot(&self, chunk_bytes: usize) -> Box<dyn Iterator<Item = Bytes> + Send> {
        norn_env::observe!(crate::observation::Observation::Snapshot(Box::new(self.state.clone())));
        Box::new(self.state.snapshot(chunk_bytes))
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), Fatal> {
        self.restoring.chunk(chunk).map_err(|error| Fatal(error.to_string()))
    }

    fn restore_end(&mut self) -> Result<(), Fatal> {
        let restored = std::mem::take(&mut self.restoring);
        self.state = restored.finish().map_err(|error| Fatal(error.to_string()))?;
        self.check_level()
    }
}

#[cfg(test)]
mod tests {
    use norn_core::metadata::Record;

    use super::*;

    #[test]
    fn a_level_above_the_highest_of_this_node_is_neither_applied_nor_restored() {
        let records = vec![Record::Cluster { cluster_id: "c".to_owned() }, Record::FeatureLevel { level: 2 }];
        let entry = Batch { records }.encode();
        let machine = |level_max| MetadataMachine::new(FeatureLevel(level_max)).0;
        let mut newer = machine(2);
        let mut older = machine(1);
        newer.apply(1, &entry).unwrap();
        for chunk in newer.snapshot(100) {
            older.restore_chunk(&chunk).unwrap();
        }
        for Fatal(text) in [older.restore_end().unwrap_err(), machine(1).apply(1, &entry).unwrap_err()] {
            assert!(text.contains("is at feature level 2, and this node supports levels up to 1"), "{text}");
        }
    }
}
