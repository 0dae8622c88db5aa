//! The manager's shutdown. It stops all partitions concurrently, so that one that hangs does not prevent the others from
//! closing.

use std::collections::BTreeMap;

use futures::StreamExt;
use norn_env::{
    clock::{self, Duration},
    select, task,
};
use norn_log::{dir::Health, LogId};
use norn_protocol::types::PartitionId;

use super::{assigned_to, OpenOutcome, PartitionManager};
use crate::partition::{
    mailbox::control::StopReason,
    shard::stop::{CloseError, PartitionExit},
};

/// How long the shutdown waits for the next partition to close. The next startup recovers those that did not close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of partitions that a message names.
const NAMES_MAX: usize = 10;

/// The partitions that were not closed cleanly.
#[derive(Debug, Default)]
pub(crate) struct CloseReport {
    /// Logs that were offline before the shutdown. Their errors were logged then.
    pub offline: Vec<String>,
    /// Errors and timeouts during the shutdown.
    pub failed: Vec<String>,
}

impl PartitionManager {
    pub(super) async fn close(mut self) -> CloseReport {
        // Renames the logs of topics that were just deleted: the next startup could not distinguish them from strays.
        let image = self.setup.controller.image();
        self.reconcile_image(image.clone());
        let node = self.setup.node;
        let is_deleted = |log: &LogId| assigned_to(&image, log.partition_id(), node).is_none();
        // The other logs that are still being opened have not been written to.
        let opening = std::mem::take(&mut self.opening).into_iter();
        self.opening = opening.filter(|opening| is_deleted(&opening.log)).collect();
        self.background.clear();
        self.disk_space.free_reserves(&self.setup).await;

        let mut logs = BTreeMap::new();
        for (id, open) in std::mem::take(&mut self.open) {
            if !open.is_deleted {
                let is_deleted = is_deleted(&open.log);
                let reason = if is_deleted { StopReason::Deleted } else { StopReason::Shutdown };
                open.partition.control.stop(reason);
            }
            logs.insert(id, (open.log, open.dir));
        }
        self.table.publish_empty();

        let offline = self.offline.logs().map(LogId::to_string).collect();
        let mut report = CloseReport { offline, failed: vec![] };
        if !task::wait(|| "the partitions to close".into(), self.close_all(&mut logs, &mut report)).await {
            report.failed.push(self.timeout_message(&logs));
        }
        report
    }

    fn timeout_message(&self, logs: &BTreeMap<PartitionId, (LogId, usize)>) -> String {
        let names: Vec<String> = logs.values().take(NAMES_MAX).map(|(log, _)| log.to_string()).collect();
        format!(
            "{} partitions did not close ({}), and {} logs of deleted topics were not renamed, within {CLOSE_TIMEOUT:?}",
            self.shards.running(),
            names.join(", "),
            self.opening.len() + self.deletions.renaming_count(),
        )
    }

    /// Waits until all partitions have stopped and the logs of all deleted topics are renamed. Removes a log from `logs` when its
    /// partition has stopped. Returns false after a timeout.
    async fn close_all(
        &mut self,
        logs: &mut BTreeMap<PartitionId, (LogId, usize)>,
        report: &mut CloseReport,
    ) -> bool {
        let mut deadline = clock::now() + CLOSE_TIMEOUT;
        while !(self.shards.running() == 0 && self.opening.is_empty() && self.deletions.renaming_count() == 0)
        {
            select! {
                Some(renamed) = self.deletions.next_renamed(), if self.deletions.renaming_count() > 0 => self.log_renamed(renamed),
                Some(opened) = self.opening.next(), if !self.opening.is_empty() => self.delete_opened(opened),
                Some((id, exit)) = self.shards.next_exit() => {
                    if matches!(exit, PartitionExit::Closed(Ok(()))) {
                        deadline = clock::now() + CLOSE_TIMEOUT;
                    }
                    if let Some((log, dir)) = logs.remove(&id) {
                        self.task_closed(log, dir, exit, report);
                    }
                }
                () = clock::sleep_until(deadline) => return false,
            }
        }
        true
    }

    fn task_closed(&mut self, log: LogId, dir: usize, exit: PartitionExit, report: &mut CloseReport) {
        let is_gone = assigned_to(&self.image, log.partition_id(), self.setup.node).is_none();
        if is_gone || matches!(exit, PartitionExit::Deleted) {
            self.begin_deletion(log, dir);
            return;
        }
        let is_online = *self.setup.dirs[dir].health().borrow() == Health::Online;
        match exit {
            PartitionExit::Closed(Err(CloseError::Failed(cause))) if is_online => {
                report.failed.push(format!("partition {log}: {cause}"));
            }
            // In an offline data directory no log can be closed, whether or not the partition has noticed it before.
            PartitionExit::Closed(Err(_)) | PartitionExit::DiskFull => report.offline.push(log.to_string()),
            PartitionExit::Closed(Ok(())) | PartitionExit::Deleted => {}
        }
    }

    /// Deletes a log whose topic was deleted while the log was being opened.
    fn delete_opened(&mut self, outcome: OpenOutcome) {
        let OpenOutcome { log, dir, opened, .. } = outcome;
        if opened.is_ok() {
            self.logs_on_disk.insert(log.clone(), dir);
        }
        drop(opened);
        self.begin_deletion(log, dir);
    }
}
