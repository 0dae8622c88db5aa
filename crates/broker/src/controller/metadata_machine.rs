//! The state machine of the metadata quorum: applies committed batches to the metadata, and publishes the result.

use std::sync::Arc;

use bytes::Bytes;
use norn_core::metadata::{Batch, Image, Restore, State};
use norn_env::task;
use norn_quorum::{Fatal, StateMachine};
use tokio::sync::watch;

/// A batch of this size takes well below a millisecond.
const BYTES_AT_ONCE: usize = 8 << 10;

/// Owned by the quorum's task. Its state depends only on the batches and their order.
pub(crate) struct MetadataMachine {
    state: State,
    image: watch::Sender<Arc<Image>>,
    published: watch::Sender<State>,
    /// The part of a snapshot that was read so far.
    restoring: Restore,
}

/// The receivers of the latest metadata.
#[derive(Clone)]
pub(crate) struct PublishedMetadata {
    pub image: watch::Receiver<Arc<Image>>,
    /// The image and the outcomes of requests, with which a newly elected controller starts.
    pub state: watch::Receiver<State>,
}

impl MetadataMachine {
    pub fn new() -> (Self, PublishedMetadata) {
        let (image, watched_image) = watch::channel(Arc::default());
        let (published, state) = watch::channel(State::default());
        let machine =
            MetadataMachine { state: State::default(), image, published, restoring: Restore::default() };
        (machine, PublishedMetadata { image: watched_image, state })
    }
}

impl StateMachine for MetadataMachine {
    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Bytes, Fatal> {
        task::compute(entry.len() > BYTES_AT_ONCE, || {
            let batch = Batch::decode(entry).map_err(|error| Fatal(error.to_string()))?;
            tracing::trace!(index, ?batch, "metadata applied");
            self.state.apply(index, &batch).map_err(|error| Fatal(error.to_string()))
        })?;
        // The controller decided on the responses before it proposed the batch.
        Ok(Bytes::new())
    }

    fn publish(&mut self) {
        norn_env::observe!(crate::Observation::Image(Arc::new(self.state.image().clone())));
        // Cheap, since the clone shares the persistent maps of the state.
        self.published.send_replace(self.state.clone());
        self.image.send_replace(Arc::new(self.state.image().clone()));
    }

    fn snapshot(&self, chunk_bytes: usize) -> Box<dyn Iterator<Item = Bytes> + Send> {
        Box::new(self.state.snapshot(chunk_bytes))
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), Fatal> {
        self.restoring.chunk(chunk).map_err(|error| Fatal(error.to_string()))
    }

    fn restore_end(&mut self) -> Result<(), Fatal> {
        let restored = std::mem::take(&mut self.restoring);
        self.state = restored.finish().map_err(|error| Fatal(error.to_string()))?;
        Ok(())
    }
}
