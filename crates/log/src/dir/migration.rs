//! The changes on disk that turn a data directory of format 1 into one of the present format. The caller reads the old files.
//!
//! 1. *Stage.* The new clean-shutdown marker and the new metadata log are written under other names. Norn 0.1 can still
//!    start, and an interrupted migration begins again.
//! 2. *Commit.* `meta.properties` gets a version that all other builds refuse. An interrupted migration continues from here.
//! 3. *Finish.* The staged files replace the old ones, and producer snapshots are converted. `meta.properties` comes last.
//!
//! A killed process may have left a change that is visible and not durable. So a step that finds its work done still syncs.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use norn_env::disk::{DirEntry, DirLock, Disk};

use super::clean_shutdown::{self, CleanShutdown, MARKER_FILE};
use super::error::DirError;
use super::files::Files;
use super::journal::entry::{self, JournalFrame};
use super::journal::{replay_plan, ring_files, segment_writes};
use super::log_state::{LogState, LogStates, RecoveryPoint};
use super::meta_properties::{self, METADATA_DIR, MIGRATING, Meta};
use crate::checkpoint_file::{self, CheckpointContent};
use crate::format_version::{FORMAT_VERSION, META_FILE};
use crate::log_id::LogId;
use crate::partition::SNAPSHOT_SUFFIX;

/// The format that can be migrated.
pub const MIGRATED_VERSION: u32 = 1;
/// The caller stages the new metadata log in this directory.
pub const STAGED_METADATA_DIR: &str = "__cluster_metadata.staged";
const STAGED_MARKER_FILE: &str = ".norn-clean-shutdown.staged";

/// The logs whose producer snapshots are converted at once, so that their syncs overlap.
const CONVERSIONS_MAX: usize = 16;

/// The recovery points of logs, by directory name.
pub type RecoveryPoints = Vec<(Arc<str>, RecoveryPoint)>;

/// Converts a producer snapshot of format 1. `None` for any other bytes.
pub type ConvertSnapshot = fn(&[u8]) -> Option<Bytes>;

/// What the last process has recorded of its logs.
pub enum OlderLogs {
    /// The content of its clean-shutdown marker.
    Closed { closed: RecoveryPoints, unopened: RecoveryPoints },
    /// The frames of its journal, with their sequences.
    Journal(Vec<(u64, OlderFrame)>),
}

/// A frame of the journal.
pub enum OlderFrame {
    Checkpoint {
        live_from: u64,
        logs: RecoveryPoints,
    },
    /// A payload, which has the present encoding.
    GroupCommit(Bytes),
}

/// A data directory of format 1, locked for its migration.
pub struct OlderDir {
    files: Files,
    meta: Meta,
    is_committed: bool,
    _lock: DirLock,
}

/// Like [`check`](super::check), but accepts a directory that can be migrated.
pub async fn check_migratable(
    disk: &Disk,
    node_id: i32,
    cluster_id: Option<&str>,
) -> Result<Option<Meta>, DirError> {
    meta_properties::load_from(&Files { disk: disk.clone() }, MIGRATED_VERSION, node_id, cluster_id).await
}

/// Fails for a directory that has to be migrated. For tools, which change no directory.
pub async fn check_migrated(disk: &Disk) -> Result<(), DirError> {
    let files = Files { disk: disk.clone() };
    // A tool may have something to show even without this file.
    let text = files.read(META_FILE).await.ok().flatten().unwrap_or_default();
    match Meta::parse(&String::from_utf8_lossy(&text)) {
        Ok(meta) if meta.format_version == MIGRATED_VERSION => {
            Err(DirError::NotMigrated { dir: files.dir() })
        }
        _ => Ok(()),
    }
}

impl OlderDir {
    /// Locks the directory. `None` if it needs no migration.
    pub async fn lock(disk: Disk, node_id: i32) -> Result<Option<OlderDir>, DirError> {
        let files = Files { disk };
        let _lock = super::lock(&files).await?;
        let meta = check_migratable(&files.disk, node_id, None).await?;
        let Some(meta) = meta.filter(|meta| meta.format_version == MIGRATED_VERSION) else { return Ok(None) };
        let text = files.read(META_FILE).await?.unwrap_or_default();
        let is_committed = String::from_utf8_lossy(&text).trim_end().ends_with(MIGRATING);
        Ok(Some(OlderDir { files, meta, is_committed, _lock }))
    }

    pub fn disk(&self) -> &Disk {
        &self.files.disk
    }

    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Returns whether only [`OlderDir::finish`] remains. The old files may be gone then.
    pub fn is_committed(&self) -> bool {
        self.is_committed
    }

    /// Removes what was staged.
    ///
    /// # Panics
    /// If the migration is committed.
    pub async fn unstage(&self) -> Result<(), DirError> {
        assert!(!self.is_committed, "the staged files of a committed migration may be the only ones");
        if self.exists(STAGED_MARKER_FILE).await? {
            self.files.remove(STAGED_MARKER_FILE).await?;
        }
        self.remove_dir(STAGED_METADATA_DIR).await
    }

    /// Replays the journal into the segments, as Norn 0.1 would at startup, and stages a marker with the states of the logs.
    pub async fn stage_logs(&self, logs: OlderLogs) -> Result<(), DirError> {
        let (closed, mut unopened) = match logs {
            OlderLogs::Closed { closed, unopened } => (states(closed), states(unopened)),
            OlderLogs::Journal(frames) => (LogStates::new(), self.replay(frames).await?),
        };
        unopened.values_mut().for_each(commit_flushed);
        let marker = CleanShutdown { next_sequence: 1, closed, unopened };
        self.files.replace(STAGED_MARKER_FILE, clean_shutdown::encode(&marker)).await
    }

