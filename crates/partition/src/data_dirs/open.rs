//! Opens the data directories when the broker starts.

use std::{collections::BTreeMap, io, path::Path};

use futures::future::join_all;
use norn_config::Config;
use norn_env::{
    clock::{self, Duration},
    disk::{CacheSize, Disk},
    task::{self, Handle, Tasks},
};
use norn_log::dir::{self, DirConfig, DirError, DirExit, FoundLogs, JournalConfig, LogDir, METADATA_DIR};
use norn_node::error::BrokerError;
use tracing::{error, info, warn};
use uuid::Uuid;

use crate::migration::{self, UsedDir};

/// How long the data directories may take to close after a failed startup.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The total timeout for recording a registration in all directories.
const NOTE_TIMEOUT: Duration = Duration::from_secs(5);

/// The error of a data directory that has the same id as an earlier one in `log.dirs`.
#[derive(Debug, thiserror::Error)]
#[error(
    "it has the same directory.id as {other}, so both are one directory, or one is a copy of the other. If this node has already \
     run with both in log.dirs, each may have records that the other lacks: keep both in their order, and set a new random \
     directory.id in the meta.properties of the later one. Otherwise list only the one with the newest records (`norn log verify \
     DIR` shows the end offsets), and do not delete the other until you have checked the topics"
)]
struct SameId {
    other: String,
}

/// The configured data directories that are open.
#[derive(Default)]
pub struct OpenDirs {
    pub dirs: Vec<LogDir>,
    /// The tasks of the open directories. One ends when its directory goes offline.
    pub tasks: Tasks<DirExit>,
    /// The directories that could not be opened or are missing, each with the reason.
    pub unavailable: Vec<(String, String)>,
    /// The logs in each open directory.
    pub logs: Vec<FoundLogs>,
}

/// Opens all data directories whose disks work, and adds them to `open`. The first one contains the metadata, so its disk must
/// work. The caller must close the open directories after an error, or if it cancels the call.
///
/// # Errors
/// Also if any of them is in use, belongs to another node or cluster, or is a copy of another one.
pub async fn open_all(config: &Config, open: &mut OpenDirs) -> Result<(), BrokerError> {
    let used = check_all(config).await?;
    if used.iter().any(UsedDir::needs_migration) {
        Box::pin(migration::migrate(config, &used)).await?;
        // An interrupted migration may have hidden a metadata log from the first check.
        check_all(config).await?;
    }
    for path in &config.storage.log_dirs {
        let cluster_id = open.dirs.iter().find_map(|dir| dir.meta().cluster_id.clone());
        match open_dir(config, path, cluster_id).await {
            Ok((dir, task, logs)) => {
                open.dirs.push(dir);
                open.tasks.add(task);
                open.logs.push(logs);
            }
            Err(
                error @ (BrokerError::Disk { .. }
                | BrokerError::Dir(DirError::Disk { .. } | DirError::Offline { .. })),
            ) if !open.dirs.is_empty() => {
                norn_env::sometimes!("start without a data directory");
                error!(
                    code = "directory-open-failed",
                    "{error}; its partitions are offline, all others stay available"
                );
                open.unavailable.push((path.display().to_string(), error.to_string()));
            }
            Err(error) => return Err(error),
        }
    }
    // `check_all` has skipped a directory whose disk failed only briefly.
    check_distinct(open.dirs.iter().map(|dir| (dir.meta().directory_id, dir.disk().root())))
}

/// Closes the directories when startup ends before any log was opened. They thus keep their clean-shutdown markers, even if one
/// of the other directories hangs.
pub async fn close_unused(dirs: &[LogDir]) {
    let closing = join_all(dirs.iter().map(LogDir::close));
    let _result = task::wait(
        || "the data directories to close".into(),
        clock::timeout_at(clock::now() + CLOSE_TIMEOUT, closing),
    )
    .await;
}

