//! The manifest of a partition: its objects and leader epochs, and what a restore needs to know of its topic.

use std::{collections::BTreeMap, ops::Range};

use bytes::{Buf, BufMut, Bytes};
use norn_protocol::types::{LeaderEpoch, Offset, TopicId};
use uuid::Uuid;

use super::{
    envelope::{
        FormatError, get_id, get_list, get_offset, get_text, open_up_to, put_id, put_list, put_text, require,
        seal, seal_as,
    },
    extension::Extension,
    name::{ObjectId, Prefix},
};

const MAGIC: &[u8; 4] = b"NRNM";
const VERSION_WITH_EXTENSION: u16 = 2;

/// The longest manifest that is read. It lists almost four million objects.
pub const MANIFEST_BYTES_MAX: u64 = 256 << 20;

/// The maximum size of an object's batches, which keeps sums of sizes from overflowing.
const OBJECT_BYTES_MAX: u64 = 1 << 32;

/// An object with records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectEntry {
    pub id: ObjectId,
    /// The object's folder: 0 for that of the manifest, and otherwise one more than an index of [`Manifest::origins`].
    pub origin: u32,
    pub first: Offset,
    pub next: Offset,
    /// The bytes of its batches, which the footer follows.
    pub bytes: u64,
    pub footer_bytes: u32,
    /// The largest timestamp in Unix ms; -1 if no record has one.
    pub max_timestamp: i64,
    /// When it was written (Unix ms), if it has no records, or one without a timestamp; for lost records, the time of their segment; otherwise 0.
    pub copied_ms: i64,
}

impl ObjectEntry {
    /// The length of the whole object.
    pub fn object_bytes(&self) -> u64 {
        self.bytes + u64::from(self.footer_bytes)
    }

    pub fn footer_range(&self) -> Range<u64> {
        self.bytes..self.object_bytes()
    }
}

/// The first tiered offset of a leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochStart {
    pub epoch: LeaderEpoch,
    pub start: Offset,
}

/// The folder of a partition from which this one was restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    pub prefix: Prefix,
    /// Whether the restore has taken it over. Otherwise nothing in it may be deleted.
    pub is_owned: bool,
}

/// A partition's objects and leader epochs in the store, with the description of its topic that a restore needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    pub prefix: Prefix,
    pub id: ObjectId,
    pub topic: String,
    pub partitions: i32,
    pub replication_factor: i16,
    pub configs: BTreeMap<String, String>,
    /// When it was written (Unix ms).
    pub written_ms: i64,
    /// The log start offset at that time. It may lie within the first object.
    pub start: Offset,
    /// The offset after the last tiered one.
    pub end: Offset,
    pub origins: Vec<Origin>,
    /// The objects in the order of their offsets, which never overlap.
    pub objects: Vec<ObjectEntry>,
    /// Both epochs and offsets rise.
    pub epochs: Vec<EpochStart>,
    pub extension: Extension,
}

impl Manifest {
    /// A manifest without objects. Its writer fills in the id and the topic.
    pub fn new(prefix: Prefix, start: Offset) -> Manifest {
        Manifest {
            prefix,
            id: ObjectId::default(),
            topic: String::new(),
            partitions: 0,
            replication_factor: 0,
            configs: BTreeMap::new(),
            written_ms: 0,
            start,
            end: start,
            origins: vec![],
            objects: vec![],
            epochs: vec![],
            extension: Extension::default(),
        }
    }

    /// A manifest without objects that starts at offset 0.
    pub fn empty(prefix: &Prefix) -> Manifest {
        Manifest::new(prefix.clone(), Offset::ZERO)
    }

    /// Appends an object, with the epochs of its batches.
    pub fn add(&mut self, entry: ObjectEntry, epochs: &[EpochStart]) {
        assert!(
            self.end <= entry.first && entry.first < entry.next,
            "objects must be non-empty and must not overlap"
        );
        self.end = entry.next;
        self.objects.push(entry);
        for next in epochs {
            if self.epochs.last().is_none_or(|last| last.epoch < next.epoch && last.start < next.start) {
                self.epochs.push(*next);
            }
        }
    }