    async fn replay(&self, older: Vec<(u64, OlderFrame)>) -> Result<LogStates, DirError> {
        let mut frames = Vec::with_capacity(older.len());
        for (sequence, frame) in older {
            let frame = match frame {
                OlderFrame::Checkpoint { live_from, logs } => {
                    JournalFrame::Checkpoint { live_from, logs: states(logs) }
                }
                OlderFrame::GroupCommit(payload) => {
                    entry::decode(payload).and_then(Result::ok).ok_or_else(|| {
                        let error = io::Error::other(format!("frame {sequence} does not decode"));
                        self.files.error("replaying", ring_files::DIR)(error)
                    })?
                }
            };
            frames.push((sequence, frame));
        }
        frames.sort_by_key(|(sequence, _)| *sequence);
        frames.dedup_by_key(|(sequence, _)| *sequence);

        let plan = replay_plan::plan(frames);
        segment_writes::write_all(&self.files, plan.segments).await?;
        Ok(plan.logs)
    }

    /// Commits the migration, durably. Everything is staged before.
    pub async fn commit(&mut self) -> Result<(), DirError> {
        if !self.is_committed {
            // The version is the last value of the file.
            let text = format!("{}{MIGRATING}\n", self.meta.to_properties().trim_end());
            self.files.replace(META_FILE, vec![text.into()]).await?;
            self.is_committed = true;
        }
        self.sync("").await
    }

    /// Completes the migration, and frees the lock. The old journal goes first, which frees space for the rest.
    ///
    /// # Panics
    /// If the migration is not committed.
    pub async fn finish(self, convert: ConvertSnapshot) -> Result<(), DirError> {
        assert!(self.is_committed, "old files are removed only after the commit");
        self.remove_dir(ring_files::DIR).await?;
        if self.exists(STAGED_MARKER_FILE).await? {
            self.rename(STAGED_MARKER_FILE, MARKER_FILE).await?;
        }
        if self.exists(STAGED_METADATA_DIR).await? {
            self.remove_dir(METADATA_DIR).await?;
            self.rename(STAGED_METADATA_DIR, METADATA_DIR).await?;
        }
        self.sync("").await?;

        let mut logs = self.list("").await?;
        logs.retain(|entry| entry.is_dir && LogId::parse_dir_name(&entry.name).is_some());
        for logs in logs.chunks(CONVERSIONS_MAX) {
            let conversions: Vec<_> =
                logs.iter().map(|log| self.convert_snapshots(&log.name, convert)).collect();
            join_all(conversions).await.into_iter().collect::<Result<(), DirError>>()?;
        }

        let had_metadata_log = self.exists(METADATA_DIR).await? && !self.list(METADATA_DIR).await?.is_empty();
        let meta = Meta { format_version: FORMAT_VERSION, had_metadata_log, ..self.meta.clone() };
        meta.write(&self.files).await
    }

    /// Converts a log's producer snapshots. A corrupt snapshot stays as it is: the log then uses an older one, or its records.
    async fn convert_snapshots(&self, log: &str, convert: ConvertSnapshot) -> Result<(), DirError> {
        let mut snapshots = self.list(log).await?;
        snapshots.retain(|file| file.name.ends_with(SNAPSHOT_SUFFIX));
        for file in &snapshots {
            let path = format!("{log}/{}", file.name);
            let found = checkpoint_file::read(self.disk(), log, &file.name).await;
            let CheckpointContent::Body(older) = found.map_err(self.files.error("reading", &path))? else {
                continue;
            };
            if let Some(converted) = convert(&older) {
                let written = checkpoint_file::write(self.disk(), log, &file.name, &converted).await;
                written.map_err(self.files.error("writing", &path))?;
            }
        }
        self.sync(log).await
    }

    async fn exists(&self, name: &str) -> Result<bool, DirError> {
        self.disk().exists(name).await.map_err(self.files.error("looking up", name))
    }

    async fn list(&self, dir: &str) -> Result<Vec<DirEntry>, DirError> {
        self.disk().list(dir).await.map_err(self.files.error("listing", &format!("{dir}/")))
    }

    async fn sync(&self, dir: &str) -> Result<(), DirError> {
        self.disk().sync_dir(dir).await.map_err(self.files.error("syncing", &format!("{dir}/")))
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), DirError> {
        self.disk().rename(from, to).await.map_err(self.files.error("renaming", from))
    }

    /// Removes a directory, which may be missing, durably.
    async fn remove_dir(&self, name: &str) -> Result<(), DirError> {
        if self.exists(name).await? {
            self.disk().remove_dir(name).await.map_err(self.files.error("removing", name))?;
        }
        self.sync("").await
    }
}

fn states(points: RecoveryPoints) -> LogStates {
    let state = |flushed| {
        let mut state = LogState::default();
        state.opened(flushed);
        commit_flushed(&mut state);
        state
    };
    points.into_iter().map(|(log, flushed)| (log, state(flushed))).collect()
}

/// Raises the high watermark to the flushed offset. Format 1 has no high watermarks or other replicas, so flushed records are
/// committed.
fn commit_flushed(state: &mut LogState) {
    state.set_high_watermark(state.flushed.end);
}
