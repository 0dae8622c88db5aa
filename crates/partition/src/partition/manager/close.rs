//! The manager's shutdown. It stops all partitions concurrently, so that one that hangs does not prevent the others from
//! closing.

use std::collections::BTreeMap;

use norn_core::metadata::Image;
use norn_env::{
    clock::{self, Duration},
    select, task,
};
use norn_log::{LogId, dir::Health};
use norn_protocol::types::PartitionId;

use super::{
    ManagerSetup, assigned_to, log_opening::OpenOutcome, logs::StoredLogs, open::OpenPartitions,
    opener::Opener,
};
use crate::partition::shard::stop::{CloseError, PartitionExit};

/// How long the shutdown waits for the next partition to close. The next startup recovers those that did not close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of partitions that a message names.
const NAMES_MAX: usize = 10;

/// The partitions that were not closed cleanly.
#[derive(Debug, Default)]
pub struct CloseReport {
    /// Logs that were offline before the shutdown. Their errors were logged then.
    pub offline: Vec<String>,
    /// Errors and timeouts during the shutdown.
    pub failed: Vec<String>,
}

/// The wait for the partitions that were told to stop.
pub(super) struct Closing<'a> {
    pub setup: &'a ManagerSetup,
    pub image: &'a Image,
    pub open: &'a mut OpenPartitions,
    pub opener: &'a mut Opener,
    pub logs: &'a mut StoredLogs,
    /// The logs of the partitions that have not stopped yet, each with its data directory.
    pub remaining: BTreeMap<PartitionId, (LogId, usize)>,
    pub report: CloseReport,
}

impl Closing<'_> {
    pub async fn finish(mut self) -> CloseReport {
        if !task::wait(|| "the partitions to close".into(), self.close_all()).await {
            let message = self.timeout_message();
            self.report.failed.push(message);
        }
        self.report
    }

    fn timeout_message(&self) -> String {
        let names: Vec<String> =
            self.remaining.values().take(NAMES_MAX).map(|(log, _)| log.to_string()).collect();
        format!(
            "{} partitions did not close ({}), and {} logs of deleted topics were not renamed, within {CLOSE_TIMEOUT:?}",
            self.open.running(),
            names.join(", "),
            self.opener.opening_count() + self.logs.deletions.renaming_count(),
        )
    }

    /// Waits until all partitions have stopped and the logs of all deleted topics are renamed. Returns false after a timeout. The
    /// next startup removes the files of the renamed logs.
    async fn close_all(&mut self) -> bool {
        let mut deadline = clock::now() + CLOSE_TIMEOUT;
        while self.open.running() + self.opener.opening_count() + self.logs.deletions.renaming_count() > 0 {
            select! {
                Some(_) = self.logs.deletions.next_renamed(), if self.logs.deletions.renaming_count() > 0 => {}
                Some(opened) = self.opener.next_opened(), if self.opener.opening_count() > 0 => self.delete_opened(opened),
                Some((id, exit)) = self.open.next_exit() => {
                    if matches!(exit, PartitionExit::Closed(Ok(()))) {
                        deadline = clock::now() + CLOSE_TIMEOUT;
                    }
                    if let Some((log, dir)) = self.remaining.remove(&id) {
                        self.task_closed(log, dir, exit);
                    }
                }
                () = clock::sleep_until(deadline) => return false,
            }
        }
        true
    }

    fn task_closed(&mut self, log: LogId, dir: usize, exit: PartitionExit) {
        let is_gone = assigned_to(self.image, log.partition_id(), self.setup.node).is_none();
        if is_gone || matches!(exit, PartitionExit::Deleted) {
            self.logs.begin_deletion(log, dir);
            return;
        }
        let is_online = *self.setup.dirs[dir].health().borrow() == Health::Online;
        match exit {
            PartitionExit::Closed(Err(CloseError::Failed(cause))) if is_online => {
                self.report.failed.push(format!("partition {log}: {cause}"));
            }
            // In an offline data directory no log can be closed, whether or not the partition has noticed it before.
            PartitionExit::Closed(Err(_)) | PartitionExit::DiskFull(_) => {
                self.report.offline.push(log.to_string())
            }
            PartitionExit::Closed(Ok(())) | PartitionExit::Deleted => {}
        }
    }

    /// Deletes a log whose topic was deleted while the log was being opened.
    fn delete_opened(&mut self, outcome: OpenOutcome) {
        let OpenOutcome { log, dir, opened, .. } = outcome;
        if opened.is_ok() {
            self.logs.opened(&log, dir);
        }
        drop(opened);
        self.logs.begin_deletion(log, dir);
    }
}
