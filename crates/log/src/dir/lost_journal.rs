//! Remembers that a data directory has lost both its page cache and its journal, or a part of the journal.
//!
//! Small writes are durable only in the journal until their segments are synced. So the logs may then lack flushed records, or
//! have records that were truncated. Startup begins a new journal, which hides the loss. A marker file therefore keeps the
//! evidence until the controller no longer relies on the logs, or the operator has accepted the loss.

use bytes::Bytes;

use super::error::DirError;
use super::files::Files;
use super::journal::replay::ReplayReport;
use super::log_state::LogStates;
use super::{DirReport, LogDir};
use crate::error::none_if_missing;
use crate::log_id::LogId;
use crate::{reserve, unverified};

const MARKER_FILE: &str = ".norn-journal-lost";

/// The file with which the operator accepts the loss. It counts for one startup.
pub const ACCEPT_LOSS_FILE: &str = "accept-lost-records";

/// The marker's content if no frame was left. The new journal records no log before the marker is removed, so a journal that
/// knows logs is the original one, which the operator has put back.
const MISSING: &[u8] = b"missing\n";
/// The marker's content if some frames were left.
const CORRUPT: &[u8] = b"corrupt\n";

/// The state in which a startup finds the journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum JournalState {
    /// The journal has all its frames, or a clean-shutdown marker stands in for it.
    #[default]
    Intact,
    /// The journal has all its files, and no frame.
    Unused,
    /// The journal has no frame, and lacks files.
    Missing,
    /// The journal has lost some of its frames or files.
    Corrupt,
}

impl JournalState {
    pub fn of(replay: &ReplayReport) -> JournalState {
        if !replay.corrupt.is_empty() {
            JournalState::Corrupt
        } else if replay.frames > 0 {
            JournalState::Intact
        } else if replay.has_all_files {
            JournalState::Unused
        } else {
            JournalState::Missing
        }
    }
}

/// Durably records a new loss. Adds that loss or an earlier one to the report, which must already have `lost_unsynced`.
pub(super) async fn note(
    files: &Files,
    journal: JournalState,
    logs: &LogStates,
    report: &mut DirReport,
) -> Result<(), DirError> {
    let accepted = files.disk.exists(ACCEPT_LOSS_FILE).await;
    report.is_loss_accepted = accepted.map_err(files.error("looking up", ACCEPT_LOSS_FILE))?;

    let recorded = files.read(MARKER_FILE).await?;
    if journal == JournalState::Intact && !logs.is_empty() && recorded.as_deref() == Some(MISSING) {
        return files.remove(MARKER_FILE).await;
    }

    let content = match journal {
        JournalState::Missing if report.lost_unsynced && recorded.is_none() => MISSING,
        JournalState::Corrupt if report.lost_unsynced => CORRUPT,
        _ => {
            report.lost_journal = recorded.is_some();
            return Ok(());
        }
    };
    report.lost_journal = true;
    let write = || files.disk.replace_file(MARKER_FILE, vec![Bytes::from_static(content)]);
    reserve::with(&files.disk, write).await.map_err(files.error("replacing", MARKER_FILE))
}

impl LogDir {
    /// Lets a replica keep the records that a corrupt journal has restored, since the operator has accepted the loss. Call it
    /// before [`LogDir::forget_lost_journal`].
    pub async fn accept_replay(&self, log: &LogId) -> Result<(), DirError> {
        let name = log.dir_name();
        let unmarked = unverified::unmark(&self.files.disk, &name).await;
        none_if_missing(unmarked).map_err(self.files.error("removing a marker from", &name))?;
        Ok(())
    }

    /// Durably removes the evidence for [`DirReport::lost_journal`], and the operator's acceptance. Call it before
    /// [`LogDir::note_boot`], and before any log is opened.
    pub async fn forget_lost_journal(&self) -> Result<(), DirError> {
        if self.report.lost_journal {
            self.files.remove(MARKER_FILE).await?;
        }
        if self.report.is_loss_accepted {
            self.files.remove(ACCEPT_LOSS_FILE).await?;
        }
        Ok(())
    }
}
