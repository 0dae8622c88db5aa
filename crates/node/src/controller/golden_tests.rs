//! The golden bytes of forwarded requests and their responses. [`norn_golden`] explains how to add a sample.

use std::mem::discriminant;

use norn_core::controller::{CreatedTopic, Failure, Request, Response};
use norn_core::metadata::PartitionEpoch;
use norn_protocol::ErrorCode;
use norn_protocol::types::{BrokerEpoch, LeaderEpoch, ProducerId, TopicId};
use prost::encoding::{WireType, encode_key};
use uuid::Uuid;

use super::forwarded::{EncodedDiskReport, Forwarded};
use norn_golden::Golden;

#[test]
fn requests_keep_their_encoding() {
    let mut golden = Golden::open("controller-requests");
    golden.json::<Request>("Request");
    golden.json::<Forwarded>("Forwarded");
    for json in golden.stored("Forwarded") {
        assert_eq!(Forwarded::decode(json.as_bytes()).unwrap().encode(), json);
    }

    golden.json::<EncodedDiskReport>("DiskReport");
    for report in golden.stored("DiskReport") {
        let json = format!(r#"{{"header":null,"capacity":null,"request":{report}}}"#);
        let forwarded = Forwarded::decode(json.as_bytes()).unwrap();
        assert!(matches!(forwarded.request, Request::ReportDisks(_)));
        assert_eq!(forwarded.encode(), json);
    }
    golden.check();
}

fn responses() -> Vec<(&'static str, Response)> {
    let failure = Failure { code: ErrorCode::InvalidConfig, message: "no".to_owned() };
    let topic = CreatedTopic {
        id: TopicId(Uuid::from_u128(1)),
        partitions: 2,
        replication_factor: 3,
        configs: vec![("retention.ms".to_owned(), "4".to_owned())],
    };
    let changed =
        Response::PartitionChanged { leader_epoch: LeaderEpoch(1), partition_epoch: PartitionEpoch(2) };
    vec![
        ("Done", Response::Done),
        ("ClusterFormed", Response::ClusterFormed { cluster_id: "norns".to_owned() }),
        ("BrokerRegistered", Response::BrokerRegistered { epoch: BrokerEpoch(1) }),
        ("Topics", Response::Topics(vec![Ok(topic), Err(failure.clone())])),
        ("Items", Response::Items(vec![Ok(()), Err(failure.clone())])),
        ("ProducerIds", Response::ProducerIds { first: ProducerId(1), count: 2 }),
        ("PartitionChanged", changed),
        ("Throttled", Response::Throttled { delay_ms: 1, response: Box::new(Response::Done) }),
        ("Failed", Response::Failed(failure)),
    ]
}

#[test]
fn responses_keep_their_encoding() {
    let mut golden = Golden::open("controller-responses");
    for (name, response) in responses() {
        golden.bytes(name, &response.encode());
        assert_eq!(Response::decode(&response.encode()), response);
    }
    golden.check();
}

#[test]
fn each_response_that_decodes_has_a_sample() {
    let sampled: Vec<_> = responses().iter().map(|(_, response)| discriminant(response)).collect();
    for tag in 1..64 {
        for wire_type in [WireType::Varint, WireType::LengthDelimited] {
            let mut empty_field = vec![];
            encode_key(tag, wire_type, &mut empty_field);
            empty_field.push(0);
            let response = Response::decode(&empty_field);
            assert!(sampled.contains(&discriminant(&response)), "no sample: {response:?}");
        }
    }
}
