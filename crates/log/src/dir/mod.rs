//! One data directory: its identity, its logs, and the group commits that make their writes durable.
//!
//! Opening takes the exclusive lock, checks `meta.properties`, reads the clean-shutdown marker or else replays the
//! journal into the segments, and starts the group commit task. This module does not read segments:
//! [`crate::partition`] opens the logs and submits what they write.

mod boot_note;
mod clean_shutdown;
mod epochs_lost;
mod error;
mod files;
mod group_commit;
mod health;
mod inspect;
mod journal;
mod key_map;
mod last_run;
mod listing;
mod log_state;
mod logs;
mod lost_journal;
mod meta_properties;
mod metadata_log;
mod migration;
mod names;
pub mod stored;
mod strays;
mod tails;
#[cfg(test)]
mod tests;

pub use crate::format_version::FORMAT_VERSION;
pub use boot_note::TAILS_MARK;
pub use error::DirError;
pub use group_commit::SyncTimes;
pub use health::Health;
pub use inspect::{JournalFrames, data_directory_of, recorded_recovery_points};
pub use journal::JournalConfig;
pub use journal::dry_run::JournalDryRun;
pub use last_run::LastRun;
pub use listing::FoundLogs;
pub use log_state::RecoveryPoint;
pub use logs::MovedLog;
pub use lost_journal::ACCEPT_LOSS_FILE;
pub use meta_properties::{METADATA_DIR, Meta};
pub use migration::{
    ConvertSnapshot, MIGRATED_VERSION, OlderDir, OlderFrame, OlderLogs, RecoveryPoints, STAGED_METADATA_DIR,
    check_migratable, check_migrated,
};
pub use tails::TailLimits;

use self::boot_note::is_boot_noted;
use self::clean_shutdown::CleanShutdown;
use self::files::Files;
use self::group_commit::queue::{Queue, Submission};
use self::group_commit::{GroupCommitTask, Submit};
use self::health::HealthSender;
use self::log_state::LogStates;
use self::lost_journal::JournalState;
use self::names::Names;
use self::tails::Tails;
use crate::durability::{GroupCommitHandle, LogKey, SyncError};
use crate::format_version::{DirFormat, META_FILE};
use crate::log_id::LogId;
use norn_env::budget::Budget;
use norn_env::disk::{DirLock, Disk};
use norn_env::sync::Mutex;
use norn_env::task::{self, Handle, ShutdownTrigger};
use norn_protocol::types::Offset;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use tokio::sync::{oneshot, watch};

/// The file that a process keeps locked while it uses the directory, as in Kafka. From its content a startup detects that unsynced
/// writes may be lost; see [`LogDir::note_boot`].
pub const LOCK: &str = ".lock";

/// How a data directory is opened.
#[derive(Debug, Clone, Default)]
pub struct DirConfig {
    pub node_id: i32,
    /// The cluster that the directory must belong to, unless it belongs to none yet. `None` accepts any.
    pub cluster_id: Option<String>,
    pub journal: JournalConfig,
}

/// A summary of opening a directory, for the startup log line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DirReport {
    /// The directory was empty.
    pub new: bool,
    /// The last shutdown was clean: logs that it closed need no scan.
    pub clean: bool,
    /// The last process has not synced all logs, and its tails or the page cache may have been lost since, or a sync has failed.
    pub lost_unsynced: bool,
    /// That loss may go beyond the tails, which hold no flushed record of a log with `flush.mode=async`.
    pub lost_written: bool,
    /// The journal was found missing or corrupt after such a loss, so the logs may lack flushed records too. Each startup reports
    /// this until [`LogDir::forget_lost_journal`].
    pub lost_journal: bool,
    /// The directory has an [`ACCEPT_LOSS_FILE`].
    pub is_loss_accepted: bool,
    pub journal_frames: u64,
    /// Bytes that the replay of the journal wrote to segments.
    pub bytes_replayed: u64,
}

/// How a directory was closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Closed {
    /// The directory has its clean-shutdown marker: its next startup needs no recovery.
    pub has_marker: bool,
    /// Directory names of logs that were not closed before.
    pub open: Vec<Arc<str>>,
}

/// How the directory's task ended: closed, or offline for this reason.
pub type DirExit = Result<(), DirError>;

/// The maximum number of logs that a directory creates concurrently. Creating files costs CPU time, which requests need too.
const CREATIONS_MAX: u64 = 2;

/// The maximum number of logs whose deleted segments a directory removes concurrently. A new segment waits behind these removals.
const REMOVALS_MAX: u64 = 8;
/// The logs that a directory closes at once: enough to fill group commits, but few enough to bound the memory.
const CLOSES_MAX: u64 = 128;

