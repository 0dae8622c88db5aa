//! The records of `__share_group_state`, in the formats of Kafka 4.3's `ShareSnapshotKey.json` and `ShareSnapshotValue.json`.
//!
//! Values have one tagged field of Norn's own, which Kafka's readers skip.

use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::types::{LeaderEpoch, Offset, PartitionIndex, TopicId};

use super::snapshot::{DeliveryState, Progress, ShareKey, Snapshot, StateBatch, Version};
use crate::Millis;
use crate::record_format::{Reader, RecordError, Writer};

const SNAPSHOT_KEY: i16 = 0;
const VALUE_VERSION: i16 = 0;
const FENCE_TAG: u32 = 10_000;

/// The bytes of a record apart from its group's id and its batches, and those of one batch.
const RECORD_BYTES: usize = 128;
const BATCH_BYTES: usize = 20;

/// A fencing token that orders the changes that group coordinators request. It is the log position of a record that the group
/// coordinator has just committed, so a deposed coordinator cannot get a later one than its successor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fence {
    /// The id of `__consumer_offsets`.
    pub log: TopicId,
    pub epoch: LeaderEpoch,
    pub offset: Offset,
}

impl Fence {
    /// Whether this fence precedes `other`. Positions in a topic that was deleted and created again have no order.
    pub(super) fn is_before(self, other: Fence) -> bool {
        self.log == other.log && (self.epoch, self.offset) < (other.epoch, other.offset)
    }
}

/// The value of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    pub snapshot: Snapshot,
    /// The fence of the last request of a group coordinator.
    pub fence: Fence,
    pub written_at: Millis,
}

/// The state of a share-partition. A value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: ShareKey,
    pub value: Option<Arc<Stored>>,
}

impl Record {
    /// Encodes the key and the value; `None` is a null value.
    pub fn encode(&self) -> (Bytes, Option<Bytes>) {
        let mut key = Writer::new(SNAPSHOT_KEY);
        key.string(&self.key.group);
        key.uuid(self.key.topic_id.0);
        key.i32(self.key.partition.0);
        (key.finish(), self.value.as_deref().map(encode_value))
    }

    /// Returns the approximate size of the key and the value.
    pub(super) fn bytes(&self) -> usize {
        let batches = self.value.as_ref().map_or(0, |stored| stored.snapshot.progress.batches.len());
        self.key.group.len() + RECORD_BYTES + batches * BATCH_BYTES
    }

    /// Decodes a record of the log; `None` if its key is of another kind.
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Record>, RecordError> {
        let mut key = Reader::new(key);
        if key.i16()? != SNAPSHOT_KEY {
            return Ok(None);
        }
        let group = key.string(false)?;
        let topic_id = TopicId(key.uuid()?);
        let key = ShareKey { group, topic_id, partition: PartitionIndex(key.i32()?) };
        Ok(Some(Record { key, value: value.map(decode_value).transpose()?.map(Arc::new) }))
    }
}

fn encode_value(stored: &Stored) -> Bytes {
    let Stored { snapshot: Snapshot { version, leader_epoch, progress }, fence, written_at } = stored;
    let mut writer = Writer::new(VALUE_VERSION);
    writer.i32(version.snapshot_epoch);
    writer.i32(version.state_epoch);
    writer.i32(leader_epoch.0);
    writer.i64(progress.start_offset.unwrap_or(Offset::NONE).0);

    // The times of creation and of writing differ only where Kafka writes an unchanged snapshot again.
    writer.i64(written_at.0);
    writer.i64(written_at.0);
    writer.compact_array_len(Some(progress.batches.len()));
    for batch in &progress.batches {
        writer.i64(batch.first.0);
        writer.i64(batch.last.0);
        writer.i8(batch.state as i8);
        writer.i16(batch.delivery_count);
        writer.tags(&[]);
    }

    let fence =
        [&fence.log.0.as_bytes()[..], &fence.epoch.0.to_be_bytes()[..], &fence.offset.0.to_be_bytes()[..]];
    writer.tags(&[(FENCE_TAG, fence.concat())]);
    writer.finish()
}

fn decode_value(bytes: &[u8]) -> Result<Stored, RecordError> {
    let mut reader = Reader::new(bytes);
    let version = reader.i16()?;
    if version != VALUE_VERSION {
        return Err(RecordError::UnknownVersion { format: "ShareSnapshotValue", version });
    }

    let version = Version { snapshot_epoch: reader.i32()?, state_epoch: reader.i32()? };
    let leader_epoch = LeaderEpoch(reader.i32()?);
    let start_offset = Some(Offset(reader.i64()?)).filter(|offset| offset.0 >= 0);
    let _created_at = reader.i64()?;
    let written_at = Millis(reader.i64()?);
    let mut progress = Progress { start_offset, batches: vec![] };
    for _ in 0..reader.array_len(true)? {
        let first = Offset(reader.i64()?);
        let last = Offset(reader.i64()?);
        let state = DeliveryState::from_code(reader.i8()?).ok_or(RecordError::InvalidShareState)?;
        progress.batches.push(StateBatch { first, last, state, delivery_count: reader.i16()? });
        reader.skip_tags(true)?;
    }
    if !progress.is_valid() {
        return Err(RecordError::InvalidShareState);
    }

    let mut fence = Fence::default();
    reader.tags(true, |tag, field| {
        if tag == FENCE_TAG {
            let log = TopicId(field.uuid()?);
            fence = Fence { log, epoch: LeaderEpoch(field.i32()?), offset: Offset(field.i64()?) };
        }
        Ok(())
    })?;
    Ok(Stored { snapshot: Snapshot { version, leader_epoch, progress }, fence, written_at })
}
