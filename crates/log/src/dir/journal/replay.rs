//! Replays the journal at startup after a crash: reads its files, and writes their ranges into the segments.

use super::JournalConfig;
use super::entry::{self, JournalFrame, UnknownKind};
use super::outdated;
use super::replay_plan::{self, FileOperation, ReplayPlan};
use super::ring::SegmentKey;
use super::ring_files::{self, DIR};
use crate::dir::error::DirError;
use crate::dir::files::Files;
use crate::error::none_if_missing;
use crate::frames::{self, Frame, Tail};
use crate::reserve;
use crate::segment;
use crate::unverified;
use bytes::Bytes;
use norn_env::disk::Open;

/// Segments that are written and synced at once.
const REPLAYED_TOGETHER: usize = 16;

/// A summary of the replay, for the startup log line.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(in crate::dir) struct ReplayReport {
    pub frames: u64,
    pub bytes_written: u64,
    pub segments_written: usize,
    /// The journal file with the latest frame.
    pub newest_file: Option<String>,
    /// Frames that were once durable, and are corrupt or missing: file and position.
    pub corrupt: Vec<(String, u64)>,
    /// Whether all files of the ring exist.
    pub has_all_files: bool,
}

/// Replays the journal into the segments and syncs them.
pub(in crate::dir) async fn replay(
    files: &Files,
    config: JournalConfig,
) -> Result<(ReplayPlan, ReplayReport), DirError> {
    let (plan, mut report) = read_plan(files, config).await?;
    for log in &plan.unverified {
        unverified::mark(&files.disk, log).await.map_err(files.error("writing a marker into", log))?;
    }

    let segments: Vec<_> = plan.segments.iter().collect();
    for together in segments.chunks(REPLAYED_TOGETHER) {
        let writes: Vec<_> = together
            .iter()
            .map(|(key, operations)| async move {
                let mut done = ReplayReport::default();
                write_segment(files, key, operations, &mut done).await.map(|()| done)
            })
            .collect();
        for done in futures::future::join_all(writes).await {
            let done = done?;
            report.bytes_written += done.bytes_written;
            report.segments_written += done.segments_written;
        }
    }
    if report.segments_written > 0 {
        norn_env::sometimes!("journal-played");
    }
    Ok((plan, report))
}

/// Reads the journal and plans its replay. Changes no file.
pub(in crate::dir) async fn read_plan(
    files: &Files,
    config: JournalConfig,
) -> Result<(ReplayPlan, ReplayReport), DirError> {
    let mut report = ReplayReport::default();
    if !files.disk.exists(DIR).await.map_err(files.error("looking up", DIR))? {
        return Ok((ReplayPlan { next_sequence: 1, ..ReplayPlan::default() }, report));
    }

    let JournalContent { frames, corruptions, newest, has_all_files } = read_files(files, config).await?;
    report.has_all_files = has_all_files;
    report.newest_file = newest.map(|(_, path)| path);
    report.frames = frames.len() as u64;
    let mut plan = replay_plan::plan(frames);
    let counts = |found: &CorruptFrames| found.before > plan.live_from;
    report.corrupt = corruptions.into_iter().filter(counts).map(|found| (found.file, found.at)).collect();
    if !report.corrupt.is_empty() {
        outdated::remove(files, &mut plan).await?;
    }
    Ok((plan, report))
}

/// Corrupt frames that valid ones follow. They are reported only if the replay needs them, since only those were surely
/// durable. Older frames may be torn: a process may have begun to overwrite their file, and the power may have failed before
/// the sync.
struct CorruptFrames {
    file: String,
    at: u64,
    /// All sequences of the lost frames are below this one.
    before: u64,
}

/// What the journal's files contain.
#[derive(Default)]
struct JournalContent {
    /// The valid frames with their sequences, in order.
    frames: Vec<(u64, JournalFrame)>,
    corruptions: Vec<CorruptFrames>,
    /// The sequence of the latest frame, and its file.
    newest: Option<(u64, String)>,
    has_all_files: bool,
}