/// A handle on an open data directory. Clones are cheap.
#[derive(Clone)]
pub struct LogDir {
    files: Files,
    meta: Arc<Meta>,
    format: DirFormat,
    report: Arc<DirReport>,
    /// The states of the logs as the last process left them.
    logs: Arc<LogStates>,
    /// The last process's journal is missing or corrupt, or an earlier one was, and some logs have not been opened since.
    is_journal_corrupt: bool,
    /// Logs that the last process closed, which end at their flushed offset.
    closed: Arc<BTreeSet<Arc<str>>>,
    /// Offsets above the flushed ones that logs had reached, if no power was lost since.
    written: Arc<BTreeMap<Arc<str>, Offset>>,
    /// Logs that were moved here from other directories.
    moved_here: Arc<Mutex<BTreeMap<LogId, MovedLog>>>,
    /// The stray directories, which are logs that were quarantined for the operator.
    strays: Arc<Mutex<strays::Strays>>,
    names: Names,
    queue: Arc<Queue>,
    tails: Arc<Tails>,
    group_commit: GroupCommitHandle,
    creations: Budget,
    removals: Budget,
    closes: Budget,
    health: watch::Receiver<Health>,
    /// Set once the clean-shutdown marker is durable.
    has_marker: Arc<OnceLock<()>>,
    closing: Arc<ShutdownTrigger>,
}

/// The identity of a data directory, without opening or changing it; `None` if the directory is new. Errors are those
/// of [`LogDir::open`].
pub async fn check(disk: &Disk, node_id: i32, cluster_id: Option<&str>) -> Result<Option<Meta>, DirError> {
    meta_properties::load(&Files { disk: disk.clone() }, node_id, cluster_id).await
}

impl LogDir {
    /// Opens the directory. The returned handle's task ends when the directory is closed or goes offline, and frees
    /// the lock then. Dropping the handle stops the task at once, as a crash would.
    pub async fn open(disk: Disk, config: DirConfig) -> Result<(LogDir, Handle<DirExit>), DirError> {
        // The lock comes first: each later step may write, and another process may still use the directory.
        let disk = disk.with_cache_note(LOCK);
        let files = Files { disk: disk.clone() };
        let lock = lock(&files).await?;

        // The identity is checked before any recovery, so that a directory of another node or cluster stays unchanged.
        // `meta.properties` also decides an interrupted switch of the metadata log.
        let mut report = DirReport::default();
        let (meta, new) =
            meta_properties::load_or_create(&files, config.node_id, config.cluster_id.as_deref()).await?;
        report.new = new;
        metadata_log::finish_switch(&files, &meta).await?;
        let names = Names::load(&files).await?;

        // Without a clean-shutdown marker, this replays the journal into the segments and syncs them. Only then may the
        // journal's files be used again.
        let LastProcess { next_sequence, logs, closed, written, newest_journal_file, journal_state } =
            last_process(&files, config.journal, &mut report).await?;

        // A log that no clean shutdown has closed may have unsynced writes from an earlier, killed process. The previous boot id
        // is read here, before the current one replaces it below.
        let is_synced = report.new || (report.clean && closed.len() == logs.len());
        report.lost_unsynced = !is_synced && !is_boot_noted(&files).await?;
        let may_hide_loss = report.lost_unsynced;
        report.lost_written = may_hide_loss && !boot_note::is_boot_marked(&files).await?;
        norn_env::observe!(crate::LastProcessFound {
            root: disk.root().to_owned(),
            trusts_page_cache: !report.new && !report.clean && !report.lost_written,
        });
        lost_journal::note(&files, journal_state, &logs, &mut report).await?;

        // A new directory has no journal yet, and has lost nothing. Its logs keep their recorded epochs if they are reopened.
        let is_journal_corrupt = journal_state != JournalState::Intact && !report.new;

        // The new checkpoint below hides that the journal was corrupt. So that fact is made durable first, for the logs
        // that this process may never open.
        let has_lost_epochs = epochs_lost::note(&files, is_journal_corrupt).await?;
        let is_journal_corrupt = is_journal_corrupt || has_lost_epochs;

        // The ring begins with a durable checkpoint of all logs. Until then the newest journal file, or the marker, is
        // the only record of their flushed offsets, and stays unchanged.
        let newest = newest_journal_file.as_deref();
        let ring =
            journal::ring_files::open_ring(&files, config.journal, next_sequence, &logs, newest).await?;

        // Without the current boot id, an interrupted startup would look like a power loss to the next one. That is safe, so a
        // full disk may prevent the write. After a possible loss, the old boot id stays until the controller knows of the loss;
        // see `LogDir::note_boot`.
        if !may_hide_loss {
            let _may_fail = boot_note::write(&files).await;
        }

        // The marker is removed after the journal has recorded its content, so that no crash loses both. It is removed
        // before anything is appended, so that no later crash looks like a clean shutdown.
        clean_shutdown::remove(&files).await?;

        // The directory is recovered. Its task takes over the ring and the lock.
        let queue = Arc::new(Queue::new(logs.keys().cloned()));
        let (health_sender, health) = watch::channel(Health::Online);
        let (trigger, closing) = task::shutdown();
        let health_sender = HealthSender(health_sender);
        let group_commits =
            GroupCommitTask::new(disk, config.journal, queue.clone(), ring, logs.clone(), closed.clone());
        let has_marker = Arc::default();
        let tails = Arc::<Tails>::default();
        let group_commits = group_commits.run_with_tails(closing, tails.clone(), files.clone());
        let task =
            run(group_commits, files.clone(), lock, health_sender, Arc::clone(&has_marker), may_hide_loss);

        // Offsets above the flushed ones prove a loss only if the page cache and the journal are both intact.
        let written = if may_hide_loss || is_journal_corrupt { BTreeMap::new() } else { written };
        let dir = LogDir {
            files,
            format: DirFormat::new(meta.format_version),
            meta: Arc::new(meta),
            written: Arc::new(written),
            report: Arc::new(report),
            logs: Arc::new(logs),
            closed: Arc::new(closed),
            moved_here: Arc::default(),
            strays: Arc::default(),
            names,
            is_journal_corrupt,
            group_commit: GroupCommitHandle::new(Arc::new(Submit {
                queue: queue.clone(),
                tails: tails.clone(),
            })),
            queue,
            tails,
            creations: Budget::of_pending_work("new logs", CREATIONS_MAX),
            removals: Budget::of_pending_work("removals of segments", REMOVALS_MAX),
            closes: Budget::new("the logs that are being closed", CLOSES_MAX),
            health,
            has_marker,
            closing: Arc::new(trigger),
        };
        Ok((dir, task::spawn("data-directory", task)))
    }

