//! OffsetFetch (key 9): the committed offsets of one group up to version 7, of several groups from version 8 on. From version
//! 10 on, requests and responses name topics by id.
//!
//! A coordinator returns a bounded number of offsets at a time. If a request needs several chunks, the later ones may
//! contain commits that arrived after the request. A client that requires stable offsets (from version 7 on) gets
//! UNSTABLE_OFFSET_COMMIT for each partition whose offset an open transaction may change, and asks again.

use std::{collections::VecDeque, sync::Arc};

use kafka_protocol::messages::{
    OffsetFetchRequest, OffsetFetchResponse, TopicName,
    offset_fetch_request::{OffsetFetchRequestTopic, OffsetFetchRequestTopics},
    offset_fetch_response::{
        OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
        OffsetFetchResponseTopic, OffsetFetchResponseTopics,
    },
};
use norn_coordinators::coordinator::{CoordinatorHandle, Coordinators, await_response};
use norn_core::{
    acl::{Operation, Resource},
    group::{Coordinator, FetchedOffset, FetchedPart, FetchedTopic},
    metadata::Image,
    mirror::epochs::Lineage,
};
use norn_env::clock::{self, Instant};
use norn_node::{
    budgets::{Budgets, Reservation},
    controller::Controller,
};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, Offset, PartitionIndex, TopicId},
};
use tokio::sync::oneshot;

use super::{
    Access, Call, Responder, Yielder,
    common::{
        coordinators::group::{CHUNK_PARTITIONS_MAX, COORDINATOR_TIMEOUT},
        limits::listing::{Listing, RESPONSE_FULL},
        request::strings::{borrowed_str_bytes, shared_str, str_bytes},
    },
    error_code,
};
use crate::server::{self, Reply};

const TOPIC_IDS_SINCE: i16 = 10;

/// The memory for one offset until the response is encoded, without its metadata.
const OFFSET_BYTES: usize = 160;

type Partitions = Vec<(Arc<str>, Vec<PartitionIndex>)>;

pub(super) async fn handle(
    call: Call,
    request: OffsetFetchRequest,
    coordinators: &Arc<Coordinators>,
    controller: &Controller,
    budgets: &Budgets,
) -> Reply {
    let responder = call.responder();
    let coordinators = coordinators.clone();
    let controller = controller.clone();
    let access = call.access.clone();
    if call.version < 8 {
        let remaining = match &request.topics {
            Some(topics) => Remaining::Named(chunks(topics.iter().map(split_topic).collect()).await),
            None => Remaining::All { after: None, ended: false },
        };
        let mut memory = budgets.long_responses().reservation();
        return Reply::Pending(Box::pin(async move {
            // The query starts once the connection's earlier requests are answered, so that it sees any commit among them.
            let group_id = shared_str(&request.group_id.0);
            let deadline = clock::now() + COORDINATOR_TIMEOUT;
            let mut query = GroupQuery::new(&coordinators, &controller, group_id, deadline, remaining);
            match query.run(&access, request.require_stable, &mut memory).await {
                Ok(topics) => respond(responder, topics, 0).await.holding(memory),
                Err(error) => respond(responder, without_offsets(&request).await, error.code()).await,
            }
        }));
    }

    let require_stable = request.require_stable;
    let mut groups = Listing::new(responder, budgets);
    Reply::Pending(Box::pin(async move {
        // The queries start only when it is time to respond. Otherwise the offsets of many groups would stay in memory until the
        // peer has read the earlier responses.
        let deadline = clock::now() + COORDINATOR_TIMEOUT;
        for group in request.groups {
            let group_id = group.group_id;
            let mut topics = group.topics;
            let mut unknown = vec![];
            let image =
                (responder.version >= TOPIC_IDS_SINCE && topics.is_some()).then(|| controller.image());
            if let Some((topics, image)) = topics.as_mut().zip(image.as_ref()) {
                unknown = resolve_names(topics, image).await;
            }

            let remaining = match topics {
                Some(topics) => Remaining::Named(chunks(topics.iter().map(split_topics).collect()).await),
                None => Remaining::All { after: None, ended: false },
            };
            let member =
                Some((group.member_id.as_ref().map_or_else(Arc::default, shared_str), group.member_epoch));
            let query =
                GroupQuery::new(&coordinators, &controller, shared_str(&group_id.0), deadline, remaining);
            let mut query = GroupQuery { member, image, ..query };
            let response = || OffsetFetchResponseGroup::default().with_group_id(group_id.clone());
            let fetched = match groups.reservation() {
                Some(memory) => query.run(&access, require_stable, memory).await,
                None => Err(RESPONSE_FULL),
            };
            let described = async {
                match fetched {
                    Ok(fetched) => {
                        let mut topics = group_topics(fetched, query.image.as_deref()).await;
                        topics.extend(unknown);
                        response().with_topics(topics)
                    }
                    Err(error) => response().with_error_code(error.code()),
                }
            };
            groups.add(described, || response().with_error_code(RESPONSE_FULL.code())).await;
        }
        groups.respond(OffsetFetchResponse::default(), OffsetFetchResponse::with_groups)
    }))
}

