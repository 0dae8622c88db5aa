//! Reads the state of all nodes through the connections between them, for the status page. It needs no client credentials.

use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;
use norn_core::metadata::Image;
use norn_env::clock::Instant;
use norn_node::{
    controller::Controller,
    rpc::{CallResult, Calls, Handler, InspectRequest, TopicTraffic, TrafficRequest, TrafficResponse},
};
use norn_protocol::types::NodeId;
use tokio::sync::watch;

use crate::{api, health::Load};

/// Read-only access to the cluster from inside one of its nodes.
#[derive(Clone)]
pub struct Inspector {
    node: NodeId,
    images: watch::Receiver<Arc<Image>>,
    calls: Calls,
}

/// Why a node has not answered an [`Inspector`].
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// The node is down or slow, or its build does not know the call.
    #[error("{0}")]
    Call(String),
    #[error("it refused the request: {0}")]
    Refused(String),
}

impl Inspector {
    pub(crate) fn new(controller: &Controller) -> Inspector {
        Inspector { node: controller.node(), images: controller.images(), calls: controller.calls().clone() }
    }

    /// Returns the id of this node.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the cluster's metadata as this node knows it, without asking the quorum.
    pub fn image(&self) -> Arc<Image> {
        self.images.borrow().clone()
    }

    /// Returns the version in which to encode requests of this API, or `None` if nodes refuse the API.
    pub fn version_of(key: ApiKey) -> Option<i16> {
        api::inspected_version(key)
    }

    /// Sends a Kafka request to any node, and returns the response. Neither frame has a size prefix.
    pub async fn call(&self, node: NodeId, frame: Bytes, deadline: Instant) -> Result<Bytes, InspectError> {
        let outcome = self.calls.call(node, InspectRequest { frame }, deadline).await;
        let response = outcome.map_err(|status| InspectError::Call(status.message().to_owned()))?;
        if response.refusal.is_empty() {
            Ok(response.frame)
        } else {
            Err(InspectError::Refused(response.refusal))
        }
    }

    /// Returns the counters of a broker's traffic, or `None` if the broker does not answer.
    pub async fn traffic(&self, node: NodeId, deadline: Instant) -> Option<Vec<TopicTraffic>> {
        let response = self.calls.ask(node, TrafficRequest {}, deadline).await?;
        Some(response.topics)
    }
}

impl Handler<TrafficRequest> for Load {
    async fn handle(&self, _: TrafficRequest, _: Instant) -> CallResult<TrafficRequest> {
        let load = self.snapshot().topics;
        let mut topics = vec![TopicTraffic {
            topic: String::new(),
            records_in: load.records_in.rest,
            bytes_in: load.bytes_in.rest,
            bytes_out: load.bytes_out.rest,
        }];
        for (topic, records_in) in &load.records_in.named {
            topics.push(TopicTraffic {
                topic: topic.to_string(),
                records_in: *records_in,
                bytes_in: load.bytes_in.named.get(topic).copied().unwrap_or(0),
                bytes_out: load.bytes_out.named.get(topic).copied().unwrap_or(0),
            });
        }
        Ok(TrafficResponse { topics })
    }
}
