//! The records of share groups in `__consumer_offsets`, in the formats of Kafka 4.3's types 10, 11, 14 and 15.
//!
//! Norn stores no target assignment (types 12 and 13). A new coordinator computes one from the members' assignments.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::types::{PartitionIndex, TopicId};

use super::stored::StoredPartitions;
use crate::assignor::Assignment;
use crate::group::records::{read_assignment, write_assignment};
use crate::record_format::{Reader, RecordError, Writer};

const MEMBER: i16 = 10;
const EPOCH: i16 = 11;
const ASSIGNMENT: i16 = 14;
const STORED: i16 = 15;

const VALUE_VERSION: i16 = 0;
/// A tagged field of Norn's own, which Kafka's readers skip.
const ORIGINAL_COUNT_TAG: u32 = 10_000;
/// Kafka's `MemberState.STABLE`: a member of a share group never waits for a revocation.
const STABLE: i8 = 0;

/// A member's identity and subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberMetadata {
    pub rack_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub topic_names: Arc<BTreeSet<Arc<str>>>,
}

/// The epoch and the partitions of the last response to a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberAssignment {
    pub epoch: i32,
    /// The epoch that the member still sends if it has missed the response.
    pub previous_epoch: i32,
    pub partitions: Arc<Assignment>,
}

/// A record of one share group. A value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareRecord {
    Member {
        id: Arc<str>,
        value: Option<Arc<MemberMetadata>>,
    },
    Assignment {
        id: Arc<str>,
        value: Option<MemberAssignment>,
    },
    /// The group epoch, and the metadata hash of the subscribed topics.
    Epoch(Option<(i32, i64)>),
    Stored(Option<Arc<StoredPartitions>>),
}

impl ShareRecord {
    /// Returns the approximate encoded size, without the group id.
    pub fn bytes(&self) -> usize {
        match self {
            ShareRecord::Member { id, value } => {
                let texts = value.iter().flat_map(|member| {
                    let own = [&member.client_id, &member.client_host].into_iter().chain(&member.rack_id);
                    own.chain(member.topic_names.iter())
                });
                id.len() + texts.map(|text| text.len() + 2).sum::<usize>()
            }
            ShareRecord::Assignment { id, value } => {
                let topics = value.iter().flat_map(|member| member.partitions.values());
                id.len() + topics.map(|partitions| 20 + 4 * partitions.len()).sum::<usize>()
            }
            ShareRecord::Epoch(_) => 16,
            ShareRecord::Stored(stored) => stored.as_ref().map_or(0, |stored| stored.bytes()),
        }
    }

    /// Encodes the key and the value; `None` is a null value.
    pub fn encode(&self, group: &str) -> (Bytes, Option<Bytes>) {
        let (kind, member, value) = match self {
            ShareRecord::Member { id, value } => (MEMBER, Some(id), encoded(value.as_deref(), write_member)),
            ShareRecord::Assignment { id, value } => {
                (ASSIGNMENT, Some(id), encoded(value.as_ref(), write_current))
            }
            ShareRecord::Epoch(value) => (EPOCH, None, encoded(value.as_ref(), write_epoch)),
            ShareRecord::Stored(value) => (STORED, None, encoded(value.as_deref(), write_stored)),
        };
        let mut key = Writer::new(kind);
        key.string(group);
        if let Some(member) = member {
            key.string(member);
        }
        (key.finish(), value)
    }

    /// Decodes a record of the log, and the id of its group.
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<(Arc<str>, ShareRecord), RecordError> {
        let mut key = Reader::new(key);
        let kind = key.i16()?;
        let group = key.string(false)?;
        let record = match kind {
            MEMBER => ShareRecord::Member {
                id: key.string(false)?,
                value: decoded(value, read_member)?.map(Arc::new),
            },
            ASSIGNMENT => {
                ShareRecord::Assignment { id: key.string(false)?, value: decoded(value, read_current)? }
            }
            EPOCH => ShareRecord::Epoch(decoded(value, read_epoch)?),
            STORED => ShareRecord::Stored(decoded(value, read_stored)?.map(Arc::new)),
            version => {
                return Err(RecordError::UnknownVersion {
                    format: "the key of a share group's record",
                    version,
                });
            }
        };
        Ok((group, record))
    }
}

fn encoded<T>(value: Option<&T>, write: fn(&mut Writer, &T)) -> Option<Bytes> {
    let value = value?;
    let mut writer = Writer::new(VALUE_VERSION);
    write(&mut writer, value);
    writer.tags(&[]);
    Some(writer.finish())
}

