//! Records the logs on the brokers' disks at the end.

use std::time::Duration;

use norn_clients::check::{Event, History, DELETED_FILES_LINGER};
use norn_env::clock;
use norn_env::sim::DiskCtl;

use super::BrokerHost;

/// Waits until the files of deleted topics must have been removed, and records the remaining logs. `began` is the
/// virtual time at which the history started.
pub async fn record_logs(brokers: &[BrokerHost], history: &History, began: Duration) {
    let deleted = history.with(|events| {
        let acked = events.iter().filter_map(|event| match event {
            Event::DeleteTopicAcked { at, .. } => Some(*at),
            _ => None,
        });
        acked.max()
    });
    let Some(deleted) = deleted else { return };
    let removed_after = brokers.iter().map(removed_after).max().unwrap_or_default();
    let restarts = brokers.iter().flat_map(BrokerHost::restarts).map(|at| at.saturating_sub(began));
    let last = restarts.chain([deleted]).max().unwrap_or_default();
    let due = last + removed_after + DELETED_FILES_LINGER + Duration::from_secs(1);
    clock::sleep(due.saturating_sub(history.now())).await;
    let logs = brokers.iter().flat_map(logs).collect();
    history.record(Event::OnDisk { logs, removed_after, at: history.now() });
}

fn removed_after(broker: &BrokerHost) -> Duration {
    broker.duration("log.segment.delete.delay.ms", 60_000)
}

/// The directories of all logs of a broker, with the topics' ids.
pub(super) fn logs(broker: &BrokerHost) -> Vec<(String, String)> {
    let disks = DiskCtl::current();
    let mut logs = vec![];
    for file in disks.files(broker.key) {
        let Some(dir) = file.path.strip_suffix("/partition.metadata") else { continue };
        // At its start a broker keeps the logs of unknown topics as stray ones, like Kafka.
        if dir.ends_with("-stray") {
            continue;
        }
        logs.push((dir.to_owned(), topic_id(broker.key, dir)));
    }
    logs
}

/// The topic id of a log, from the `partition.metadata` in its directory.
pub fn topic_id(node: u64, dir: &str) -> String {
    let bytes = DiskCtl::current().read_raw(node, &format!("{dir}/partition.metadata"), 0, 256);
    let text = String::from_utf8_lossy(&bytes);
    text.lines().find_map(|line| line.strip_prefix("topic_id: ")).unwrap_or_default().to_owned()
}