    /// The directory's identity, as this handle has last read or written it.
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Assigns the directory to this cluster, durably, before it gets its first log. Fails if it belongs to another cluster.
    pub async fn join_cluster(&mut self, cluster_id: &str) -> Result<(), DirError> {
        meta_properties::check_cluster(&self.meta, self.files.dir(), cluster_id)?;
        self.change_meta(|meta| meta.cluster_id = Some(cluster_id.to_owned())).await
    }

    /// Notes, durably, that the directory has a metadata log, before the node votes with it.
    pub async fn note_metadata_log(&mut self) -> Result<(), DirError> {
        self.change_meta(|meta| meta.had_metadata_log = true).await
    }

    /// Records the machine's current boot, so that the next startup does not report [`DirReport::lost_unsynced`] again. Call it
    /// once the controller knows of the possible loss. A directory that is closed before gets no clean-shutdown marker, which
    /// would hide the loss.
    pub async fn note_boot(&self) -> Result<(), DirError> {
        boot_note::write(&self.files).await
    }

    /// Lets the logs keep small appends in memory for a moment, whenever the directory is busy.
    pub fn defer_writes(&self, limits: TailLimits) {
        self.tails.allow(limits);
    }

    async fn change_meta(&mut self, change: impl FnOnce(&mut Meta)) -> Result<(), DirError> {
        let mut changed = Meta::clone(&self.meta);
        change(&mut changed);
        if changed != *self.meta {
            let (_permit, version) = self.format.begin_write().await;
            changed.format_version = version;
            changed.write(&self.files).await?;
            self.meta = Arc::new(changed);
        }
        Ok(())
    }

    /// The report on the opening of this directory.
    pub fn report(&self) -> &DirReport {
        &self.report
    }

    /// The disk that holds the directory.
    pub fn disk(&self) -> &Disk {
        &self.files.disk
    }

    /// How long the syncs of its group commits take.
    pub fn sync_times(&self) -> SyncTimes {
        self.queue.sync_times.clone()
    }

    /// The directory's health, which changes once: from online to offline or closed.
    pub fn health(&self) -> watch::Receiver<Health> {
        self.health.clone()
    }

    /// The recovery point that the last process recorded of the log with this directory name; `None` if it recorded
    /// none.
    pub fn recovery_point(&self, dir_name: &str) -> Option<RecoveryPoint> {
        self.logs.get(dir_name).map(|log| log.flushed)
    }

    /// The group commits of the directory's disk.
    pub fn group_commit(&self) -> &GroupCommitHandle {
        &self.group_commit
    }

    /// Records in the journal that the log's directory is about to be removed, so that no replay writes its ranges into another
    /// log of that name.
    async fn forget_log(&self, log: LogKey) -> Result<(), SyncError> {
        let (reply, response) = oneshot::channel();
        self.queue.push(log, Submission::Delete(reply));
        task::wait(|| "group commits: a log's removal".to_owned(), response)
            .await
            .unwrap_or_else(|_| Err(SyncError::ended()))
    }

