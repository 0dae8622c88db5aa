//! Opens one log: selects its data directory, resolves a conflict about its name, and recovers its producer state.

use std::{
    collections::BTreeSet,
    pin::Pin,
    task::{Context, Poll},
};

use futures::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use norn_core::{Millis, metadata::TopicConfig, producer::ProducerTable};
use norn_env::{
    clock::{self, Duration},
    task,
};
use norn_log::{LogError, LogId, PartitionLog, Visit, dir::LogDir};
use norn_protocol::types::{Offset, TopicId};
use tracing::{error, info, warn};

use super::{
    lost_records::{Origin, ReplicaToOpen},
    strays::quarantine,
};
use crate::partition::{producers::replay::visit_producers, settings::log_config};

/// An open log, and the states of the producers that wrote its records.
pub(super) struct OpenedLog {
    pub log: PartitionLog,
    pub producers: ProducerTable,
    /// The first offset of each corrupt range below the flushed offset.
    pub corrupt: BTreeSet<Offset>,
    /// The offsets of corrupt records that the producer state does not include.
    pub hidden: BTreeSet<Offset>,
    /// Whether the log has lost records that other replicas may have.
    pub is_incomplete: bool,
}

/// The result of opening a log. Data directories are named by their index.
pub(super) struct OpenOutcome {
    pub log: LogId,
    /// The directory that was tried first.
    pub first_dir: usize,
    /// The directory where the log was opened, or that was tried last.
    pub dir: usize,
    pub opened: Result<OpenedLog, LogError>,
}

/// A log that is being opened.
pub(super) struct LogOpening {
    pub log: LogId,
    outcome: BoxFuture<'static, OpenOutcome>,
}

impl LogOpening {
    /// Prepares to open a log. If the log exists, `dirs` contains only its directory. Otherwise the log is created in the
    /// first of `dirs` that is writable, has space and can give it its name. `dirs` is never empty.
    pub fn new(dirs: Vec<(usize, LogDir)>, replica: ReplicaToOpen, log: LogId, config: TopicConfig) -> Self {
        let id = log.clone();
        let first_dir = dirs[0].0;
        let outcome = async move {
            replica.report_missing(&id).await;
            let (dir, opened) = open_in_first(dirs, &replica, &id, &config).await;
            OpenOutcome { log: id, first_dir, dir, opened }
        };
        LogOpening { log, outcome: outcome.boxed() }
    }
}

impl Future for LogOpening {
    type Output = OpenOutcome;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<OpenOutcome> {
        self.outcome.poll_unpin(cx)
    }
}

/// A data directory with less free space gets a new log only if no other has more. This amount is enough for a log's files, its
/// first records, and the part of the journal that is not allocated yet.
const NEW_LOG_FREE_BYTES: u64 = 16 << 20;

/// How long a new log waits to learn the free space of all data directories. One that hangs does not answer.
const FREE_SPACE_TIMEOUT: Duration = Duration::from_millis(100);

async fn open_in_first(
    dirs: Vec<(usize, LogDir)>,
    replica: &ReplicaToOpen,
    id: &LogId,
    config: &TopicConfig,
) -> (usize, Result<OpenedLog, LogError>) {
    let has_choice = dirs.len() > 1;
    let mut dirs = full_disks_last(dirs).await.into_iter().peekable();
    loop {
        let (index, dir) = dirs.next().expect("there is a data directory to open a log in");
        let opened = open_or_replace(&dir, replica, id, config).await;
        let cause = match &opened {
            Err(cause) if cause.is_name_taken() && dirs.peek().is_some() => continue,
            Err(cause) if has_choice && (cause.is_full() || cause.is_read_only()) => cause,
            _ => return (index, opened),
        };

        // The failed log is discarded even in the last directory. A later attempt may succeed in another one, and the next
        // startup would then find two logs.
        let is_discarded = matches!(dir.discard_empty(id).await, Ok(true));
        if !is_discarded || dirs.peek().is_none() {
            if is_discarded {
                norn_env::sometimes!("rare: new log finds all disks full");
            }
            return (index, opened);
        }
        let root = dir.disk().root().display();
        warn!(log = %id, "{root} cannot take a new log; trying the next data directory: {cause}");
    }
}

/// Moves directories with little free space to the end.
async fn full_disks_last(dirs: Vec<(usize, LogDir)>) -> Vec<(usize, LogDir)> {
    if dirs.len() < 2 {
        return dirs;
    }
    let deadline = clock::now() + FREE_SPACE_TIMEOUT;
    let check_space = |dir: (usize, LogDir)| async move {
        let free = clock::timeout_at(deadline, dir.1.disk().free_space()).await;
        let is_full = matches!(free, Ok(Ok(free)) if free < NEW_LOG_FREE_BYTES);
        (is_full, dir)
    };
    let mut dirs = join_all(dirs.into_iter().map(check_space)).await;
    dirs.sort_by_key(|(is_full, _)| *is_full);
    dirs.into_iter().map(|(_, dir)| dir).collect()
}

