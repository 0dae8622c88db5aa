//! Startup of the metadata log: replays the WAL, renames a received snapshot that the WAL records as installed, and restores the
//! state machine. A directory without a log gets one once [`crate::bootstrap`] has determined the initial voters.

use crate::StateMachine;
use crate::config::QuorumConfig;
use crate::error::QuorumError;
use crate::members::{InitialVoters, Members};
use crate::record::Record;
use crate::replay::{self, Replay, ReplayError, Replayed};
use crate::replicated::Replicated;
use crate::snapshot::{self, Snapshot};
use crate::synced_end::SyncedEnd;
use norn_env::disk::Disk;
use norn_log::wal::{Wal, WalError, WalRecovery};
use raft::eraftpb::{HardState, SnapshotMetadata};

/// Returns the WAL, ready for appends, and the state that Raft starts with: index 0 if there is no log. The state machine
/// has the state of the latest snapshot.
pub(crate) async fn replay<S: StateMachine>(
    config: &QuorumConfig,
    disk: &Disk,
    synced_end: &SyncedEnd,
    machine: &mut Replicated<S>,
) -> Result<(Wal, Replayed), QuorumError> {
    let dir = &config.dir;
    let mut replay = Replay::default();
    let mut replayed = Ok(());
    let mut visit = |record| replay_record(&mut replay, &mut replayed, &record);
    let is_complete = |found: &WalRecovery| synced_end.check(config, found);
    let (wal, report) = Wal::open_if(disk.clone(), dir, config.wal, &mut visit, is_complete).await?;
    replayed.map_err(replay_error(dir))?;
    if let Some(installed) = replay.installed() {
        snapshot::promote_received(disk, dir, installed).await?;
    }
    snapshot::remove_unfinished(disk, dir).await?;

    let found = snapshot::load(disk, dir, &mut |chunk| machine.restore_chunk(chunk)).await?;
    if let Some(index) = found.as_ref().map(|snapshot| snapshot.index) {
        machine.restore_end().map_err(|reason| QuorumError::Restore { index, reason })?;
    }

    let replayed = replay.finish(found).map_err(replay_error(dir))?;
    if let Some((file, at, bytes)) = &report.torn_tail {
        // Each snapshot after the one at index 1 has removed an older one, which must not have returned.
        if replayed.snapshot.index > 1 {
            norn_env::sometimes!("rare: power loss after the removal of a metadata snapshot");
        }
        tracing::warn!(
            file,
            at,
            bytes,
            "truncated the torn tail of the metadata WAL, which was never acknowledged"
        );
    }

    let segments = report.segments;
    let snapshot = replayed.snapshot.index;
    let entries = replayed.entries.len();
    norn_env::sometimes!("metadata WAL recovered");
    tracing::info!(dir, segments, snapshot, entries, "recovered the metadata WAL");
    Ok((wal, replayed))
}

/// Replays a record of the WAL, unless an earlier one has failed.
pub(crate) fn replay_record(
    replay: &mut Replay,
    result: &mut Result<(), ReplayError>,
    record: &norn_log::wal::Record,
) {
    if result.is_ok() {
        let decoded = Record::decode(&record.payload);
        let decoded = decoded.map_err(|what| ReplayError { index: record.index, what });
        *result = decoded.and_then(|record| replay.record(record));
    }
}

/// The error for records in `dir` that contradict each other.
pub(crate) fn replay_error(dir: &str) -> impl Fn(ReplayError) -> QuorumError {
    |ReplayError { index, what }| QuorumError::Replay { dir: dir.to_owned(), index, what }
}

/// Returns whether the directory contains any file that could be part of a log.
pub(crate) async fn has_files(disk: &Disk, dir: &str) -> Result<bool, QuorumError> {
    let disk_error = |source| WalError::Disk { operation: "looking for", file: dir.to_owned(), source };
    Ok(disk.exists(dir).await.map_err(disk_error)? && !disk.list(dir).await.map_err(disk_error)?.is_empty())
}

/// Bootstraps a new metadata log with a snapshot of the initial state, which lists the initial voters. The snapshot is identical
/// on every node.
pub(crate) async fn bootstrap<S: StateMachine>(
    config: &QuorumConfig,
    disk: &Disk,
    wal: &mut Wal,
    machine: &mut Replicated<S>,
    initial_voters: &InitialVoters,
) -> Result<Replayed, QuorumError> {
    let (index, term) = replay::BOOTSTRAP_ENTRY;
    machine.members = Members::bootstrapped_with(initial_voters);
    let mut metadata = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
    metadata.mut_conf_state().voters = machine.members.raft_ids().collect();
    let chunks = machine.snapshot(snapshot::CHUNK_BYTES);
    let snapshot = Snapshot { metadata: metadata.clone(), chunks };
    snapshot::store(disk.clone(), config.dir.clone(), snapshot).await?;
    let hard_state = HardState { term, commit: index, ..HardState::default() };
    let records = [Record::Local(metadata.clone()).encode(), Record::HardState(hard_state.clone()).encode()];
    wal.append(&records).await?;
    Ok(Replayed { snapshot: metadata, hard_state, base: replay::BOOTSTRAP_ENTRY, entries: vec![] })
}
