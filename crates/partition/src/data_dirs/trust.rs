//! Collects the evidence about the logs of each data directory at startup, and carries out the [verdict](decide).

use std::collections::BTreeMap;

use futures::{StreamExt, stream};
use norn_core::{
    metadata::{Image, Partition},
    startup::logs::{Evidence, Trust, Verdict, decide},
};
use norn_log::{
    LogId,
    dir::{ACCEPT_LOSS_FILE, LogDir},
};
use norn_node::{controller::Controller, error::BrokerError};
use norn_protocol::types::{NodeId, PartitionIndex};
use tracing::warn;

use super::old_copies::has_missed_run;
use crate::partition::ShortLog;

/// The maximum number of concurrent requests with which replicas leave ISR and ELR.
const RESIGNATIONS_MAX: usize = 64;

/// The logs on disk, each with the index of its data directory.
type Logs = BTreeMap<LogId, usize>;

/// How far the broker trusts each of its data directories, by index.
pub struct DirTrust(Vec<Trust>);

impl DirTrust {
    /// Whether any log may lack unsynced writes, which the registration must report.
    pub fn lost_unsynced(&self) -> bool {
        self.0.iter().any(|trust| *trust != Trust::Written)
    }
}

/// Checks the directories before the broker registers, and gives old copies a new id.
///
/// # Errors
/// If a directory has lost its journal, and no other replica can lead one of its partitions. No directory is changed then.
pub async fn check_before_registration(
    dirs: &mut [LogDir],
    logs: &Logs,
    image: &Image,
    node: NodeId,
    recovery: u32,
) -> Result<DirTrust, BrokerError> {
    let mut trusts = vec![];
    let mut old_copies = vec![];
    for (index, dir) in dirs.iter().enumerate() {
        let last = last_replicas(logs, index, image, node);
        let has_missed_run = has_missed_run(dir, image.broker(node), recovery).await?;
        let evidence = Evidence { has_missed_run, ..evidence(dir, &last) };
        let Verdict::Start { trust, is_old_copy } = decide(evidence) else {
            return Err(lost_journal(dir, &last));
        };
        trusts.push(trust);
        if is_old_copy {
            old_copies.push(index);
        }
    }

    for (index, dir) in dirs.iter_mut().enumerate() {
        if old_copies.contains(&index) {
            norn_env::sometimes!("old copy of a data directory found");
            warn!(
                "{} is an old copy: this node has run since the copy was made. Its replicas can become \
                 leaders again once they have caught up with other replicas. If the current directory \
                 still exists, stop this broker and mount that one",
                dir.disk().root().display()
            );
            dir.renew_id().await?;
        }
        dir.forget_run().await?;
    }
    Ok(DirTrust(trusts))
}

/// Takes the replicas that may lack flushed records out of ISR and ELR. The broker is registered, and has opened no log.
///
/// # Errors
/// Like [`check_before_registration`], since the other replicas of a partition may have left in the meantime.
pub async fn resign_untrusted(
    dirs: &[LogDir],
    trust: &DirTrust,
    logs: &Logs,
    controller: &Controller,
) -> Result<(), BrokerError> {
    let node = controller.node();
    for (index, dir) in dirs.iter().enumerate() {
        if trust.0[index] == Trust::Nothing {
            resign_all(logs, index, controller).await;
            let last = last_replicas(logs, index, &controller.image(), node);
            if decide(evidence(dir, &last)) == Verdict::RefuseLostJournal {
                return Err(lost_journal(dir, &last));
            }
            log_lost_journal(dir, logs, index, &last);
            for log in last {
                dir.accept_replay(log).await?;
            }
        }
        dir.forget_lost_journal().await?;
    }
    Ok(())
}

