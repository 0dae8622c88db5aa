//! Copies the start offset of a share-partition from a mirror's source. The copy is written as if by a leader without an epoch.
//!
//! The share coordinator rejects such a write once a real leader has written, so no copy replaces progress made here. A write also
//! names the version that it replaces, so a delayed copy changes nothing after a later copy or a reset.

use norn_protocol::types::{LeaderEpoch, Offset};

use crate::group::LocalOffset;
use crate::share_state::{Progress, Request, Snapshot};

/// Returns whether the state is only a placeholder for one that a coordinator has lost.
pub fn is_substitute(state: &Snapshot) -> bool {
    state.version.state_epoch < 0 && state.leader_epoch == LeaderEpoch::NONE
}

/// Returns the state's start offset, and whether a mirror or a local client set it. A state that the group coordinator
/// initialized at 0 is still waiting for its first copy.
pub fn local_offset(state: &Snapshot) -> LocalOffset {
    match state.progress.start_offset {
        None => LocalOffset::Missing,
        Some(start) if state.leader_epoch != LeaderEpoch::NONE => LocalOffset::Own(start),
        Some(start) if state.version.snapshot_epoch != 0 => LocalOffset::Copied(start),
        Some(Offset::ZERO) => LocalOffset::Missing,
        Some(start) => LocalOffset::Own(start),
    }
}

/// The write that gives the state this start offset, if one is due. The last copy before a promotion always writes, which fences
/// the delayed ones. The caller must find that it still supervises the topic after it has read `state`.
pub fn copy(state: &Snapshot, start: Offset, is_last: bool) -> Option<Request> {
    assert!(start >= Offset::ZERO, "the share-partition start offset to copy must not be negative");
    match local_offset(state) {
        LocalOffset::Own(_) => None,
        LocalOffset::Copied(stored) if stored == start && !is_last => None,
        LocalOffset::Copied(_) | LocalOffset::Missing => Some(Request::Write {
            replaces: state.version,
            leader_epoch: LeaderEpoch::NONE,
            progress: Progress { start_offset: Some(start), batches: vec![] },
        }),
    }
}
