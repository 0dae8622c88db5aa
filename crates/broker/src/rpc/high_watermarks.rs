//! `norn.Broker/HighWatermarks` asks a leader how far consumers can read its partitions. From feature level 4 on.

use std::sync::{Arc, Weak};

use norn_core::nodes::PartitionId;
use norn_protocol::types::{Offset, PartitionIndex, TopicId};
use tonic::Status;
use uuid::Uuid;

use crate::peers::PeerContext;

pub(super) const HIGH_WATERMARKS: &str = "/norn.Broker/HighWatermarks";

/// The request, without offsets, and the response. That omits the partitions which the node does not lead.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct HighWatermarks {
    #[prost(message, repeated, tag = "1")]
    partitions: Vec<Entry>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Entry {
    #[prost(bytes = "vec", tag = "1")]
    topic: Vec<u8>,
    #[prost(int32, tag = "2")]
    partition: i32,
    #[prost(int64, tag = "3")]
    offset: i64,
}

impl HighWatermarks {
    pub fn new(offsets: impl IntoIterator<Item = (PartitionId, Offset)>) -> HighWatermarks {
        let entry = |((topic, index), offset): (PartitionId, Offset)| Entry {
            topic: topic.0.as_bytes().to_vec(),
            partition: index.0,
            offset: offset.0,
        };
        HighWatermarks { partitions: offsets.into_iter().map(entry).collect() }
    }

    pub fn into_offsets(self) -> Vec<(PartitionId, Offset)> {
        let offset = |entry: Entry| {
            let topic = TopicId(Uuid::from_slice(&entry.topic).ok()?);
            Some(((topic, PartitionIndex(entry.partition)), Offset(entry.offset)))
        };
        self.partitions.into_iter().filter_map(offset).collect()
    }
}

pub(super) async fn high_watermarks(
    asked: HighWatermarks,
    context: Arc<PeerContext>,
) -> Result<HighWatermarks, Status> {
    let meter = context.meter.get().and_then(Weak::upgrade);
    let meter = meter.ok_or_else(|| Status::unavailable("the partitions are not open"))?;
    let partitions: Vec<PartitionId> =
        asked.into_offsets().into_iter().map(|(partition, _)| partition).collect();
    Ok(HighWatermarks::new(meter.table().high_watermarks(&partitions)))
}
