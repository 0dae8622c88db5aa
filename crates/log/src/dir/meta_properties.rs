//! `meta.properties`: the cluster, node and directory id of a data directory. Its format is Kafka's
//! (`MetaProperties`), with the version of Norn's own layout in addition.
//!
//! A directory is formatted in two steps. The first startup writes its own id and the node's. The cluster's id follows once the
//! metadata have one, and before the first log is created: a directory without it contains no records.

use super::error::DirError;
use super::files::Files;
use super::journal::ring_files;
use super::migration::MIGRATED_VERSION;
use crate::format_version::{FORMAT_VERSION, FORMAT_VERSION_MAX, META_FILE};
use crate::log_id::LogId;
use norn_protocol::types::{format_uuid, parse_uuid};
use std::fmt::Write as _;
use uuid::Uuid;

/// Directory of the quorum's metadata log, in the first data directory.
pub const METADATA_DIR: &str = "__cluster_metadata";
/// The suffix of the format version during a migration. Norn 0.1 cannot parse such a version, and rejects the directory.
pub(super) const MIGRATING: &str = "-migrating";

/// The content of `meta.properties`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Meta {
    pub node_id: i32,
    /// A random id from the directory's creation, so that a replaced disk gets a different one.
    pub directory_id: Uuid,
    /// `None` until the directory belongs to a cluster.
    pub cluster_id: Option<String>,
    /// Whether the node may have voted with a metadata log in this directory. If that log is missing, the node has lost its votes.
    pub had_metadata_log: bool,
    /// A random id that is generated when the metadata log is replaced; see [`Meta::quorum_id`].
    pub metadata_log_id: Option<Uuid>,
    pub format_version: u32,
}

impl Meta {
    /// The directory's id in the metadata quorum. A replaced metadata log gets an id of its own. The directory's id must not
    /// change, or the controller would consider its replicas lost.
    pub fn quorum_id(&self) -> Uuid {
        self.metadata_log_id.unwrap_or(self.directory_id)
    }

    /// Creates the metadata for a new, empty directory.
    fn new(node_id: i32) -> Meta {
        Meta {
            node_id,
            directory_id: Uuid::from_bytes(norn_env::rand::uuid_bytes()),
            cluster_id: None,
            had_metadata_log: false,
            metadata_log_id: None,
            format_version: FORMAT_VERSION,
        }
    }

    pub(super) fn to_properties(&self) -> String {
        let mut out = String::from("# Written by Norn. Do not change.\nversion=1\n");
        let Meta { node_id, directory_id, cluster_id, had_metadata_log, metadata_log_id, format_version } =
            self;
        let _ = writeln!(out, "node.id={node_id}\ndirectory.id={}", format_uuid(*directory_id));
        if let Some(cluster_id) = cluster_id {
            let _ = writeln!(out, "cluster.id={cluster_id}");
        }
        if let Some(id) = metadata_log_id {
            let _ = writeln!(out, "norn.metadata.log.id={}", format_uuid(*id));
        }
        let _ = writeln!(out, "norn.metadata.log={had_metadata_log}\nnorn.format.version={format_version}");
        out
    }

    /// Parses the file's text. An error has the line number and what is wrong. Unknown keys, of a newer Kafka or
    /// Norn, are ignored: the format version says whether they matter.
    pub(super) fn parse(text: &str) -> Result<Meta, (usize, String)> {
        let mut cluster_id = None;
        let mut had_metadata_log = false;
        let mut metadata_log_id = None;
        let mut node_id = None;
        let mut directory_id = None;
        let mut format_version = None;
        let mut last = 0;
        for (number, line) in text.lines().enumerate() {
            last = number + 1;
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }

            let (key, value) =
                line.split_once('=').ok_or((last, format!("expected key=value, found {line:?}")))?;
            let key = key.trim();
            let value = value.trim();
            let invalid = |expected: &str| (last, format!("{key} must be {expected}, found {value:?}"));
            let id = || parse_uuid(value).ok_or_else(|| invalid("16 bytes in URL-safe base64"));
            match key {
                "cluster.id" => cluster_id = Some(value.to_owned()),
                "directory.id" => directory_id = Some(id()?),
                "norn.metadata.log.id" => metadata_log_id = Some(id()?),
                "node.id" => node_id = Some(value.parse().map_err(|_| invalid("a number"))?),
                "norn.metadata.log" => {
                    had_metadata_log = value.parse().map_err(|_| invalid("true or false"))?;
                }
                "norn.format.version" => {
                    let version = value.trim_suffix(MIGRATING);
                    format_version = Some(version.parse().map_err(|_| invalid("a number"))?);
                }
                _ => {}
            }
        }

