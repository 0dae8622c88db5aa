//! Replays the journal at startup after a crash: reads its files, and writes their ranges into the segments.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::entry::{self, UnknownKind};
use super::replay_plan::{FileOperation, ReplayPlan};
use super::ring_files::{self, DIR};
use super::{JournalConfig, concurrent, outdated, segment_writes};
use crate::dir::error::DirError;
use crate::dir::files::Files;
use crate::error::is_full;
use crate::frames::{self, Frame, Tail};
use crate::unverified;

/// A usual block of a file system. A write may need two more than its bytes fill, one at each end.
const BLOCK_BYTES: u64 = 4 << 10;

/// After this many bytes of frames, planning lets the other tasks of its thread run.
const YIELD_BYTES: usize = 1 << 20;

/// The cause of a failed replay if the disk stays full.
#[derive(Debug, thiserror::Error)]
#[error(
    "{error}. The journal keeps the records that the segments lack, so do not delete {DIR} or any segment. Add or free \
     {needed_mib} MiB of space or quota, and restart the node"
)]
struct NoSpace {
    error: io::Error,
    needed_mib: u64,
}

/// A summary of the replay, for the startup log line.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(in crate::dir) struct ReplayReport {
    pub frames: u64,
    pub bytes_written: u64,
    /// The journal file with the latest frame.
    pub newest_file: Option<String>,
    /// Frames that were once durable, and are corrupt or missing: file and position.
    pub corrupt: Vec<(String, u64)>,
    /// Whether all files of the ring exist.
    pub has_all_files: bool,
}

/// Replays the journal into the segments and syncs them. Returns the plan without its operations.
pub(in crate::dir) async fn replay(
    files: &Files,
    config: JournalConfig,
) -> Result<(ReplayPlan, ReplayReport), DirError> {
    let (mut plan, mut report) = read_plan(files, config).await?;
    let needed_bytes = needed_bytes(&plan);
    report.bytes_written =
        write(files, &mut plan).await.map_err(|error| explain_full(error, needed_bytes))?;
    if report.bytes_written > 0 {
        norn_env::sometimes!("journal-played");
    }
    Ok((plan, report))
}

/// Takes the markers and operations out of the plan, and writes them. Returns the number of bytes written to segments.
async fn write(files: &Files, plan: &mut ReplayPlan) -> Result<u64, DirError> {
    let markers = std::mem::take(&mut plan.unverified).into_iter().map(|log| async move {
        unverified::mark(&files.disk, &log).await.map_err(files.error("writing a marker into", &log))
    });
    concurrent::run(markers).await?;
    segment_writes::write_all(files, std::mem::take(&mut plan.segments)).await
}

/// The disk space that the plan needs if the segments lack all of its bytes.
fn needed_bytes(plan: &ReplayPlan) -> u64 {
    let writes = plan.segments.values().flatten().map(FileOperation::written_bytes);
    let markers = plan.unverified.len() as u64 * BLOCK_BYTES;
    writes.map(|bytes| bytes + 2 * BLOCK_BYTES).sum::<u64>() + markers
}

/// Adds advice to the error of a full disk.
fn explain_full(error: DirError, needed_bytes: u64) -> DirError {
    match error {
        DirError::Disk { operation, file, dir, source } if is_full(&source) => {
            norn_env::sometimes!("rare: replay of the journal finds no space");
            let kind = source.kind();
            let cause = NoSpace { error: source, needed_mib: needed_bytes.div_ceil(1 << 20) };
            DirError::Disk { operation, file, dir, source: io::Error::new(kind, cause) }
        }
        other => other,
    }
}

/// Reads the journal and plans its replay. Changes no file.
pub(in crate::dir) async fn read_plan(
    files: &Files,
    config: JournalConfig,
) -> Result<(ReplayPlan, ReplayReport), DirError> {
    let mut report = ReplayReport::default();
    if !files.disk.exists(DIR).await.map_err(files.error("looking up", DIR))? {
        return Ok((ReplayPlan::new(0), report));
    }

    let mut content = read_files(files, config).await?;
    report.has_all_files = content.has_all_files;
    report.newest_file = content.newest.take().map(|(_, path)| path);
    report.frames = content.frames.len() as u64;
    let mut plan = content.plan(files).await?;
    let counts = |found: &CorruptFrames| found.before > plan.live_from;
    report.corrupt =
        content.corruptions.into_iter().filter(counts).map(|found| (found.file, found.at)).collect();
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

/// A frame with a valid checksum, not yet decoded.
struct StoredFrame {
    frame: Frame,
    file: Arc<str>,
    /// After corrupt bytes, something that looks like a frame may be part of a producer's record.
    follows_corruption: bool,
}

/// What the journal's files contain.
#[derive(Default)]
struct JournalContent {
    /// The frames, in the order of their sequences.
    frames: Vec<StoredFrame>,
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
    content.frames.sort_by_key(|stored| stored.frame.sequence);
    Ok(content)
}

impl JournalContent {
    /// Adds the frames of a file from position `at` on. Whatever is before it is corrupt.
    fn add_file(&mut self, files: &Files, path: &str, bytes: &Bytes, mut at: usize) -> Result<(), DirError> {
        let file: Arc<str> = path.into();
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

            for frame in scan.frames {
                self.frames.push(StoredFrame { frame, file: file.clone(), follows_corruption: at > 0 });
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

    /// Takes the frames, and plans their replay. Decodes one at a time, since the entries of small batches take several times as
    /// much memory as their frames.
    async fn plan(&mut self, files: &Files) -> Result<ReplayPlan, DirError> {
        let frames = std::mem::take(&mut self.frames);
        let live_from = frames.iter().filter_map(|stored| entry::live_from(&stored.frame.payload)).max();
        let mut plan = ReplayPlan::new(live_from.unwrap_or(0));
        let mut bytes_since_yield = 0;
        for StoredFrame { frame: Frame { sequence, at, payload }, file, follows_corruption } in frames {
            bytes_since_yield += payload.len();
            if bytes_since_yield >= YIELD_BYTES {
                bytes_since_yield = 0;
                tokio::task::yield_now().await;
            }

            match entry::decode(payload) {
                Some(Ok(frame)) => plan.frame(sequence, frame),
                Some(Err(UnknownKind(kind))) if !follows_corruption => {
                    return Err(DirError::NewerJournalEntry {
                        dir: files.dir(),
                        file: file.to_string(),
                        kind,
                    });
                }
                None | Some(Err(_)) => self.corruptions.push(CorruptFrames {
                    file: file.to_string(),
                    at: at as u64,
                    before: sequence + 1,
                }),
            }
        }
        Ok(plan.finish())
    }
}
