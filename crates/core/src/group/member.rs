//! One member of a classic group.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::event::{JoinRequest, Protocol, Slot};
use super::footprint;
use super::records::MemberValue;

/// A member of a group (Kafka's `ClassicGroupMember`).
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) id: Arc<str>,
    pub(super) instance_id: Option<Arc<str>>,
    pub(super) client_id: Arc<str>,
    pub(super) client_host: Arc<str>,
    pub(super) session_timeout_ms: i32,
    pub(super) rebalance_timeout_ms: i32,
    /// Only `Members::set_protocols` may change the protocols of a member in a group.
    pub(super) protocols: Vec<Protocol>,
    pub(super) assignment: Bytes,
    /// The member does not know its id yet, since its first JoinGroup is pending.
    pub(super) is_new: bool,
    pub(super) awaiting_join: Option<PendingJoin>,
    pub(super) awaiting_sync: Option<Slot>,
}

/// A JoinGroup that is pending until its rebalance ends, or until its static member's record is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PendingJoin {
    pub(super) slot: Slot,
    pub(super) knows_skip_assignment: bool,
}

impl Member {
    pub(super) fn new(id: Arc<str>, slot: Slot, request: JoinRequest) -> Member {
        Member {
            rebalance_timeout_ms: request.rebalance_timeout_ms(),
            awaiting_join: Some(request.pending_at(slot)),
            id,
            instance_id: request.instance_id,
            client_id: request.client_id,
            client_host: request.client_host,
            session_timeout_ms: request.session_timeout_ms,
            protocols: request.protocols,
            assignment: Bytes::new(),
            is_new: true,
            awaiting_sync: None,
        }
    }

    /// A member from the log. It supports only the protocol that its generation had selected.
    pub(super) fn loaded(protocol: &Arc<str>, value: MemberValue) -> Member {
        Member {
            id: value.member_id,
            instance_id: value.instance_id,
            client_id: value.client_id,
            client_host: value.client_host,
            session_timeout_ms: value.session_timeout_ms,
            rebalance_timeout_ms: value.rebalance_timeout_ms,
            protocols: vec![Protocol { name: protocol.clone(), metadata: value.subscription }],
            assignment: value.assignment,
            is_new: false,
            awaiting_join: None,
            awaiting_sync: None,
        }
    }

    pub(super) fn session_timeout(&self) -> Duration {
        millis(self.session_timeout_ms)
    }

    pub(super) fn rebalance_timeout(&self) -> Duration {
        millis(self.rebalance_timeout_ms)
    }

    /// The estimated memory of the member.
    pub(super) fn bytes(&self) -> usize {
        let texts =
            footprint::texts([&self.client_id, &self.client_host].into_iter().chain(&self.instance_id));
        footprint::member(&self.id)
            + texts
            + footprint::classic_protocols(&self.protocols)
            + self.assignment.len()
    }

    pub(super) fn is_static(&self) -> bool {
        self.instance_id.is_some()
    }

    /// The member's metadata for a protocol; empty if it does not support the protocol.
    pub(super) fn metadata(&self, protocol: &str) -> Bytes {
        let supported = self.protocols.iter().find(|supported| &*supported.name == protocol);
        supported.map_or_else(Bytes::new, |supported| supported.metadata.clone())
    }

    /// Returns whether the member is removed at its session timeout. A member with a pending request sends no heartbeats, and is
    /// kept. The exception is a new member, whose first JoinGroup is pending.
    pub(super) fn is_expired_by_silence(&self) -> bool {
        self.is_new || (self.awaiting_join.is_none() && self.awaiting_sync.is_none())
    }
}

impl JoinRequest {
    /// The estimated memory of a new member, without its protocols. Its id begins with its instance id or its client id.
    pub(super) fn member_bytes(&self) -> usize {
        let texts =
            [&self.client_id, &self.client_host, &self.protocol_type].into_iter().chain(&self.instance_id);
        footprint::member(self.instance_id.as_ref().unwrap_or(&self.client_id)) + footprint::texts(texts)
    }

    pub(super) fn rebalance_timeout_ms(&self) -> i32 {
        if self.rebalance_timeout_ms < 0 { self.session_timeout_ms } else { self.rebalance_timeout_ms }
    }

    pub(super) fn session_timeout(&self) -> Duration {
        millis(self.session_timeout_ms)
    }

    pub(super) fn pending_at(&self, slot: Slot) -> PendingJoin {
        PendingJoin { slot, knows_skip_assignment: self.knows_skip_assignment }
    }
}

pub(super) fn millis(ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(ms).unwrap_or(0))
}
