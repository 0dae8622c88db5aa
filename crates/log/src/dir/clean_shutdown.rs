//! The clean-shutdown marker of a data directory. It says that all logs were closed, that their segments are synced up to the
//! recovery points in the marker, and that the journal has nothing to replay. No marker is written if a log failed or was not
//! closed.
//!
//! Startup durably removes the marker once its content is in the journal, and before anything is appended. So a later crash is
//! never mistaken for a clean shutdown.

use super::error::DirError;
use super::files::Files;
use super::log_state::{self, LogStates};
use crate::frames;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use norn_env::disk::TEMPORARY_SUFFIX;

pub(super) const MARKER_FILE: &str = ".norn-clean-shutdown";
const SEQUENCE: u64 = 1;

/// The marker's content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CleanShutdown {
    /// The sequence of the journal's next frame.
    pub next_sequence: u64,
    /// Logs that were closed: each closed at its flushed offset.
    pub closed: LogStates,
    /// Logs that were not opened, or failed to open: the next startup recovers them from their flushed offset.
    pub unopened: LogStates,
}

pub(super) fn encode(marker: &CleanShutdown) -> Vec<Bytes> {
    let closed = log_state::encode(&marker.closed, frames::PAYLOAD_MAX / 16 * 15);
    let mut out = BytesMut::new();
    out.put_u64_le(marker.next_sequence);
    out.put_u32_le(closed.len() as u32);
    out.put_slice(&closed);
    out.put_slice(&log_state::encode(&marker.unopened, frames::PAYLOAD_MAX / 32 * 31 - closed.len()));
    let payload = out.freeze();
    vec![frames::header(SEQUENCE, std::slice::from_ref(&payload)), payload]
}

/// Decodes a marker; `None` if it is corrupt.
pub(super) fn decode(bytes: &Bytes) -> Option<CleanShutdown> {
    let mut payload = frames::scan(bytes, 0, Some(SEQUENCE)).frames.pop()?.payload;
    let next_sequence = payload.try_get_u64_le().ok()?;
    let closed_len = payload.try_get_u32_le().ok()? as usize;
    if closed_len > payload.len() {
        return None;
    }
    let closed = log_state::decode(payload.split_to(closed_len))?;
    Some(CleanShutdown { next_sequence, closed, unopened: log_state::decode(payload)? })
}

/// Reads the marker. Without one, or with a corrupt one, the start replays the journal.
pub(super) async fn read(files: &Files) -> Result<Option<CleanShutdown>, DirError> {
    Ok(files.read(MARKER_FILE).await?.and_then(|bytes| decode(&bytes)))
}

/// Removes the marker, and any partial marker left by an interrupted shutdown.
pub(super) async fn remove(files: &Files) -> Result<(), DirError> {
    for name in [MARKER_FILE, &format!("{MARKER_FILE}{TEMPORARY_SUFFIX}")] {
        if files.disk.exists(name).await.map_err(files.error("looking up", name))? {
            files.remove(name).await?;
        }
    }
    Ok(())
}

/// Writes the marker. Nothing else in the directory changes after it.
pub(super) async fn write(files: &Files, marker: &CleanShutdown) -> Result<(), DirError> {
    files.replace(MARKER_FILE, encode(marker)).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LogConfig;
    use crate::dir::{Closed, DirConfig, DirExit, JournalConfig, LogDir};
    use crate::log_id::LogId;
    use norn_env::disk::Disk;
    use norn_env::task::Handle;
    use norn_env::testing::run;
    use norn_protocol::types::TopicId;
    use proptest::prelude::*;
    use std::path::Path;
    use uuid::Uuid;

    fn marker() -> CleanShutdown {
        use crate::dir::log_state::tests::flushed;
        let closed = [("t-0".into(), flushed(4)), ("t-2".into(), flushed(5))].into();
        CleanShutdown { next_sequence: 9, closed, unopened: [("t-1".into(), flushed(6))].into() }
    }

    #[test]
    fn the_marker_reads_back() {
        assert_eq!(decode(&encode(&marker()).concat().into()), Some(marker()));
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn a_marker_with_a_flipped_bit_is_ignored(at in any::<prop::sample::Index>(), bit in 0..8u8) {
            let mut bytes = encode(&marker()).concat();
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            prop_assert_eq!(decode(&bytes.into()), None);
        }
    }

    async fn open(root: &Path) -> (LogDir, Handle<DirExit>) {
        let journal = JournalConfig { files: 3, file_bytes: 64 << 10 };
        let config = DirConfig { node_id: 1, cluster_id: None, journal };
        LogDir::open(Disk::open(root).unwrap(), config).await.unwrap()
    }

    #[test]
    fn a_log_that_was_not_closed_prevents_the_marker_of_its_directory() {
        run(|| async {
            let root = tempfile::tempdir().unwrap();
            let (dir, task) = open(root.path()).await;
            let id = |n| LogId { topic: "t".into(), partition: n, topic_id: TopicId::NONE };
            let mut logs = vec![];
            for n in 0..2 {
                logs.push(dir.open_log(id(n), LogConfig::default(), false, &mut |_| {}).await.unwrap().0);
            }
            dir.close_log(logs.remove(0)).await.unwrap();
            drop(logs);
            assert_eq!(dir.close().await.unwrap(), Closed { has_marker: false, open: vec!["t-1".into()] });
            assert!(matches!(task.await, Ok(Ok(()))));
            let (dir, _task) = open(root.path()).await;
            assert!(!dir.report().clean, "only the journal knows the state of the log that was not closed");
        });
    }

    #[test]
    fn a_log_that_failed_to_open_is_recovered_by_the_next_start_and_the_others_are_not() {
        run(|| async {
            let root = tempfile::tempdir().unwrap();
            let id = |topic_id| LogId { topic: "t".into(), partition: 0, topic_id };
            let ours = TopicId(Uuid::from_u128(1));
            let other = TopicId(Uuid::from_u128(2));
            let (dir, task) = open(root.path()).await;
            let (log, _) = dir.open_log(id(ours), LogConfig::default(), false, &mut |_| {}).await.unwrap();
            dir.close_log(log).await.unwrap();
            assert_eq!(dir.close().await.unwrap(), Closed { has_marker: true, open: vec![] });
            drop(task);

            let (dir, task) = open(root.path()).await;
            assert!(dir.closed.contains("t-0"));
            assert!(dir.open_log(id(other), LogConfig::default(), false, &mut |_| {}).await.is_err());
            assert!(dir.close().await.unwrap().has_marker);
            drop(task);
            let (dir, _task) = open(root.path()).await;
            assert!(dir.report().clean && !dir.closed.contains("t-0"));
        });
    }
}
