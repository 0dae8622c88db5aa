//! Performs the actions of share groups for the group coordinator.

use std::sync::Arc;

use futures::FutureExt;
use norn_core::{
    group::{
        Coordinator, Event,
        share::{Failures, ShareAction, ShareEvent, StateChange},
    },
    share_state::{Fence, Request, ShareKey},
};
use norn_env::clock::{self, Duration};
use norn_protocol::{ErrorCode, PartitionId};
use tracing::warn;

use super::context::GroupContext;
use crate::{
    coordinator::{Effect, Seat},
    share::state::ShareStates,
};

pub(super) fn effect(action: ShareAction, context: &Arc<GroupContext>, seat: &Seat) -> Effect<Coordinator> {
    match action {
        ShareAction::ChangeStates { group, job, changes } => {
            norn_env::sometimes!("share group's intent committed, before its call");
            let fence = Fence { log: seat.topic_id, epoch: seat.epoch, offset: seat.last_commit };
            let states = ShareStates::new(context.controller.clone());
            let timeout = context.config.share.write_timeout;
            let call = async move {
                let failures = change_states(&states, &group, changes, fence, timeout).await;
                Event::Share(ShareEvent::StatesChanged { group, job, failures })
            };
            Effect::Call(call.boxed())
        }
        ShareAction::ReportOverflow { group } => {
            warn!(
                ?group,
                "some partitions of a share group are not assigned, since the group has more partitions \
                 than fit into its metadata record: split the group, or delete its offsets of topics that \
                 it no longer reads"
            );
            Effect::Done
        }
    }
}

async fn change_states(
    states: &ShareStates,
    group: &Arc<str>,
    changes: Vec<(PartitionId, StateChange)>,
    fence: Fence,
    timeout: Duration,
) -> Failures {
    let request = |&(id, change): &(PartitionId, StateChange)| {
        let request = match change {
            StateChange::Ensure(start_offset) => Request::Ensure { fence, start_offset },
            StateChange::Reset(start_offset) => Request::Initialize { fence, start_offset },
            StateChange::Delete => Request::Delete { fence },
        };
        (ShareKey::new(group.clone(), id), request)
    };
    let requests = changes.iter().map(request).collect();
    let outcomes = states.ask_all(requests, clock::now() + timeout).await;
    if let Some(cause) = outcomes.iter().find_map(|outcome| outcome.as_ref().err()) {
        warn!(
            ?group,
            "could not change the state of some partitions of a share group: {cause}. Check that all partitions of \
             __share_group_state have a leader and enough replicas in sync"
        );
    }
    // A fenced call means that this coordinator is deposed, so every failure tells clients to look up the current coordinator.
    let failed = changes.iter().zip(outcomes).filter(|(_, outcome)| outcome.is_err());
    failed.map(|((key, _), _)| (*key, ErrorCode::CoordinatorNotAvailable)).collect()
}
