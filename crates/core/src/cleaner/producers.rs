//! The batches that compaction keeps so that producer state can be rebuilt.
//!
//! A new replica rebuilds producer state from the batches alone. So compaction keeps each live producer's last marker, and the
//! headers of its last batches. "Last" refers to the cleaned range, since a truncation may remove later batches.

use std::collections::BTreeMap;

use norn_protocol::batch::BatchHeader;
use norn_protocol::types::{Offset, ProducerId};

use crate::producer::BATCHES_KEPT;

/// The last batches of the producers that have not expired.
pub(super) struct LiveProducers(BTreeMap<ProducerId, LastBatches>);

/// The base offsets of a producer's last batches; 0 stands for a batch that was not seen.
#[derive(Default)]
struct LastBatches {
    /// The base offsets of the last data batches, oldest first.
    data: [Offset; BATCHES_KEPT],
    marker: Offset,
}

impl LiveProducers {
    pub fn new(ids: impl IntoIterator<Item = ProducerId>) -> LiveProducers {
        LiveProducers(ids.into_iter().map(|id| (id, LastBatches::default())).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, id: ProducerId) -> bool {
        self.0.contains_key(&id)
    }

    /// Records the log's next batch.
    pub fn visit(&mut self, header: &BatchHeader) {
        let Some(last) = self.0.get_mut(&header.producer_id) else { return };
        if header.is_control() {
            last.marker = header.base_offset;
        } else {
            last.data.rotate_left(1);
            last.data[BATCHES_KEPT - 1] = header.base_offset;
        }
    }

    /// Whether the cleaner must keep this batch for a live producer: it is one of that producer's last batches, or lies after them.
    pub fn needs(&self, header: &BatchHeader) -> bool {
        let first_kept = |last: &LastBatches| if header.is_control() { last.marker } else { last.data[0] };
        self.0.get(&header.producer_id).is_some_and(|last| header.base_offset >= first_kept(last))
    }
}
