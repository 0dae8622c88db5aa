//! Sends the offsets that a round has read to the coordinators of their groups, and reads the offsets that those coordinators
//! have.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::join_all;
use norn_coordinators::{
    coordinator::{Coordinators, await_response},
    groups::OFFSETS_TOPIC,
};
use norn_core::{
    group::{
        self, Coordinator, CopyMark, CopyRequest, Event, GroupType, LocalOffset, PartitionCommit, Response,
        TopicCommits,
    },
    mirror::{
        progress::{Commit, Copied},
        starts,
    },
};
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{Mirrors, calls::Call, shares};

pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of offsets per append. With offset metadata at the default size limit, they take half a MiB.
const OFFSETS_AT_ONCE: usize = 128;
/// The maximum number of appends per call. They share group commits, and the limit leaves space for clients in the
/// coordinators' queues.
const APPENDS_AT_ONCE: usize = 64;

/// The result of storing a set of offsets.
pub(super) type Stored = Result<(), ErrorCode>;
/// A group's offsets in this cluster for a set of partitions. The error is INVALID_GROUP_ID if the group has another type here.
pub(super) type LocalOffsets = Result<Vec<LocalOffset>, ErrorCode>;

/// The offsets of all groups in one topic of the source.
#[derive(Clone, Default)]
pub(super) struct TopicOffsets {
    /// The committed offsets and the start offsets of share groups, sorted.
    pub commits: Vec<Commit>,
    pub share_groups: BTreeSet<Arc<str>>,
    /// Whether some offsets could not be read.
    pub is_partial: bool,
    pub is_promoted: bool,
}

impl TopicOffsets {
    pub fn has_group(&self, group: &str) -> bool {
        self.commits.binary_search_by(|commit| str::cmp(&commit.group, group)).is_ok()
    }

    /// Returns the offsets, capped at the end offsets of the partitions in this cluster.
    pub fn capped(&self, copied: &[Option<Copied>]) -> TopicOffsets {
        let capped = |commit: &Commit| Some(Commit { offset: commit.capped(copied)?, ..commit.clone() });
        let commits = self.commits.iter().filter_map(capped).collect();
        TopicOffsets { commits, share_groups: self.share_groups.clone(), ..*self }
    }

    /// Returns the commits, split into the same parts as [`GroupOffsets::for_topic`] makes.
    pub fn parts_mut(&mut self) -> impl Iterator<Item = &mut [Commit]> {
        self.commits
            .chunk_by_mut(|one, next| one.group == next.group)
            .flat_map(|all| all.chunks_mut(OFFSETS_AT_ONCE))
    }
}

/// Some offsets of one group in one topic.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct GroupOffsets {
    pub group: String,
    pub topic: String,
    pub topic_id: TopicId,
    pub partitions: Vec<(PartitionIndex, Offset, String)>,
    /// Whether the group is a share group. It is never set in [`Call::Store`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_share: bool,
}

impl GroupOffsets {
    /// Splits the offsets of a topic, which has the id `topic_id` here.
    pub fn for_topic(topic: &str, topic_id: TopicId, offsets: &TopicOffsets) -> Vec<GroupOffsets> {
        let by_group = offsets.commits.chunk_by(|one, next| one.group == next.group);
        let part = |commits: &[Commit]| GroupOffsets {
            group: commits[0].group.to_string(),
            topic: topic.to_owned(),
            topic_id,
            partitions: commits
                .iter()
                .map(|commit| (commit.partition, commit.offset, commit.metadata.clone()))
                .collect(),
            is_share: offsets.share_groups.contains(&commits[0].group),
        };
        by_group.flat_map(|all| all.chunks(OFFSETS_AT_ONCE)).map(part).collect()
    }
}

pub(super) fn code_of(stored: Stored) -> i16 {
    stored.err().map_or(0, |error| error.code())
}

pub(super) fn outcome_of(code: i16) -> Stored {
    ErrorCode::try_from_code(code).map_or(Ok(()), Err)
}

/// Stores the offsets, and returns each element of `all` with its outcome.
pub(super) async fn store(
    mirrors: &Mirrors,
    mark: CopyMark,
    is_last: bool,
    all: Vec<GroupOffsets>,
) -> Vec<(GroupOffsets, Stored)> {
    if !all.is_empty() && mirrors.controller.image().topic_by_name(OFFSETS_TOPIC).is_none() {
        (mirrors.create_offsets_topic)(clock::now() + STORE_TIMEOUT).await;
    }

    let (starts, commits): (Vec<_>, Vec<_>) = all.into_iter().partition(|offsets| offsets.is_share);
    let call = move |groups| Call::Store { mark, is_last, groups };
    let codes = ask_coordinators(mirrors, &commits, call).await;
    let of_starts = shares::store(mirrors, mark, is_last, &starts).await;

    let outcomes = codes.into_iter().map(|code| code.and_then(outcome_of)).chain(of_starts);
    commits.into_iter().chain(starts).zip(outcomes).collect()
}

