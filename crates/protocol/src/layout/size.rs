//! Counts the contents of a request, and checks that they are in proportion to the request's length.
//!
//! A broker needs some hundred bytes for each entry of a request, and may write a group's or a topic's name into a record or a
//! message for each partition below it. The limits here bound both for all APIs, before anything is decoded.

use thiserror::Error;

use super::Kind;

/// The number of entries that any request may have. A large request may have one entry per [`BYTES_PER_ENTRY`] bytes.
const ENTRIES: usize = 1 << 16;
const BYTES_PER_ENTRY: usize = 16;

/// The bytes of repeated names that any request may have, enough for the longest topic name in 65,000 partitions. A large request
/// may have [`NAME_BYTES_PER_BYTE`] times its length.
const NAME_BYTES: usize = 16 << 20;
const NAME_BYTES_PER_BYTE: usize = 16;

/// The counts of one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Size {
    /// The length of the request's body.
    pub bytes: usize,
    /// The part of `bytes` in byte strings, such as records.
    pub opaque_bytes: usize,
    /// The elements of all its arrays, and its tagged fields.
    pub elements: usize,
    /// The elements that are neither a number nor a partition without records.
    pub entries: usize,
    /// The bytes that the names would take if each element had a copy of all names above it.
    pub name_bytes: usize,
}

/// Why a request would cost too much for its length.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Excess {
    /// The request has too many entries. See [`Size::entries`].
    #[error(
        "it has {count} entries, and a request of its size in bytes may have at most {most}: split it \
         into requests of at most {ENTRIES} entries"
    )]
    Entries {
        /// The number of entries in the request.
        count: usize,
        /// The limit.
        most: usize,
    },
    /// The request's names take too many bytes. See [`Size::name_bytes`].
    #[error(
        "its names take {bytes} bytes when each name is counted once per nested element, and a request \
         of its size may have at most {most}: use shorter names, or split it into several requests"
    )]
    Names {
        /// The bytes that the request's names take.
        bytes: usize,
        /// The limit.
        most: usize,
    },
}

impl Size {
    /// The body length up to which a request cannot exceed any limit.
    pub const HARMLESS_BYTES: usize = 4096;

    /// Counts an array of `len` elements below names of `enclosing_bytes`.
    pub(super) fn add(&mut self, element: Kind, len: usize, enclosing_bytes: usize) {
        let is_entry = match element {
            // Single bytes are flags, such as the types of acknowledgements.
            Kind::Fixed(1) => return,
            Kind::Fixed(_) => false,
            Kind::Struct([first, rest @ ..]) if matches!(first.kind, Kind::Fixed(4)) => {
                rest.iter().any(|field| matches!(field.kind, Kind::Bytes))
            }
            _ => true,
        };
        self.entries += if is_entry { len } else { 0 };
        self.name_bytes = self.name_bytes.saturating_add(len.saturating_mul(enclosing_bytes));
    }

    /// Checks the counts against the limits for the request's length.
    pub fn admit(&self) -> Result<(), Excess> {
        let most = ENTRIES.max(self.bytes / BYTES_PER_ENTRY);
        if self.entries > most {
            return Err(Excess::Entries { count: self.entries, most });
        }
        let most = NAME_BYTES.max(self.bytes.saturating_mul(NAME_BYTES_PER_BYTE));
        if self.name_bytes > most {
            return Err(Excess::Names { bytes: self.name_bytes, most });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::messages::{
        ConsumerGroupHeartbeatRequest, DescribeGroupsRequest, GroupId, OffsetCommitRequest, ProduceRequest,
        consumer_group_heartbeat_request::TopicPartitions,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
    };
    use kafka_protocol::protocol::{Request, StrBytes};

    use super::*;
    use crate::{ApiKey, layout::measure};

    fn admit<R: Request>(version: i16, request: &R) -> Result<(), Excess> {
        let mut body = BytesMut::new();
        request.encode(&mut body, version).unwrap();
        measure(ApiKey::try_from(R::KEY).unwrap(), version, &body.freeze()).unwrap().admit()
    }

    fn name(len: usize) -> StrBytes {
        StrBytes::from_string("n".repeat(len))
    }

    #[test]
    fn only_a_long_request_may_have_very_many_entries() {
        let groups =
            |count, len| DescribeGroupsRequest::default().with_groups(vec![GroupId(name(len)); count]);
        assert_eq!(admit(5, &groups(ENTRIES, 1)), Ok(()));
        assert_eq!(
            admit(5, &groups(ENTRIES + 1, 1)),
            Err(Excess::Entries { count: ENTRIES + 1, most: ENTRIES })
        );
        assert_eq!(admit(5, &groups(ENTRIES + 1, BYTES_PER_ENTRY)), Ok(()));
        let topic =
            TopicProduceData::default().with_partition_data(vec![PartitionProduceData::default(); ENTRIES]);
        assert!(admit(9, &ProduceRequest::default().with_topic_data(vec![topic])).is_err());
    }

    #[test]
    fn a_name_counts_for_each_partition_below_it() {
        let commit = |group_len, count| {
            let partitions = vec![OffsetCommitRequestPartition::default(); count];
            let topics = vec![OffsetCommitRequestTopic::default().with_partitions(partitions)];
            OffsetCommitRequest::default().with_group_id(GroupId(name(group_len))).with_topics(topics)
        };
        assert_eq!(admit(2, &commit(100, 100_000)), Ok(()));
        assert_eq!(admit(2, &commit(32_000, 500)), Ok(()));
        assert!(matches!(admit(2, &commit(32_000, 600)), Err(Excess::Names { .. })));
    }

    #[test]
    fn a_pattern_is_no_name() {
        let owned = vec![TopicPartitions::default().with_partitions((0..10_000).collect())];
        let heartbeat = ConsumerGroupHeartbeatRequest::default().with_topic_partitions(Some(owned));
        assert_eq!(admit(1, &heartbeat.with_subscribed_topic_regex(Some(name(16_000)))), Ok(()));
    }

    #[test]
    fn a_short_request_cannot_exceed_a_limit() {
        let half = Size::HARMLESS_BYTES / 2;
        let worst = Size { entries: Size::HARMLESS_BYTES, name_bytes: half * half, ..Size::default() };
        assert_eq!(worst.admit(), Ok(()));
    }
}