/// Adds the names to topics that have only an id. Removes the unknown ones, and returns their part of the response.
async fn resolve_names(
    topics: &mut Vec<OffsetFetchRequestTopics>,
    image: &Image,
) -> Vec<OffsetFetchResponseTopics> {
    let mut unknown = vec![];
    let mut yielder = Yielder::default();
    let failed = OffsetFetchResponsePartitions::default()
        .with_committed_offset(Offset::NONE.0)
        .with_error_code(ErrorCode::UnknownTopicId.code());
    for requested in std::mem::take(topics) {
        yielder.tick().await;
        if let Some(topic) = image.topic(TopicId(requested.topic_id)) {
            topics.push(requested.with_name(TopicName(borrowed_str_bytes(&topic.name))));
            continue;
        }
        let mut partitions = Vec::with_capacity(requested.partition_indexes.len());
        for index in requested.partition_indexes {
            yielder.tick().await;
            partitions.push(failed.clone().with_partition_index(index));
        }
        unknown.push(
            OffsetFetchResponseTopics::default()
                .with_topic_id(requested.topic_id)
                .with_partitions(partitions),
        );
    }
    unknown
}

fn split_topic(topic: &OffsetFetchRequestTopic) -> (&TopicName, &[i32]) {
    (&topic.name, &topic.partition_indexes)
}

fn split_topics(topic: &OffsetFetchRequestTopics) -> (&TopicName, &[i32]) {
    (&topic.name, &topic.partition_indexes)
}

/// Splits the requested partitions into chunks that a coordinator reads at once.
async fn chunks(topics: Vec<(&TopicName, &[i32])>) -> VecDeque<Partitions> {
    let mut chunks: VecDeque<Partitions> = VecDeque::from([vec![]]);
    let mut left_in_chunk = CHUNK_PARTITIONS_MAX;
    let mut yielder = Yielder::default();
    for (name, indexes) in topics {
        yielder.tick().await;
        let name = shared_str(&name.0);
        let mut rest = indexes;
        loop {
            if left_in_chunk == 0 {
                left_in_chunk = CHUNK_PARTITIONS_MAX;
                chunks.push_back(vec![]);
            }

            let (some, after) = rest.split_at(rest.len().min(left_in_chunk));
            if let Some(chunk) = chunks.back_mut() {
                chunk.push((name.clone(), some.iter().copied().map(PartitionIndex).collect()));
            }

            // A topic without partitions counts as one.
            left_in_chunk -= some.len().clamp(1, left_in_chunk);
            rest = after;
            if rest.is_empty() {
                break;
            }
            tokio::task::yield_now().await;
        }
    }
    chunks
}

/// The offsets that the coordinator has not returned yet.
enum Remaining {
    /// All offsets of the group after this partition.
    All {
        after: Option<(Arc<str>, PartitionIndex)>,
        ended: bool,
    },
    Named(VecDeque<Partitions>),
}

/// A chunk of offsets, and the metadata image with which their topic names were resolved to topic ids.
type ChunkResult = Result<(FetchedPart, Arc<Image>), ErrorCode>;
type ChunkResponse = Result<oneshot::Receiver<Result<ChunkResult, ErrorCode>>, ErrorCode>;

/// Reads the offsets of one group from its coordinator, chunk by chunk.
struct GroupQuery {
    coordinator: Result<CoordinatorHandle, ErrorCode>,
    controller: Controller,
    group_id: Arc<str>,
    /// The member id and epoch, which the coordinator checks with the first chunk.
    member: Option<(Arc<str>, i32)>,
    /// All chunks are read with one image, so that a name stands for the same topic id throughout.
    image: Option<Arc<Image>>,
    deadline: Instant,
    remaining: Remaining,
}

