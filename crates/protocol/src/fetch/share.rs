//! Encodes ShareFetch responses (versions 1 and 2) as parts too, so that their records can stay in files.

use bytes::{BufMut, BytesMut};

use super::{FLEXIBLE_FROM, NodeEndpoint, Part, Writer};
use crate::ApiKey;
use crate::response::EncodeError;
use crate::types::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use crate::wire::put_uvarint;

/// A ShareFetch response, without a throttle time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShareFetchResponse<F> {
    /// An error of the whole request, with its message.
    pub error: Option<(ErrorCode, String)>,
    /// How long the acquired records stay locked.
    pub lock_timeout_ms: i32,
    /// The partitions of each topic.
    pub topics: Vec<(TopicId, Vec<SharedPartition<F>>)>,
    /// Addresses of the leaders that the partitions name.
    pub endpoints: Vec<NodeEndpoint>,
}

/// One partition of a ShareFetch response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SharedPartition<F> {
    /// The partition's index.
    pub index: PartitionIndex,
    /// Why the partition could not be read.
    pub error: Option<ErrorCode>,
    /// Why the acknowledgements are not confirmed.
    pub acknowledge_error: Option<ErrorCode>,
    /// The error of the acknowledgements, in words.
    pub acknowledge_message: Option<String>,
    /// The current leader if it is another broker, or else [`NodeId::NONE`].
    pub leader: (NodeId, LeaderEpoch),
    /// Whole record batches.
    pub records: Vec<Part<F>>,
    /// The offsets in `records` that are locked for the member.
    pub acquired: Vec<AcquiredRecords>,
}

/// Adjacent offsets with the same delivery count.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AcquiredRecords {
    /// The first offset.
    pub first: Offset,
    /// The last offset.
    pub last: Offset,
    /// 1 for the first delivery.
    pub delivery_count: i16,
}

impl<F> ShareFetchResponse<F> {
    /// Encodes the response for the socket. The first part starts with the size, which counts all parts.
    pub fn encode(self, correlation: i32, version: i16) -> Result<Vec<Part<F>>, EncodeError> {
        let buf = BytesMut::with_capacity(256);
        let mut writer = Writer { buf, version: FLEXIBLE_FROM, splices: Vec::new(), records_len: 0 };
        writer.buf.put_i32(0);
        writer.buf.put_i32(correlation);
        writer.no_tags();
        let parts = self.write(&mut writer).and_then(|()| writer.finish());
        parts.map_err(|reason| EncodeError { key: ApiKey::ShareFetch, version, reason })
    }

    fn write(self, writer: &mut Writer<F>) -> Result<(), String> {
        writer.buf.put_i32(0); // throttle_time_ms
        writer.error(self.error.as_ref().map(|(code, _)| *code));
        writer.nullable_string(self.error.as_ref().map(|(_, message)| message.as_str()))?;
        writer.buf.put_i32(self.lock_timeout_ms);
        writer.array_len(Some(self.topics.len()))?;
        for (id, partitions) in self.topics {
            writer.buf.put_slice(id.0.as_bytes());
            writer.array_len(Some(partitions.len()))?;
            for partition in partitions {
                partition.write(writer)?;
            }
            writer.no_tags();
        }
        writer.endpoint_array(&self.endpoints)?;
        writer.no_tags();
        Ok(())
    }
}

impl<F> SharedPartition<F> {
    fn write(self, writer: &mut Writer<F>) -> Result<(), String> {
        writer.buf.put_i32(self.index.0);
        writer.error(self.error);
        writer.nullable_string(None)?;
        writer.error(self.acknowledge_error);
        writer.nullable_string(self.acknowledge_message.as_deref())?;
        writer.buf.put_i32(self.leader.0.0);
        writer.buf.put_i32(self.leader.1.0);
        writer.no_tags();

        let len: u64 = self.records.iter().map(Part::len).sum();
        let short_len =
            i32::try_from(len).map_err(|_| format!("{len} bytes of records for one partition"))?;
        put_uvarint(&mut writer.buf, short_len as u32 + 1);
        if len > 0 {
            writer.records_len += len;
            writer.splices.push((writer.buf.len(), self.records));
        }
        writer.array_len(Some(self.acquired.len()))?;
        for AcquiredRecords { first, last, delivery_count } in self.acquired {
            writer.buf.put_i64(first.0);
            writer.buf.put_i64(last.0);
            writer.buf.put_i16(delivery_count);
            writer.no_tags();
        }
        writer.no_tags();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kafka_protocol::messages::ShareFetchRequest;
    use uuid::Uuid;

    use super::*;
    use crate::client::decode_response;

    #[test]
    fn the_crate_decodes_what_is_encoded_here() {
        let file = Part::File { file: Bytes::from_static(b"..def"), pos: 2, len: 3 };
        let full = SharedPartition {
            index: PartitionIndex(7),
            error: None,
            acknowledge_error: Some(ErrorCode::InvalidRecordState),
            acknowledge_message: Some("late".to_owned()),
            leader: (NodeId(2), LeaderEpoch(9)),
            records: vec![Part::Bytes(Bytes::from_static(b"abc")), file],
            acquired: vec![AcquiredRecords { first: Offset(3), last: Offset(5), delivery_count: 2 }],
        };
        let failed = SharedPartition {
            error: Some(ErrorCode::UnknownTopicId),
            records: vec![],
            acquired: vec![],
            ..full.clone()
        };
        let response = ShareFetchResponse {
            error: Some((ErrorCode::ShareSessionNotFound, "gone".to_owned())),
            lock_timeout_ms: 30,
            topics: vec![(TopicId(Uuid::from_u128(1)), vec![full, failed])],
            endpoints: vec![NodeEndpoint { node: NodeId(2), host: "h".to_owned(), port: 1, rack: None }],
        };
        let bytes = |part| match part {
            Part::<Bytes>::Bytes(bytes) => bytes,
            Part::File { file, pos, .. } => file.slice(pos as usize..),
        };
        let frame =
            Bytes::from(response.encode(5, 1).unwrap().into_iter().flat_map(bytes).collect::<Vec<_>>());
        assert_eq!(frame[..4], (frame.len() as i32 - 4).to_be_bytes());

        let (correlation, read) = decode_response::<ShareFetchRequest>(1, frame.slice(4..)).unwrap();
        assert_eq!((correlation, read.error_code, read.acquisition_lock_timeout_ms), (5, 122, 30));
        assert_eq!(
            (read.error_message.as_deref(), read.node_endpoints[0].host.as_str()),
            (Some("gone"), "h")
        );

        let [full, failed] = &read.responses[0].partitions[..] else { panic!("{read:?}") };
        assert_eq!((full.partition_index, full.acknowledge_error_code, failed.error_code), (7, 121, 100));
        assert_eq!((full.current_leader.leader_id, full.current_leader.leader_epoch), (2, 9));
        assert_eq!(
            (full.records.as_deref(), failed.records.as_deref()),
            (Some(&b"abcdef"[..]), Some(&b""[..]))
        );
        let acquired = &full.acquired_records[0];
        assert_eq!((acquired.first_offset, acquired.last_offset, acquired.delivery_count), (3, 5, 2));
    }
}
