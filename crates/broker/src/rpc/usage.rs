//! `norn.Broker/Usage` asks a node for the sizes of its logs and the space on its disks.

use std::sync::{Arc, Weak};

use norn_core::nodes::{PartitionId, Space, UsageReport};
use norn_protocol::types::{PartitionIndex, TopicId};
use tonic::Status;
use uuid::Uuid;

use crate::peers::PeerContext;

pub(super) const USAGE: &str = "/norn.Broker/Usage";

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct UsageRequest {}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct UsageResponse {
    #[prost(uint64, optional, tag = "1")]
    total_bytes: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    free_bytes: Option<u64>,
    #[prost(message, repeated, tag = "3")]
    logs: Vec<Log>,
    #[prost(bool, tag = "4")]
    founds_alone: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Log {
    #[prost(bytes = "vec", tag = "1")]
    topic: Vec<u8>,
    #[prost(int32, tag = "2")]
    partition: i32,
    #[prost(uint64, tag = "3")]
    bytes: u64,
}

impl UsageResponse {
    pub fn into_report(self) -> UsageReport {
        let log = |log: Log| {
            let topic = TopicId(Uuid::from_slice(&log.topic).ok()?);
            Some(((topic, PartitionIndex(log.partition)), log.bytes))
        };
        UsageReport {
            space: self.total_bytes.zip(self.free_bytes).map(|(total, free)| Space { total, free }),
            logs: self.logs.into_iter().filter_map(log).collect(),
            founds_alone: self.founds_alone,
        }
    }
}

pub(super) async fn usage(context: Arc<PeerContext>) -> Result<UsageResponse, Status> {
    let meter = context.meter.get().and_then(Weak::upgrade);
    let meter = meter.ok_or_else(|| Status::unavailable("the partitions are not open"))?;
    let UsageReport { space, logs, founds_alone } = meter.report().await;
    let log = |((topic, index), bytes): (PartitionId, u64)| Log {
        topic: topic.0.as_bytes().to_vec(),
        partition: index.0,
        bytes,
    };
    Ok(UsageResponse {
        total_bytes: space.map(|space| space.total),
        free_bytes: space.map(|space| space.free),
        logs: logs.into_iter().map(log).collect(),
        founds_alone,
    })
}
