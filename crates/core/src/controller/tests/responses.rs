//! The binary form of responses.

use norn_protocol::types::ProducerId;
use proptest::prelude::*;

use super::*;

fn any_failure() -> impl Strategy<Value = Failure> {
    (any::<i16>(), ".{0,30}").prop_map(|(code, message)| Failure {
        code: ErrorCode::try_from_code(code.rem_euclid(120)).unwrap_or(ErrorCode::InvalidRequest),
        message,
    })
}

fn any_created() -> impl Strategy<Value = CreatedTopic> {
    let configs = prop::collection::vec((".{0,9}", ".{0,9}"), 0..3);
    (any::<u128>(), any::<i32>(), any::<i16>(), configs).prop_map(
        |(topic, partitions, replication_factor, configs)| CreatedTopic {
            id: id(topic),
            partitions,
            replication_factor,
            configs,
        },
    )
}

fn any_response() -> impl Strategy<Value = Response> {
    let topic = prop_oneof![any_created().prop_map(Ok), any_failure().prop_map(Err)];
    let item = prop_oneof![Just(Ok(())), any_failure().prop_map(Err)];
    prop_oneof![
        Just(Response::Done),
        ".{0,30}".prop_map(|cluster_id| Response::ClusterFormed { cluster_id }),
        any::<i64>().prop_map(|epoch| Response::BrokerRegistered { epoch: BrokerEpoch(epoch) }),
        prop::collection::vec(topic, 0..4).prop_map(Response::Topics),
        prop::collection::vec(item, 0..4).prop_map(Response::Items),
        any::<(i64, i32)>()
            .prop_map(|(first, count)| Response::ProducerIds { first: ProducerId(first), count }),
        any::<(i32, i32)>().prop_map(|(leader, partition)| Response::PartitionChanged {
            leader_epoch: LeaderEpoch(leader),
            partition_epoch: PartitionEpoch(partition),
        }),
        (1..u32::MAX)
            .prop_map(|delay_ms| Response::Throttled { delay_ms, response: Box::new(Response::Done) }),
        any_failure().prop_map(Response::Failed),
    ]
}

/// What a node says that cannot read an outcome.
fn unreadable(response: &Response) -> bool {
    matches!(response, Response::Failed(Failure { code: ErrorCode::UnknownServerError, message })
        if message.contains("upgrade this node"))
}

#[test]
fn an_outcome_that_is_too_long_loses_its_texts_and_nothing_else() {
    let failure = |message: &str| Failure { code: ErrorCode::InvalidConfig, message: message.to_owned() };
    let created = |configs| CreatedTopic { id: id(1), partitions: 3, replication_factor: 2, configs };
    let long = "x".repeat(1 << 10);
    let topics = |text: &str, configs: &[(String, String)]| {
        let one = [Ok(created(configs.to_vec())), Err(failure(text))];
        Response::Topics(one.into_iter().cycle().take(2 * 1024).collect())
    };
    let configs = [("retention.ms".to_owned(), "5".to_owned())];
    let encoded = topics(&long, &configs).encode();
    assert!(encoded.len() < 1 << 20, "{}", encoded.len());
    assert_eq!(Response::decode(&encoded), topics("", &[]));

    let short = topics("x", &configs);
    assert_eq!(Response::decode(&short.encode()), short);
    let items = |text: &str| Response::Items(vec![Err(failure(text)); 1_100]);
    assert_eq!(Response::decode(&items(&long).encode()), items(""));
}

#[test]
fn what_a_newer_build_wrote_is_a_failure_that_says_so() {
    // A kind of tag 9, an empty message, and nothing at all.
    for bytes in [&[9 << 3 | 2, 0][..], &[], &[0xff]] {
        let response = Response::decode(bytes);
        assert!(unreadable(&response), "{response:?}");
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn every_response_survives_its_encoding(response in any_response()) {
        prop_assert_eq!(Response::decode(&response.encode()), response);
    }

    #[test]
    fn truncated_and_random_bytes_are_read_without_a_panic(
        response in any_response(),
        truncate_at in any::<prop::sample::Index>(),
        bytes in prop::collection::vec(any::<u8>(), 0..100),
    ) {
        let encoded = response.encode();
        let _ = Response::decode(&encoded[..truncate_at.index(encoded.len())]);
        let _ = Response::decode(&bytes);
    }
}