    /// Raises the start offset, and the end offset if it is lower. Returns the objects that have no offset left.
    pub fn trim(&mut self, start: Offset) -> Vec<ObjectEntry> {
        let start = start.max(self.start);
        self.start = start;
        self.end = self.end.max(start);
        let ended = self.epochs.partition_point(|epoch| epoch.start <= start).saturating_sub(1);
        self.epochs.drain(..ended);
        let expired = self.objects.partition_point(|object| object.next <= start);
        self.objects.drain(..expired).collect()
    }

    /// This manifest for a restored partition with the folder `prefix`. The objects stay where they are.
    pub fn moved_to(&self, prefix: Prefix, is_owned: bool) -> Manifest {
        let mut moved = Manifest { prefix, ..self.clone() };
        moved.origins.insert(0, Origin { prefix: self.prefix.clone(), is_owned });
        for origin in &mut moved.origins {
            origin.is_owned &= is_owned;
        }
        for object in &mut moved.objects {
            object.origin += 1;
        }
        for dropped in &mut moved.extension.dropped {
            dropped.object.origin += 1;
        }
        moved
    }

    pub(super) fn origin_of(&self, entry: &ObjectEntry) -> Option<&Origin> {
        self.origins.get((entry.origin as usize).checked_sub(1)?)
    }

    /// The name of one of its objects.
    pub fn name_of(&self, entry: &ObjectEntry) -> String {
        self.origin_of(entry).map_or(&self.prefix, |origin| &origin.prefix).records(entry.id)
    }

    /// Whether this partition may delete the object.
    pub fn owns(&self, entry: &ObjectEntry) -> bool {
        self.origin_of(entry).is_none_or(|origin| origin.is_owned)
    }

    /// The bytes of all batches.
    pub fn bytes(&self) -> u64 {
        self.objects.iter().map(|object| object.bytes).sum()
    }

    /// The objects that end above `offset`.
    pub fn objects_from(&self, offset: Offset) -> &[ObjectEntry] {
        &self.objects[self.objects.partition_point(|object| object.next <= offset)..]
    }

    pub fn object_at(&self, offset: Offset) -> Option<&ObjectEntry> {
        self.objects_from(offset).first().filter(|object| object.first <= offset)
    }

