//! The names of objects: `CLUSTER/TOPIC-ID/PARTITION/SEQUENCE-EPOCH-NONCE.KIND`.
//!
//! Only a name that this module would print is parsed. Anything else in a store is foreign, and is never deleted.

use std::{fmt, sync::Arc};

use norn_protocol::types::{LeaderEpoch, TopicId, parse_uuid};
use serde::{Deserialize, Serialize};

/// The folder of one partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Prefix {
    pub cluster: Arc<str>,
    pub topic_id: TopicId,
    pub partition: i32,
}

impl Prefix {
    /// The folder in the store, without a final slash.
    pub fn folder(&self) -> String {
        format!("{}/{}", topic_folder(&self.cluster, self.topic_id), self.partition)
    }

    /// The name of an object with records.
    pub fn records(&self, id: ObjectId) -> String {
        format!("{}/{id}.records", self.folder())
    }

    /// The name of a manifest.
    pub fn manifest(&self, id: ObjectId) -> String {
        format!("{}/{id}.manifest", self.folder())
    }
}

/// The folder of a cluster. Its id may be any text, so bytes that stores treat specially become `=XX`.
pub fn cluster_folder(cluster: &str) -> String {
    let escaped = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-_".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("={byte:02X}")
        }
    };
    cluster.bytes().map(escaped).collect()
}

/// Reverses [`cluster_folder`].
pub fn cluster_of_folder(folder: &str) -> Option<String> {
    let mut pieces = folder.split('=');
    let mut bytes = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (digits, plain) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(plain.bytes());
    }
    String::from_utf8(bytes).ok().filter(|cluster| !cluster.is_empty() && cluster_folder(cluster) == folder)
}

/// The folder that contains the partitions of a topic.
pub fn topic_folder(cluster: &str, topic_id: TopicId) -> String {
    format!("{}/{topic_id}", cluster_folder(cluster))
}

/// Identifies records or a manifest within their partition. Later manifests compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectId {
    /// Rises with each put; see [`Uploads`](super::Uploads).
    pub sequence: u64,
    /// The epoch of the leader that wrote the object.
    pub epoch: LeaderEpoch,
    /// Random, so that a put which the store applies late cannot replace other bytes.
    pub nonce: u64,
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{}-{:016x}", self.sequence, self.epoch, self.nonce)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    Records,
    Manifest,
    /// The temporary file of a put into a directory, `NAME#NUMBER`. It stays if its process is killed.
    Unfinished,
}

/// The parsed name of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectName {
    pub prefix: Prefix,
    pub id: ObjectId,
    pub kind: ObjectKind,
}

impl ObjectName {
    /// Parses the name of an object in the store; `None` if the object is foreign.
    pub fn parse(name: &str) -> Option<ObjectName> {
        if let Some((finished, number)) = name.split_once('#') {
            let is_number = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
            if !is_number {
                return None;
            }
            let finished = ObjectName::parse(finished)?;
            return Some(ObjectName { kind: ObjectKind::Unfinished, ..finished });
        }

        let mut segments = name.split('/');
        let prefix = Prefix {
            cluster: cluster_of_folder(segments.next()?)?.into(),
            topic_id: TopicId(parse_uuid(segments.next()?)?),
            partition: segments.next()?.parse().ok()?,
        };
        let file_name = segments.next()?;
        let (stem, _) = file_name.split_once('.')?;
        let (sequence, rest) = stem.split_once('-')?;
        let (epoch, nonce) = rest.rsplit_once('-')?;
        let id = ObjectId {
            sequence: sequence.parse().ok()?,
            epoch: LeaderEpoch(epoch.parse().ok()?),
            nonce: u64::from_str_radix(nonce, 16).ok()?,
        };
        let printed =
            [(ObjectKind::Records, prefix.records(id)), (ObjectKind::Manifest, prefix.manifest(id))];
        let (kind, _) = printed.into_iter().find(|(_, printed)| printed == name)?;
        Some(ObjectName { prefix, id, kind })
    }
}
