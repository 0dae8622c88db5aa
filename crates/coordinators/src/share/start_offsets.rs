//! The start offsets of the share groups that this broker coordinates. They take the place of committed offsets, in the
//! consumer lag and in the snapshots of tiered storage.

use std::sync::Arc;

use norn_core::{
    group::{Committed, CommittedKey, Coordinator, GroupType, StateFilter},
    share_state::{Request, ShareKey, StateError},
};
use norn_env::{clock::Instant, task};
use norn_node::{controller::Controller, rpc::ShareRequests};
use norn_protocol::ErrorCode;

use crate::{
    coordinator::{CoordinatorHandle, await_response},
    share::state::ShareStates,
};

/// The number of groups that a coordinator lists per query, which takes less than a millisecond.
const GROUPS_AT_ONCE: usize = 1024;
/// The number of partitions that take about a millisecond to process.
const PARTITIONS_AT_ONCE: usize = 2000;

/// Returns at most `most` start offsets, and whether those are all. Omits partitions whose leaders have not chosen a start
/// offset yet.
pub async fn read(
    coordinators: Vec<CoordinatorHandle>,
    controller: &Controller,
    most: usize,
    deadline: Instant,
) -> (Vec<Committed>, bool) {
    let mut requests = vec![];
    let mut is_complete = true;
    for coordinator in coordinators {
        is_complete &= list(&coordinator, &mut requests, most, deadline).await == Ok(true);
    }
    let (offsets, is_answered) = ask(controller, requests, deadline).await;
    (offsets, is_complete && is_answered)
}

/// Returns the start offsets for requests from [`list`], and whether all share coordinators have answered.
pub async fn ask(
    controller: &Controller,
    requests: ShareRequests,
    deadline: Instant,
) -> (Vec<Committed>, bool) {
    let outcomes = ShareStates::new(controller.clone()).ask_all(requests.clone(), deadline).await;
    let is_complete = !outcomes.contains(&Err(StateError::Unavailable));
    let image = controller.image();
    let offsets = task::compute(requests.len() > PARTITIONS_AT_ONCE, || {
        let found = requests.into_iter().zip(outcomes).filter_map(|((key, _), outcome)| {
            let ShareKey { group, topic_id, partition } = key;
            let offset = outcome.ok().flatten()?.progress.start_offset?;
            let topic = image.topic(topic_id)?.name.clone();
            Some(Committed { key: CommittedKey { group, topic, partition }, topic_id, offset })
        });
        found.collect()
    });
    (offsets, is_complete)
}

/// Appends a request for each share-partition of one coordinator's groups, up to `most` in all. Returns whether none is left out.
pub async fn list(
    coordinator: &CoordinatorHandle,
    requests: &mut ShareRequests,
    most: usize,
    deadline: Instant,
) -> Result<bool, ErrorCode> {
    let mut after: Option<Arc<str>> = None;
    loop {
        let read = move |state: &Coordinator| {
            let (listed, last) = state.list_groups(&StateFilter::default(), after.as_ref(), GROUPS_AT_ONCE);
            let shares = listed.into_iter().filter(|group| group.kind == GroupType::Share);
            (
                shares
                    .map(|group| (state.share_partitions(&group.group_id), group.group_id))
                    .collect::<Vec<_>>(),
                last,
            )
        };
        let response = coordinator.query(deadline, read).await?;
        let reply = await_response(response, deadline).await?;
        let (groups, last) = reply?;
        for (stored, group) in groups {
            for (&topic_id, partitions) in &stored.initialized {
                if requests.len() + partitions.len() > most {
                    return Ok(false);
                }
                let key = |partition| ShareKey { group: group.clone(), topic_id, partition };
                requests.extend(partitions.iter().map(|partition| (key(*partition), Request::Summarize)));
            }
        }
        if last.is_none() {
            return Ok(true);
        }
        after = last;
    }
}
