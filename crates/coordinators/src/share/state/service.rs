//! Routes calls from all brokers to this broker's share coordinators.

use std::collections::BTreeMap;

use norn_core::{
    group::partition_for,
    share_state::{Event, SHARE_STATE_TOPIC, StateError},
};
use norn_env::clock::Instant;
use norn_node::{
    controller::Controller,
    rpc::{CallResult, Handler, ShareCall, ShareCallResponse, ShareRequests},
};
use norn_protocol::types::PartitionIndex;
use tonic::Status;

use super::machine::ShareMachine;
use crate::coordinator::{Coordinators, await_response};

pub struct ShareCoordinators {
    pub coordinators: Coordinators<ShareMachine>,
    pub controller: Controller,
}

/// The requests of one event, and their positions in the call.
type Chunk = (Vec<usize>, ShareRequests);

impl ShareCoordinators {
    /// Splits the requests by their coordinators.
    fn chunks(&self, requests: ShareRequests) -> BTreeMap<PartitionIndex, Chunk> {
        let image = self.controller.image();
        let mut chunks = BTreeMap::<PartitionIndex, Chunk>::new();
        let Some(topic) = image.topic_by_name(SHARE_STATE_TOPIC) else { return chunks };
        for (position, (key, request)) in requests.into_iter().enumerate() {
            let index = partition_for(&key.coordinator_key(), topic.partition_count());
            let chunk = chunks.entry(index).or_default();
            chunk.0.push(position);
            chunk.1.push((key, request));
        }
        chunks
    }
}

impl Handler<ShareCall> for ShareCoordinators {
    async fn handle(&self, call: ShareCall, deadline: Instant) -> CallResult<ShareCall> {
        let requests = call.into_requests().ok_or_else(|| Status::invalid_argument("an unknown request"))?;
        let mut outcomes = vec![Err(StateError::Unavailable); requests.len()];
        let mut submitted = vec![];
        for (index, (positions, requests)) in self.chunks(requests) {
            let Ok(coordinator) = self.coordinators.at(index) else { continue };
            if let Ok(response) =
                coordinator.submit(deadline, |slot| Event::Requests { slot, requests }).await
            {
                submitted.push((positions, response));
            }
        }
        for (positions, response) in submitted {
            let answered = await_response(response, deadline).await.flatten().unwrap_or_default();
            for (position, outcome) in positions.into_iter().zip(answered) {
                outcomes[position] = outcome;
            }
        }
        Ok(ShareCallResponse::new(outcomes))
    }
}
