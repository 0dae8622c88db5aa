//! Invariants between a Raft connection and this node's state about the peer.
//!
//! Only a simulation checks this: its tasks never run in parallel, and its peers confirm no more than they have received.

use std::io;

use norn_core::health::Link;
use norn_protocol::types::NodeId;
use norn_quorum::Member;
use tokio::sync::watch;

use super::{Confirmations, ConnectedPeer, LONG_FRAME_BYTES, PeerContext, Question};

pub(super) fn check_connected(context: &PeerContext, peer: &ConnectedPeer<'_>) {
    let node = peer.member.node;
    let addresses = context.addresses.borrow();
    let processes = context.processes.borrow();
    assert_eq!(
        processes.all_reached().get(peer.member),
        Some(&peer.incarnation),
        "a connected process must be recorded as reached"
    );
    assert_eq!(
        addresses.reached.get(&node),
        processes.reached_at(peer.member),
        "a node's recorded address must be the one at which it responded"
    );

    assert!(!is_lost(context, node), "a connected node must not be marked as lost");
    let unreachable = context.liveness.reachability.unreachable();
    assert!(
        !unreachable.contains_key(&(NodeId(node as i32), Link::Raft)),
        "a connected node must not be reported as unreachable"
    );
}

/// Checks a member whose connection has ended with `error`, or could not be opened.
pub(super) fn check_disconnected(context: &PeerContext, raft_id: u64, member: &Member, error: &io::Error) {
    assert!(
        context.processes.borrow().reached_at(member).is_none(),
        "a disconnected process must not be recorded as reached"
    );

    let is_lost = is_lost(context, member.node);
    let is_requested = context.liveness.responses.borrow().contains_key(&raft_id);
    assert!(
        is_lost || !is_requested,
        "a disconnected process that is still probed for liveness must be marked as lost"
    );
    if error.kind() == io::ErrorKind::ConnectionRefused {
        assert!(!is_requested, "a process that refuses connections must not be probed for liveness");
        assert!(
            is_lost || context.incarnation_of(member.node).is_none(),
            "a registered broker that refuses connections must be marked as lost"
        );
    }
}

/// Checks an open connection after each event.
pub(super) fn check_confirmations(
    context: &PeerContext,
    raft_id: u64,
    confirmations: &Confirmations,
    questions: &watch::Receiver<Question>,
) {
    let Confirmations { sent, confirmed, deadline, question, long_frame, .. } = confirmations;
    assert!(confirmed <= sent, "a peer confirms only frames that were sent");
    assert_eq!(
        deadline.is_some(),
        confirmed < sent,
        "a deadline must be set if and only if frames are unconfirmed"
    );

    let unconfirmed = confirmed + 1..=*sent;
    if let Some((frame, number)) = long_frame {
        assert!(
            frame.len() >= LONG_FRAME_BYTES && unconfirmed.contains(number),
            "only a large frame that is still in flight may suppress its duplicates"
        );
    }

    if let Some((_, frame)) = question {
        assert!(unconfirmed.contains(frame), "the frame of an unanswered liveness probe must be in flight");
    } else if matches!(questions.has_changed(), Ok(false)) {
        let answered = context.liveness.responses.borrow().get(&raft_id).copied();
        assert_eq!(
            answered,
            Some(questions.borrow().number),
            "each liveness probe must be in flight or answered"
        );
    }
}

fn is_lost(context: &PeerContext, node: u64) -> bool {
    context.liveness.lost_processes().borrow().keys().any(|(lost, _)| *lost == node)
}
