//! The fields of a manifest that only writers and restores need. Version 2 of the format appends them to those of version 1.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use norn_protocol::types::TopicId;
use uuid::Uuid;

use super::{
    Divergence,
    envelope::{FormatError, get_id, get_list, get_offset, get_text, put_id, put_list, put_text},
    manifest::{ObjectEntry, get_entry, put_entry},
};

/// The extension of a manifest. It is empty in a manifest of version 1, which Norn 0.4 wrote.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extension {
    /// The store id of the writer. It tells clusters with the same cluster id apart.
    pub store: Option<Uuid>,
    /// When the owner saw that the topic was deleted or no longer tiered (Unix ms). Such a manifest is a *tombstone*.
    pub deleted_ms: Option<i64>,
    /// The settings that the topic inherited from its cluster, by their names in a topic.
    pub defaults: BTreeMap<String, String>,
    /// The objects that readers no longer need, and that await their deletion.
    pub dropped: Vec<Dropped>,
    /// The encoded states of the producers at the manifest's end; empty if they are unknown.
    pub producers: Bytes,
    /// The earlier manifests of this folder that belong to other logs. An empty list is not encoded.
    pub divergences: Vec<Divergence>,
}

/// An object that is no longer part of the log, but is still in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dropped {
    pub object: ObjectEntry,
    /// When it was dropped (Unix ms).
    pub at_ms: i64,
    pub cause: DropCause,
}

/// The reason why an object is no longer part of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropCause {
    /// The object's records were deleted.
    Deleted,
    /// Another object has its records.
    Replaced,
    /// The log has other records at its offsets. The object stays as long as the folder of this topic id lists it for a restore.
    Forked(TopicId),
}

impl Dropped {
    pub fn new(object: ObjectEntry, at_ms: i64, cause: DropCause) -> Dropped {
        Dropped { object, at_ms, cause }
    }
}

impl Extension {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.put_u128(self.store.unwrap_or_default().as_u128());
        out.put_i64(self.deleted_ms.unwrap_or(-1));
        put_list(out, self.defaults.iter(), |out, (name, value)| {
            put_text(out, name);
            put_text(out, value);
        });
        put_list(out, self.dropped.iter(), put_dropped);
        out.put_u32(self.producers.len() as u32);
        out.put_slice(&self.producers);
        if !self.divergences.is_empty() {
            put_list(out, self.divergences.iter(), put_divergence);
        }
    }

    pub(super) fn get(fields: &mut &[u8]) -> Result<Extension, FormatError> {
        let store = Uuid::from_u128(fields.try_get_u128()?);
        let deleted_ms = fields.try_get_i64()?;
        let defaults = get_list(fields, |input| Ok((get_text(input)?, get_text(input)?)))?;
        let dropped = get_list(fields, get_dropped)?;
        let len = fields.try_get_u32()? as usize;
        let producers = fields.split_off(..len).ok_or(FormatError::Truncated)?;
        let divergences = if fields.is_empty() { vec![] } else { get_list(fields, get_divergence)? };
        Ok(Extension {
            store: (!store.is_nil()).then_some(store),
            deleted_ms: (deleted_ms >= 0).then_some(deleted_ms),
            defaults: defaults.into_iter().collect(),
            dropped,
            producers: Bytes::copy_from_slice(producers),
            divergences,
        })
    }
}

fn put_divergence(out: &mut Vec<u8>, divergence: &Divergence) {
    put_id(out, divergence.after);
    put_id(out, divergence.last);
    out.put_i64(divergence.start.0);
}

fn get_divergence(fields: &mut &[u8]) -> Result<Divergence, FormatError> {
    Ok(Divergence { after: get_id(fields)?, last: get_id(fields)?, start: get_offset(fields)? })
}

fn put_dropped(out: &mut Vec<u8>, dropped: &Dropped) {
    put_entry(out, &dropped.object);
    out.put_i64(dropped.at_ms);
    match dropped.cause {
        DropCause::Deleted => out.put_u8(0),
        DropCause::Replaced => out.put_u8(1),
        DropCause::Forked(topic) => {
            out.put_u8(2);
            out.put_u128(topic.0.as_u128());
        }
    }
}

fn get_dropped(fields: &mut &[u8]) -> Result<Dropped, FormatError> {
    let object = get_entry(fields)?;
    let at_ms = fields.try_get_i64()?;
    let cause = match fields.try_get_u8()? {
        0 => DropCause::Deleted,
        1 => DropCause::Replaced,
        2 => DropCause::Forked(TopicId(Uuid::from_u128(fields.try_get_u128()?))),
        _ => return Err(FormatError::Invalid("cause of a deletion")),
    };
    Ok(Dropped { object, at_ms, cause })
}
