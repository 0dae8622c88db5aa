//! Tracks snapshots: when a local one is due and its progress, the transfers to peers, and the snapshot that is being installed.

use super::{Action, Core};
use crate::StateMachine;
use crate::error::QuorumError;
use crate::snapshot;
use raft::SnapshotStatus;
use raft::eraftpb::SnapshotMetadata;
use std::collections::BTreeMap;

/// Ticks until the next attempt to write a snapshot for which the disk had no space.
const FULL_DISK_PAUSE_TICKS: u64 = 100;

/// The progress of the local snapshot.
#[derive(Debug, PartialEq)]
pub(super) enum Local {
    /// No snapshot is in progress.
    Idle,
    /// The snapshot file is being written. `former_index` and `former_bytes` are the previous snapshot's index and the WAL growth
    /// since then, which are restored if the write fails.
    Storing { index: u64, former_index: u64, former_bytes: u64 },
    /// The writer records the snapshot in the WAL, and removes the entries that it covers.
    Recording,
}

/// The progress of the installed snapshot.
#[derive(Debug)]
pub(super) enum Install {
    None,
    /// The writer makes the snapshot durable.
    Persisting(SnapshotMetadata),
    /// The state machine restores the chunks.
    Restoring(SnapshotMetadata),
}

/// The snapshots of one node.
#[derive(Debug)]
pub(super) struct Snapshots {
    /// Index of the last snapshot, local or installed.
    pub last_index: u64,
    /// Bytes of records for the WAL since then.
    pub wal_bytes: u64,
    pub local: Local,
    /// No local snapshot begins before this tick.
    pub not_before: u64,
    pub install: Install,
    /// For each peer, the number of the snapshot transfer that its Raft progress is waiting for.
    pub sends: BTreeMap<u64, u64>,
    last_send: u64,
}

impl Snapshots {
    pub fn new(last_index: u64, wal_bytes: u64) -> Snapshots {
        let local = Local::Idle;
        let install = Install::None;
        Snapshots {
            last_index,
            wal_bytes,
            local,
            not_before: 0,
            install,
            sends: BTreeMap::new(),
            last_send: 0,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.local == Local::Idle && !self.installing()
    }

    /// Returns whether a received snapshot is being installed.
    pub fn installing(&self) -> bool {
        !matches!(self.install, Install::None)
    }

    /// Abandons a local snapshot whose file could not be written. The WAL still has all entries, and a later attempt is enough.
    pub fn postpone(&mut self, now: u64) {
        if let Local::Storing { index, former_index, former_bytes } = self.local {
            // A different index means that a snapshot was installed in the meantime.
            if self.last_index == index {
                self.last_index = former_index;
                self.wal_bytes += former_bytes;
            }
        }
        self.local = Local::Idle;
        self.not_before = now + FULL_DISK_PAUSE_TICKS;
    }

    pub fn wal_grew(&mut self, bytes: u64) {
        self.wal_bytes += bytes;
    }

    pub fn install(&mut self, metadata: SnapshotMetadata) {
        self.last_index = metadata.index;
        self.wal_bytes = 0;
        self.install = Install::Persisting(metadata);
    }

    /// Begins to send a snapshot. The outcome of an earlier one to the same peer does not count any more.
    pub fn begin_send(&mut self, peer: u64) -> u64 {
        self.last_send += 1;
        self.sends.insert(peer, self.last_send);
        self.last_send
    }
}

impl<S: StateMachine> Core<S> {
    /// Begins a snapshot of the applied state if the WAL has grown enough since the last, or if a peer needs a newer
    /// one. An unreadable snapshot is replaced even at the same index: the next entry may need the peer that waits for it.
    pub(super) fn take_snapshot_if_due(&mut self, actions: &mut Vec<Action>) {
        let wanted = self.node.mut_store().take_snapshot_request();
        let progress = &mut self.snapshots;
        let entries = self.applied.0.saturating_sub(progress.last_index);
        let grown =
            entries >= self.config.snapshot_entries || progress.wal_bytes >= self.config.snapshot_bytes;
        let can_begin = progress.is_idle() && self.ticks >= progress.not_before;
        let is_due = (entries > 0 && (grown || wanted)) || self.node.store().is_snapshot_withdrawn();
        if !is_due || !can_begin {
            return;
        }

        let metadata = self.node.store().snapshot_at(self.applied.0);
        progress.local = Local::Storing {
            index: metadata.index,
            former_index: progress.last_index,
            former_bytes: progress.wal_bytes,
        };
        progress.last_index = metadata.index;
        progress.wal_bytes = 0;

        let small = norn_env::buggify!("a metadata snapshot is written in small chunks");
        let chunks = self.machine.snapshot(if small { 64 } else { snapshot::CHUNK_BYTES });
        actions.push(Action::StoreSnapshot { metadata, chunks });
    }

    pub(super) fn snapshot_stored(&mut self, metadata: SnapshotMetadata, actions: &mut Vec<Action>) {
        if metadata.index < self.snapshots.last_index {
            // A newer snapshot was installed meanwhile. This file is removed when the next one is recorded.
            self.snapshots.local = Local::Idle;
            return;
        }
        self.snapshots.local = Local::Recording;
        let hard_state = self.node.store().hard_state().clone();
        self.written = hard_state.clone();
        let entries = self.config.tail_entries;
        let bytes = self.config.tail_bytes;
        let keep_from = self.node.store().tail_from(metadata.index, entries, bytes);
        actions.push(Action::RecordSnapshot { metadata, hard_state, keep_from });
    }

    pub(super) fn snapshot_recorded(&mut self, metadata: &SnapshotMetadata) {
        self.snapshots.local = Local::Idle;
        if metadata.index == self.snapshots.last_index {
            let entries = self.config.tail_entries;
            let bytes = self.config.tail_bytes;
            self.node.mut_store().compact(metadata, entries, bytes);
        }
    }

    pub(super) fn snapshot_report(&mut self, peer: u64, send: u64, delivered: bool) {
        if self.snapshots.sends.get(&peer) != Some(&send) {
            return;
        }
        self.snapshots.sends.remove(&peer);
        let status = if delivered { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.node.report_snapshot(peer, status);
    }

    /// Orders the state machine to restore the installed snapshot, once that is durable.
    pub(super) fn restore_installed(&mut self, actions: &mut Vec<Action>) {
        if let Install::Persisting(metadata) = &self.snapshots.install {
            let metadata = metadata.clone();
            self.node.advance_apply_to(metadata.index);
            actions.push(Action::Restore(metadata.clone()));
            self.snapshots.install = Install::Restoring(metadata);
        }
    }

    pub(super) fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), QuorumError> {
        let index = self.snapshots.last_index;
        self.machine.restore_chunk(chunk).map_err(|reason| QuorumError::Restore { index, reason })
    }

    pub(super) fn restored(&mut self) -> Result<(), QuorumError> {
        let Install::Restoring(metadata) = &self.snapshots.install else {
            unreachable!("no snapshot is being restored");
        };
        self.applied = (metadata.index, metadata.term);
        let index = metadata.index;
        self.machine.restore_end().map_err(|reason| QuorumError::Restore { index, reason })?;
        self.machine.publish();
        self.snapshots.install = Install::None;
        Ok(())
    }
}
