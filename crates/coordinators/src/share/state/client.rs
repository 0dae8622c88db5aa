//! Reads and changes the stored state of share-partitions, wherever their share coordinators run. The leaders of partitions, the
//! group coordinators, the handlers of the offset APIs and the metric of lag use it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::join_all;
use norn_core::{
    group::partition_for,
    metadata::Image,
    share_state::{Outcome, Progress, Request, SHARE_STATE_TOPIC, ShareKey, Snapshot, StateError, Version},
};
use norn_env::backoff::Backoff;
use norn_env::{
    clock::{self, Duration, Instant},
    select,
    stall::{Awaited, Retries},
    task,
};
use norn_node::{
    controller::Controller,
    rpc::{ShareCall, ShareCallResponse, ShareRequests},
};
use norn_protocol::types::{LeaderEpoch, NodeId, PartitionIndex};

/// The pauses between attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(100));

/// The most requests of one call, and the most bytes of the group ids in them.
const REQUESTS_MAX: usize = 2048;
const ID_BYTES_MAX: usize = 1 << 20;

/// The client of the share coordinators. Each method repeats its calls until the deadline, after which the error is
/// [`StateError::Unavailable`].
#[derive(Clone)]
pub struct ShareStates {
    controller: Controller,
}

impl ShareStates {
    pub fn new(controller: Controller) -> ShareStates {
        ShareStates { controller }
    }

    /// Reads a snapshot. A deposed coordinator may answer. Only a write that replaces the snapshot shows that it was the newest.
    pub async fn read(&self, key: &ShareKey, deadline: Instant) -> Result<Snapshot, StateError> {
        self.ask_one(key, Request::Read, deadline).await?.ok_or(StateError::Unavailable)
    }

    /// Writes a snapshot. Returns the new version once it is committed.
    pub async fn write(
        &self,
        key: &ShareKey,
        replaces: Version,
        leader_epoch: LeaderEpoch,
        progress: &Progress,
        deadline: Instant,
    ) -> Result<Version, StateError> {
        let request = Request::Write { replaces, leader_epoch, progress: progress.clone() };
        self.ask_one(key, request, deadline).await.map(|_| replaces.next())
    }

    /// Returns one outcome per request, in order. No `Write` request may contain batches, and the caller limits the number of
    /// `Read` requests.
    pub async fn ask_all(&self, requests: ShareRequests, deadline: Instant) -> Vec<Outcome> {
        let id_bytes = requests.iter().map(|(key, _)| key.group.len()).max().unwrap_or(0);
        let at_once = (ID_BYTES_MAX / id_bytes.max(1)).clamp(1, REQUESTS_MAX);
        let mut outcomes = Vec::with_capacity(requests.len());
        for requests in requests.chunks(at_once) {
            outcomes.extend(self.ask(requests, deadline).await);
        }
        outcomes
    }

    async fn ask_one(&self, key: &ShareKey, request: Request, deadline: Instant) -> Outcome {
        self.ask(&[(key.clone(), request)], deadline).await.pop().unwrap_or(Err(StateError::Unavailable))
    }

    async fn ask(&self, requests: &[(ShareKey, Request)], deadline: Instant) -> Vec<Outcome> {
        let mut outcomes = vec![Err(StateError::Unavailable); requests.len()];
        let mut open = requests.len();
        let mut backoff = BACKOFF;
        let mut retries = Retries::begin("reach a share coordinator", Awaited::Anything);
        while clock::now() < deadline {
            self.attempt(requests, &mut outcomes, deadline).await;
            let before =
                std::mem::replace(&mut open, outcomes.iter().filter(|outcome| is_open(outcome)).count());
            if open == 0 {
                break;
            } else if open < before {
                // Retry without a pause: a coordinator accepts only as many changes at once as fit into one append.
                continue;
            }
            let pause = retries.pause_until(deadline.min(clock::now() + backoff.next_pause()));
            task::wait(|| "the next attempt to reach a share coordinator".into(), pause).await;
        }
        outcomes
    }

    /// Sends the requests without an outcome, in one call to each broker.
    async fn attempt(&self, requests: &[(ShareKey, Request)], outcomes: &mut [Outcome], deadline: Instant) {
        let mut image = self.controller.image();
        if image.topic_by_name(SHARE_STATE_TOPIC).is_none() {
            let Ok(current) = self.controller.current_image(deadline).await else { return };
            image = current;
        }

        let count = image.topic_by_name(SHARE_STATE_TOPIC).map(|topic| topic.partition_count());
        let mut by_node: BTreeMap<NodeId, (Vec<usize>, BTreeSet<PartitionIndex>)> = BTreeMap::new();
        for (position, ((key, request), outcome)) in requests.iter().zip(outcomes.iter_mut()).enumerate() {
            match (count, request) {
                _ if !is_open(outcome) => {}
                (None, Request::Initialize { .. } | Request::Ensure { .. }) => {}
                (None, Request::Delete { .. }) => *outcome = Ok(None),
                (None, _) => *outcome = Err(StateError::Missing),
                (Some(count), _) => {
                    let index = partition_for(&key.coordinator_key(), count);
                    let Some(node) = leader_of(&image, index) else { continue };
                    let (positions, coordinators) = by_node.entry(node).or_default();
                    positions.push(position);
                    coordinators.insert(index);
                }
            }
        }

        let mut calls = Vec::with_capacity(by_node.len());
        for (node, (positions, coordinators)) in &by_node {
            let requested = positions.iter().map(|position| requests[*position].clone()).collect();
            calls.push(self.call(*node, coordinators, requested, deadline));
        }

        let responses = join_all(calls).await;
        for ((positions, _), response) in by_node.values().zip(responses) {
            for (position, outcome) in positions.iter().zip(response.unwrap_or_default()) {
                outcomes[*position] = outcome;
            }
        }
    }

    /// Calls one broker. Ends without a response when one of the coordinators moves, since a silent broker would take until the
    /// deadline.
    async fn call(
        &self,
        node: NodeId,
        coordinators: &BTreeSet<PartitionIndex>,
        requests: ShareRequests,
        deadline: Instant,
    ) -> Option<Vec<Outcome>> {
        let mut images = self.controller.images();
        let moved = async {
            let has_moved =
                |image: &Arc<Image>| coordinators.iter().any(|index| leader_of(image, *index) != Some(node));
            // An error means that the broker is shutting down.
            let _ = images.wait_for(has_moved).await;
        };
        let call = self.controller.calls().ask(node, ShareCall::new(requests), deadline);
        select! {
            response = call => response.map(ShareCallResponse::into_outcomes),
            _ = moved => None,
        }
    }
}

fn is_open(outcome: &Outcome) -> bool {
    matches!(outcome, Err(StateError::Unavailable))
}

fn leader_of(image: &Image, coordinator: PartitionIndex) -> Option<NodeId> {
    image.topic_by_name(SHARE_STATE_TOPIC)?.partition(coordinator)?.leader
}