/// Returns what this cluster has for each of `all`, and changes nothing.
pub(super) async fn look_up(mirrors: &Mirrors, all: &[GroupOffsets]) -> Vec<LocalOffsets> {
    if mirrors.controller.image().topic_by_name(OFFSETS_TOPIC).is_none() {
        return all.iter().map(|offsets| Ok(vec![LocalOffset::Missing; offsets.partitions.len()])).collect();
    }

    let responses: Vec<Result<(i16, Vec<LocalOffset>), ErrorCode>> =
        ask_coordinators(mirrors, all, Call::LookUp).await;
    let of_shares: Vec<_> = all.iter().filter(|offsets| offsets.is_share).cloned().collect();
    let mut states = shares::read(mirrors, &of_shares).await.into_iter();

    let found = all.iter().zip(responses).map(|(offsets, response)| -> LocalOffsets {
        let committed = response.and_then(|(code, committed)| outcome_of(code).map(|()| committed));
        if !offsets.is_share {
            return committed;
        }
        let states = states.next().expect("each share group has been read")?;
        // The group's coordinator says why a state cannot be created.
        if states.contains(&None) {
            committed?;
        }
        Ok(states
            .iter()
            .map(|state| state.as_ref().map_or(LocalOffset::Missing, starts::local_offset))
            .collect())
    });
    found.collect()
}

/// Returns a response for each of `all`.
pub(super) async fn ask_coordinators<T: DeserializeOwned + Clone>(
    mirrors: &Mirrors,
    all: &[GroupOffsets],
    call: impl Fn(Vec<GroupOffsets>) -> Call,
) -> Vec<Result<T, ErrorCode>> {
    let image = mirrors.controller.image();
    let mut responses = vec![Err(ErrorCode::CoordinatorNotAvailable); all.len()];
    let Some(topic) = image.topic_by_name(OFFSETS_TOPIC) else { return responses };
    let mut by_node: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
    for (place, offsets) in all.iter().enumerate() {
        let partition = topic.partition(group::partition_for(&offsets.group, topic.partition_count()));
        let Some(node) = partition.and_then(|partition| partition.leader) else { continue };
        by_node.entry(node).or_default().push(place);
    }

    for (node, places) in by_node {
        for places in places.chunks(APPENDS_AT_ONCE) {
            let call = call(places.iter().map(|place| all[*place].clone()).collect());
            // An unresponsive node thus costs only one timeout.
            let Some(answered) = mirrors.ask::<Vec<T>>(node, call, clock::now() + STORE_TIMEOUT).await else {
                break;
            };
            for (place, response) in places.iter().zip(answered) {
                responses[*place] = Ok(response);
            }
        }
    }
    responses
}

/// Returns a code for each of `groups`, with its committed offsets.
pub(super) async fn look_up_here(
    coordinators: &Coordinators,
    groups: Vec<GroupOffsets>,
    deadline: Instant,
) -> Vec<(i16, Vec<LocalOffset>)> {
    let queries = groups.into_iter().map(|offsets| query(coordinators, offsets, deadline));
    let responses = join_all(queries).await.into_iter().map(|found| match found {
        Ok(committed) => (0, committed),
        Err(error) => (error.code(), vec![]),
    });
    responses.collect()
}

async fn query(coordinators: &Coordinators, offsets: GroupOffsets, deadline: Instant) -> LocalOffsets {
    let coordinator = coordinators.for_key(&offsets.group)?;
    let response = coordinator.query(deadline, move |state: &Coordinator| committed(state, &offsets)).await?;
    await_response(response, deadline).await??
}

fn committed(state: &Coordinator, offsets: &GroupOffsets) -> LocalOffsets {
    if state.group_type(&offsets.group).is_some_and(|kind| (kind == GroupType::Share) != offsets.is_share) {
        return Err(ErrorCode::InvalidGroupId);
    }
    let group = Arc::from(offsets.group.as_str());
    let topic = Arc::from(offsets.topic.as_str());
    let partitions = offsets.partitions.iter();
    Ok(partitions
        .map(|(partition, ..)| state.local_offset(&group, &topic, offsets.topic_id, *partition))
        .collect())
}

/// Returns a code for each of `groups`.
pub(super) async fn store_here(
    coordinators: &Coordinators,
    mark: CopyMark,
    is_last: bool,
    groups: Vec<GroupOffsets>,
    deadline: Instant,
) -> Vec<i16> {
    let stores = groups.into_iter().map(|GroupOffsets { group, topic, topic_id, partitions, .. }| {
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
    join_all(stores).await.into_iter().map(code_of).collect()
}

async fn submit(
    coordinators: &Coordinators,
    request: CopyRequest,
    deadline: Instant,
) -> Result<(), ErrorCode> {
    let coordinator = coordinators.for_key(&request.group_id)?;
    let response = coordinator.submit(deadline, move |slot| Event::CopyOffsets { slot, request }).await?;
    let Response::CommitOffsets(response) = await_response(response, deadline).await? else {
        return Err(ErrorCode::UnknownServerError);
    };
    // A promotion may proceed despite a local commit or oversized metadata, so neither error must hide another one.
    let errors =
        response.topics.into_iter().flat_map(|(_, outcomes)| outcomes).filter_map(|outcome| outcome.error);
    errors
        .min_by_key(|error| {
            (*error == CopyRequest::COMMITTED_HERE, *error == ErrorCode::OffsetMetadataTooLarge)
        })
        .map_or(Ok(()), Err)
}
