//! Invariants between the tables in which a node tracks other nodes.
//!
//! Several tasks write the tables of a [`PeerContext`]. Only a simulation checks those, since its tasks never run in parallel.

use std::collections::BTreeMap;

use norn_core::metadata::Endpoint;
use norn_env::task::Handle;
use norn_quorum::{Members, bootstrap::Hello};
use uuid::Uuid;

use super::{addresses::Addresses, context::PeerContext, handshake::HandshakeRequest};

/// Checks the Raft senders of the node with this Raft id, once they have been updated for the `known` members.
pub(super) fn check_senders(
    context: &PeerContext,
    raft_id: u64,
    known: &Members,
    senders: &BTreeMap<u64, Handle<()>>,
) {
    let own = context.hello().from.node;
    let introduced = context.introduced().borrow().clone();
    let member_of = |id: u64| if id > known.last_raft_id() { introduced.get(&id) } else { known.get(id) };
    for id in known.raft_ids().chain(introduced.keys().copied()).chain(senders.keys().copied()) {
        let is_peer = id != raft_id && member_of(id).is_some_and(|member| member.node != own);
        assert_eq!(
            senders.contains_key(&id),
            is_peer,
            "a sender must exist for exactly the members on other nodes"
        );
    }

    for reached in context.processes.borrow().all_reached().keys() {
        assert!(
            senders.keys().any(|id| member_of(*id) == Some(reached)),
            "a process must count as reached only while a sender can notice its end"
        );
    }

    let responses = context.liveness.responses.borrow();
    assert!(
        responses.keys().all(|id| senders.contains_key(id)),
        "a removed member must have no entry in the liveness answers"
    );
}

/// Checks what a node knows once it has accepted a handshake with this Hello.
pub(super) fn check_accepted(context: &PeerContext, hello: &Hello) {
    let addresses = context.addresses.borrow();
    let processes = context.processes.borrow();
    let introduced = context.introduced().borrow().clone();

    let sender = hello.member();
    assert!(
        processes.is_admitted(&sender, hello.from.incarnation),
        "a process whose handshake was accepted must be admitted for its member"
    );
    assert!(
        addresses.introduced.contains_key(&sender),
        "a process whose handshake was accepted must have a known address"
    );
    assert!(
        hello.raft_id.is_none_or(|id| introduced.get(&id) == Some(&sender)),
        "the Raft id of an accepted handshake must map to its sender"
    );
    if let Some(members) = hello.members() {
        check_learned(&addresses, members);
    }

    let directories_of = |node: u64| addresses.introduced.keys().filter(|member| member.node == node).count();
    assert!(directories_of(context.hello().from.node) > 0, "a node knows its own address");
    for member in introduced.values() {
        assert!(directories_of(member.node) > 0, "a handshake must not remove the address of another node");

        let is_only_directory = directories_of(member.node) == 1 && addresses.introduced.contains_key(member);
        if is_only_directory && addresses.members().raft_id(member.node, member.directory).is_some() {
            // No process has the nil incarnation, so any process replaces it.
            assert!(
                processes.is_replaced(member, Uuid::nil()),
                "a member that has completed a handshake must keep a known process"
            );
        }
    }
}

pub(super) fn check_learned(addresses: &Addresses, seen: &Members) {
    assert!(
        addresses.members().last_raft_id() >= seen.last_raft_id(),
        "addresses must come from the newest known membership"
    );
}

/// Checks which address is tried next for a node without a completed handshake, after an attempt at the `failed` address.
pub(super) fn check_next_address(addresses: &Addresses, node: u64, failed: &Endpoint) {
    let stated = addresses.stated(node);
    let next = addresses.choose(node, None, Some(failed.clone()));
    assert!(next.is_some(), "a node with a stored address is dialed again");
    if stated != Some(failed) && (stated.is_some() || addresses.reached.contains_key(&node)) {
        assert_ne!(
            next.as_ref(),
            Some(failed),
            "another known address is tried before the one that has failed"
        );
    }
}

pub(super) fn check_round_trip(handshake: &HandshakeRequest) {
    let is_same = HandshakeRequest::decode(&handshake.encode()).is_ok_and(|decoded| {
        decoded.endpoint == handshake.endpoint
            && decoded.company == handshake.company
            && decoded.committed == handshake.committed
            && decoded.is_question == handshake.is_question
    });
    assert!(is_same, "a handshake message must decode to the value that was encoded");
}
