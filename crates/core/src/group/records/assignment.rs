//! Sets of partitions in the records of consumer and share groups (Kafka's arrays of `TopicPartitions`).

use std::collections::BTreeMap;

use norn_protocol::{PartitionId, PartitionIndex, TopicId};

use crate::assignor::Assignment;
use crate::record_format::{Reader, RecordError, Writer};

/// Partitions, each with the member epoch in which its owner got it (KIP-1251).
pub type Owned = BTreeMap<PartitionId, i32>;

const ASSIGNMENT_EPOCHS_TAG: u32 = 0;

pub(in crate::group) fn write_assignment(writer: &mut Writer, assignment: &Assignment) {
    writer.compact_array_len(Some(assignment.len()));
    for (topic, partitions) in assignment {
        writer.uuid(topic.0);
        write_numbers(writer, partitions.iter().map(|partition| partition.0));
        writer.tags(&[]);
    }
}

pub(in crate::group) fn read_assignment(reader: &mut Reader) -> Result<Assignment, RecordError> {
    Ok(partitions_of(&read_owned(reader, 0)?))
}

/// The partitions without their epochs.
pub(in crate::group) fn partitions_of(owned: &Owned) -> Assignment {
    let all: Vec<_> = owned.keys().collect();
    let mut assignment = Assignment::new();
    for of_topic in all.chunk_by(|one, next| one.topic == next.topic) {
        assignment.insert(of_topic[0].topic, of_topic.iter().map(|id| id.index).collect());
    }
    assignment
}

pub(super) fn write_owned(writer: &mut Writer, owned: &Owned) {
    let all: Vec<_> = owned.iter().map(|(id, epoch)| (id.topic, id.index.0, *epoch)).collect();
    let topics = || all.chunk_by(|(topic, ..), (next, ..)| topic == next);
    writer.compact_array_len(Some(topics().count()));
    for partitions in topics() {
        let (topic, ..) = partitions[0];
        writer.uuid(topic.0);
        write_numbers(writer, partitions.iter().map(|(_, partition, _)| *partition));
        let epochs = Writer::field(|field| write_numbers(field, partitions.iter().map(|(.., epoch)| *epoch)));
        writer.tags(&[(ASSIGNMENT_EPOCHS_TAG, epochs)]);
    }
}

/// A partition without an assignment epoch, as before Kafka 4.3, gets `default_epoch`.
pub(super) fn read_owned(reader: &mut Reader, default_epoch: i32) -> Result<Owned, RecordError> {
    let mut owned = Owned::new();
    for _ in 0..reader.array_len(true)? {
        let topic = TopicId(reader.uuid()?);
        let partitions = read_numbers(reader)?;
        let mut epochs = Vec::new();
        reader.tags(true, |tag, field| {
            if tag == ASSIGNMENT_EPOCHS_TAG {
                epochs = read_numbers(field)?;
            }
            Ok(())
        })?;
        for (at, partition) in partitions.into_iter().enumerate() {
            let epoch = epochs.get(at).copied().unwrap_or(default_epoch);
            owned.insert(PartitionId::new(topic, PartitionIndex(partition)), epoch);
        }
    }
    Ok(owned)
}

fn write_numbers(writer: &mut Writer, numbers: impl ExactSizeIterator<Item = i32>) {
    writer.compact_array_len(Some(numbers.len()));
    for number in numbers {
        writer.i32(number);
    }
}

fn read_numbers(reader: &mut Reader) -> Result<Vec<i32>, RecordError> {
    let count = reader.nullable_array_len(true)?.unwrap_or(0);
    (0..count).map(|_| reader.i32()).collect()
}
