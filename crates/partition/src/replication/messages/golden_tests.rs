//! The golden bytes of replication's frames. [`norn_golden`] explains how to add a sample.

use std::mem::discriminant;

use super::*;
use crate::replication::{connection_id::connection_of, transit};
use norn_golden::Golden;

const TOPIC: TopicId = TopicId(Uuid::from_u128(0x70));

/// Fields of one type differ, so that swapped tags show.
fn bodies() -> Vec<(&'static str, Body)> {
    let position = EpochEnd { epoch: LeaderEpoch(4), end: Offset(5) };
    let append = Append {
        prev: position,
        end: position.end,
        epochs: vec![],
        high_watermark: Offset(6),
        log_start: Offset(7),
        cleaned: LeaderCleaned { sparse_end: Offset(8), everywhere: Offset(9) },
        others_disk_time: Some(Duration::from_micros(10)),
    };
    let ack = |status| {
        let disk = DiskReport { time: Some(Duration::from_micros(7)), status };
        Body::Ack { flushed: Offset(4), log_start: Offset(5), cleaned: Offset(6), disk }
    };
    vec![
        ("Open", Body::Open { partition_epoch: PartitionEpoch(4) }),
        ("Stale", Body::Stale { leader_epoch: LeaderEpoch(4) }),
        ("NotReplica", Body::NotReplica { partition_epoch: PartitionEpoch(4) }),
        ("NotYet", Body::NotYet),
        ("Offline", Body::Offline),
        ("Ready", Body::Ready { last: position }),
        ("Diverged", Body::Diverged { common: position }),
        ("Append", Body::Append(append)),
        ("Mismatch", Body::Mismatch),
        ("Ack", ack(DiskStatus::Slow { remaining: Duration::from_micros(8) })),
        ("Ack-low-on-space", ack(DiskStatus::LowOnSpace)),
        ("Ack-full", ack(DiskStatus::Full)),
        ("Stalled", Body::Stalled),
    ]
}

#[test]
fn frames_keep_their_encoding() {
    let mut golden = Golden::open("replication");

    let identity = Identity {
        node: NodeId(2),
        broker_epoch: BrokerEpoch(3),
        incarnation: Uuid::from_u128(4),
        cluster_id: "norns".to_owned(),
    };
    let frame = identity.encode(ConnectionId { index: 1, count: 3 });
    golden.bytes("Identity", &frame);
    golden.cover::<IdentityFields>(&frame);
    let (decoded, connection_id) = identity.decode(&frame).unwrap();
    assert_eq!(decoded.encode(connection_id), frame);

    let partition = PartitionId::new(TOPIC, PartitionIndex(1));
    for (name, body) in bodies() {
        let message = Message { id: OpenId { leader_epoch: LeaderEpoch(2), attempt: 3 }, body };
        let frame = encode(partition, &message);
        golden.bytes(name, &frame);
        // The first byte is the length of the fields.
        golden.cover::<MessageFields>(&frame[1..]);
        let received = decode(frame).unwrap();
        assert_eq!((received.partition, received.message), (partition, message));
    }

    let transport_ack = transit::transport_ack(1);
    golden.bytes("transport-ack", &transport_ack);
    assert_eq!(transit::as_transport_ack(&decode(transport_ack).unwrap()), Some(1));

    // Both brokers compute which connection carries a partition.
    let connections: Vec<_> =
        (0..16).map(|index| connection_of(PartitionId::new(TOPIC, PartitionIndex(index)), 4) as u8).collect();
    golden.bytes("connections-of-partitions", &connections);
    golden.check();
}

#[test]
fn each_kind_that_decodes_has_a_sample() {
    let sampled: Vec<_> = bodies().iter().map(|(_, body)| discriminant(body)).collect();
    for kind in 0..256 {
        let fields = MessageFields { topic: vec![1; 16].into(), kind, ..MessageFields::default() };
        match decode(fields.encode_length_delimited_to_vec().into()) {
            Ok(received) => {
                assert!(sampled.contains(&discriminant(&received.message.body)), "no sample: {kind}")
            }
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::Unsupported, "no sample: {kind}"),
        }
    }
}