        let missing = |key: &str| (last, format!("{key} is missing"));
        Ok(Meta {
            node_id: node_id.ok_or_else(|| missing("node.id"))?,
            directory_id: directory_id.ok_or_else(|| missing("directory.id"))?,
            cluster_id,
            had_metadata_log,
            metadata_log_id,
            format_version: format_version.ok_or_else(|| missing("norn.format.version"))?,
        })
    }

    /// Replaces the file, durably.
    pub(super) async fn write(&self, files: &Files) -> Result<(), DirError> {
        files.replace(META_FILE, vec![self.to_properties().into()]).await
    }
}

/// Reads the file, or creates it in a new directory. Returns whether the directory is new.
pub(super) async fn load_or_create(
    files: &Files,
    node_id: i32,
    cluster_id: Option<&str>,
) -> Result<(Meta, bool), DirError> {
    if let Some(meta) = load(files, node_id, cluster_id).await? {
        return Ok((meta, false));
    }
    let meta = Meta::new(node_id);
    meta.write(files).await?;
    Ok((meta, true))
}

/// Reads the file and checks that the directory belongs to this node, and to the cluster `cluster_id` if it is known. `None`
/// if the directory is new.
pub(super) async fn load(
    files: &Files,
    node_id: i32,
    cluster_id: Option<&str>,
) -> Result<Option<Meta>, DirError> {
    load_from(files, FORMAT_VERSION, node_id, cluster_id).await
}

/// Like [`load`], for any format from version `oldest` on.
pub(super) async fn load_from(
    files: &Files,
    oldest: u32,
    node_id: i32,
    cluster_id: Option<&str>,
) -> Result<Option<Meta>, DirError> {
    let dir = files.dir();
    let Some(bytes) = files.read(META_FILE).await? else {
        // The file is written before anything else, so that data without it is an error.
        let listed = files.disk.list("").await.map_err(files.error("listing", "."))?;
        return match listed.into_iter().find(|entry| is_ours(&entry.name)) {
            Some(entry) => Err(DirError::MetaMissing { dir, beside: entry.name }),
            None => Ok(None),
        };
    };
    let text = String::from_utf8_lossy(&bytes);
    let meta = Meta::parse(&text).map_err(|(line, what)| DirError::Meta { dir: dir.clone(), line, what })?;
    match meta.format_version {
        found if found > FORMAT_VERSION_MAX => {
            return Err(DirError::NewerFormat { dir, found, known: FORMAT_VERSION_MAX });
        }
        found if found >= oldest => {}
        MIGRATED_VERSION => return Err(DirError::NotMigrated { dir }),
        found => return Err(DirError::OlderFormat { dir, found }),
    }
    if meta.node_id != node_id {
        return Err(DirError::OtherNode { dir, found: meta.node_id, expected: node_id });
    }
    if let Some(expected) = cluster_id {
        check_cluster(&meta, dir, expected)?;
    }
    Ok(Some(meta))
}

/// Rejects a directory that belongs to another cluster.
pub(super) fn check_cluster(meta: &Meta, dir: String, expected: &str) -> Result<(), DirError> {
    match &meta.cluster_id {
        Some(found) if found != expected => {
            Err(DirError::OtherCluster { dir, found: found.clone(), expected: expected.to_owned() })
        }
        _ => Ok(()),
    }
}

/// Returns whether this name is only found in a directory that has been used.
fn is_ours(name: &str) -> bool {
    name == ring_files::DIR || name == METADATA_DIR || LogId::parse_dir_name(name).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn meta() -> Meta {
        Meta {
            node_id: 3,
            directory_id: Uuid::from_bytes(*b"my-directory-id\0"),
            cluster_id: Some("MkU3OEVBNTcwNTJENDM2Qg".to_owned()),
            had_metadata_log: true,
            metadata_log_id: Some(Uuid::max()),
            format_version: FORMAT_VERSION,
        }
    }

    #[test]
    fn the_file_reads_back_and_unknown_keys_are_ignored() {
        let text = meta().to_properties() + "some.later.key = x\n";
        assert!(text.contains("\ndirectory.id=bXktZGlyZWN0b3J5LWlkAA\n"), "{text}");
        assert_eq!(Meta::parse(&text), Ok(meta()));
        let without = Meta { cluster_id: None, had_metadata_log: false, metadata_log_id: None, ..meta() };
        assert_eq!(Meta::parse(&without.to_properties()), Ok(without));
    }

    #[test]
    fn a_missing_key_or_an_invalid_value_is_named_with_its_line() {
        let parse = |from, to| Meta::parse(&meta().to_properties().replace(from, to)).unwrap_err();
        assert_eq!(
            parse("node.id=3", "node.id=three"),
            (3, "node.id must be a number, found \"three\"".to_owned())
        );
        assert!(parse("directory.id=b", "directory.id=").1.contains("must be 16 bytes in URL-safe base64"));
        assert!(parse("node.id", "node").1.contains("node.id is missing"));
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_text_is_parsed_without_a_panic(text in "\\PC{0,200}") {
            let _ = Meta::parse(&text);
        }
    }
}
