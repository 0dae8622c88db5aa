//! Requests that are held until the target assignment that they triggered is computed, so that their responses contain
//! partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::ErrorCode;

use crate::assignor::Assignment;
use crate::group::action::{Action, JoinResponse, Response};
use crate::group::event::Slot;

/// The maximum time for which a request is held. After that, the member gets its partitions with a later heartbeat.
const HOLD_MAX: Duration = Duration::from_millis(500);

/// The maximum number of held requests that one step answers, since each response reconciles a member.
const RELEASED_AT_ONCE_MAX: usize = 32;

/// When a member gets its response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Respond {
    AtOnce,
    /// Once the member's target assignment is computed.
    WithTarget,
}

/// A request whose response depends on the member's next assignment.
#[derive(Debug)]
pub(super) struct AssignmentRequest {
    pub(super) slot: Slot,
    pub(super) api: Api,
    /// The partitions that the member reports as owned, if the request has them.
    pub(super) claimed: Option<Assignment>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Api {
    Heartbeat { needs_assignment: bool },
    ClassicJoin,
}

impl AssignmentRequest {
    pub(super) fn rejected(&self, member: &Arc<str>, error: ErrorCode) -> Action {
        let response = match self.api {
            Api::Heartbeat { .. } => Response::ConsumerHeartbeat(Err(error.into())),
            Api::ClassicJoin => Response::Join(JoinResponse::rejected(member.clone(), error)),
        };
        Action::Reply { slot: self.slot, response }
    }
}

#[derive(Debug)]
struct HeldRequest {
    requested: AssignmentRequest,
    /// The group epoch whose target the request waits for.
    epoch: i32,
    until: Instant,
}

/// The requests that wait for their responses, at most one of each member.
#[derive(Debug, Default)]
pub(super) struct HeldRequests(BTreeMap<Arc<str>, HeldRequest>);

impl HeldRequests {
    pub(super) fn members(&self) -> impl Iterator<Item = &Arc<str>> {
        self.0.keys()
    }

    /// Holds a member's request, and returns the deadline of its wait.
    pub(super) fn hold(
        &mut self,
        member: Arc<str>,
        request: AssignmentRequest,
        epoch: i32,
        now: Instant,
    ) -> Instant {
        let until = now + HOLD_MAX;
        self.0.insert(member, HeldRequest { requested: request, epoch, until });
        until
    }

    /// Rejects the member's request, if it has one.
    pub(super) fn reject(&mut self, member: &Arc<str>, error: ErrorCode, actions: &mut Vec<Action>) {
        if let Some(held) = self.0.remove(member) {
            actions.push(held.requested.rejected(member, error));
        }
    }

    pub(super) fn reject_all(&mut self, error: ErrorCode, actions: &mut Vec<Action>) {
        let all = std::mem::take(&mut self.0);
        actions.extend(all.iter().map(|(member, held)| held.requested.rejected(member, error)));
    }

    /// Removes some of the requests whose wait is over.
    pub(super) fn release(&mut self, target_epoch: i32, now: Instant) -> Vec<(Arc<str>, AssignmentRequest)> {
        let due = self.0.iter().filter(|(_, held)| held.due_at(target_epoch, now) <= now);
        let due: Vec<_> = due.take(RELEASED_AT_ONCE_MAX).map(|(member, _)| member.clone()).collect();
        due.into_iter().filter_map(|id| self.0.remove(&id).map(|held| (id, held.requested))).collect()
    }

    /// The time of the next release.
    pub(super) fn next_due(&self, target_epoch: i32, now: Instant) -> Option<Instant> {
        self.0.values().map(|held| held.due_at(target_epoch, now)).min()
    }
}

impl HeldRequest {
    fn due_at(&self, target_epoch: i32, now: Instant) -> Instant {
        if self.epoch <= target_epoch { now } else { self.until }
    }
}