/// Checks the directories once their logs have been compared with the other replicas.
///
/// # Errors
/// If a directory has one of the `short` logs.
pub async fn check_short_logs(dirs: &mut [LogDir], short: &[ShortLog]) -> Result<(), BrokerError> {
    let mut checked = Ok(());
    for (index, dir) in dirs.iter_mut().enumerate() {
        let log = short.iter().find(|log| log.dir == index);
        // The earlier stages have acted on all other evidence.
        let verdict = decide(Evidence { lacks_committed: log.is_some(), ..Evidence::default() });
        if let (Verdict::RefuseOldCopy, Some(log)) = (verdict, log) {
            dir.renew_id().await?;
            let refusal = BrokerError::Register(format!(
                "{} is an old copy: {}. Mount the current directory if it still exists. Otherwise start this node again: \
                 partitions that have no other in-sync replica then stay offline until an unclean election",
                dir.disk().root().display(),
                log.evidence
            ));
            checked = checked.and(Err(refusal));
        }
    }
    checked
}

/// The evidence that opening the directory has found. `last` are its [`last_replicas`].
fn evidence(dir: &LogDir, last: &[&LogId]) -> Evidence {
    let report = dir.report();
    Evidence {
        lost_unsynced: report.lost_written,
        lost_journal: report.lost_journal,
        is_loss_accepted: report.is_loss_accepted,
        has_last_replica: !last.is_empty(),
        ..Evidence::default()
    }
}

/// The logs in a directory whose replicas may win a clean election, each with its partition.
fn electable<'a, 'b>(
    logs: &'a Logs,
    dir: usize,
    image: &'b Image,
    node: NodeId,
) -> Vec<(&'a LogId, &'b Partition)> {
    let mut found: Vec<(&LogId, &Partition)> = vec![];
    for (log, _) in logs.iter().filter(|(_, index)| **index == dir) {
        let Some(topic) = image.topic(log.topic_id) else { continue };
        let Some(partition) = topic.partition(PartitionIndex(log.partition)) else { continue };
        if partition.is_electable(node) {
            found.push((log, partition));
        }
    }
    found
}

/// The logs in a directory whose partitions have no other replica in ISR or ELR.
fn last_replicas<'a>(logs: &'a Logs, dir: usize, image: &Image, node: NodeId) -> Vec<&'a LogId> {
    let mut found = electable(logs, dir, image, node);
    found.retain(|(_, partition)| is_last(partition, node));
    found.into_iter().map(|(log, _)| log).collect()
}

fn is_last(partition: &Partition, node: NodeId) -> bool {
    partition.isr.iter().chain(&partition.elr).all(|member| *member == node)
}

/// Asks the controller to remove a directory's replicas from ISR and ELR. The last replica of a partition stays. The controller
/// rejects the request only if the partition is gone, or if another process has replaced this broker, which then never leads.
async fn resign_all(logs: &Logs, dir: usize, controller: &Controller) {
    let image = controller.image();
    let mut resignations = vec![];
    for (log, _) in electable(logs, dir, &image, controller.node()) {
        resignations.push(controller.replica_lost(log.partition_id()));
    }
    stream::iter(resignations).buffer_unordered(RESIGNATIONS_MAX).count().await;
}

fn log_lost_journal(dir: &LogDir, logs: &Logs, index: usize, last: &[&LogId]) {
    // A directory without logs has lost nothing. Its first startup may have ended before it created the journal.
    if !logs.values().any(|other| *other == index) {
        return;
    }
    let root = dir.disk().root().display();
    warn!(
        "{root} may lack acknowledged records, because its journal is missing or corrupt. Its replicas can become leaders again \
         once they have caught up with other replicas"
    );
    for log in last {
        warn!(%log, "no other replica may lead, so the log is used as it is, as {root}/{ACCEPT_LOSS_FILE} permits");
    }
}

fn lost_journal(dir: &LogDir, last: &[&LogId]) -> BrokerError {
    BrokerError::LostJournal {
        dir: dir.disk().root().display().to_string(),
        partitions: last.len(),
        first: last.first().map(ToString::to_string).unwrap_or_default(),
    }
}
