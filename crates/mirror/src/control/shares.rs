//! Sends the start offsets of share groups to the share coordinators, following the rules of [`starts`].

use std::sync::Arc;

use futures::future::join_all;
use norn_coordinators::{
    coordinator::{Coordinators, await_response},
    share::state::ShareStates,
};
use norn_core::{
    group::{
        Coordinator, CopyMark, CopyRequest, Event, LocalOffset, Response,
        share::{ShareEvent, ShareResponse},
    },
    metadata::Image,
    mirror::starts,
    share_state::{Request, ShareKey, Snapshot, StateError},
};
use norn_env::clock::{self, Instant};
use norn_protocol::{ErrorCode, PartitionId, PartitionIndex};

use super::{
    Mirrors,
    calls::Call,
    offsets::{GroupOffsets, STORE_TIMEOUT, Stored, ask_coordinators, code_of, outcome_of},
};

/// The number of requests that a share group queues before it rejects further ones. It receives one request per topic.
const ADDITIONS_AT_ONCE: usize = 16;

/// The share state of each partition in a set of offsets, if the partition has one.
type States = Result<Vec<Option<Snapshot>>, ErrorCode>;

fn key(offsets: &GroupOffsets, partition: PartitionIndex) -> ShareKey {
    ShareKey { group: offsets.group.as_str().into(), topic_id: offsets.topic_id, partition }
}

pub(super) async fn read(mirrors: &Mirrors, all: &[GroupOffsets]) -> Vec<States> {
    let mut requests = vec![];
    for offsets in all {
        for (partition, ..) in &offsets.partitions {
            requests.push((key(offsets, *partition), Request::Summarize));
        }
    }
    let client = ShareStates::new(mirrors.controller.clone());
    let outcomes = client.ask_all(requests, clock::now() + STORE_TIMEOUT).await;

    let mut outcomes = outcomes.into_iter().map(|outcome| match outcome {
        Ok(state) => Ok(state.filter(|state| !starts::is_substitute(state))),
        Err(StateError::Missing) => Ok(None),
        Err(error) => Err(error.error_code()),
    });
    let mut states: Vec<States> = vec![];
    for offsets in all {
        // The outcomes after an error must be consumed too.
        let of_group: Vec<_> = outcomes.by_ref().take(offsets.partitions.len()).collect();
        states.push(of_group.into_iter().collect());
    }
    states
}

/// Like [`read`], but only after the groups' coordinators have listed the partitions and created the missing states.
async fn read_or_create(mirrors: &Mirrors, all: &[GroupOffsets]) -> Vec<States> {
    let mut states = read(mirrors, all).await;
    // A state can exist without the group's record of it if `__consumer_offsets` loses records.
    let unlisted: Vec<Result<bool, ErrorCode>> = ask_coordinators(mirrors, all, Call::UnlistedShares).await;
    let mut places = vec![];
    let mut lacking = vec![];
    for (place, offsets) in all.iter().enumerate() {
        if unlisted[place] == Err(ErrorCode::CoordinatorNotAvailable) {
            states[place] = Err(ErrorCode::CoordinatorNotAvailable);
        } else if unlisted[place] == Ok(true)
            || states[place].as_ref().is_ok_and(|states| states.contains(&None))
        {
            places.push(place);
            lacking.push(offsets.clone());
        }
    }
    if lacking.is_empty() {
        return states;
    }

    (mirrors.create_share_topic)(clock::now() + STORE_TIMEOUT).await;
    let added = ask_coordinators(mirrors, &lacking, Call::AddShares).await;
    let created = read(mirrors, &lacking).await;
    for ((place, added), created) in places.into_iter().zip(added).zip(created) {
        states[place] = added.and_then(outcome_of).and(created);
    }
    states
}

/// Returns an outcome for each of `all`.
pub(super) async fn store(
    mirrors: &Mirrors,
    mark: CopyMark,
    is_last: bool,
    all: &[GroupOffsets],
) -> Vec<Stored> {
    let found = read_or_create(mirrors, all).await;
    let mut outcomes = vec![];
    let mut places = vec![];
    let mut writes = vec![];
    for (place, (offsets, states)) in all.iter().zip(found).enumerate() {
        let mut outcome = states.as_ref().err().map_or(Ok(()), |code| Err(*code));
        for ((partition, start, _), state) in offsets.partitions.iter().zip(states.unwrap_or_default()) {
            let Some(state) = state else {
                outcome = Err(ErrorCode::CoordinatorNotAvailable);
                continue;
            };
            if let Some(write) = starts::copy(&state, *start, is_last) {
                places.push(place);
                writes.push((key(offsets, *partition), write));
            } else if matches!(starts::local_offset(&state), LocalOffset::Own(_)) {
                outcome = outcome.and(Err(CopyRequest::COMMITTED_HERE));
            }
        }
        outcomes.push(outcome);
    }
    if writes.is_empty() {
        return outcomes;
    }

    // If a later supervisor writes after this check, it changes the state versions, which were read before the check.
    if !is_supervising(mirrors, mark, all).await {
        return vec![Err(ErrorCode::CoordinatorNotAvailable); all.len()];
    }
    let client = ShareStates::new(mirrors.controller.clone());
    let written = client.ask_all(writes, clock::now() + STORE_TIMEOUT).await;
    for (place, written) in places.into_iter().zip(written) {
        match written {
            Ok(_) => {}
            // The next round reads the state again, and sees who wrote in the meantime.
            Err(StateError::Stale | StateError::Deposed) => {
                outcomes[place] = Err(ErrorCode::FencedStateEpoch)
            }
            Err(error) => outcomes[place] = Err(error.error_code()),
        }
    }
    outcomes
}