impl GroupQuery {
    fn new(
        coordinators: &Coordinators,
        controller: &Controller,
        group_id: Arc<str>,
        deadline: Instant,
        remaining: Remaining,
    ) -> GroupQuery {
        GroupQuery {
            coordinator: coordinators.for_key(&group_id),
            controller: controller.clone(),
            group_id,
            member: None,
            image: None,
            deadline,
            remaining,
        }
    }

    /// Sends the query for the next chunk. `None` if nothing remains.
    async fn send_next(&mut self, require_stable: bool) -> Option<ChunkResponse> {
        enum Chunk {
            Named(Partitions),
            After(Option<(Arc<str>, PartitionIndex)>),
        }
        let chunk = match &mut self.remaining {
            Remaining::Named(chunks) => Chunk::Named(chunks.pop_front()?),
            Remaining::All { ended: true, .. } => return None,
            Remaining::All { after, .. } => Chunk::After(after.clone()),
        };
        let coordinator = match &self.coordinator {
            Ok(coordinator) => coordinator,
            Err(error) => return Some(Err(*error)),
        };
        let controller = self.controller.clone();
        let group_id = self.group_id.clone();
        let member = self.member.take();
        let image = self.image.clone();
        let read = move |state: &Coordinator| -> ChunkResult {
            if let Some((member_id, member_epoch)) = member {
                state.validate_fetch(&group_id, &member_id, member_epoch)?;
            }
            let image = image.unwrap_or_else(|| controller.image());
            let part = match chunk {
                Chunk::Named(partitions) => FetchedPart {
                    topics: state.fetch_offsets(&group_id, &partitions, require_stable, &*image),
                    last: None,
                },
                Chunk::After(after) => state.fetch_all_offsets(
                    &group_id,
                    after.as_ref(),
                    CHUNK_PARTITIONS_MAX,
                    require_stable,
                    &*image,
                ),
            };
            Ok((part, image))
        };
        Some(coordinator.query(self.deadline, read).await)
    }

    /// Queries one chunk after the other.
    async fn run(
        &mut self,
        access: &Access,
        require_stable: bool,
        memory: &mut Reservation,
    ) -> Result<Vec<FetchedTopic>, ErrorCode> {
        access.check(Operation::Describe, Resource::group(&self.group_id)).await?;
        let is_named = matches!(self.remaining, Remaining::Named(_));
        let mut topics: Vec<FetchedTopic> = vec![];
        while let Some(response) = self.send_next(require_stable).await {
            let receiver = response?;
            let fetched: ChunkResult = await_response(receiver, self.deadline).await.flatten()?;
            let (mut chunk, image) = fetched?;
            let offsets = chunk.topics.iter().flat_map(|topic| &topic.partitions);
            let bytes: usize = offsets.map(|offset| OFFSET_BYTES + offset.metadata.len()).sum();
            if !memory.add(bytes).await {
                return Err(ErrorCode::CoordinatorLoadInProgress);
            }
            for topic in &mut chunk.topics {
                fit_to_copy(topic, &image);
            }
            self.image = Some(image);
            if let Remaining::All { after, ended } = &mut self.remaining {
                *ended = chunk.last.is_none();
                *after = chunk.last;
            }
            for mut topic in chunk.topics {
                let resource = Resource::topic(&topic.topic);
                if !is_named {
                    if !access.permits(Operation::Describe, resource) {
                        continue;
                    }
                } else if let Err(error) = access.check(Operation::Describe, resource).await {
                    for fetched in &mut topic.partitions {
                        *fetched = no_offset(fetched.partition, Some(error));
                    }
                }
                match topics.last_mut() {
                    // Two chunks may contain partitions of the same topic.
                    Some(last) if last.topic == topic.topic => last.partitions.extend(topic.partitions),
                    _ => topics.push(topic),
                }
            }
        }
        Ok(topics)
    }
}

