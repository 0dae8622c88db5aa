//! Records how far the metadata WAL is fsynced, in a marker file outside the log's directory.
//!
//! A WAL that was truncated, or replaced by an older copy, looks like one whose last writes never happened. Its node would vote
//! as if it had not acknowledged them, and could elect a leader that lacks committed entries. The marker lets startup tell the
//! two cases apart.
//!
//! The marker is written after each fsync of the WAL, and is not fsynced itself. So it is a lower bound: after a power loss it
//! may be old or unreadable, but never ahead. It is a single frame, whose sequence number is the WAL's next one, and whose
//! payload is the log's id.
//!
//! The check has two limits. If the marker is outdated after a power loss, only the quorum's leader notices
//! that later entries were truncated. An older copy of the whole data directory contains a matching marker, so
//! only the leader that the node last followed notices it.

use crate::config::QuorumConfig;
use crate::error::QuorumError;
use bytes::Bytes;
use norn_env::disk::{Disk, File, Open};
use norn_env::task;
use norn_log::frames;
use norn_log::wal::WalRecovery;
use uuid::Uuid;

/// The name of the marker file in the data directory's root.
const FILE: &str = ".metadata-log-end";

/// The marker that records how far one log is known to be fsynced.
pub(crate) struct SyncedEnd {
    /// `None` until the first write, and while the disk has no space for the file.
    file: Option<File>,
    disk: Disk,
    log_id: Uuid,
    /// The sequence in the file; 0 if it has none for this log.
    noted: u64,
}

impl SyncedEnd {
    /// Reads the marker. A marker that is unreadable, or belongs to another log, is ignored.
    pub async fn read(disk: &Disk, log_id: Uuid) -> SyncedEnd {
        let bytes = disk.read_file(FILE).await.ok().flatten().unwrap_or_default();
        let frame = frames::scan(&bytes, 0, None).frames.into_iter().next();
        let noted =
            frame.filter(|frame| frame.payload == log_id.as_bytes()[..]).map_or(0, |frame| frame.sequence);
        SyncedEnd { file: None, disk: disk.clone(), log_id, noted }
    }

    /// Rejects a WAL that ends before the marker.
    pub fn check(&self, config: &QuorumConfig, found: &WalRecovery) -> Result<(), QuorumError> {
        let missing = self.noted.saturating_sub(found.next_sequence);
        if missing == 0 || !config.had_log {
            return Ok(());
        }
        let root = self.disk.root().display();
        let dir = format!("{root}/{}", config.dir);
        Err(QuorumError::Shortened { dir, missing })
    }

    /// Records that all appends before this sequence are durable. A failure leaves an older marker, which is still a valid lower
    /// bound.
    pub async fn note(&mut self, next_sequence: u64) {
        if next_sequence == self.noted {
            return;
        }
        let written = task::wait(
            || "metadata WAL: the write of its synced-end marker".to_owned(),
            self.write(next_sequence),
        );
        match written.await {
            Ok(()) => self.noted = next_sequence,
            Err(error) => tracing::debug!("{FILE} was not written: {error}"),
        }
    }

    async fn write(&mut self, next_sequence: u64) -> std::io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(self.disk.open_file(FILE, Open::Create).await?),
        };
        let id = Bytes::copy_from_slice(self.log_id.as_bytes());
        file.write_at(0, vec![frames::header(next_sequence, std::slice::from_ref(&id)), id]).await?;
        if next_sequence < self.noted {
            // The former, higher sequence must not return after a power loss.
            file.sync_data().await?;
        }
        Ok(())
    }
}