/// Opens the log. If it has lost records, the controller learns that before the replica takes any role.
async fn open_or_replace(
    dir: &LogDir,
    replica: &ReplicaToOpen,
    id: &LogId,
    config: &TopicConfig,
) -> Result<OpenedLog, LogError> {
    match open(dir, replica, id, config).await {
        Ok(opened) if opened.is_incomplete => {
            replica.report_incomplete(id).await;
            Ok(opened)
        }
        Err(lost @ LogError::RecordsLost { .. }) => {
            let start = replica.discard(dir, id, lost).await?;
            // Another failure must not cause the log to be discarded a second time.
            let mut opened = try_open(dir, replica, id, config).await.map_err(|cause| match cause {
                LogError::RecordsLost { .. } => LogError::Offline { reason: cause.to_string().into() },
                other => other,
            })?;
            if start > opened.log.end() {
                Box::pin(opened.log.restart(start)).await?;
            }
            Ok(opened)
        }
        opened => opened,
    }
}

/// Opens the log in this directory, or creates it.
///
/// A directory with the log's name is quarantined first if it belongs to another topic, or to an unknown one. A directory that
/// the broker found at startup may have the partition's records, so it is [identified](identify) instead.
async fn open(
    dir: &LogDir,
    replica: &ReplicaToOpen,
    id: &LogId,
    config: &TopicConfig,
) -> Result<OpenedLog, LogError> {
    match try_open(dir, replica, id, config).await {
        Err(LogError::OtherTopic { found, .. }) => {
            quarantine(dir, &LogId { topic_id: found, ..id.clone() }).await;
        }
        Err(LogError::Unidentified { .. }) if replica.origin == Origin::Found => {
            identify(dir, replica, id).await?
        }
        Err(LogError::Unidentified { .. }) => {
            quarantine(dir, &LogId { topic_id: TopicId::NONE, ..id.clone() }).await;
        }
        opened => return opened,
    }
    try_open(dir, replica, id, config).await
}

/// Repairs the `partition.metadata` of a log that has the replica's name, if the file still shows the topic id.
///
/// # Errors
/// If the log may belong to a deleted topic. It then counts as lost if it can be copied again, and otherwise stays in place.
async fn identify(dir: &LogDir, replica: &ReplicaToOpen, id: &LogId) -> Result<(), LogError> {
    let path = format!("{}/{id}", dir.disk().root().display());
    if dir.shows_topic_id(id).await? {
        norn_env::sometimes!("partition.metadata written again");
        error!(
            code = "partition-metadata-corrupt",
            log = %id,
            "{path}/partition.metadata is incomplete or corrupt. It still shows the topic's id, so the broker writes it again"
        );
        return dir.identify(id).await;
    }

    error!(
        code = "partition-metadata-corrupt",
        log = %id,
        "{path} has no topic id, so it may belong to a deleted topic with the same name, and is not used. If the partition \
         stays offline, stop this broker, and either move that directory away, or confirm that it belongs to the current topic: \
         echo 'topic_id: {}' > {path}/partition.metadata",
        id.topic_id
    );
    if replica.is_replicated {
        Err(LogError::RecordsLost { path, what: "its topic id is unknown" })
    } else {
        Err(LogError::Unidentified { path })
    }
}

async fn try_open(
    dir: &LogDir,
    replica: &ReplicaToOpen,
    id: &LogId,
    config: &TopicConfig,
) -> Result<OpenedLog, LogError> {
    if norn_env::buggify!("a log is slow to open", 0.2) {
        clock::idle_for(Duration::from_millis(500)).await;
    }

    let now = Millis(clock::wall_ms());
    let mut producers = ProducerTable::new();
    let mut hidden = BTreeSet::new();
    let mut visit = |found: Visit<'_>| visit_producers(&mut producers, &mut hidden, found, now, id);
    let opening = dir.open_log(id.clone(), log_config(config), replica.is_replicated, &mut visit);
    let (log, recovered) = task::wait(|| format!("the log of {id} to open"), opening).await?;
    if recovered.truncated_bytes > 0 {
        norn_env::sometimes!("torn tail truncated");
        info!(
            log = %id, bytes = recovered.truncated_bytes, end = %log.end(),
            "truncated an incomplete write at the end of the log, which was never acknowledged"
        );
    }

    // No snapshot has the producer state of the deleted records. The partition determines whether the object store has it.
    if recovered.producer_snapshot.unwrap_or(Offset::ZERO) < log.first_stored() {
        producers.set_unknown_below(Some(log.first_stored()));
    }

    let corrupt = recovered.corrupt.iter().map(|range| range.first).collect();
    let is_incomplete = recovered.has_lost_records && replica.is_replicated;
    Ok(OpenedLog { log, producers, corrupt, hidden, is_incomplete })
}