    /// The epoch of the tiered record at `offset`.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let begun = self.epochs.partition_point(|known| known.start <= offset);
        self.epochs[..begun].last().map(|known| known.epoch)
    }

    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.last().map(|last| last.epoch)
    }

    /// Encodes version 1 if the extension is empty, and version 2 otherwise.
    pub fn encode(&self) -> Bytes {
        if self.extension == Extension::default() {
            return seal(MAGIC, |out| self.put_fields(out));
        }
        seal_as(MAGIC, VERSION_WITH_EXTENSION, |out| {
            self.put_fields(out);
            self.extension.put(out);
        })
    }

    fn put_fields(&self, out: &mut Vec<u8>) {
        put_prefix(out, &self.prefix);
        put_id(out, self.id);
        put_text(out, &self.topic);
        out.put_i32(self.partitions);
        out.put_i16(self.replication_factor);
        put_list(out, self.configs.iter(), |out, (name, value)| {
            put_text(out, name);
            put_text(out, value);
        });
        out.put_i64(self.written_ms);
        out.put_i64(self.start.0);
        out.put_i64(self.end.0);
        put_list(out, self.origins.iter(), |out, origin| {
            put_prefix(out, &origin.prefix);
            out.put_u8(origin.is_owned.into());
        });
        put_list(out, self.objects.iter(), put_entry);
        put_list(out, self.epochs.iter(), |out, known| {
            out.put_i32(known.epoch.0);
            out.put_i64(known.start.0);
        });
    }

    /// Decodes either version.
    pub fn decode(bytes: &[u8]) -> Result<Manifest, FormatError> {
        let (version, mut fields) = open_up_to(MAGIC, VERSION_WITH_EXTENSION, bytes)?;
        let mut manifest = Manifest::get_fields(&mut fields)?;
        if version == VERSION_WITH_EXTENSION {
            manifest.extension = Extension::get(&mut fields)?;
        }
        require(fields.is_empty(), "end")?;

        let mut dropped = manifest.extension.dropped.iter();
        let has_folders = dropped.all(|dropped| dropped.object.origin as usize <= manifest.origins.len());
        require(has_folders, "dropped object")?;
        Ok(manifest)
    }

    fn get_fields(fields: &mut &[u8]) -> Result<Manifest, FormatError> {
        let manifest = Manifest {
            prefix: get_prefix(fields)?,
            id: get_id(fields)?,
            topic: get_text(fields)?,
            partitions: fields.try_get_i32()?,
            replication_factor: fields.try_get_i16()?,
            configs: get_list(fields, |input| Ok((get_text(input)?, get_text(input)?)))?
                .into_iter()
                .collect::<BTreeMap<_, _>>(),
            written_ms: fields.try_get_i64()?,
            start: get_offset(fields)?,
            end: get_offset(fields)?,
            origins: get_list(fields, |input| {
                Ok(Origin { prefix: get_prefix(input)?, is_owned: input.try_get_u8()? == 1 })
            })?,
            objects: get_list(fields, get_entry)?,
            epochs: get_list(fields, |input| {
                Ok(EpochStart { epoch: LeaderEpoch(input.try_get_i32()?), start: get_offset(input)? })
            })?,
            extension: Extension::default(),
        };
        let Manifest { start, end, origins, objects, epochs, .. } = &manifest;
        require(start <= end, "end")?;
        require(
            objects.iter().all(|object| object.next <= *end && object.origin as usize <= origins.len()),
            "object",
        )?;
        require(objects.is_sorted_by(|one, next| one.next <= next.first), "order of objects")?;
        require(epochs.is_sorted_by(|one, next| one.epoch < next.epoch && one.start < next.start), "epoch")?;
        Ok(manifest)
    }
}

fn put_prefix(out: &mut Vec<u8>, prefix: &Prefix) {
    put_text(out, &prefix.cluster);
    out.put_u128(prefix.topic_id.0.as_u128());
    out.put_i32(prefix.partition);
}

fn get_prefix(fields: &mut &[u8]) -> Result<Prefix, FormatError> {
    let cluster = get_text(fields)?;
    let topic_id = TopicId(Uuid::from_u128(fields.try_get_u128()?));
    require(!cluster.is_empty(), "cluster id")?;
    Ok(Prefix { cluster: cluster.into(), topic_id, partition: fields.try_get_i32()? })
}

pub(super) fn put_entry(out: &mut Vec<u8>, entry: &ObjectEntry) {
    put_id(out, entry.id);
    out.put_u32(entry.origin);
    out.put_i64(entry.first.0);
    out.put_i64(entry.next.0);
    out.put_u64(entry.bytes);
    out.put_u32(entry.footer_bytes);
    out.put_i64(entry.max_timestamp);
    out.put_i64(entry.copied_ms);
}

pub(super) fn get_entry(fields: &mut &[u8]) -> Result<ObjectEntry, FormatError> {
    let entry = ObjectEntry {
        id: get_id(fields)?,
        origin: fields.try_get_u32()?,
        first: get_offset(fields)?,
        next: get_offset(fields)?,
        bytes: fields.try_get_u64()?,
        footer_bytes: fields.try_get_u32()?,
        max_timestamp: fields.try_get_i64()?,
        copied_ms: fields.try_get_i64()?,
    };
    require(entry.first < entry.next && entry.bytes <= OBJECT_BYTES_MAX, "object").map(|()| entry)
}
