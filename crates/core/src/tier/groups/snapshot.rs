//! The offsets of one coordinator at one time: `CLUSTER/groups-STORE-ID/COORDINATOR/SEQUENCE-OWNER-EPOCH-NONCE.offsets`.

use std::{collections::BTreeMap, sync::Arc};

use bytes::{Buf, BufMut, Bytes};
use norn_protocol::types::{Offset, PartitionIndex, TopicId};
use uuid::Uuid;

use crate::{
    group::Committed,
    tier::{
        cluster_folder,
        envelope::{FormatError, get_list, get_text, open, put_list, put_text, require, seal},
    },
};

const MAGIC: &[u8; 4] = b"NRNG";

/// The longest snapshot that is read. Its offsets take at most half of that.
pub const SNAPSHOT_BYTES_MAX: u64 = 32 << 20;
/// The length of an encoded offset, without its group id and its metadata.
const OFFSET_BYTES: usize = 37;

/// An offset for each partition of some topics.
pub type Ends = BTreeMap<TopicId, Vec<Offset>>;

/// The folder with a subfolder for each partition of the cluster's `__consumer_offsets`.
pub fn groups_folder(cluster: &str, store: Uuid) -> String {
    format!("{}/groups-{}", cluster_folder(cluster), store.simple())
}

/// Identifies a snapshot among those of its coordinator. Later ones compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotName {
    pub(super) sequence: u64,
    pub(super) owner_epoch: u64,
    pub(super) nonce: u64,
}

impl SnapshotName {
    /// The object's name in the folder of its coordinator.
    pub fn within(self, folder: &str) -> String {
        format!("{folder}/{:020}-{}-{:016x}.offsets", self.sequence, self.owner_epoch, self.nonce)
    }

    /// Reverses [`SnapshotName::within`]; `None` if the object is foreign.
    pub fn parse(folder: &str, name: &str) -> Option<SnapshotName> {
        let mut fields = name.rsplit_once('/')?.1.strip_suffix(".offsets")?.split('-');
        let parsed = SnapshotName {
            sequence: fields.next()?.parse().ok()?,
            owner_epoch: fields.next()?.parse().ok()?,
            nonce: u64::from_str_radix(fields.next()?, 16).ok()?,
        };
        (parsed.within(folder) == name).then_some(parsed)
    }
}

/// A committed offset, or the start offset of a share group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredOffset {
    pub group: Arc<str>,
    pub is_share: bool,
    pub topic: TopicId,
    pub partition: PartitionIndex,
    pub offset: Offset,
    pub metadata: Arc<str>,
}

impl StoredOffset {
    pub fn committed(committed: Committed, metadata: Arc<str>) -> StoredOffset {
        let Committed { key, topic_id: topic, offset } = committed;
        StoredOffset { group: key.group, is_share: false, topic, partition: key.partition, offset, metadata }
    }

    pub fn of_share_group(start: Committed) -> StoredOffset {
        StoredOffset { is_share: true, ..StoredOffset::committed(start, Arc::default()) }
    }

    /// Returns the encoded length of the offset in a snapshot.
    pub fn bytes(&self) -> u64 {
        (OFFSET_BYTES + self.group.len() + self.metadata.len()) as u64
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OffsetSnapshot {
    pub taken_ms: i64,
    /// The high watermarks of all tiered topics, from after the offsets were read. A topic that does not upload has none.
    pub ends: Arc<Ends>,
    /// Whether offsets are missing, since they were too many or could not be read.
    pub is_partial: bool,
    pub offsets: Vec<StoredOffset>,
}

impl OffsetSnapshot {
    /// A checksum that changes with the offsets.
    pub(super) fn digest(&self) -> u32 {
        let mut out = vec![];
        self.put_offsets(&mut out);
        crc32c::crc32c(&out)
    }

    pub fn encode(&self) -> Bytes {
        seal(MAGIC, |out| {
            out.put_i64(self.taken_ms);
            put_list(out, self.ends.iter(), |out, (topic, ends)| {
                out.put_u128(topic.0.as_u128());
                put_list(out, ends.iter(), |out, end| out.put_i64(end.0));
            });
            self.put_offsets(out);
        })
    }

    fn put_offsets(&self, out: &mut Vec<u8>) {
        out.put_u8(self.is_partial.into());
        put_list(out, self.offsets.iter(), |out, stored| {
            put_text(out, &stored.group);
            out.put_u8(stored.is_share.into());
            out.put_u128(stored.topic.0.as_u128());
            out.put_i32(stored.partition.0);
            out.put_i64(stored.offset.0);
            put_text(out, &stored.metadata);
        });
    }

    pub fn decode(bytes: &[u8]) -> Result<OffsetSnapshot, FormatError> {
        let fields = &mut open(MAGIC, bytes)?;
        let taken_ms = fields.try_get_i64()?;
        let ends = get_list(fields, |input| Ok((get_topic(input)?, get_list(input, get_position)?)))?;
        let is_partial = fields.try_get_u8()? == 1;
        let offsets = get_list(fields, |input| {
            Ok(StoredOffset {
                group: get_text(input)?.into(),
                is_share: input.try_get_u8()? == 1,
                topic: get_topic(input)?,
                partition: PartitionIndex(input.try_get_i32()?),
                offset: get_position(input)?,
                metadata: get_text(input)?.into(),
            })
        })?;
        require(fields.is_empty(), "end")?;
        Ok(OffsetSnapshot { taken_ms, ends: Arc::new(ends.into_iter().collect()), is_partial, offsets })
    }
}

/// Whether a topic with these `tiered` ends has all records below the high watermarks `ends`.
pub(super) fn has_reached(tiered: &[Offset], ends: &[Offset]) -> bool {
    ends.iter().enumerate().all(|(index, end)| *end <= tiered.get(index).copied().unwrap_or(Offset::ZERO))
}

fn get_topic(fields: &mut &[u8]) -> Result<TopicId, FormatError> {
    Ok(TopicId(Uuid::from_u128(fields.try_get_u128()?)))
}

/// Reads a committed offset without a range check. A client may commit any number, and that must not make the snapshot invalid.
fn get_position(fields: &mut &[u8]) -> Result<Offset, FormatError> {
    Ok(Offset(fields.try_get_i64()?))
}
