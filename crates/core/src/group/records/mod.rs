//! The records of `__consumer_offsets`, in Kafka's formats. So Norn reads a log that Kafka wrote, and the other way
//! round.
//!
//! A record's key starts with its type (Kafka's `CoordinatorRecordType`): 0 and 1 for an offset commit, 2 for a
//! group's metadata, 3 and more for records of the newer group protocols. Its value starts with the version of its
//! own format. A null value is a tombstone. The schemas are `OffsetCommitKey.json`, `OffsetCommitValue.json`,
//! `GroupMetadataKey.json` and `GroupMetadataValue.json` of Kafka 4.3.

mod group_value;
mod offset_value;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::PartitionIndex;

pub use group_value::{GroupValue, MemberValue};
pub use offset_value::OffsetValue;

pub use crate::record_format::RecordError;
use crate::record_format::{Reader, Writer};

const OFFSET_COMMIT_KEY_LEGACY: i16 = 0;
const OFFSET_COMMIT_KEY: i16 = 1;
const GROUP_METADATA_KEY: i16 = 2;

/// The key of a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordKey {
    /// The offset that a group committed for a partition.
    Offset { group: Arc<str>, topic: Arc<str>, partition: PartitionIndex },
    /// The members and the assignment of a group.
    Group { group: Arc<str> },
    /// A record of the newer group protocols, which is skipped.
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
    Offset { group: Arc<str>, topic: Arc<str>, partition: PartitionIndex, value: Option<OffsetValue> },
    Group { group: Arc<str>, value: Option<GroupValue> },
}

impl Record {
    /// Encodes the key and the value; `None` is a null value.
    pub fn encode(&self) -> (Bytes, Option<Bytes>) {
        match self {
            Record::Offset { group, topic, partition, value } => {
                let key =
                    RecordKey::Offset { group: group.clone(), topic: topic.clone(), partition: *partition };
                (key.encode(), value.as_ref().map(OffsetValue::encode))
            }
            Record::Group { group, value } => {
                let key = RecordKey::Group { group: group.clone() };
                (key.encode(), value.as_ref().map(GroupValue::encode))
            }
        }
    }

    /// Decodes a record of the log; `None` if it belongs to the newer group protocols.
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Record>, RecordError> {
        Ok(match RecordKey::decode(key)? {
            RecordKey::Offset { group, topic, partition } => {
                let value = value.map(OffsetValue::decode).transpose()?;
                Some(Record::Offset { group, topic, partition, value })
            }
            RecordKey::Group { group } => {
                let value = value.map(GroupValue::decode).transpose()?;
                Some(Record::Group { group, value })
            }
            RecordKey::Other { .. } => None,
        })
    }
}
