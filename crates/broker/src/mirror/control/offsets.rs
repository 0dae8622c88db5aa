//! Takes the offsets that a round has read to the coordinators of their groups.

use std::collections::BTreeMap;

use futures::future::join_all;
use norn_core::{
    group::{self, CopyMark, CopyRequest, Event, PartitionCommit, Response, TopicCommits},
    metadata::Topic,
    mirror::progress::{Commit, Copied},
};
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::{
    types::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId},
    ErrorCode,
};
use serde::{Deserialize, Serialize};

use super::{calls::Call, Mirrors};
use crate::{
    coordinator::{await_response, Coordinators},
    groups::OFFSETS_TOPIC,
};

const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// The offsets of one append. With metadata of the default limit they take half a MiB.
const OFFSETS_AT_ONCE: usize = 128;
/// The appends of one call. They share group commits, and leave space for clients in the coordinators' queues.
const APPENDS_AT_ONCE: usize = 64;

/// Some offsets of one group in one topic.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct GroupOffsets {
    pub group: String,
    pub topic: String,
    topic_id: TopicId,
    partitions: Vec<(PartitionIndex, Offset, String)>,
}

impl GroupOffsets {
    /// Splits the sorted commits of a topic.
    pub fn of(topic: &Topic, commits: &[Commit], copied: &[Option<Copied>]) -> Vec<GroupOffsets> {
        let capped =
            |commit: &Commit| Some((commit.partition, commit.capped(copied)?, commit.metadata.clone()));
        let chunks =
            commits.chunk_by(|one, next| one.group == next.group).flat_map(|all| all.chunks(OFFSETS_AT_ONCE));
        chunks
            .map(|commits| GroupOffsets {
                group: commits[0].group.to_string(),
                topic: topic.name.to_string(),
                topic_id: topic.id,
                partitions: commits.iter().filter_map(capped).collect(),
            })
            .collect::<Vec<_>>()
    }
}

/// Returns the offsets that are not all stored, each with the reason.
pub(super) async fn store<'a>(
    mirrors: &Mirrors,
    mark: CopyMark,
    is_last: bool,
    all: &'a [GroupOffsets],
) -> Vec<(&'a GroupOffsets, ErrorCode)> {
    if !all.is_empty() && mirrors.controller.image().topic_by_name(OFFSETS_TOPIC).is_none() {
        (mirrors.create_offsets_topic)(clock::now() + STORE_TIMEOUT).await;
    }

    let image = mirrors.controller.image();
    let mut failed = vec![];
    let mut by_node: BTreeMap<Option<NodeId>, Vec<&GroupOffsets>> = BTreeMap::new();
    for offsets in all {
        let topic = image.topic_by_name(OFFSETS_TOPIC);
        let node = topic.and_then(|topic| {
            topic.partition(group::partition_for(&offsets.group, topic.partition_count()))?.leader
        });
        by_node.entry(node).or_default().push(offsets);
    }
    for (mut node, of_node) in by_node {
        for chunk in of_node.chunks(APPENDS_AT_ONCE) {
            let call = Call::Store { mark, is_last, groups: chunk.iter().copied().cloned().collect() };
            let codes: Option<Vec<i16>> = match node {
                Some(node) => mirrors.ask(node, call, clock::now() + STORE_TIMEOUT).await,
                None => None,
            };
            // A silent node costs a round only one timeout.
            if codes.is_none() {
                node = None;
            }
            let codes = codes
                .into_iter()
                .flatten()
                .chain(std::iter::repeat(ErrorCode::CoordinatorNotAvailable.code()));
            failed.extend(
                chunk
                    .iter()
                    .zip(codes)
                    .filter_map(|(offsets, code)| Some((*offsets, ErrorCode::try_from_code(code)?))),
            );
        }
    }
    failed
}

/// Returns a code for each of `groups`.
pub(super) async fn store_here(
    coordinators: &Coordinators,
    mark: CopyMark,
    is_last: bool,
    groups: Vec<GroupOffsets>,
    deadline: Instant,
) -> Vec<i16> {
    let stores = groups.into_iter().map(|GroupOffsets { group, topic, topic_id, partitions }| {
        let commit = |(partition, offset, metadata): (_, _, String)| PartitionCommit {
            partition,
            offset,
            leader_epoch: LeaderEpoch::NONE,
            metadata: Some(metadata.into()),
        };
        let topic = TopicCommits {
            topic: topic.into(),
            topic_id,
            partitions: partitions.into_iter().map(commit).collect(),
        };
        submit(
            coordinators,
            CopyRequest { group_id: group.into(), mark, is_last, topics: vec![topic] },
            deadline,
        )
    });
    join_all(stores).await.into_iter().map(|stored| stored.err().map_or(0, |error| error.code())).collect()
}

async fn submit(
    coordinators: &Coordinators,
    request: CopyRequest,
    deadline: Instant,
) -> Result<(), ErrorCode> {
    let coordinator = coordinators.of(&request.group_id)?;
    let response = coordinator.submit(deadline, move |slot| Event::CopyOffsets { slot, request }).await?;
    let Response::CommitOffsets(response) = await_response(response, deadline).await? else {
        return Err(ErrorCode::UnknownServerError);
    };
    // A local commit is the only outcome that delays no promotion, so it must not hide another.
    let errors =
        response.topics.into_iter().flat_map(|(_, outcomes)| outcomes).filter_map(|outcome| outcome.error);
    errors.min_by_key(|error| *error == CopyRequest::COMMITTED_HERE).map_or(Ok(()), Err)
}
