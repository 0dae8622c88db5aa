//! The frames of a replication connection: messages between replicas with tagged fields, followed by the records of an Append.

#[cfg(test)]
mod golden_tests;

use std::{io, time::Duration};

use bytes::Bytes;
use norn_config::REPLICATION_CONNECTIONS_MAX;
use norn_core::{
    metadata::PartitionEpoch,
    replica::{Append, Body, DiskReport, DiskStatus, EpochEnd, EpochStart, LeaderCleaned, Message, OpenId},
};
use norn_protocol::{
    batch::Batch,
    types::{BrokerEpoch, LeaderEpoch, NodeId, Offset, PartitionId, PartitionIndex, TopicId},
};
use prost::Message as _;
use uuid::Uuid;

use super::{Identity, connection_id::ConnectionId, continues};

/// The version of these frames.
const VERSION: u32 = 1;

#[derive(Clone, PartialEq, prost::Message)]
struct IdentityFields {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(int32, tag = "2")]
    node: i32,
    #[prost(int64, tag = "3")]
    broker_epoch: i64,
    #[prost(string, tag = "4")]
    cluster_id: String,
    #[prost(uint32, tag = "5")]
    connection_id: u32,
    /// The number of connections minus one. If a broker has only one connection, both fields are thus 0 and are not encoded.
    #[prost(uint32, tag = "6")]
    last_connection: u32,
    /// The id of the process.
    #[prost(bytes = "vec", tag = "7")]
    incarnation: Vec<u8>,
}

/// One message. Which fields it has depends on its kind.
#[derive(Clone, PartialEq, prost::Message)]
struct MessageFields {
    #[prost(bytes = "bytes", tag = "1")]
    topic: Bytes,
    #[prost(int32, tag = "2")]
    partition: i32,
    #[prost(int32, tag = "3")]
    leader_epoch: i32,
    #[prost(uint32, tag = "4")]
    attempt: u32,
    #[prost(uint32, tag = "5")]
    kind: u32,
    /// The epoch of a position, or the partition's leader epoch or partition epoch.
    #[prost(int32, tag = "6")]
    epoch: i32,
    /// The offset of a position, or the flushed offset.
    #[prost(int64, tag = "7")]
    offset: i64,
    #[prost(int64, tag = "8")]
    high_watermark: i64,
    #[prost(int64, tag = "9")]
    log_start: i64,
    /// The sender's own disk latency in an Ack, or the other replicas' disk latency in an Append.
    #[prost(uint32, optional, tag = "10")]
    disk_time_us: Option<u32>,
    /// The [`DiskStatus`] in an Ack: absent if the disk is healthy, [`DISK_FULL`], [`DISK_LOW`], or the microseconds for which it
    /// counts as slow.
    #[prost(uint32, optional, tag = "11")]
    disk_status: Option<u32>,
    /// The follower's cleaned offset in an Ack, and the leader's sparse end in an Append. Both fields are 0, and so not encoded, until a
    /// log is compacted.
    #[prost(int64, tag = "12")]
    cleaned: i64,
    #[prost(int64, tag = "13")]
    cleaned_everywhere: i64,
}

const OPEN: u32 = 1;
const STALE: u32 = 2;
const NOT_REPLICA: u32 = 3;
const NOT_YET: u32 = 4;
const OFFLINE: u32 = 5;
const READY: u32 = 6;
const DIVERGED: u32 = 7;
const APPEND: u32 = 8;
const MISMATCH: u32 = 9;
const ACK: u32 = 10;
const STALLED: u32 = 11;

const DISK_FULL: u32 = u32::MAX;
const DISK_LOW: u32 = u32::MAX - 1;
const DISK_SLOW_US_MAX: u32 = u32::MAX - 2;