/// Adjusts committed offsets that consumers brought from a mirror's source, so that they fit the local copy. They may have been
/// committed before the copy's end was fixed.
fn fit_to_copy(offsets: &mut FetchedTopic, image: &Image) {
    let Some(topic) = image.topic_by_name(&offsets.topic) else { return };
    for fetched in &mut offsets.partitions {
        let Some(lineage) = Lineage::of(topic, fetched.partition) else { continue };
        fetched.offset = lineage.resumed_offset(fetched.offset, fetched.leader_epoch);
        fetched.leader_epoch = lineage.resumed_epoch(fetched.leader_epoch);
    }
}

fn no_offset(partition: PartitionIndex, error: Option<ErrorCode>) -> FetchedOffset {
    FetchedOffset {
        partition,
        offset: Offset::NONE,
        leader_epoch: LeaderEpoch::NONE,
        metadata: Arc::from(""),
        error,
    }
}

/// The requested partitions without offsets, for a response with an error.
async fn without_offsets(request: &OffsetFetchRequest) -> Vec<FetchedTopic> {
    let mut topics = vec![];
    let mut yielder = Yielder::default();
    for topic in request.topics.iter().flatten() {
        let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
        for index in &topic.partition_indexes {
            yielder.tick().await;
            partitions.push(no_offset(PartitionIndex(*index), None));
        }
        topics.push(FetchedTopic { topic: shared_str(&topic.name.0), partitions });
    }
    topics
}

async fn respond(responder: Responder, fetched: Vec<FetchedTopic>, error: i16) -> server::Response {
    // Before version 2, the response has error codes only for partitions.
    let partition_error = if responder.version < 2 { error } else { 0 };
    let mut topics = Vec::with_capacity(fetched.len());
    let mut yielder = Yielder::default();
    for topic in fetched {
        yielder.tick().await;
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for p in &topic.partitions {
            yielder.tick().await;
            let response = OffsetFetchResponsePartition::default()
                .with_partition_index(p.partition.0)
                .with_committed_offset(p.offset.0)
                .with_committed_leader_epoch(p.leader_epoch.0)
                .with_metadata(Some(borrowed_str_bytes(&p.metadata)))
                .with_error_code(p.error.map_or(partition_error, |error| error.code()));
            partitions.push(response);
        }
        let name = TopicName(str_bytes(&topic.topic));
        topics.push(OffsetFetchResponseTopic::default().with_name(name).with_partitions(partitions));
    }
    responder.respond(&OffsetFetchResponse::default().with_topics(topics).with_error_code(error))
}

async fn group_topics(fetched: Vec<FetchedTopic>, image: Option<&Image>) -> Vec<OffsetFetchResponseTopics> {
    let mut topics = Vec::with_capacity(fetched.len());
    let mut yielder = Yielder::default();
    for topic in fetched {
        yielder.tick().await;
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for p in &topic.partitions {
            yielder.tick().await;
            let response = OffsetFetchResponsePartitions::default()
                .with_partition_index(p.partition.0)
                .with_committed_offset(p.offset.0)
                .with_committed_leader_epoch(p.leader_epoch.0)
                .with_metadata(Some(borrowed_str_bytes(&p.metadata)))
                .with_error_code(error_code(p.error));
            partitions.push(response);
        }

        let name = TopicName(str_bytes(&topic.topic));
        let id =
            image.and_then(|image| image.topic_by_name(&topic.topic)).map_or(TopicId::NONE, |known| known.id);
        topics.push(
            OffsetFetchResponseTopics::default()
                .with_name(name)
                .with_topic_id(id.0)
                .with_partitions(partitions),
        );
    }
    topics
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use kafka_protocol::messages::ApiKey;

    use super::*;

    #[test]
    fn very_many_partitions_are_processed_with_yields() {
        norn_env::testing::run(|| async {
            let name = TopicName::default();
            let indexes = [0];
            let topics = vec![(&name, &indexes[..]); 1000];
            assert!(chunks(topics).now_or_never().is_none());
            let offset = FetchedOffset {
                partition: PartitionIndex(0),
                offset: Offset::NONE,
                leader_epoch: LeaderEpoch::NONE,
                metadata: Arc::from(""),
                error: None,
            };
            let fetched = vec![FetchedTopic { topic: Arc::from("t"), partitions: vec![offset; 1000] }];
            let responder =
                Responder { key: ApiKey::OffsetFetch, version: 7, correlation: 1, bytes_max: usize::MAX };
            assert!(respond(responder, fetched.clone(), 0).now_or_never().is_none());
            assert!(group_topics(fetched, None).now_or_never().is_none());
        });
    }
}
