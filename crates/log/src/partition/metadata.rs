//! `partition.metadata`: the topic id that a partition's directory belongs to (KIP-516). So the directory of a
//! deleted topic is never taken for one of a new topic with the same name.
//!
//! The file has Kafka's two lines, and a third with their CRC, since directories are removed because of what it says.

use std::io;

use norn_env::disk::{DirEntry, Disk, TEMPORARY_SUFFIX};
use norn_protocol::types::{Offset, TopicId, parse_uuid};

use super::START_FILE;
use crate::segment::{LOG_SUFFIX, file_name};

/// Kafka's name of the file.
pub(crate) const METADATA_FILE: &str = "partition.metadata";

/// Writes the file, durably.
pub(crate) async fn write(disk: &Disk, dir: &str, topic_id: TopicId) -> io::Result<()> {
    disk.replace_file(&format!("{dir}/{METADATA_FILE}"), vec![encode(topic_id).into()]).await
}

/// Returns whether a directory with these files, but without a valid `partition.metadata`, may be from an interrupted creation.
/// That writes an empty segment first and the metadata file last. With any other files, the metadata file was corrupted or lost.
pub(crate) fn is_unfinished(files: &[DirEntry]) -> bool {
    let first = file_name(Offset::ZERO, LOG_SUFFIX);
    let has_offsets = |file: &DirEntry| {
        if file.name.ends_with(LOG_SUFFIX) {
            file.len > 0 || file.name != first
        } else {
            file.name == START_FILE
        }
    };
    !files.iter().any(has_offsets)
}

/// Returns whether a directory is not empty, and contains only files that the creation of a log writes. Any other file may belong
/// to the operator.
pub(crate) fn has_only_first_files(files: &[DirEntry]) -> bool {
    let first = [file_name(Offset::ZERO, LOG_SUFFIX), format!("{METADATA_FILE}{TEMPORARY_SUFFIX}")];
    !files.is_empty() && files.iter().all(|file| !file.is_dir && first.contains(&file.name))
}

/// The topic id of the log in directory `dir`. `None` if the file is missing or corrupt; see `is_unfinished`.
pub async fn read_topic_id(disk: &Disk, dir: &str) -> io::Result<Option<TopicId>> {
    let content = disk.read_file(&format!("{dir}/{METADATA_FILE}")).await?;
    Ok(content.and_then(|content| decode(&content)))
}

/// Returns whether the file in directory `dir` shows this topic id, even if the file is corrupt.
pub(crate) async fn shows_topic_id(disk: &Disk, dir: &str, topic_id: TopicId) -> io::Result<bool> {
    let content = disk.read_file(&format!("{dir}/{METADATA_FILE}")).await?;
    Ok(content.is_some_and(|content| shows(&content, topic_id)))
}

/// The id and its CRC each identify the topic, so one of them suffices.
fn shows(bytes: &[u8], topic_id: TopicId) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let valid = encode(topic_id);
    valid.lines().skip(1).any(|line| text.contains(line))
}

fn encode(topic_id: TopicId) -> String {
    let lines = format!("version: 0\ntopic_id: {topic_id}\n");
    let crc = crc32c::crc32c(lines.as_bytes());
    format!("{lines}crc32c: {crc:08x}\n")
}

fn decode(bytes: &[u8]) -> Option<TopicId> {
    let text = std::str::from_utf8(bytes).ok()?;
    let id = text.strip_prefix("version: 0\ntopic_id: ")?.lines().next()?;
    parse_uuid(id).map(TopicId).filter(|id| encode(*id) == text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use uuid::Uuid;

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn the_topic_id_reads_back(id in any::<u128>()) {
            let id = TopicId(Uuid::from_u128(id));
            prop_assert_eq!(decode(encode(id).as_bytes()), Some(id));
        }
    }

    #[test]
    fn a_file_with_a_flipped_bit_still_shows_only_its_own_topic() {
        let own = TopicId(Uuid::from_u128(1 << 90 | 77));
        let other = TopicId(Uuid::from_u128(1 << 30 | 78));
        let text = encode(own);
        for bit in 0..text.len() * 8 {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(shows(&bytes, own) && !shows(&bytes, other));
        }
        assert!(shows(format!("topic_id: {own}\n").as_bytes(), own));
        assert!(!shows(b"version: 0\n", own));
    }

    #[test]
    fn corrupt_content_has_no_topic_id() {
        let text = encode(TopicId(Uuid::from_u128(1 << 90 | 77)));
        for bit in 0..text.len() * 8 {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&bytes), None);
        }
        assert_eq!(decode(b""), None);
        assert_eq!(decode(b"version: 0\ntopic_id: AAAA"), None);
    }
}
