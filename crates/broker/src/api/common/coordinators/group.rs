//! Sends the requests of the group APIs to the group's coordinator, and collects its responses.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use norn_coordinators::coordinator::{Coordinators, await_response};
use norn_core::{
    acl::{Operation, Resource},
    group::{Coordinator, Event, OffsetsResponse, Response, Slot},
    metadata::Image,
};
use norn_env::{
    clock::{Duration, Instant},
    select,
};
use norn_protocol::{ErrorCode, types::PartitionIndex};
use tokio::sync::oneshot;

use crate::{
    api::{
        Access, Call, REQUEST_TIMEOUT, Yielder,
        common::{authorization::access::Denied, request::strings::shared_str},
        error_code,
    },
    server::{self, Reply},
};

/// How long a coordinator may take to respond. Then the client gets COORDINATOR_NOT_AVAILABLE, and retries.
pub(in crate::api) const COORDINATOR_TIMEOUT: Duration = REQUEST_TIMEOUT;

/// Sends one event to the group's coordinator. `encode` makes the client's response from the coordinator's response, or from
/// the error if there is none.
pub(in crate::api) async fn ask_coordinator(
    call: &Call,
    coordinators: &Coordinators,
    group_id: &str,
    deadline: Instant,
    event: impl FnOnce(Slot) -> Event + Send + 'static,
    encode: impl FnOnce(Result<Response, ErrorCode>) -> server::Response + Send + 'static,
) -> Reply {
    let submitted = match coordinators.for_key(group_id) {
        Ok(coordinator) => coordinator.submit(call.received + COORDINATOR_TIMEOUT, event).await,
        Err(error) => Err(error),
    };
    match submitted {
        Ok(response) => {
            let mut stopping = coordinators.stopping();
            // JoinGroup and SyncGroup wait for other members. A broker shutdown does not wait for such requests.
            let waits_for_members = deadline > call.received + COORDINATOR_TIMEOUT;
            Reply::Pending(Box::pin(async move {
                encode(select! {
                    response = await_response(response, deadline) => response,
                    _ = stopping.signaled(), if waits_for_members => Err(ErrorCode::NotCoordinator),
                })
            }))
        }
        Err(error) => Reply::Ready(encode(Err(error))),
    }
}

/// Checks READ on the group again once a request has waited for other members, since the ACLs may have changed meanwhile.
pub(in crate::api) fn recheck(
    call: &Call,
    group_id: &Arc<str>,
) -> impl FnOnce() -> Result<(), ErrorCode> + Send + use<> {
    let access = call.access.lasting();
    let group_id = group_id.clone();
    move || {
        if access.permits(Operation::Read, Resource::group(&group_id)) {
            Ok(())
        } else {
            Err(ErrorCode::GroupAuthorizationFailed)
        }
    }
}

/// The maximum number of partitions that a coordinator processes at once: about a millisecond of work.
pub(in crate::api) const CHUNK_PARTITIONS_MAX: usize = 1024;

/// The maximum bytes of names and metadata in one chunk, chosen so that the chunk's records fit into `message.max.bytes`.
const CHUNK_BYTES_MAX: usize = 256 << 10;

/// Splits the partitions of a large request into chunks, which the coordinator processes one by one. `T` is a topic with
/// some of its partitions.
pub(in crate::api) struct Chunks<T> {
    chunks: Vec<Vec<T>>,
    /// Partitions and bytes in the last chunk.
    partitions: usize,
    bytes: usize,
    /// Whether the current topic is not in the last chunk yet.
    is_new_topic: bool,
}

impl<T> Default for Chunks<T> {
    fn default() -> Self {
        Chunks { chunks: vec![], partitions: 0, bytes: 0, is_new_topic: true }
    }
}

impl<T> Chunks<T> {
    /// Starts the next topic of the request. Its partitions follow.
    pub fn start_topic(&mut self) {
        self.is_new_topic = true;
    }

    /// Returns the topic in the last chunk to which the caller adds the next partition. `new_topic` creates it if necessary.
    /// `bytes` is the length of the partition's names and metadata.
    pub fn topic_for_next(&mut self, bytes: usize, new_topic: impl FnOnce() -> T) -> Option<&mut T> {
        let full = self.partitions == CHUNK_PARTITIONS_MAX || self.bytes + bytes > CHUNK_BYTES_MAX;
        if self.chunks.is_empty() || full {
            self.chunks.push(vec![]);
            self.partitions = 0;
            self.bytes = 0;
            self.is_new_topic = true;
        }
        self.partitions += 1;
        self.bytes += bytes;

        let chunk = self.chunks.last_mut()?;
        if std::mem::take(&mut self.is_new_topic) {
            chunk.push(new_topic());
        }
        chunk.last_mut()
    }

    pub fn finish(self) -> Vec<Vec<T>> {
        self.chunks
    }
}

