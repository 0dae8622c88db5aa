//! A leader's AlterPartition requests for another ISR (KIP-497).
//!
//! The controller commits an ISR change before the leader sees it in the image, and may elect any member at
//! once. Suppose that the leader counted only the ISR in its image. It could then commit records without a
//! replica that the controller has just added, and the election of that replica would lose them.
//!
//! Invariant: the high watermark waits for every replica that is, or may be, in the controller's ISR. This
//! set is the *maximal ISR*. An added replica counts from the moment the request is sent. A removed replica
//! counts until the image shows its removal.
//!
//! An added replica stops counting if the controller rejects the request, or if the image shows a higher
//! partition epoch, which invalidates all earlier requests. A timeout is not enough, because the request may
//! still be executed later. After an unknown outcome, the leader therefore sends another request, even if the
//! ISR should stay the same. That request raises the partition epoch, so the high watermark does not wait for
//! the replica forever.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use norn_protocol::types::NodeId;

use super::message::AlterOutcome;
use super::shared::Shared;

/// Pause after a request that changed nothing.
const PAUSE: Duration = Duration::from_millis(500);

/// Requests for the current partition epoch.
#[derive(Clone, Debug, Default)]
pub(super) struct IsrRequests {
    /// The request that is pending, or committed and not yet in the image.
    current: Option<Current>,
    /// Whether an earlier request without a response may still be executed, and which replicas it would add.
    is_unknown: bool,
    maybe_added: BTreeSet<NodeId>,
    /// The replicas that the last rejected request would have added.
    rejected: BTreeSet<NodeId>,
    not_before: Option<Instant>,
}

#[derive(Clone, Debug)]
struct Current {
    request: u64,
    added: BTreeSet<NodeId>,
}

impl IsrRequests {
    /// Whether another request may be sent.
    pub fn is_free(&mut self, now: Instant) -> bool {
        self.not_before = self.not_before.filter(|at| *at > now);
        self.current.is_none() && self.not_before.is_none()
    }

    /// Whether a request is pending, or committed and not yet in the image.
    pub fn is_pending(&self) -> bool {
        self.current.is_some()
    }

    /// Whether to send a request even if the ISR should stay as it is. It raises the partition epoch, which invalidates an
    /// earlier request with an unknown result.
    pub fn is_unknown(&self) -> bool {
        self.is_unknown
    }

    /// The ISR of the image, and the replicas that pending requests may have added to it.
    pub fn maximal_isr<'a>(&'a self, shared: &'a Shared) -> impl Iterator<Item = NodeId> + 'a {
        let current = self.current.iter().flat_map(|current| &current.added);
        shared.isr().chain(current).chain(&self.maybe_added).copied()
    }

    /// Whether the controller has rejected the request to add this replica when it was asked last.
    pub fn was_rejected(&self, node: NodeId) -> bool {
        self.rejected.contains(&node)
    }

    /// Whether this replica cannot join now, because it was just rejected.
    pub fn is_pausing(&self, node: NodeId, now: Instant) -> bool {
        self.was_rejected(node) && self.not_before.is_some_and(|at| at > now)
    }

    pub fn sent(&mut self, request: u64, added: BTreeSet<NodeId>) {
        self.current = Some(Current { request, added });
    }

    pub fn answered(&mut self, request: u64, outcome: AlterOutcome, now: Instant) {
        let Some(current) = self.current.take_if(|current| current.request == request) else { return };
        match outcome {
            AlterOutcome::Committed => self.current = Some(current),
            AlterOutcome::Rejected => {
                self.rejected = current.added;
                self.not_before = Some(now + PAUSE);
            }
            AlterOutcome::Unknown => {
                self.is_unknown = true;
                self.maybe_added.extend(current.added);
                self.not_before = Some(now + PAUSE);
            }
        }
    }

    /// When the pause ends, if one lasts.
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.current.is_some() {
            return None;
        }
        self.not_before
    }
}