/// Returns whether the cluster's newest metadata shows that all topics are still being copied, in the epoch of `mark`.
async fn is_supervising(mirrors: &Mirrors, mark: CopyMark, all: &[GroupOffsets]) -> bool {
    let Ok(image) = mirrors.controller.current_image(clock::now() + STORE_TIMEOUT).await else {
        return false;
    };
    are_mirrored_in_epoch(&image, mark, all)
}

fn are_mirrored_in_epoch(image: &Image, mark: CopyMark, all: &[GroupOffsets]) -> bool {
    all.iter().all(|offsets| {
        let origin = image.topic(offsets.topic_id).and_then(|topic| topic.mirrored());
        origin
            .and_then(|origin| image.mirror(&origin.mirror))
            .is_some_and(|mirror| mirror.epoch == mark.epoch)
    })
}

/// Returns, for each of `groups`, whether the group's list of partitions may lack one of these partitions.
pub(super) async fn unlisted_here(
    coordinators: &Coordinators,
    groups: Vec<GroupOffsets>,
    deadline: Instant,
) -> Vec<bool> {
    let queries = groups.into_iter().map(|offsets| is_unlisted(coordinators, offsets, deadline));
    join_all(queries).await.into_iter().map(|response| response != Ok(false)).collect()
}

async fn is_unlisted(
    coordinators: &Coordinators,
    offsets: GroupOffsets,
    deadline: Instant,
) -> Result<bool, ErrorCode> {
    let coordinator = coordinators.for_key(&offsets.group)?;
    let lacks_one = move |state: &Coordinator| {
        let listed = state.share_partitions(&offsets.group);
        let is_listed = |index| listed.contains(PartitionId::new(offsets.topic_id, index));
        offsets.partitions.iter().any(|(index, ..)| !is_listed(*index))
    };
    let response = coordinator.query(deadline, lacks_one).await?;
    await_response(response, deadline).await?
}

/// Makes each group create its missing states. Returns an error code for each of `groups`.
pub(super) async fn add_here(
    coordinators: &Coordinators,
    groups: Vec<GroupOffsets>,
    deadline: Instant,
) -> Vec<i16> {
    let mut codes = vec![];
    for chunk in groups.chunks(ADDITIONS_AT_ONCE) {
        let additions: Vec<_> = chunk.iter().map(|offsets| add(coordinators, offsets, deadline)).collect();
        let added = join_all(additions).await;
        codes.extend(added.into_iter().map(code_of));
    }
    codes
}

async fn add(coordinators: &Coordinators, offsets: &GroupOffsets, deadline: Instant) -> Stored {
    let coordinator = coordinators.for_key(&offsets.group)?;
    let keys: Vec<_> =
        offsets.partitions.iter().map(|(index, ..)| PartitionId::new(offsets.topic_id, *index)).collect();
    let group: Arc<str> = offsets.group.as_str().into();
    let event = move |slot| Event::Share(ShareEvent::add_partitions(slot, group, &keys));
    let response = coordinator.submit(deadline, event).await?;
    let Response::Share(ShareResponse::Offsets(result)) = await_response(response, deadline).await? else {
        return Err(ErrorCode::UnknownServerError);
    };
    let failures = result.map_err(|refusal| match refusal.code {
        ErrorCode::GroupIdNotFound => ErrorCode::InvalidGroupId,
        // A group with too many partitions must not be mistaken for one with its own offsets, which has the same error code.
        ErrorCode::PolicyViolation => ErrorCode::InvalidCommitOffsetSize,
        code => code,
    })?;
    failures.into_values().next().map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use norn_core::{
        Millis,
        metadata::{Batch, Mirror, MirrorOptions, MirrorRecord, MirrorStage, Mirrored, Record, State},
    };
    use norn_protocol::types::TopicId;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_former_supervisor_may_not_write_the_start_offsets_of_share_groups() {
        let id = TopicId(Uuid::from_u128(1));
        let mirror = Mirror {
            name: "m".to_owned(),
            id: Uuid::from_u128(2),
            source_cluster: "source".to_owned(),
            options: MirrorOptions::default(),
            epoch: 2,
            was_promoted: false,
        };
        let origin = Mirrored {
            mirror: "m".to_owned(),
            source_id: TopicId::NONE,
            stage: MirrorStage::Copying,
            caught_up_at: Millis(0),
            may_lack_tombstones: false,
        };
        let records = vec![
            Record::Mirror(MirrorRecord::Mirror { name: "m".to_owned(), mirror: Some(Box::new(mirror)) }),
            Record::Topic { id, name: "t".into() },
            Record::Mirror(MirrorRecord::Topic { id, origin: Some(origin) }),
        ];
        let mut state = State::default();
        state.apply(1, &Batch { records }).unwrap();

        let offsets = [GroupOffsets {
            group: "g".to_owned(),
            topic: "t".to_owned(),
            topic_id: id,
            partitions: vec![],
            is_share: true,
        }];
        let may_write = |epoch| are_mirrored_in_epoch(state.image(), CopyMark { epoch, round: 1 }, &offsets);
        assert_eq!([1, 2].map(may_write), [false, true]);
    }
}
