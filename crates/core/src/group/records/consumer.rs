//! The records of a consumer group: Kafka's types 3, 5 to 8, and 16. All values have version 0, which is flexible.

use std::sync::Arc;

use bytes::Bytes;

use super::assignment::{read_assignment, write_assignment};
use super::consumer_values::{CurrentAssignment, MemberMetadata, ResolvedPattern};
use crate::Millis;
use crate::assignor::Assignment;
use crate::record_format::{Reader, RecordError, Writer};

const EPOCH: i16 = 3;
const MEMBER: i16 = 5;
const TARGET_EPOCH: i16 = 6;
const TARGET: i16 = 7;
const CURRENT: i16 = 8;
const PATTERN: i16 = 16;

pub(super) const TYPES: [i16; 6] = [EPOCH, MEMBER, TARGET_EPOCH, TARGET, CURRENT, PATTERN];

/// A record of a consumer group, without the group's id. A value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConsumerRecord {
    /// `ConsumerGroupMetadata`
    Epoch(Option<GroupEpoch>),
    /// `ConsumerGroupMemberMetadata`, by member id.
    Member(Arc<str>, Option<Arc<MemberMetadata>>),
    /// `ConsumerGroupTargetAssignmentMetadata`
    TargetEpoch(Option<TargetEpoch>),
    /// `ConsumerGroupTargetAssignmentMember`, by member id.
    Target(Arc<str>, Option<Arc<Assignment>>),
    /// `ConsumerGroupCurrentMemberAssignment`, by member id.
    Current(Arc<str>, Option<Arc<CurrentAssignment>>),
    /// `ConsumerGroupRegularExpression`, by pattern.
    Pattern(Arc<str>, Option<Arc<ResolvedPattern>>),
}

/// The group epoch, which rises whenever the group needs another target assignment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupEpoch {
    pub epoch: i32,
    /// The hash of the topics from which the target assignment was computed.
    pub metadata_hash: i64,
}

/// The group epoch from which the target assignment was computed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TargetEpoch {
    pub epoch: i32,
    /// The time of the assignment; 0 if it is unknown.
    pub assigned_at: Millis,
}

impl ConsumerRecord {
    /// The record's type, and the member id or pattern in its key.
    fn key(&self) -> (i16, Option<&str>) {
        match self {
            Self::Epoch(_) => (EPOCH, None),
            Self::Member(member, _) => (MEMBER, Some(member)),
            Self::TargetEpoch(_) => (TARGET_EPOCH, None),
            Self::Target(member, _) => (TARGET, Some(member)),
            Self::Current(member, _) => (CURRENT, Some(member)),
            Self::Pattern(pattern, _) => (PATTERN, Some(pattern)),
        }
    }

    /// The tombstone of this record's key.
    pub(in crate::group) fn into_tombstone(self) -> ConsumerRecord {
        match self {
            Self::Epoch(_) => Self::Epoch(None),
            Self::Member(member, _) => Self::Member(member, None),
            Self::TargetEpoch(_) => Self::TargetEpoch(None),
            Self::Target(member, _) => Self::Target(member, None),
            Self::Current(member, _) => Self::Current(member, None),
            Self::Pattern(pattern, _) => Self::Pattern(pattern, None),
        }
    }

    /// Returns the approximate encoded size, without the group id.
    pub(super) fn bytes(&self) -> usize {
        let value = match self {
            Self::Member(_, Some(metadata)) => metadata.bytes(),
            Self::Target(_, Some(target)) => {
                let topic_overhead: usize = 20;
                target.values().map(|partitions| topic_overhead + size_of::<i32>() * partitions.len()).sum()
            }
            Self::Current(_, Some(current)) => current.bytes(),
            Self::Pattern(_, Some(resolved)) => resolved.topics.iter().map(|name| name.len() + 2).sum(),
            _ => 0,
        };
        let (_, name) = self.key();
        let overhead: usize = 24;
        name.map_or(0, str::len) + value + overhead
    }

    pub(super) fn encode(&self, group: &str) -> (Bytes, Option<Bytes>) {
        let (kind, name) = self.key();
        let mut key = Writer::new(kind);
        key.string(group);
        if let Some(name) = name {
            key.string(name);
        }

        let mut value = Writer::new(0);
        match self {
            Self::Epoch(Some(epoch)) => write_epoch(&mut value, epoch.epoch, epoch.metadata_hash),
            Self::Member(_, Some(metadata)) => metadata.write(&mut value),
            Self::TargetEpoch(Some(target)) => write_epoch(&mut value, target.epoch, target.assigned_at.0),
            Self::Target(_, Some(target)) => {
                write_assignment(&mut value, target);
                value.tags(&[]);
            }
            Self::Current(_, Some(current)) => current.write(&mut value),
            Self::Pattern(_, Some(resolved)) => resolved.write(&mut value),
            _ => return (key.finish(), None),
        }
        (key.finish(), Some(value.finish()))
    }

    /// Decodes a record whose key has one of [`TYPES`]. Returns it with its group.
    pub(super) fn decode(key: &[u8], value: Option<&[u8]>) -> Result<(Arc<str>, Self), RecordError> {
        let mut key = Reader::new(key);
        let flexible = false;
        let kind = key.i16()?;
        let group = key.string(flexible)?;
        let record = match kind {
            EPOCH => {
                let read = read_value(value, read_epoch)?;
                Self::Epoch(read.map(|(epoch, metadata_hash)| GroupEpoch { epoch, metadata_hash }))
            }
            TARGET_EPOCH => {
                let read = read_value(value, read_epoch)?;
                Self::TargetEpoch(read.map(|(epoch, at)| TargetEpoch { epoch, assigned_at: Millis(at) }))
            }
            MEMBER => {
                Self::Member(key.string(flexible)?, read_value(value, MemberMetadata::read)?.map(Arc::new))
            }
            TARGET => Self::Target(key.string(flexible)?, read_value(value, read_assignment)?.map(Arc::new)),
            CURRENT => Self::Current(
                key.string(flexible)?,
                read_value(value, CurrentAssignment::read)?.map(Arc::new),
            ),
            _ => {
                Self::Pattern(key.string(flexible)?, read_value(value, ResolvedPattern::read)?.map(Arc::new))
            }
        };
        Ok((group, record))
    }
}

fn read_value<T>(
    value: Option<&[u8]>,
    read: impl FnOnce(&mut Reader) -> Result<T, RecordError>,
) -> Result<Option<T>, RecordError> {
    let Some(value) = value else { return Ok(None) };
    let mut reader = Reader::new(value);
    match reader.i16()? {
        0 => read(&mut reader).map(Some),
        version => Err(RecordError::UnknownVersion { format: "a record of a consumer group", version }),
    }
}

/// Writes the group epoch or the target epoch. One tagged number follows, which is left out if it is 0.
fn write_epoch(writer: &mut Writer, epoch: i32, tagged: i64) {
    writer.i32(epoch);
    if tagged == 0 {
        writer.tags(&[]);
    } else {
        writer.tags(&[(0, tagged.to_be_bytes().to_vec())]);
    }
}

fn read_epoch(reader: &mut Reader) -> Result<(i32, i64), RecordError> {
    let epoch = reader.i32()?;
    let mut tagged = 0;
    reader.tags(true, |tag, field| {
        if tag == 0 {
            tagged = field.i64()?;
        }
        Ok(())
    })?;
    Ok((epoch, tagged))
}