fn invalid(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

fn to_us(time: Option<Duration>) -> Option<u32> {
    time.map(|time| u32::try_from(time.as_micros()).unwrap_or(u32::MAX))
}

fn from_us(us: Option<u32>) -> Option<Duration> {
    us.map(|us| Duration::from_micros(us.into()))
}

fn encode_status(status: DiskStatus) -> Option<u32> {
    match status {
        DiskStatus::Healthy => None,
        DiskStatus::Slow { remaining } => to_us(Some(remaining)).map(|us| us.min(DISK_SLOW_US_MAX)),
        DiskStatus::LowOnSpace => Some(DISK_LOW),
        DiskStatus::Full => Some(DISK_FULL),
    }
}

fn decode_status(field: Option<u32>) -> DiskStatus {
    match field {
        None => DiskStatus::Healthy,
        Some(DISK_FULL) => DiskStatus::Full,
        Some(DISK_LOW) => DiskStatus::LowOnSpace,
        Some(us) => DiskStatus::Slow { remaining: Duration::from_micros(us.into()) },
    }
}

impl Identity {
    pub(super) fn encode(&self, connection_id: ConnectionId) -> Bytes {
        let node = self.node.0;
        let broker_epoch = self.broker_epoch.0;
        IdentityFields {
            version: VERSION,
            node,
            broker_epoch,
            cluster_id: self.cluster_id.clone(),
            connection_id: connection_id.index as u32,
            last_connection: connection_id.count as u32 - 1,
            incarnation: self.incarnation.as_bytes().to_vec(),
        }
        .encode_to_vec()
        .into()
    }

    /// Reads the first frame of the other broker, which has to be of the same cluster.
    pub(super) fn decode(&self, frame: &[u8]) -> io::Result<(Identity, ConnectionId)> {
        let fields = IdentityFields::decode(frame).map_err(|error| invalid(error.to_string()))?;
        if fields.version != VERSION {
            return Err(invalid(format!(
                "node {} uses the replication protocol in version {}, and this node in version {VERSION}: \
                 upgrade the older one",
                fields.node, fields.version
            )));
        }
        if fields.cluster_id != self.cluster_id {
            return Err(invalid(format!("node {} belongs to cluster {}", fields.node, fields.cluster_id)));
        }

        let index = fields.connection_id as usize;
        let last = fields.last_connection as usize;
        if index > last || last >= REPLICATION_CONNECTIONS_MAX {
            return Err(invalid(format!(
                "node {} opened replication connection {index}, with an invalid index or range 0 to {last}",
                fields.node
            )));
        }

        let node = NodeId(fields.node);
        let broker_epoch = BrokerEpoch(fields.broker_epoch);
        let incarnation =
            Uuid::from_slice(&fields.incarnation).map_err(|error| invalid(error.to_string()))?;
        Ok((
            Identity { node, broker_epoch, incarnation, cluster_id: fields.cluster_id },
            ConnectionId { index, count: last + 1 },
        ))
    }
}

/// Encodes the frame of a message, without the records that follow in an Append's frame.
pub(super) fn encode(id: PartitionId, message: &Message) -> Bytes {
    let mut fields = MessageFields {
        topic: Bytes::copy_from_slice(id.topic.0.as_bytes()),
        partition: id.index.0,
        leader_epoch: message.id.leader_epoch.0,
        attempt: message.id.attempt,
        ..MessageFields::default()
    };
    let position = |at: &EpochEnd| (at.epoch.0, at.end.0);
    match &message.body {
        Body::Open { partition_epoch } => {
            fields.kind = OPEN;
            fields.epoch = partition_epoch.0;
        }
        Body::Stale { leader_epoch } => {
            fields.kind = STALE;
            fields.epoch = leader_epoch.0;
        }
        Body::NotReplica { partition_epoch } => {
            fields.kind = NOT_REPLICA;
            fields.epoch = partition_epoch.0;
        }
        Body::NotYet => fields.kind = NOT_YET,
        Body::Offline => fields.kind = OFFLINE,
        Body::Stalled => fields.kind = STALLED,
        Body::Ready { last } => {
            fields.kind = READY;
            (fields.epoch, fields.offset) = position(last);
        }
        Body::Diverged { common } => {
            fields.kind = DIVERGED;
            (fields.epoch, fields.offset) = position(common);
        }
        Body::Append(append) => {
            fields.kind = APPEND;
            (fields.epoch, fields.offset) = position(&append.prev);
            fields.high_watermark = append.high_watermark.0;
            fields.log_start = append.log_start.0;
            fields.disk_time_us = to_us(append.others_disk_time);
            fields.cleaned = append.cleaned.sparse_end.0;
            fields.cleaned_everywhere = append.cleaned.everywhere.0;
        }
        Body::Mismatch => fields.kind = MISMATCH,
        Body::Ack { flushed, log_start, cleaned, disk } => {
            fields.cleaned = cleaned.0;
            fields.disk_time_us = to_us(disk.time);
            fields.disk_status = encode_status(disk.status);
            fields.kind = ACK;
            fields.offset = flushed.0;
            fields.log_start = log_start.0;
        }
    }
    let frame = Bytes::from(fields.encode_length_delimited_to_vec());
    if cfg!(debug_assertions) {
        assert_decodes(&frame, id, message);
    }
    frame
}

/// Asserts that a frame decodes to its message. For the frequent message kinds, it checks only those at every 16th offset.
fn assert_decodes(frame: &Bytes, id: PartitionId, message: &Message) {
    let is_sampled = |offset: Offset| offset.0 % 16 == 1;
    let rounded = |time| from_us(to_us(time));
    let body = match &message.body {
        Body::Append(append) if is_sampled(append.end) => {
            // The end and the epochs follow from the records, which the frame does not have yet.
            let others_disk_time = rounded(append.others_disk_time);
            Body::Append(Append { end: append.prev.end, epochs: vec![], others_disk_time, ..*append })
        }
        &Body::Ack { flushed, log_start, cleaned, disk } if is_sampled(flushed) => {
            let disk =
                DiskReport { time: rounded(disk.time), status: decode_status(encode_status(disk.status)) };
            Body::Ack { flushed, log_start, cleaned, disk }
        }
        Body::Append(_) | Body::Ack { .. } | Body::NotYet => return,
        other => other.clone(),
    };
    let decoded = decode(frame.clone()).ok().map(|received| (received.partition, received.message));
    assert_eq!(
        decoded,
        Some((id, Message { id: message.id, body })),
        "a frame must decode to the message that was encoded"
    );
}

/// A received message, and the records of an Append.
#[derive(Debug)]
pub(super) struct Received {
    pub partition: PartitionId,
    pub message: Message,
    pub batches: Vec<Batch>,
    /// Whether this Open was answered with Stalled. An Open that waits for its log is delivered again with each partition table.
    pub is_stall_reported: bool,
    /// Whether this Open was answered with Offline.
    pub is_offline_reported: bool,
}

/// Reads a frame. The CRCs of its batches are checked. The error for a kind that only a newer build sends is `Unsupported`.
pub(super) fn decode(mut frame: Bytes) -> io::Result<Received> {
    let fields = MessageFields::decode_length_delimited(&mut frame);
    let fields = fields.map_err(|error| invalid(error.to_string()))?;
    let topic = Uuid::from_slice(&fields.topic).map_err(|_| invalid("invalid topic id"))?;
    let id = OpenId { leader_epoch: LeaderEpoch(fields.leader_epoch), attempt: fields.attempt };
    let position = EpochEnd { epoch: LeaderEpoch(fields.epoch), end: Offset(fields.offset) };
    let partition_epoch = PartitionEpoch(fields.epoch);
    let mut batches = vec![];
    let body = match fields.kind {
        OPEN => Body::Open { partition_epoch },
        STALE => Body::Stale { leader_epoch: LeaderEpoch(fields.epoch) },
        NOT_REPLICA => Body::NotReplica { partition_epoch },
        NOT_YET => Body::NotYet,
        OFFLINE => Body::Offline,
        STALLED => Body::Stalled,
        READY => Body::Ready { last: position },
        DIVERGED => Body::Diverged { common: position },
        APPEND => {
            batches = Batch::split_all(frame).map_err(|error| invalid(error.to_string()))?;
            let append = append(position, &batches, Offset(fields.high_watermark), Offset(fields.log_start))?;
            let cleaned = LeaderCleaned {
                sparse_end: Offset(fields.cleaned),
                everywhere: Offset(fields.cleaned_everywhere),
            };
            Body::Append(Append { cleaned, others_disk_time: from_us(fields.disk_time_us), ..append })
        }
        MISMATCH => Body::Mismatch,
        ACK => {
            let disk =
                DiskReport { time: from_us(fields.disk_time_us), status: decode_status(fields.disk_status) };
            let [flushed, log_start, cleaned] = [fields.offset, fields.log_start, fields.cleaned].map(Offset);
            Body::Ack { flushed, log_start, cleaned, disk }
        }
        kind => {
            let text = format!(
                "a message of the unknown kind {kind} for partition {} of topic {topic}",
                fields.partition
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        }
    };
    Ok(Received {
        partition: PartitionId::new(TopicId(topic), PartitionIndex(fields.partition)),
        message: Message { id, body },
        batches,
        is_stall_reported: false,
        is_offline_reported: false,
    })
}

/// Builds an Append from these batches, which determine its end offset and the epochs that start in it.
fn append(
    prev: EpochEnd,
    batches: &[Batch],
    high_watermark: Offset,
    log_start: Offset,
) -> io::Result<Append> {
    let mut end = prev.end;
    let mut epoch = prev.epoch;
    let mut epochs = vec![];
    for batch in batches {
        if !continues(&batch.header, prev.end, end) {
            return Err(invalid("the records of an Append have a gap"));
        }
        if batch.header.leader_epoch != epoch {
            epoch = batch.header.leader_epoch;
            epochs.push(EpochStart { epoch, start: end });
        }
        end = batch.header.next_offset();
    }
    Ok(Append {
        prev,
        end,
        epochs,
        high_watermark,
        log_start,
        cleaned: LeaderCleaned::NONE,
        others_disk_time: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use norn_protocol::batch::{BatchOptions, Record, build_batch};
    use proptest::prelude::*;

    fn read_back(body: Body, records: &[u8]) -> Received {
        let id = OpenId { leader_epoch: LeaderEpoch(3), attempt: 7 };
        let partition = PartitionId::new(TopicId(Uuid::max()), PartitionIndex(5));
        let message = Message { id, body };
        let received = decode([&encode(partition, &message)[..], records].concat().into()).unwrap();
        assert_eq!((&received.partition, &received.message), (&partition, &message));
        received
    }

    #[test]
    fn a_disk_that_is_slow_for_very_long_is_not_read_as_full() {
        let sent = DiskStatus::Slow { remaining: Duration::MAX };
        assert!(matches!(decode_status(encode_status(sent)), DiskStatus::Slow { .. }));
    }

    #[test]
    fn each_message_reads_back_as_written() {
        let at = EpochEnd { epoch: LeaderEpoch::NONE, end: Offset(9) };
        let partition_epoch = PartitionEpoch(4);
        let status = DiskStatus::Slow { remaining: Duration::from_secs(20) };
        let disk = DiskReport { time: Some(Duration::ZERO), status };
        for body in [
            Body::Open { partition_epoch },
            Body::Stale { leader_epoch: LeaderEpoch(8) },
            Body::NotReplica { partition_epoch },
            Body::NotYet,
            Body::Offline,
            Body::Stalled,
            Body::Ready { last: at },
            Body::Diverged { common: at },
            Body::Mismatch,
            Body::Ack {
                flushed: Offset(9),
                log_start: Offset(2),
                cleaned: Offset(0),
                disk: DiskReport::default(),
            },
            Body::Ack { flushed: Offset(9), log_start: Offset(2), cleaned: Offset(7), disk },
        ] {
            read_back(body, &[]);
        }
    }

    #[test]
    fn an_only_connection_is_not_encoded_and_an_impossible_one_is_rejected() {
        let own = Identity {
            node: NodeId(2),
            broker_epoch: BrokerEpoch(3),
            incarnation: Uuid::from_bytes(*b"0123456789abcdef"),
            cluster_id: "c".into(),
        };
        assert_eq!(
            &own.encode(ConnectionId::ONLY)[..],
            b"\x08\x01\x10\x02\x18\x03\x22\x01c\x3a\x100123456789abcdef"
        );
        let read = |index, count| {
            own.decode(&own.encode(ConnectionId { index, count })).ok().map(|(_, connection)| connection)
        };
        assert_eq!(
            [read(0, 1), read(2, 3)],
            [Some(ConnectionId::ONLY), Some(ConnectionId { index: 2, count: 3 })]
        );
        assert_eq!([read(3, 3), read(0, REPLICATION_CONNECTIONS_MAX + 1)], [None; 2]);
    }

    #[test]
    fn an_unknown_kind_is_told_from_a_corrupt_frame() {
        let fields = MessageFields { topic: vec![1; 16].into(), kind: 77, ..MessageFields::default() };
        let frame = Bytes::from(fields.encode_length_delimited_to_vec());
        assert_eq!(decode(frame.slice(..9)).unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert_eq!(decode(frame).unwrap_err().kind(), io::ErrorKind::Unsupported);
    }

    #[test]
    fn an_append_ends_where_its_batches_end() {
        let batch = build_batch(&[Record::default(), Record::default()], BatchOptions::default()).unwrap();
        let batch = Batch::split_all(batch).unwrap().remove(0);
        let at = |offset, epoch| batch.patched(Offset(offset), LeaderEpoch(epoch), None).concat();
        let prev = EpochEnd { epoch: LeaderEpoch(1), end: Offset(10) };
        let append = Append {
            prev,
            end: Offset(16),
            epochs: vec![EpochStart { epoch: LeaderEpoch(2), start: Offset(12) }],
            high_watermark: Offset(5),
            log_start: Offset(3),
            cleaned: LeaderCleaned { sparse_end: Offset(4), everywhere: Offset(2) },
            others_disk_time: Some(Duration::from_micros(350)),
        };
        let records = [at(10, 1), at(12, 2), at(14, 2)].concat();
        assert_eq!(read_back(Body::Append(append), &records).batches.len(), 3);
    }

    #[test]
    fn only_the_first_batch_of_an_append_may_begin_before_it() {
        let batch = build_batch(&[Record::default(), Record::default()], BatchOptions::default()).unwrap();
        let batch = Batch::split_all(batch).unwrap().remove(0);
        let prev = EpochEnd { epoch: LeaderEpoch(1), end: Offset(11) };
        let end = |offsets: [i64; 2]| {
            let bytes = offsets.map(|at| batch.patched(Offset(at), LeaderEpoch(1), None).concat()).concat();
            let batches = Batch::split_all(bytes.into()).unwrap();
            append(prev, &batches, Offset(0), Offset(0)).map(|append| append.end).ok()
        };
        assert_eq!(end([10, 12]), Some(Offset(14)));
        assert_eq!([[10, 11], [9, 11], [12, 14]].map(end), [None; 3]);
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_are_decoded_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..120)) {
            let _ = decode(bytes.into());
        }
    }
}
