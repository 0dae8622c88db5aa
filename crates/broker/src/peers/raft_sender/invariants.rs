//! What holds between a connection for Raft's messages and all that the node believes of its peer.
//!
//! Only a simulation checks this: its tasks never run in parallel, and its peers confirm no more than they have received.

use std::io;

use norn_core::health::Link;
use norn_protocol::types::NodeId;
use norn_quorum::Member;
use tokio::sync::watch;

use super::{Confirmations, ConnectedPeer, PeerContext, Question, LONG_FRAME_BYTES};

pub(super) fn check_connected(context: &PeerContext, peer: &ConnectedPeer<'_>) {
    let node = peer.member.node;
    let addresses = context.addresses.borrow();
    let processes = context.processes.borrow();
    assert_eq!(
        processes.all_reached().get(peer.member),
        Some(&peer.incarnation),
        "a connected process counts as reached"
    );
    assert_eq!(
        addresses.reached.get(&node),
        processes.reached_at(peer.member),
        "a node is known at the address where it has answered"
    );

    assert!(!is_lost(context, node), "clients are not kept from a connected node");
    let unreachable = context.liveness.reachability.unreachable();
    assert!(
        !unreachable.contains_key(&(NodeId(node as i32), Link::Raft)),
        "health reports no connected node"
    );
}

/// Checks a member whose connection has ended with `error`, or could not be opened.
pub(super) fn check_disconnected(context: &PeerContext, raft_id: u64, member: &Member, error: &io::Error) {
    assert!(
        context.processes.borrow().reached_at(member).is_none(),
        "only a connected process counts as reached"
    );

    let is_lost = is_lost(context, member.node);
    let is_asked = context.liveness.answers.borrow().contains_key(&raft_id);
    assert!(is_lost || !is_asked, "a process whose connection has ended may have ended too");
    if error.kind() == io::ErrorKind::ConnectionRefused {
        assert!(!is_asked, "no client waits for the answer of a process that has ended");
        assert!(
            is_lost || context.incarnation_of(member.node).is_none(),
            "clients are kept from a broker that has ended"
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
    assert_eq!(deadline.is_some(), confirmed < sent, "exactly the unconfirmed frames have a deadline");

    let unconfirmed = confirmed + 1..=*sent;
    if let Some((frame, number)) = long_frame {
        assert!(
            frame.len() >= LONG_FRAME_BYTES && unconfirmed.contains(number),
            "only a long frame on its way suppresses its repetition"
        );
    }

    if let Some((_, frame)) = question {
        assert!(unconfirmed.contains(frame), "an open question has a frame on its way");
    } else if matches!(questions.has_changed(), Ok(false)) {
        let answered = context.liveness.answers.borrow().get(&raft_id).copied();
        assert_eq!(answered, Some(questions.borrow().number), "each question is on its way or answered");
    }
}

fn is_lost(context: &PeerContext, node: u64) -> bool {
    context.liveness.lost_processes().borrow().keys().any(|(lost, _)| *lost == node)
}
