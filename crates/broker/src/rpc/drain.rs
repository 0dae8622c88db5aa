//! `norn.Broker/DrainLeaders` asks a broker to drain some of its leaders before their preferred replicas are elected.

use std::sync::Arc;

use norn_env::clock::{self, Instant};
use norn_protocol::types::{LeaderEpoch, PartitionIndex, TopicId};
use tonic::Status;
use uuid::Uuid;

use crate::{
    handover::{drain_here, Led},
    peers::PeerContext,
};

pub(super) const DRAIN_LEADERS: &str = "/norn.Broker/DrainLeaders";

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct DrainRequest {
    #[prost(message, repeated, tag = "1")]
    leaders: Vec<Leader>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Leader {
    #[prost(bytes = "vec", tag = "1")]
    topic: Vec<u8>,
    #[prost(int32, tag = "2")]
    partition: i32,
    #[prost(int32, tag = "3")]
    epoch: i32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct DrainResponse {
    /// For each leader of the request, whether it is drained.
    #[prost(bool, repeated, tag = "1")]
    pub drained: Vec<bool>,
}

impl DrainRequest {
    pub fn new(leaders: &[Led]) -> DrainRequest {
        let leader = |((topic, index), epoch): &Led| Leader {
            topic: topic.0.as_bytes().to_vec(),
            partition: index.0,
            epoch: epoch.0,
        };
        DrainRequest { leaders: leaders.iter().map(leader).collect() }
    }
}

/// Drains the leaders on this broker.
pub(crate) async fn drain_leaders(
    asked: DrainRequest,
    context: Arc<PeerContext>,
    deadline: Instant,
) -> Result<DrainResponse, Status> {
    let led = |leader: &Leader| {
        let topic = TopicId(Uuid::from_slice(&leader.topic).ok()?);
        Some(((topic, PartitionIndex(leader.partition)), LeaderEpoch(leader.epoch)))
    };
    let leaders: Option<Vec<Led>> = asked.leaders.iter().map(led).collect();
    let leaders = leaders.ok_or_else(|| Status::invalid_argument("no topic id"))?;
    let partitions = clock::timeout_at(deadline, context.replication()).await.ok().flatten();
    let table = partitions.ok_or_else(|| Status::unavailable("the partitions are not open"))?.table();
    Ok(DrainResponse { drained: drain_here(&table, &leaders, deadline).await })
}
