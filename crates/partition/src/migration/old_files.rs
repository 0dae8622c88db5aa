//! Finds the frames in the files of a data directory of format 1, for [`norn_core::format1`] to read. Changes nothing.

use bytes::Bytes;
use norn_core::format1::{self, Flushed, Metadata};
use norn_env::disk::{DirEntry, Disk};
use norn_log::{
    dir::{METADATA_DIR, OlderFrame, OlderLogs, RecoveryPoint, RecoveryPoints},
    frames::{self, Frame, Tail},
    numbered_name,
    wal::{self, WalError},
};

use super::MigrationError;

const MARKER_FILE: &str = ".norn-clean-shutdown";
const JOURNAL_DIR: &str = ".journal";
const SNAPSHOT_PREFIX: &str = "snapshot-";

/// Reads the clean-shutdown marker. Without one, or with a corrupt one, reads the journal, which has the same information.
pub(super) async fn read_logs(disk: &Disk) -> Result<OlderLogs, MigrationError> {
    let marker = only_frame(&read(disk, MARKER_FILE).await?);
    if let Some(Ok((closed, unopened))) = marker.as_deref().map(format1::clean_shutdown) {
        return Ok(OlderLogs::Closed { closed: points(closed), unopened: points(unopened) });
    }
    let mut files = vec![];
    for file in list(disk, JOURNAL_DIR).await? {
        let path = format!("{JOURNAL_DIR}/{}", file.name);
        let bytes = read(disk, &path).await?;
        files.push(JournalFile::scan(path, bytes));
    }
    journal(disk, &files).map(OlderLogs::Journal)
}

/// Reads the metadata log, which may be missing. `was_closed`: the last shutdown was clean.
pub(super) async fn read_metadata(disk: &Disk, was_closed: bool) -> Result<Metadata, MigrationError> {
    let files = list(disk, METADATA_DIR).await?;
    if files.is_empty() {
        return Ok(Metadata::default());
    }

    let mut snapshot = None;
    if let Some(file) =
        files.iter().rfind(|file| numbered_name::parse(SNAPSHOT_PREFIX, &file.name, "").is_some())
    {
        let path = format!("{METADATA_DIR}/{}", file.name);
        let payload = only_frame(&read(disk, &path).await?);
        snapshot =
            Some(payload.ok_or_else(|| MigrationError::corrupt(disk, &path, "its checksum does not match"))?);
    }

    let mut records = vec![];
    let found = wal::read(disk, METADATA_DIR, &mut |record| records.push(record.payload)).await;
    let invalid = |file: &str, at: u64| {
        MigrationError::corrupt(disk, file, format!("no valid frame starts at byte {at}"))
    };
    match found.map(|found| found.torn_tail) {
        // A clean shutdown leaves no torn write, so the frame was acknowledged.
        Ok(Some((file, at, _))) if was_closed => return Err(invalid(&file, at)),
        Ok(_) => {}
        Err(WalError::Corrupt { file, at, .. }) => return Err(invalid(&file, at)),
        Err(error) => return Err(MigrationError::stopped(disk, error)),
    }
    format1::read_metadata(snapshot.as_deref(), &records)
        .map_err(|what| MigrationError::corrupt(disk, METADATA_DIR, what))
}

/// A file of the journal's ring.
struct JournalFile {
    path: String,
    bytes: Bytes,
    frames: Vec<Frame>,
    /// The sequence number of the last frame that follows invalid bytes, or 0 if there is none.
    after_invalid: u64,
}

impl JournalFile {
    fn scan(path: String, bytes: Bytes) -> JournalFile {
        let mut frames = vec![];
        let mut after_invalid = 0;
        let mut at = 0;
        loop {
            let scan = frames::scan(&bytes, at, None);
            if at > 0
                && let Some(first) = scan.frames.first()
            {
                after_invalid = first.sequence;
            }
            frames.extend(scan.frames);
            let Tail::Corrupt { next } = scan.tail else { break };
            at = next;
        }
        JournalFile { path, bytes, frames, after_invalid }
    }

    /// Returns whether frames after the `newest` one follow an invalid checkpoint. A single such frame does not count, because
    /// it was written together with the checkpoint, and the write may be torn.
    fn has_lost_checkpoint(&self, newest: u64) -> bool {
        self.frames.is_empty()
            && matches!(frames::scan(&self.bytes, 0, Some(newest)).tail,
                Tail::Corrupt { next } if frames::scan(&self.bytes, next, None).frames.len() > 1)
    }
}

/// The frames of all files. Fails if one that the replay needs is corrupt: it may have the only copy of acknowledged records.
fn journal(disk: &Disk, files: &[JournalFile]) -> Result<Vec<(u64, OlderFrame)>, MigrationError> {
    let mut all = vec![];
    let mut first_needed = 0_u64;
    let mut newest = 0_u64;
    for file in files {
        for Frame { sequence, payload, .. } in &file.frames {
            newest = newest.max(*sequence);
            if !format1::is_checkpoint(payload) {
                all.push((*sequence, OlderFrame::GroupCommit(payload.clone())));
                continue;
            }
            let (live_from, logs) = format1::checkpoint(payload)
                .map_err(|what| MigrationError::corrupt(disk, &file.path, what))?;
            first_needed = first_needed.max(live_from);
            all.push((*sequence, OlderFrame::Checkpoint { live_from, logs: points(logs) }));
        }
    }
    match files.iter().find(|file| file.after_invalid > first_needed || file.has_lost_checkpoint(newest)) {
        Some(file) => Err(MigrationError::corrupt(disk, &file.path, "valid frames follow an invalid one")),
        None => Ok(all),
    }
}

fn points(logs: Vec<Flushed>) -> RecoveryPoints {
    let point =
        |Flushed { log, segment, position, end }| (log.into(), RecoveryPoint { segment, position, end });
    logs.into_iter().map(point).collect()
}

/// The payload of a file that consists of one frame.
fn only_frame(bytes: &Bytes) -> Option<Bytes> {
    frames::scan(bytes, 0, Some(1)).frames.pop().map(|frame| frame.payload)
}

/// Reads a file. A missing file is empty.
async fn read(disk: &Disk, path: &str) -> Result<Bytes, MigrationError> {
    let bytes = disk.read_file(path).await;
    let failed = |error| MigrationError::stopped(disk, format!("reading {path} failed: {error}"));
    Ok(bytes.map_err(failed)?.unwrap_or_default())
}

/// Lists a directory. A missing directory is empty.
pub(super) async fn list(disk: &Disk, dir: &str) -> Result<Vec<DirEntry>, MigrationError> {
    match disk.list(dir).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(vec![]),
        listed => {
            listed.map_err(|error| MigrationError::stopped(disk, format!("listing {dir}/ failed: {error}")))
        }
    }
}