/// Checks all directories before the first one is opened, since that removes its clean-shutdown marker. Ignores disk errors,
/// which opening the directory will report. Returns those that have been used before.
///
/// # Errors
/// If a directory belongs to another node or cluster, if two directories have the same id, or if a directory other than the
/// first one contains metadata.
async fn check_all(config: &Config) -> Result<Vec<UsedDir>, BrokerError> {
    let mut cluster_id = None;
    let mut used = vec![];
    let mut with_metadata = vec![];
    for (index, path) in config.storage.log_dirs.iter().enumerate() {
        let Ok(disk) = Disk::open(path) else { continue };
        match dir::check_migratable(&disk, config.node_id, cluster_id.as_deref()).await {
            Ok(Some(meta)) => {
                cluster_id = cluster_id.or(meta.cluster_id.clone());
                used.push(UsedDir { is_first: index == 0, disk: disk.clone(), meta });
            }
            Ok(None) | Err(DirError::Disk { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        if disk.list(METADATA_DIR).await.is_ok_and(|files| !files.is_empty()) {
            with_metadata.push((index, path.display().to_string()));
        }
    }

    check_distinct(used.iter().map(|dir| (dir.meta.directory_id, dir.disk.root())))?;

    let expected = config.storage.log_dirs.first().map(|path| path.display().to_string()).unwrap_or_default();
    match with_metadata.as_slice() {
        [] | [(0, _)] => Ok(used),
        [(_, found)] => Err(BrokerError::MetadataElsewhere { found: found.clone(), expected }),
        several => {
            let dirs: Vec<&str> = several.iter().map(|(_, dir)| dir.as_str()).collect();
            Err(BrokerError::MetadataTwice { dirs: dirs.join(" and ") })
        }
    }
}

/// Checks that no two directories have the same id. The metadata names a replica's directory by its id, so it cannot tell a
/// stale copy from its original.
fn check_distinct<'a>(dirs: impl Iterator<Item = (Uuid, &'a Path)>) -> Result<(), BrokerError> {
    let mut seen = BTreeMap::new();
    for (id, path) in dirs {
        if let Some(other) = seen.insert(id, path) {
            let source = io::Error::other(SameId { other: other.display().to_string() });
            return Err(BrokerError::Disk { dir: path.display().to_string(), source });
        }
    }
    Ok(())
}

/// Opens a data directory and lists its logs.
async fn open_dir(
    config: &Config,
    path: &Path,
    cluster_id: Option<String>,
) -> Result<(LogDir, Handle<DirExit>, FoundLogs), BrokerError> {
    let shown = path.display();
    let disk = Disk::open(path).map_err(|source| BrokerError::Disk { dir: shown.to_string(), source })?;
    let disk = disk.with_threads(config.threads().disk);
    let disk = disk.with_cache_size(CacheSize {
        disks: config.storage.log_dirs.len(),
        max: config.storage.open_files_max,
    });
    let journal = JournalConfig { file_bytes: config.storage.journal_file_bytes, ..JournalConfig::default() };
    let (dir, task) = LogDir::open(disk, DirConfig { node_id: config.node_id, cluster_id, journal }).await?;
    let logs = dir.logs().await?;
    let report = dir.report();
    if report.new {
        norn_env::sometimes!("data directory created");
        info!("{shown}: created a new data directory");
    } else if report.clean && !report.lost_unsynced {
        norn_env::sometimes!("start after a clean shutdown");
        info!("{shown}: the last shutdown was clean, no log is scanned");
    } else {
        info!(
            journal_frames = report.journal_frames,
            bytes = report.bytes_replayed,
            "{shown}: no clean shutdown, logs are scanned from their recorded flushed offsets"
        );
    }
    Ok((dir, task, logs))
}

/// The ids of the directories, which the metadata image uses.
pub fn ids(dirs: &[LogDir]) -> Vec<Uuid> {
    dirs.iter().map(|dir| dir.meta().directory_id).collect()
}

/// Records in each directory that the controller knows of a possible loss of unflushed records; see [`LogDir::note_boot`]. If
/// this fails, the next startup reports the loss again, which is harmless. Startup therefore waits only briefly for a disk that
/// hangs.
pub async fn note_boot(dirs: &[LogDir]) {
    let noted = join_all(dirs.iter().map(|dir| async {
        if let Err(error) = dir.note_boot().await {
            warn!("{error}");
        }
    }));
    let _result = clock::timeout_at(clock::now() + NOTE_TIMEOUT, noted).await;
}
