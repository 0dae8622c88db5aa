//! `disk-equal`: after the faults, a broker has one log for each replica that the metadata assigns to it, and no orphaned file.

use std::collections::{BTreeMap, BTreeSet};

use norn_env::clock;
use norn_env::sim::DiskCtl;
use norn_log::LogId;
use norn_log::segment::SegmentName;

use super::replicas::{AGREED_WITHIN, lasting};
use super::{BrokerHost, metadata_logs, topic_id};
use crate::report::Finding;

const OTHER_FILES_OF_A_LOG: [&str; 4] =
    ["partition.metadata", "leader-epoch-checkpoint", "log-start-offset-checkpoint", "cleaner-checkpoint"];

/// Waits until the disks of all brokers match their metadata, and reports what does not.
pub async fn check(brokers: &[BrokerHost]) -> Option<Finding> {
    let deadline = clock::now() + AGREED_WITHIN;
    for broker in brokers {
        let look = || async {
            metadata_logs::replicas_of(broker).await.and_then(|replicas| compare(broker, replicas)).err()
        };
        if let Some(detail) = lasting(deadline, look).await {
            return Some(Finding::new("disk-equal", format!("{}: {detail}", broker.name())));
        }
    }
    None
}

/// Whether the cleaner has written another of these files in this segment's place.
fn is_replaced(segment: &str, names: &BTreeSet<&str>) -> bool {
    let mut cleaned =
        names.iter().filter(|name| name.contains('-')).filter_map(|name| SegmentName::parse(name));
    SegmentName::parse(segment).is_some_and(|segment| cleaned.any(|other| segment.is_replaced_by(&other)))
}

/// Whether a disk error may have interrupted the write of `.norn-last-run` in this directory. The broker starts without that
/// record, and its next startup writes and renames the same temporary file.
fn is_failed_run_record(broker: &BrokerHost, dir: &str, name: &str) -> bool {
    if name != ".norn-last-run.tmp" {
        return false;
    }
    let interruptions = DiskCtl::current().inspect(broker.key, dir, |disk| disk.interruptions);
    interruptions.is_some_and(|last| last.failed > last.died)
}

/// `replicas` has the topic id for the name of each log's directory.
fn compare(broker: &BrokerHost, mut replicas: BTreeMap<String, String>) -> Result<(), String> {
    let files = DiskCtl::current().files(broker.key);
    let mut dirs: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (dir, name) in files.iter().filter_map(|file| file.path.rsplit_once('/')) {
        dirs.entry(dir).or_default().insert(name);
    }
    // As in Kafka, strays are kept for the operator. So are corrupt metadata logs, and those that a recovery has replaced.
    let is_kept = |dir: &str| ["-stray", "-corrupt", "-old"].iter().any(|suffix| dir.ends_with(suffix));
    for (dir, names) in dirs.iter().filter(|(dir, _)| !is_kept(dir)) {
        let log = dir.rsplit('/').next().unwrap_or_default();
        let is_log = LogId::parse_dir_name(log).is_some() && !log.starts_with("__cluster_metadata");
        if log.ends_with("-delete") || (is_log && replicas.remove(log) != Some(topic_id(broker.key, dir))) {
            return Err(format!("{dir} is orphaned: it belongs to no assigned replica"));
        }
        let is_orphan = |name: &&&str| match name.rsplit_once('.') {
            Some((base, "index")) => !names.contains(format!("{base}.log").as_str()),
            Some((_, "tmp")) => !is_failed_run_record(broker, dir, name),
            Some((_, "log")) => is_replaced(name, names),
            Some((_, "snapshot" | "start")) => false,
            _ => is_log && !OTHER_FILES_OF_A_LOG.contains(name),
        };
        if let Some(name) = names.iter().find(is_orphan) {
            return Err(format!("{dir}/{name} is an orphaned file"));
        }
    }
    match replicas.into_keys().next() {
        Some(log) => Err(format!("the assigned replica {log} has no log directory")),
        None => Ok(()),
    }
}
