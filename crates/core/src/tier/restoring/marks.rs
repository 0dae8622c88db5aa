//! The marker objects that let an interrupted restore continue.
//!
//! | name | meaning |
//! | --- | --- |
//! | `OLD-CLUSTER/taken/OLD-ID` | [`Taken`] |
//! | `CLUSTER/restoring/NEW-ID` | The topic's manifests are being put, and the topic may not exist. |
//! | `CLUSTER/restored-STORE-ID/NEW-ID` | [`OffsetsMarker`] |

use bytes::{Buf, BufMut, Bytes};
use norn_protocol::types::{Offset, TopicId};
use uuid::Uuid;

use crate::tier::{
    api::Source,
    cluster_folder,
    envelope::{FormatError, get_list, get_offset, get_text, open, put_list, put_text, require, seal},
};

const TAKEN_MAGIC: &[u8; 4] = b"NRNT";
const OFFSETS_MARKER_MAGIC: &[u8; 4] = b"NRNR";

/// How long a retried restore still sets the group offsets that the first attempt could not.
pub const OFFSETS_MARKER_LIFETIME_MS: i64 = 86_400_000;

/// The name of the object that exists from before the first manifest of a restore until its topic is created.
pub fn unfinished_name(cluster: &str, topic: TopicId) -> String {
    format!("{}/restoring/{topic}", cluster_folder(cluster))
}

/// The folder with a cluster's offsets markers. Each has the id of its restored topic as its name.
pub fn offsets_markers_folder(cluster: &str, store: Uuid) -> String {
    format!("{}/restored-{}", cluster_folder(cluster), store.simple())
}

/// A marker that names the one topic that has taken over the objects of another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taken {
    /// The name of the old topic, whose manifests the successor deletes.
    pub name: String,
    pub successor: Source,
    /// The store id of the successor's cluster.
    pub store: Uuid,
    pub at_ms: i64,
}

impl Taken {
    pub fn new(name: String, successor: Source, store: Uuid, at_ms: i64) -> Taken {
        Taken { name, successor, store, at_ms }
    }

    pub fn encode(&self) -> Bytes {
        let bytes = seal(TAKEN_MAGIC, |out| {
            put_text(out, &self.name);
            put_source(out, &self.successor);
            out.put_u128(self.store.as_u128());
            out.put_i64(self.at_ms);
        });
        debug_assert_eq!(
            Taken::decode(&bytes).as_ref(),
            Ok(self),
            "an object must be unchanged by encoding and decoding"
        );
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Result<Taken, FormatError> {
        let fields = &mut open(TAKEN_MAGIC, bytes)?;
        let taken = Taken {
            name: get_text(fields)?,
            successor: get_source(fields)?,
            store: Uuid::from_u128(fields.try_get_u128()?),
            at_ms: fields.try_get_i64()?,
        };
        require(fields.is_empty(), "end").map(|()| taken)
    }
}

/// A marker that a restored topic still awaits its groups' offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetsMarker {
    pub source: Source,
    /// The store id of the source's cluster.
    pub store: Uuid,
    pub at_ms: i64,
    /// The restored end of each partition. Later offsets have other records than the source had.
    pub ends: Vec<Offset>,
}

impl OffsetsMarker {
    pub fn new(source: Source, store: Uuid, at_ms: i64, ends: Vec<Offset>) -> OffsetsMarker {
        OffsetsMarker { source, store, at_ms, ends }
    }

    pub fn encode(&self) -> Bytes {
        let bytes = seal(OFFSETS_MARKER_MAGIC, |out| {
            put_source(out, &self.source);
            out.put_u128(self.store.as_u128());
            out.put_i64(self.at_ms);
            put_list(out, self.ends.iter(), |out, end| out.put_i64(end.0));
        });
        debug_assert_eq!(
            OffsetsMarker::decode(&bytes).as_ref(),
            Ok(self),
            "an object must be unchanged by encoding and decoding"
        );
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Result<OffsetsMarker, FormatError> {
        let fields = &mut open(OFFSETS_MARKER_MAGIC, bytes)?;
        let offsets_marker = OffsetsMarker {
            source: get_source(fields)?,
            store: Uuid::from_u128(fields.try_get_u128()?),
            at_ms: fields.try_get_i64()?,
            ends: get_list(fields, get_offset)?,
        };
        require(fields.is_empty(), "end").map(|()| offsets_marker)
    }
}

fn put_source(out: &mut Vec<u8>, source: &Source) {
    put_text(out, &source.cluster);
    out.put_u128(source.topic_id.0.as_u128());
}

fn get_source(fields: &mut &[u8]) -> Result<Source, FormatError> {
    let cluster = get_text(fields)?;
    require(!cluster.is_empty(), "cluster id")?;
    Ok(Source { cluster, topic_id: TopicId(Uuid::from_u128(fields.try_get_u128()?)) })
}