async fn read_files(files: &Files, config: JournalConfig) -> Result<JournalContent, DirError> {
    let mut content = JournalContent::default();
    let listed = files.disk.list(DIR).await.map_err(files.error("listing", DIR))?;
    let paths: Vec<String> = listed.iter().map(|file| format!("{DIR}/{}", file.name)).collect();
    let mut without_checkpoint = vec![];
    for path in &paths {
        let Some(bytes) = files.read(path).await? else { continue };
        let before = content.frames.len();
        content.add_file(files, path, &bytes, 0)?;
        if content.frames.len() == before {
            without_checkpoint.push((path, bytes));
        }
    }
    for (path, bytes) in without_checkpoint {
        // One frame is written together with the checkpoint, which may be torn. Another one follows only after their sync.
        let newest = content.newest.as_ref().map_or(0, |(sequence, _)| *sequence);
        let Tail::Corrupt { next } = frames::scan(&bytes, 0, Some(newest)).tail else { continue };
        if frames::scan(&bytes, next, None).frames.len() > 1 {
            content.add_file(files, path, &bytes, next)?;
        }
    }

    let missing: Vec<String> =
        (0..config.files).map(ring_files::path).filter(|file| !paths.contains(file)).collect();
    content.has_all_files = missing.is_empty();
    if content.newest.is_some() {
        for file in missing {
            norn_env::sometimes!("rare: journal file is missing");
            content.corruptions.push(CorruptFrames { file, at: 0, before: u64::MAX });
        }
    }
    content.frames.sort_by_key(|(sequence, _)| *sequence);
    Ok(content)
}

impl JournalContent {
    /// Adds the frames of a file from position `at` on. Whatever is before it is corrupt.
    fn add_file(&mut self, files: &Files, path: &str, bytes: &Bytes, mut at: usize) -> Result<(), DirError> {
        let mut corrupt_from = (at > 0).then_some(0);
        loop {
            let scan = frames::scan(bytes, at, None);
            tracing::debug!(
                file = path,
                at,
                end = scan.end,
                first = scan.frames.first().map(|frame| frame.sequence),
                last = scan.frames.last().map(|frame| frame.sequence),
                tail = ?scan.tail,
                "journal file read"
            );
            if let (Some(at), Some(next)) = (corrupt_from.take(), scan.frames.first()) {
                self.corruptions.push(CorruptFrames { file: path.to_owned(), at, before: next.sequence });
            }
            let last = scan.frames.last().map(|last| (last.sequence, path.to_owned()));
            self.newest = self.newest.take().max(last);

            // After corrupt bytes, something that looks like a frame may be part of a producer's record.
            let is_from_start = at == 0;
            for Frame { sequence, at, payload } in scan.frames {
                match entry::decode(payload) {
                    Some(Ok(decoded)) => self.frames.push((sequence, decoded)),
                    Some(Err(UnknownKind(kind))) if is_from_start => {
                        return Err(DirError::NewerJournalEntry {
                            dir: files.dir(),
                            file: path.to_owned(),
                            kind,
                        });
                    }
                    None | Some(Err(_)) => self.corruptions.push(CorruptFrames {
                        file: path.to_owned(),
                        at: at as u64,
                        before: sequence + 1,
                    }),
                }
            }
            match scan.tail {
                Tail::Clean | Tail::Torn => return Ok(()),
                Tail::Newer { version } => {
                    return Err(DirError::NewerJournal { dir: files.dir(), file: path.to_owned(), version });
                }
                Tail::Corrupt { next } => {
                    at = next;
                    corrupt_from = Some(scan.end as u64);
                }
            }
        }
    }
}

/// Performs the operations on a segment's file.
pub(in crate::dir) async fn write_segment(
    files: &Files,
    key: &SegmentKey,
    operations: &[FileOperation],
    report: &mut ReplayReport,
) -> Result<(), DirError> {
    let (log, base) = key;
    let path = segment::path(log, *base, segment::LOG_SUFFIX);
    // The file's creation was durable before the journal had a range of it: a missing file was removed.
    if !files.disk.exists(&path).await.map_err(files.error("looking up", &path))? {
        return Ok(());
    }

    let file = files.disk.open_file(&path, Open::Write).await.map_err(files.error("opening", &path))?;
    let mut length = file.len().await.map_err(files.error("reading", &path))?;
    for operation in operations {
        match operation {
            FileOperation::Write { position, bytes } => {
                if *position > length {
                    // The file was shortened, and gets its length back with a gap. Without its index, recovery scans it.
                    let index = segment::path(log, *base, segment::INDEX_SUFFIX);
                    none_if_missing(files.disk.remove(&index).await)
                        .map_err(files.error("removing", &index))?;
                    files.disk.sync_dir(log).await.map_err(files.error("syncing", log))?;
                }
                report.bytes_written += bytes.len() as u64;
                let write = || file.write_at(*position, vec![bytes.clone()]);
                // Otherwise a full disk would keep the directory offline until the next startup.
                let written = reserve::with(&files.disk, write).await;
                written.map_err(files.error("writing", &path))?;
                length = length.max(*position + bytes.len() as u64);
            }
            FileOperation::Truncate { len } if *len < length => {
                file.truncate(*len).await.map_err(files.error("truncating", &path))?;
                length = *len;
            }
            FileOperation::Truncate { .. } => {}
        }
    }
    report.segments_written += 1;
    file.sync_data().await.map_err(files.error("syncing", &path))
}
