//! The records of `__consumer_offsets`, in Kafka's formats. So Norn reads a log that Kafka wrote, and the other way
//! round.
//!
//! A record's key starts with its type (Kafka's `CoordinatorRecordType`): 0 and 1 for an offset commit, 2 for a
//! group's metadata, 10 to 15 for share groups, and others for consumer groups. Its value starts with the version of its
//! own format. A null value is a tombstone. The schemas are `OffsetCommitKey.json`, `OffsetCommitValue.json`,
//! `GroupMetadataKey.json` and `GroupMetadataValue.json` of Kafka 4.3.

mod assignment;
mod consumer;
mod consumer_values;
mod group_value;
mod offset_value;

#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::PartitionIndex;

pub use assignment::Owned;
pub(super) use assignment::{partitions_of, read_assignment, write_assignment};
pub use consumer::{ConsumerRecord, GroupEpoch, TargetEpoch};
pub use consumer_values::{ClassicMetadata, CurrentAssignment, MemberMetadata, MemberState, ResolvedPattern};
pub use group_value::{GroupValue, MemberValue};
pub use offset_value::{CopyMark, OffsetValue};

use super::share::ShareRecord;
pub use crate::record_format::RecordError;
use crate::record_format::{Reader, Writer};

const OFFSET_COMMIT_KEY_LEGACY: i16 = 0;
const OFFSET_COMMIT_KEY: i16 = 1;
const GROUP_METADATA_KEY: i16 = 2;
const SHARE_KEYS: RangeInclusive<i16> = 10..=15;

/// The key of a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordKey {
    /// The offset that a group committed for a partition.
    Offset { group: Arc<str>, topic: Arc<str>, partition: PartitionIndex },
    /// The members and the assignment of a group.
    Group { group: Arc<str> },
    /// A record of a consumer or share group, or of an unknown type.
    Other { kind: i16 },
}

impl RecordKey {
    /// Decodes the key of a record.
    pub fn decode(bytes: &[u8]) -> Result<RecordKey, RecordError> {
        let mut reader = Reader::new(bytes);
        match reader.i16()? {
            OFFSET_COMMIT_KEY_LEGACY | OFFSET_COMMIT_KEY => Ok(RecordKey::Offset {
                group: reader.string(false)?,
                topic: reader.string(false)?,
                partition: PartitionIndex(reader.i32()?),
            }),
            GROUP_METADATA_KEY => Ok(RecordKey::Group { group: reader.string(false)? }),
            kind => Ok(RecordKey::Other { kind }),
        }
    }

    fn encode(&self) -> Bytes {
        match self {
            RecordKey::Offset { group, topic, partition } => {
                let mut writer = Writer::new(OFFSET_COMMIT_KEY);
                writer.string(group);
                writer.string(topic);
                writer.i32(partition.0);
                writer.finish()
            }
            RecordKey::Group { group } => {
                let mut writer = Writer::new(GROUP_METADATA_KEY);
                writer.string(group);
                writer.finish()
            }
            RecordKey::Other { kind } => Writer::new(*kind).finish(),
        }
    }
}

/// A record of the coordinator. A value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    Offset {
        group: Arc<str>,
        topic: Arc<str>,
        partition: PartitionIndex,
        value: Option<OffsetValue>,
    },
    /// An offset that a mirror has copied. Kafka reads it like any other committed offset.
    CopiedOffset {
        group: Arc<str>,
        topic: Arc<str>,
        partition: PartitionIndex,
        value: OffsetValue,
        mark: CopyMark,
    },
    Group {
        group: Arc<str>,
        value: Option<GroupValue>,
    },
    Consumer {
        group: Arc<str>,
        record: ConsumerRecord,
    },
    Share {
        group: Arc<str>,
        record: ShareRecord,
    },
}

impl Record {
    pub(super) fn from_consumer_group(
        group: &Arc<str>,
        records: impl IntoIterator<Item = ConsumerRecord>,
    ) -> Vec<Record> {
        records.into_iter().map(|record| Record::Consumer { group: group.clone(), record }).collect()
    }

    /// Returns the approximate size of the record in a batch.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Record::Consumer { group, record } => group.len() + record.bytes(),
            Record::Share { group, record } => group.len() + record.bytes(),
            Record::Offset { .. } | Record::CopiedOffset { .. } | Record::Group { .. } => {
                let (key, value) = self.encode();
                key.len() + value.map_or(0, |value| value.len())
            }
        }
    }

    /// Encodes the key and the value; `None` is a null value.
    pub fn encode(&self) -> (Bytes, Option<Bytes>) {
        match self {
            Record::Offset { group, topic, partition, value } => {
                let key =
                    RecordKey::Offset { group: group.clone(), topic: topic.clone(), partition: *partition };
                (key.encode(), value.as_ref().map(OffsetValue::encode))
            }
            Record::CopiedOffset { group, topic, partition, value, mark } => {
                let key =
                    RecordKey::Offset { group: group.clone(), topic: topic.clone(), partition: *partition };
                (key.encode(), Some(value.encode_with_tags(Some(*mark))))
            }
            Record::Group { group, value } => {
                let key = RecordKey::Group { group: group.clone() };
                (key.encode(), value.as_ref().map(GroupValue::encode))
            }
            Record::Consumer { group, record } => record.encode(group),
            Record::Share { group, record } => record.encode(group),
        }
    }

    /// Decodes a record of the log; `None` if its type is unknown.
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Record>, RecordError> {
        Ok(match RecordKey::decode(key)? {
            RecordKey::Offset { group, topic, partition } => {
                Some(match value.map(OffsetValue::decode).transpose()? {
                    Some((value, Some(mark))) => {
                        Record::CopiedOffset { group, topic, partition, value, mark }
                    }
                    other => Record::Offset { group, topic, partition, value: other.map(|(value, _)| value) },
                })
            }
            RecordKey::Group { group } => {
                let value = value.map(GroupValue::decode).transpose()?;
                Some(Record::Group { group, value })
            }
            RecordKey::Other { kind } if consumer::TYPES.contains(&kind) => {
                let (group, record) = ConsumerRecord::decode(key, value)?;
                Some(Record::Consumer { group, record })
            }
            RecordKey::Other { kind } if SHARE_KEYS.contains(&kind) => {
                let (group, record) = ShareRecord::decode(key, value)?;
                Some(Record::Share { group, record })
            }
            RecordKey::Other { .. } => None,
        })
    }
}
