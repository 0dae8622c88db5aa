//! Decides how one request changes the stored state of its share-partition.
//!
//! Calls may arrive late and repeatedly. A leader's write names the version that it replaces, and a group coordinator's change
//! names a [`Fence`]. So a retry succeeds without an effect, and a stale call changes nothing.

use norn_protocol::types::{LeaderEpoch, Offset};

use super::event::Request;
use super::records::{Fence, Stored};
use super::snapshot::{Progress, Snapshot, StateError, Version};
use crate::Millis;

pub(super) enum Decision {
    /// The response, which needs no write.
    Respond(Option<Snapshot>),
    /// The request succeeds once this value is committed. `None` is a tombstone.
    Store(Option<Stored>),
}

pub(super) fn decide(
    stored: Option<&Stored>,
    request: Request,
    wall: Millis,
) -> Result<Decision, StateError> {
    match (request, stored) {
        (Request::Read | Request::Summarize | Request::Write { .. }, None) => Err(StateError::Missing),
        (Request::Read, Some(stored)) => Ok(Decision::Respond(Some(stored.snapshot.clone()))),
        (Request::Summarize, Some(Stored { snapshot, .. })) => {
            let progress = Progress { start_offset: snapshot.progress.start_offset, batches: vec![] };
            Ok(Decision::Respond(Some(Snapshot { progress, ..*snapshot })))
        }
        (Request::Write { replaces, leader_epoch, progress }, Some(stored)) => {
            write(stored, replaces, Snapshot { version: replaces.next(), leader_epoch, progress }, wall)
        }
        (
            Request::Initialize { fence, .. } | Request::Ensure { fence, .. } | Request::Delete { fence },
            Some(stored),
        ) if fence.is_before(stored.fence) => Err(StateError::Stale),
        (Request::Initialize { fence, .. }, Some(stored)) if fence == stored.fence => {
            Ok(Decision::Respond(None))
        }
        (Request::Initialize { fence, start_offset }, _) => initialize(stored, fence, start_offset, wall),
        (Request::Ensure { fence, .. }, Some(stored)) if fence != stored.fence => {
            Ok(Decision::Store(Some(Stored { fence, ..stored.clone() })))
        }
        (Request::Ensure { .. }, Some(_)) => Ok(Decision::Respond(None)),
        (Request::Ensure { fence, start_offset }, None) => initialize(None, fence, start_offset, wall),
        // A missing state is deleted too: a deposed coordinator may not know it, and only a commit shows that this
        // one is not deposed.
        (Request::Delete { .. }, _) => Ok(Decision::Store(None)),
    }
}

/// The state that a leader gets instead of a missing one, once the coordinator has lost records. The group checks
/// its states only at rare events, and its members would get nothing until then.
pub(super) fn substitute(wall: Millis) -> Stored {
    // `initialize` gives no negative state epoch.
    let version = Version { state_epoch: -1, snapshot_epoch: 0 };
    let progress = Progress { start_offset: Some(Offset::ZERO), batches: vec![] };
    let snapshot = Snapshot { version, leader_epoch: LeaderEpoch::NONE, progress };
    Stored { snapshot, fence: Fence::default(), written_at: wall }
}

fn write(stored: &Stored, replaces: Version, new: Snapshot, wall: Millis) -> Result<Decision, StateError> {
    let old = &stored.snapshot;
    if !new.progress.is_valid() {
        Err(StateError::Invalid)
    } else if new.leader_epoch < old.leader_epoch {
        Err(StateError::Deposed)
    } else if new == *old {
        Ok(Decision::Respond(None))
    } else if replaces != old.version {
        Err(StateError::Stale)
    } else {
        Ok(Decision::Store(Some(Stored { snapshot: new, fence: stored.fence, written_at: wall })))
    }
}

fn initialize(
    stored: Option<&Stored>,
    fence: Fence,
    start_offset: Option<Offset>,
    wall: Millis,
) -> Result<Decision, StateError> {
    let progress = Progress { start_offset, batches: vec![] };
    if !progress.is_valid() {
        return Err(StateError::Invalid);
    }
    // Derive the epoch from the fence. A counter would restart after a deletion, and a leader could mistake the new state for the
    // one that it knows.
    let mut state_epoch = fence.offset.0 as i32 & i32::MAX;
    if stored.is_some_and(|stored| stored.snapshot.version.state_epoch == state_epoch) {
        state_epoch = state_epoch.wrapping_add(1) & i32::MAX;
    }
    let version = Version { state_epoch, snapshot_epoch: 0 };
    let snapshot = Snapshot { version, leader_epoch: LeaderEpoch::NONE, progress };
    Ok(Decision::Store(Some(Stored { snapshot, fence, written_at: wall })))
}