    /// Takes the directory offline until the next startup if its files are gone. Writes to the open files would still succeed, and
    /// the replicas would stay in sync with no records on disk.
    pub async fn take_offline_if_deleted(&self) {
        // The directory itself is no evidence: `rm -rf` leaves a mount point in place.
        if self.disk().was_deleted(META_FILE).await {
            let reason = "it or its meta.properties was deleted or renamed while the broker was running";
            self.queue.fail(SyncError::new(reason));
        }
    }

    /// Makes all submitted writes durable, writes the clean-shutdown marker and frees the lock. The caller has closed all logs
    /// before. If one is still open, or a sync of one failed, the directory gets no marker, and the next startup recovers all its
    /// logs.
    pub async fn close(&self) -> Result<Closed, DirError> {
        self.closing.signal();
        let mut health = self.health.clone();
        let ended = task::wait(
            || "data directory: its task's end".to_owned(),
            health.wait_for(|health| *health != Health::Online),
        );
        let reason = match ended.await.as_deref() {
            Ok(Health::Offline(reason)) => reason.to_string(),
            Ok(_) => {
                return Ok(Closed {
                    has_marker: self.has_marker.get().is_some(),
                    open: self.queue.open_logs(),
                });
            }
            Err(_) => "its task was stopped".to_owned(),
        };
        Err(DirError::Offline { dir: self.files.dir(), reason })
    }
}

/// The state that the previous process left in the directory.
#[derive(Default)]
struct LastProcess {
    /// The next sequence of the journal.
    next_sequence: u64,
    logs: LogStates,
    /// Logs that were closed.
    closed: BTreeSet<Arc<str>>,
    /// High watermarks above flushed offsets.
    written: BTreeMap<Arc<str>, Offset>,
    /// The journal file with the latest frame.
    newest_journal_file: Option<String>,
    journal_state: JournalState,
}

async fn lock(files: &Files) -> Result<DirLock, DirError> {
    files.disk.lock(LOCK).await.map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => DirError::InUse { dir: files.dir() },
        _ => files.error("locking", LOCK)(error),
    })
}

/// Reads the clean-shutdown marker, or replays the journal.
async fn last_process(
    files: &Files,
    config: JournalConfig,
    report: &mut DirReport,
) -> Result<LastProcess, DirError> {
    if let Some(CleanShutdown { next_sequence, closed, unopened }) = clean_shutdown::read(files).await? {
        report.clean = true;
        return Ok(LastProcess {
            next_sequence,
            closed: closed.keys().cloned().collect(),
            logs: closed.into_iter().chain(unopened).collect(),
            ..LastProcess::default()
        });
    }

    let (plan, journal) = journal::replay::replay(files, config).await?;
    for (file, at) in &journal.corrupt {
        norn_env::sometimes!("corrupt journal found");
        tracing::error!(
            code = "journal-corrupt",
            dir = files.dir(),
            file,
            at,
            "a journal file is corrupt or missing: entries are lost, and logs verify their leader epochs against their records"
        );
    }
    report.journal_frames = journal.frames;
    report.bytes_replayed = journal.bytes_written;
    Ok(LastProcess {
        next_sequence: plan.next_sequence,
        logs: plan.logs,
        written: plan.written,
        closed: BTreeSet::new(),
        journal_state: JournalState::of(&journal),
        newest_journal_file: journal.newest_file,
    })
}

/// Writes the clean-shutdown marker.
async fn close(files: &Files, marker: &CleanShutdown) -> Result<(), DirError> {
    if marker.unopened.is_empty() {
        epochs_lost::forget(files).await?;
    }
    clean_shutdown::write(files, marker).await
}

/// The directory's task, which owns the lock: it runs the group commits, then writes the clean-shutdown marker.
async fn run(
    group_commits: impl Future<Output = Result<Option<CleanShutdown>, SyncError>>,
    files: Files,
    lock: DirLock,
    health: HealthSender,
    has_marker: Arc<OnceLock<()>>,
    may_hide_loss: bool,
) -> DirExit {
    let ended = match group_commits.await {
        Ok(Some(_)) if may_hide_loss && !is_boot_noted(&files).await.unwrap_or(false) => Ok(()),
        Ok(Some(marker)) => close(&files, &marker).await.map(|()| {
            let _ = has_marker.set(());
        }),
        Ok(None) => Ok(()),
        Err(error) => Err(DirError::Offline { dir: files.dir(), reason: error.reason.to_string() }),
    };
    drop(lock);
    match &ended {
        Ok(()) => health.closed(),
        Err(error) => health.offline(error),
    }
    ended
}