/// Sends the chunks of one request to the group's coordinator, in order.
pub(in crate::api) async fn submit_chunks<E>(
    call: &Call,
    coordinators: &Coordinators,
    group_id: &str,
    events: Vec<E>,
) -> Vec<Result<oneshot::Receiver<Response>, ErrorCode>>
where
    E: FnOnce(Slot) -> Event + Send + 'static,
{
    let coordinator = coordinators.for_key(group_id);
    let mut submitted = Vec::with_capacity(events.len());
    for event in events {
        submitted.push(match &coordinator {
            Ok(coordinator) => coordinator.submit(call.received + COORDINATOR_TIMEOUT, event).await,
            Err(error) => Err(*error),
        });
    }
    submitted
}

/// The coordinator's results for all chunks of a request.
#[derive(Default)]
pub(in crate::api) struct PartitionResults {
    by_topic: BTreeMap<Arc<str>, BTreeMap<PartitionIndex, Option<ErrorCode>>>,
    /// The error of a chunk to which the coordinator did not respond.
    pub chunk_error: Option<ErrorCode>,
    /// The topics that were not sent to the coordinator, because the client may not read them.
    denied: Denied,
}

impl PartitionResults {
    pub fn without(denied: Denied) -> PartitionResults {
        PartitionResults { denied, ..PartitionResults::default() }
    }

    pub async fn add(&mut self, response: OffsetsResponse) {
        let mut yielder = Yielder::default();
        for (topic, outcomes) in response.topics {
            let of_topic = self.by_topic.entry(topic).or_default();
            for outcome in outcomes {
                yielder.tick().await;
                of_topic.insert(outcome.partition, outcome.error);
            }
        }
    }

    /// Whether the coordinator has accepted any partition.
    pub fn has_success(&self) -> bool {
        self.by_topic.values().flat_map(BTreeMap::values).any(Option::is_none)
    }

    /// Writes an offset change with these results to the audit log.
    pub fn audit(&self, change: crate::api::Change) {
        let answered = self.by_topic.iter().flat_map(|(topic, all)| {
            all.iter().map(move |(index, error)| (format!("{topic}-{index}"), *error))
        });
        change.end_parts(
            answered.chain(self.chunk_error.map(|error| ("without an answer".to_owned(), Some(error)))),
        );
    }

    /// The error codes for these partitions of a topic, in their order. Partitions that do not exist were not sent to the
    /// coordinator, and get their code here.
    pub async fn codes(
        &self,
        image: &Image,
        topic: &str,
        partitions: impl Iterator<Item = i32>,
        yielder: &mut Yielder,
    ) -> Vec<(i32, i16)> {
        let existing = image.topic_by_name(topic);
        let is_denied = self.denied.contains(topic);
        let mut codes = Vec::with_capacity(partitions.size_hint().0);
        for index in partitions {
            yielder.tick().await;
            let partition = PartitionIndex(index);
            let error = match existing.and_then(|topic| topic.partition(partition)) {
                _ if is_denied => Some(ErrorCode::TopicAuthorizationFailed),
                Some(_) => self.error(topic, partition),
                None => Some(ErrorCode::UnknownTopicOrPartition),
            };
            codes.push((index, error_code(error)));
        }
        codes
    }

    fn error(&self, topic: &str, partition: PartitionIndex) -> Option<ErrorCode> {
        let result = self.by_topic.get(topic).and_then(|of_topic| of_topic.get(&partition)).copied();
        result.unwrap_or(Some(self.chunk_error.unwrap_or(ErrorCode::UnknownServerError)))
    }
}

/// Queries the coordinator of a group, if the client may describe the group.
pub(in crate::api) async fn query_group<T: Send + 'static>(
    access: &Access,
    coordinators: &Coordinators,
    deadline: Instant,
    group: &str,
    query: fn(&Coordinator, &str) -> T,
) -> Result<T, ErrorCode> {
    access.check(Operation::Describe, Resource::group(group)).await?;
    let coordinator = coordinators.for_key(group)?;
    let group = group.to_owned();
    let response = coordinator.query(deadline, move |state| query(state, &group)).await?;
    await_response(response, deadline).await?
}

/// Copies a part of a request. A group keeps the part for a long time, and a slice would keep the whole frame in memory.
pub(in crate::api) fn copied(part: &Bytes) -> Bytes {
    Bytes::copy_from_slice(part)
}

/// The client's address as Kafka shows it in group descriptions.
pub(in crate::api) fn client_host(call: &Call) -> Arc<str> {
    Arc::from(format!("/{}", call.client.peer.ip()))
}

pub(in crate::api) fn client_id(call: &Call) -> Arc<str> {
    call.head.client_id.as_ref().map_or_else(|| Arc::from(""), shared_str)
}
