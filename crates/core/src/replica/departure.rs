//! The handover of a leader that a reassignment moves away.
//!
//! The controller never removes a live leader without its request, since the successor might lack records that were acknowledged
//! with `acks=1`. Once the move waits for nothing else, the leader *drains*: it waits until its successors have all acknowledged
//! records. It then requests an ISR without itself.
//!
//! The ISR can change during the drain, and a new member might lack acknowledged records. The leader's
//! request names the partition epoch, so the controller accepts it only for the very ISR for which the leader
//! has drained. Invariant: once the leader is draining, it keeps draining for the rest of that partition
//! epoch, because its request may still be on its way.
//!
//! A drain delays `acks=1` producers until the followers have caught up. So the leader first waits, for at
//! most `CLOSE_TIMEOUT`, for a moment when they are close behind.

use std::time::{Duration, Instant};

use super::successors::Successors;
use crate::metadata::MoveWait;

/// How long a leader waits for a moment at which its followers are close behind, so that a drain hardly delays its producers.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The stage of the handover, in the current partition epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Departure {
    #[default]
    NotDue,
    Due {
        drains_by: Instant,
    },
    /// `acks=1` is answered only for records that all successors have. This lasts even if the settings change, since a request to
    /// the controller may be on its way.
    Draining,
}

impl Departure {
    /// The stage that the leader's current state allows.
    pub fn next(self, successors: &Successors<'_>, now: Instant) -> Departure {
        let shared = successors.shared;
        let min_isr = shared.settings.min_insync_replicas;
        let wait = shared.partition.as_ref().and_then(|partition| partition.move_wait(min_isr));
        let drains_by = match self {
            Departure::Draining => return self,
            _ if wait != Some(MoveWait::Handover) => return Departure::NotDue,
            Departure::NotDue => now + CLOSE_TIMEOUT,
            Departure::Due { drains_by } => drains_by,
        };
        if drains_by <= now || successors.are_close(now) {
            Departure::Draining
        } else {
            Departure::Due { drains_by }
        }
    }

    pub fn next_deadline(self) -> Option<Instant> {
        match self {
            Departure::Due { drains_by } => Some(drains_by),
            Departure::NotDue | Departure::Draining => None,
        }
    }
}
