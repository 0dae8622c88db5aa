//! Types for the protocol's numbers, so that an offset cannot be passed as an epoch. Kafka's sentinel values (-1 for
//! "none") are named constants. Arithmetic that Kafka defines, such as the wrap-around of sequences, belongs to the
//! type.

use std::fmt;
use std::ops::RangeInclusive;

use base64::Engine;
use base64::alphabet::URL_SAFE;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use uuid::Uuid;

pub use kafka_protocol::ResponseError as ErrorCode;

macro_rules! newtype {
    ($($(#[$doc:meta])* $name:ident($inner:ty);)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, serde::Serialize, serde::Deserialize)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl From<$inner> for $name {
            fn from(value: $inner) -> Self {
                Self(value)
            }
        }
    )*};
}

newtype! {
    /// A node of the cluster (`node.id`, Kafka's broker id).
    NodeId(i32);
    /// A broker's epoch: rises with each registration.
    BrokerEpoch(i64);
    /// The position of a record in its partition.
    Offset(i64);
    /// The term of a partition's leader. `(epoch, offset)` names one record for ever.
    LeaderEpoch(i32);
    /// The identity of an idempotent or transactional producer.
    ProducerId(i64);
    /// The incarnation of a producer id; a higher one fences the lower.
    ProducerEpoch(i16);
    /// A producer's number for a record, within one partition and producer epoch.
    Sequence(i32);
    /// The number of a partition within its topic.
    PartitionIndex(i32);
}

impl NodeId {
    /// No node, as in "no leader" or "any replica".
    pub const NONE: NodeId = NodeId(-1);
}

impl Offset {
    /// The first offset of a partition.
    pub const ZERO: Offset = Offset(0);
    /// An unknown offset.
    pub const NONE: Offset = Offset(-1);

    /// Returns the offset `count` records later.
    pub fn plus(self, count: i64) -> Offset {
        Offset(self.0 + count)
    }
}

impl LeaderEpoch {
    /// Unknown, or a client without support for epochs.
    pub const NONE: LeaderEpoch = LeaderEpoch(-1);
}

impl ProducerId {
    /// A producer without idempotence.
    pub const NONE: ProducerId = ProducerId(-1);

    /// Returns whether this is a producer's id.
    pub fn is_some(self) -> bool {
        self.0 >= 0
    }
}

impl ProducerEpoch {
    /// A producer without idempotence.
    pub const NONE: ProducerEpoch = ProducerEpoch(-1);
}

impl Sequence {
    /// A producer without idempotence.
    pub const NONE: Sequence = Sequence(-1);

    /// Returns the sequence `count` records later: after `i32::MAX` comes 0 (Kafka's `DefaultRecordBatch.incrementSequence`).
    pub fn plus(self, count: i32) -> Sequence {
        let sum = i64::from(self.0) + i64::from(count);
        Sequence((sum & i64::from(i32::MAX)) as i32)
    }

    /// Returns whether this sequence follows `other` by less than half of all sequences.
    pub fn is_after(self, other: Sequence) -> bool {
        let later = self.0.wrapping_sub(other.0) & i32::MAX;
        later > 0 && later <= i32::MAX / 2
    }
}

/// A topic's id (KIP-516). A topic that is deleted and created again gets a new one.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, serde::Serialize, serde::Deserialize,
)]
pub struct TopicId(pub Uuid);

impl TopicId {
    /// Unknown (all bits zero).
    pub const NONE: TopicId = TopicId(Uuid::nil());
}

impl From<Uuid> for TopicId {
    fn from(value: Uuid) -> Self {
        TopicId(value)
    }
}

impl fmt::Display for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_uuid(self.0))
    }
}

/// A partition, by the id of its topic and its index. Ids sort by topic first. Messages between nodes have it as a pair.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, serde::Deserialize)]
#[serde(from = "(TopicId, PartitionIndex)")]
pub struct PartitionId {
    pub topic: TopicId,
    pub index: PartitionIndex,
}

impl PartitionId {
    /// Returns the id of a topic's partition.
    pub const fn new(topic: TopicId, index: PartitionIndex) -> PartitionId {
        PartitionId { topic, index }
    }

    /// Returns the range that contains the ids of all partitions of a topic.
    pub fn all_of(topic: TopicId) -> RangeInclusive<PartitionId> {
        PartitionId::new(topic, PartitionIndex(i32::MIN))..=PartitionId::new(topic, PartitionIndex(i32::MAX))
    }
}

impl From<(TopicId, PartitionIndex)> for PartitionId {
    fn from(pair: (TopicId, PartitionIndex)) -> Self {
        let (topic, index) = pair;
        PartitionId { topic, index }
    }
}

impl serde::Serialize for PartitionId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.topic, self.index).serialize(serializer)
    }
}

/// Prints a pair, as the log lines about controller requests show it.
impl fmt::Debug for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&(self.topic, self.index), f)
    }
}

/// The encoding of ids. Like Java's decoder, it ignores the bits of the last character that no byte needs.
const BASE64: GeneralPurpose = GeneralPurpose::new(&URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

/// Returns an id as Kafka prints it (`org.apache.kafka.common.Uuid`): URL-safe base64 without padding, 22 characters.
pub fn format_uuid(id: Uuid) -> String {
    BASE64.encode(id.as_bytes())
}

/// Parses an id as Kafka prints it; see [`format_uuid`].
pub fn parse_uuid(text: &str) -> Option<Uuid> {
    Uuid::from_slice(&BASE64.decode(text).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_wrap_to_zero_after_the_largest() {
        assert_eq!(Sequence(5).plus(3), Sequence(8));
        assert_eq!(Sequence(i32::MAX).plus(0), Sequence(i32::MAX));
        assert_eq!(Sequence(i32::MAX).plus(1), Sequence(0));
        assert_eq!(Sequence(i32::MAX - 1).plus(4), Sequence(2));
        assert!(Sequence(8).is_after(Sequence(5)) && Sequence(2).is_after(Sequence(i32::MAX - 1)));
        assert!(!Sequence(5).is_after(Sequence(8)) && !Sequence(5).is_after(Sequence(5)));
    }

    #[test]
    fn partition_ids_sort_by_topic_first() {
        let id = |topic, index| PartitionId::new(TopicId(Uuid::from_u128(topic)), PartitionIndex(index));
        assert!([id(1, 0), id(1, 9), id(2, 0)].is_sorted());
    }

    #[test]
    fn topic_ids_print_as_kafka_prints_them() {
        assert_eq!(TopicId::NONE.to_string(), "AAAAAAAAAAAAAAAAAAAAAA");
        // Kafka's Uuid.METADATA_TOPIC_ID is new Uuid(0, 1).
        assert_eq!(TopicId(Uuid::from_u128(1)).to_string(), "AAAAAAAAAAAAAAAAAAAAAQ");
        assert_eq!(TopicId(Uuid::from_u128(u128::MAX)).to_string(), "_____________________w");
        for id in [0, 1, 77 << 90, u128::MAX].map(Uuid::from_u128) {
            assert_eq!(parse_uuid(&TopicId(id).to_string()), Some(id));
        }
        assert_eq!(parse_uuid("AAAAAAAAAAAAAAAAAAAAAR"), Some(Uuid::from_u128(1)));
        assert_eq!(parse_uuid("AAAAAAAAAAAAAAAAAAAAA"), None);
        assert_eq!(parse_uuid("AAAAAAAAAAAAAAAAAAAA+A"), None);
    }
}
