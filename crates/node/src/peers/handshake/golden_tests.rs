//! The golden bytes of handshakes and of Raft's messages. [`norn_golden`] explains how to add a sample.

use norn_quorum::{
    Address, Members, RaftMessage,
    bootstrap::{HelloLog, Identity, ProtocolVersions},
};

use super::*;
use norn_golden::Golden;

const COMMITTED: EntryId = EntryId { index: 12, term: 13 };

fn hello(log: HelloLog) -> Hello {
    let from = Identity {
        node: 1,
        directory: Uuid::from_u128(2),
        incarnation: Uuid::from_u128(3),
        protocol: ProtocolVersions { min: 4, max: 8 },
        cluster_id: Some("norns".to_owned()),
    };
    Hello { from, raft_id: Some(5), log }
}

fn endpoint(port: u16) -> Endpoint {
    Endpoint { host: "localhost".to_owned(), port }
}

#[test]
fn handshakes_keep_their_encoding() {
    let mut golden = Golden::open("handshakes");
    add_hellos(&mut golden);
    add_handshakes(&mut golden);
    add_responses(&mut golden);
    golden.check();
}

fn add_hellos(golden: &mut Golden) {
    let initial_voters = BTreeMap::from([(6, Uuid::from_u128(7))]);
    let bootstrapped = HelloLog::Bootstrapped(Members::bootstrapped_with(&initial_voters));
    let proposing = HelloLog::Unfounded { stated: [1, 6].into(), proposed: Some(initial_voters) };
    for hello in [bootstrapped, proposing].map(hello) {
        golden.bytes("Hello", &hello.encode());
        assert_eq!(Hello::decode(&hello.encode()), Some(hello));
    }

    // Only a running quorum makes such members, so this sample is checked after its decoding.
    for bytes in golden.stored_bytes("Hello-after-changes") {
        let hello = Hello::decode(&bytes).unwrap();
        golden.bytes("Hello-after-changes", &hello.encode());
        let HelloLog::Bootstrapped(members) = hello.log else { panic!("the sample has members") };
        assert_eq!(members.last_raft_id(), 3);
        assert_eq!(members.voters().collect::<Vec<_>>(), [1]);
        assert_eq!(members.get(2), Some(&Member { node: 8, directory: Uuid::from_u128(9) }));
        assert_eq!(members.address(2), Some(&Address { host: "localhost".to_owned(), port: 9093 }));
        assert!(members.has_moved(8));
        assert!(members.has_ended(&Member { node: 10, directory: Uuid::from_u128(11) }));
    }
}

fn add_handshakes(golden: &mut Golden) {
    let hello = hello(HelloLog::Unfounded { stated: [1].into(), proposed: None });
    let company = Company {
        reached: [(Member { node: 6, directory: Uuid::from_u128(7) }, Uuid::from_u128(8))].into(),
        expected: [(9, endpoint(9094))].into(),
        listed: [1, 6].into(),
        is_known_copy: true,
        broker_epochs: Some([(10, 11)].into()),
    };
    let handshakes = [
        HandshakeRequest { company, ..HandshakeRequest::new(hello.clone(), endpoint(9093)) },
        HandshakeRequest::question(hello.clone(), endpoint(9093)),
        HandshakeRequest { committed: Some(COMMITTED), ..HandshakeRequest::new(hello, endpoint(9093)) },
    ];
    for handshake in handshakes {
        let frame = handshake.encode();
        golden.bytes("Greeting", &frame);
        golden.cover::<HandshakeRequestFields>(&frame);
        assert_eq!(HandshakeRequest::decode(&frame).unwrap().encode(), frame);
    }
}

fn add_responses(golden: &mut Golden) {
    let hello = hello(HelloLog::Unfounded { stated: [1].into(), proposed: None });
    let plain = Refusal::new("no".to_owned());
    for refusal in [
        Refusal { is_copy: true, ..plain.clone() },
        Refusal { is_copy: true, original: Some(endpoint(9093)), ..plain.clone() },
        Refusal { has_lost_data: true, ..plain },
    ] {
        let refused = refusal.encode(&hello);
        golden.bytes("Refusal", &refused);
        golden.cover::<HandshakeResponseFields>(&refused);
        let error = HandshakeResponse::decode(&refused).unwrap_err();
        assert_eq!(Refusal::from_error(&error).unwrap().clone().encode(&hello), refused);
    }

    for committed in [None, Some(COMMITTED)] {
        let accepted = HandshakeResponse { hello: hello.clone(), is_accepted: true, committed }.encode();
        golden.bytes("Answer", &accepted);
        golden.cover::<HandshakeResponseFields>(&accepted);
        assert_eq!(HandshakeResponse::decode(&accepted).unwrap().encode(), accepted);
    }
}

#[test]
fn connections_keep_their_first_bytes() {
    let purposes = ["RAFT", "SNAP", "REPL", "PRI "].map(|first| Purpose::from_first_bytes(first.as_bytes()));
    assert_eq!(purposes, [Purpose::Raft, Purpose::Snapshot, Purpose::Replication, Purpose::Rpc].map(Some));
}

/// raft-rs defines these messages, so this guards against an update of that library or a change of its codec.
#[test]
fn raft_messages_keep_their_encoding() {
    let mut golden = Golden::open("raft");
    for kind in [
        "MsgAppend",
        "MsgAppendResponse",
        "MsgRequestVote",
        "MsgRequestVoteResponse",
        "MsgSnapshot",
        "MsgHeartbeat",
        "MsgHeartbeatResponse",
        "MsgTimeoutNow",
        "MsgReadIndex",
        "MsgReadIndexResp",
        "MsgRequestPreVote",
        "MsgRequestPreVoteResponse",
    ] {
        for bytes in golden.stored_bytes(kind) {
            let message = RaftMessage::decode(&bytes).unwrap();
            golden.bytes(kind, &message.encode());
            let text = format!("{message:?}");
            assert!(text.contains(&format!("msg_type: {kind} to: 1 from: 2 term: 3")), "{text}");
        }
    }
    golden.check();
}