fn decoded<T>(
    value: Option<&[u8]>,
    read: fn(&mut Reader) -> Result<T, RecordError>,
) -> Result<Option<T>, RecordError> {
    let Some(value) = value else { return Ok(None) };
    let mut reader = Reader::new(value);
    let version = reader.i16()?;
    if version != VALUE_VERSION {
        return Err(RecordError::UnknownVersion { format: "the value of a share group's record", version });
    }
    let value = read(&mut reader)?;
    reader.skip_tags(true)?;
    Ok(Some(value))
}

fn read_epoch(reader: &mut Reader) -> Result<(i32, i64), RecordError> {
    let epoch = reader.i32()?;
    let hash = reader.i64()?;
    Ok((epoch, hash))
}

fn write_epoch(writer: &mut Writer, value: &(i32, i64)) {
    let (epoch, hash) = value;
    writer.i32(*epoch);
    writer.i64(*hash);
}

fn write_member(writer: &mut Writer, member: &MemberMetadata) {
    writer.compact_nullable_string(member.rack_id.as_deref());
    writer.compact_string(&member.client_id);
    writer.compact_string(&member.client_host);
    writer.compact_array_len(Some(member.topic_names.len()));
    for name in member.topic_names.iter() {
        writer.compact_string(name);
    }
}

fn read_member(reader: &mut Reader) -> Result<MemberMetadata, RecordError> {
    let rack_id = reader.nullable_string(true)?;
    let client_id = reader.string(true)?;
    let client_host = reader.string(true)?;
    let names: Result<BTreeSet<_>, _> = (0..reader.array_len(true)?).map(|_| reader.string(true)).collect();
    Ok(MemberMetadata { rack_id, client_id, client_host, topic_names: Arc::new(names?) })
}

fn write_current(writer: &mut Writer, member: &MemberAssignment) {
    writer.i32(member.epoch);
    writer.i32(member.previous_epoch);
    writer.i8(STABLE);
    write_assignment(writer, &member.partitions);
}

fn read_current(reader: &mut Reader) -> Result<MemberAssignment, RecordError> {
    let epoch = reader.i32()?;
    let previous_epoch = reader.i32()?;
    let _state = reader.i8()?;
    Ok(MemberAssignment { epoch, previous_epoch, partitions: Arc::new(read_assignment(reader)?) })
}

fn write_stored(writer: &mut Writer, stored: &StoredPartitions) {
    let write_topic = |writer: &mut Writer, topic_id: &TopicId| {
        writer.uuid(topic_id.0);
        writer.compact_string(stored.names.get(topic_id).map_or("", |name| &**name));
    };
    for list in [&stored.initializing, &stored.initialized] {
        writer.compact_array_len(Some(list.len()));
        for (topic_id, partitions) in list {
            write_topic(writer, topic_id);
            writer.compact_array_len(Some(partitions.len()));
            for partition in partitions {
                writer.i32(partition.0);
            }
            let count = stored.original_counts.get(topic_id);
            writer.tags(count.map(|count| (ORIGINAL_COUNT_TAG, count.to_be_bytes().to_vec())).as_slice());
        }
    }
    writer.compact_array_len(Some(stored.deleting.len()));
    for topic_id in &stored.deleting {
        write_topic(writer, topic_id);
        writer.tags(&[]);
    }
}

fn read_stored(reader: &mut Reader) -> Result<StoredPartitions, RecordError> {
    let mut stored = StoredPartitions::default();
    for list in [&mut stored.initializing, &mut stored.initialized] {
        for _ in 0..reader.array_len(true)? {
            let topic_id = TopicId(reader.uuid()?);
            let name = reader.string(true)?;
            for _ in 0..reader.array_len(true)? {
                list.entry(topic_id).or_default().insert(PartitionIndex(reader.i32()?));
                stored.names.entry(topic_id).or_insert_with(|| name.clone());
            }
            reader.tags(true, |tag, field| {
                if tag == ORIGINAL_COUNT_TAG && list.contains_key(&topic_id) {
                    stored.original_counts.insert(topic_id, field.i32()?);
                }
                Ok(())
            })?;
        }
    }
    for _ in 0..reader.array_len(true)? {
        let topic_id = TopicId(reader.uuid()?);
        let name = reader.string(true)?;
        stored.names.entry(topic_id).or_insert(name);
        stored.begin_deletion(topic_id);
        reader.skip_tags(true)?;
    }
    Ok(stored)
}
