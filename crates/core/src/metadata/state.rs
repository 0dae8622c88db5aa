//! The state that the quorum replicates: the image, and for each broker the outcomes of its recent requests.

use imbl::OrdMap;
use norn_protocol::types::{BrokerEpoch, NodeId};

use super::apply::ApplyError;
use super::broker::Broker;
use super::image::Image;
use super::record::{Batch, Record, put_record};
use super::request_window::RequestWindow;

/// The replicated state. Equal on all nodes that have applied the same batches. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct State {
    pub(super) image: Image,
    /// The request window of each broker's current incarnation.
    pub(super) requests: OrdMap<NodeId, RequestWindow>,
}

impl State {
    /// The state before the first batch.
    pub fn new() -> State {
        State::default()
    }

    /// A state for trying decisions on a published image.
    pub(crate) fn from_image(image: Image) -> State {
        State { image, ..State::default() }
    }

    /// The cluster as of the last batch. Clone it to publish it.
    pub fn image(&self) -> &Image {
        &self.image
    }

    /// Applies what was committed at `index`.
    ///
    /// # Panics
    /// If the index does not rise: a batch is applied once.
    pub fn apply(&mut self, index: u64, batch: &Batch) -> Result<(), ApplyError> {
        self.image.advance(index);
        for record in &batch.records {
            self.apply_record(record)?;
        }
        Ok(())
    }

    /// Applies one record.
    pub(crate) fn apply_record(&mut self, record: &Record) -> Result<(), ApplyError> {
        self.image.apply_record(record)?;
        match record {
            Record::RegisterBroker(Broker { node, .. }) | Record::UnregisterBroker { node } => {
                self.requests.remove(node);
                Ok(())
            }
            Record::RequestOutcome { request, lowest_unanswered, response } => {
                let kind = record.name();
                let index = self.image.applied;
                let contradicts = |reason| ApplyError { record: kind, index, reason };
                let live = self.image.broker(request.node).map(|broker| broker.epoch);
                if live != Some(request.broker_epoch) {
                    return Err(contradicts("its sender is not registered"));
                }
                let window = self.requests.entry(request.node);
                let window = window.or_insert_with(|| RequestWindow::new(request.broker_epoch));
                let kept = window.keep(request.counter, *lowest_unanswered, response.clone());
                kept.map_err(contradicts)
            }
            _ => Ok(()),
        }
    }

    /// The window of a broker's current incarnation.
    pub(crate) fn window(&self, node: NodeId, epoch: BrokerEpoch) -> Option<&RequestWindow> {
        self.requests.get(&node).filter(|window| window.epoch == epoch)
    }

    /// A checksum for comparing states of different nodes: the CRC-32C over the snapshot's records.
    pub fn digest(&self) -> u32 {
        let mut bytes = vec![];
        self.records().fold(0, |digest, record| {
            bytes.clear();
            put_record(&record, &mut bytes);
            crc32c::crc32c_append(digest, &bytes)
        })
    }
}
