//! Simulates an operator who corrupts or removes a replica's files while its broker is stopped. Another replica is intact, so the
//! checks tolerate only logged errors that name the partition.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_clients::workload::COMPACTED_TOPIC;
use norn_core::metadata::{Image, Partition, Topic};
use norn_env::sim::{DiskCtl, Stream};
use norn_log::LogId;
use norn_protocol::types::{NodeId, PartitionIndex};
use serde::{Deserialize, Serialize};

use super::bit_flip::pick;
use super::injector::FaultInjector;
use super::{Fault, FileKind, Unclean};
use crate::world::{BrokerHost, metadata_logs, topic_id};

/// Which files of a log are corrupted, relative to one file that is chosen at random from all files of the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scope {
    File,
    /// All files whose names begin with the same offset.
    Segment,
    /// All files up to that offset, or from it on.
    FirstSegments,
    LastSegments,
    Directory,
}

/// The kind of corruption that is applied to each selected file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Harm {
    Remove,
    Empty,
    Truncate,
    OlderCopy,
}

impl Scope {
    /// The scopes that lose the most are drawn twice as often.
    const ALL: [Self; 7] = [
        Self::File,
        Self::Segment,
        Self::FirstSegments,
        Self::FirstSegments,
        Self::LastSegments,
        Self::Directory,
        Self::Directory,
    ];

    /// Whether this scope includes `path`, a file of the same log as `drawn`.
    fn includes(self, drawn: &str, path: &str) -> bool {
        let offset_of = |path: &str| path.rsplit_once('/')?.1.split_once(['.', '-'])?.0.parse::<u64>().ok();
        match (self, offset_of(drawn).zip(offset_of(path))) {
            (Self::Directory, _) => true,
            (Self::File, _) | (_, None) => path == drawn,
            (Self::Segment, Some((drawn, offset))) => offset == drawn,
            (Self::FirstSegments, Some((drawn, offset))) => offset <= drawn,
            (Self::LastSegments, Some((drawn, offset))) => offset >= drawn,
        }
    }
}

impl Harm {
    const ALL: [Self; 5] = [Self::Remove, Self::Remove, Self::Empty, Self::Truncate, Self::OlderCopy];
}

/// A random fault of this kind, which keeps the broker down for at most `for_ms`.
pub fn draw(rng: &Stream, broker: usize, for_ms: u64) -> Fault {
    Fault::LogCorruption {
        broker,
        scope: *rng.pick(&Scope::ALL),
        harm: *rng.pick(&Harm::ALL),
        choice: rng.u64(),
        is_killed: rng.chance(0.5),
        age_ms: rng.range(200..10_000),
        down_ms: for_ms.min(2_000),
    }
}

/// The content of files by their paths.
type Files = BTreeMap<String, Bytes>;

impl FaultInjector {
    pub(super) async fn log_corruption(&self, fault: &Fault) {
        let Fault::LogCorruption { broker, scope, harm, choice, is_killed, age_ms, down_ms } = *fault else {
            return;
        };
        let host = &self.brokers[broker];
        let mut older = Files::new();
        if harm == Harm::OlderCopy {
            older = files_of_logs(host);
            self.wait_ms(age_ms).await;
        }
        if !host.serves() || !self.keeps_evidence(broker) {
            return;
        }
        self.announce(fault);
        self.stop(broker, !is_killed).await;
        self.wait_ms(down_ms).await;

        let images = metadata_logs::images_of_others(&self.brokers, broker).await;
        if let Some(images) = images
            && self.keeps_evidence(broker)
            && !host.is_running()
        {
            DiskCtl::current().sync_all(host.key);
            let mut files = files_of_logs(host);
            let logs: BTreeSet<&str> = files
                .iter()
                .filter(|(path, bytes)| has_records(path, bytes))
                .map(|(path, _)| dir_of(path))
                .collect();
            let logs =
                logs.into_iter().filter(|dir| images.iter().all(|image| self.is_spare(broker, dir, image)));
            let logs: BTreeSet<String> = logs.map(str::to_owned).collect();

            // A loss is easiest to see in the topics that keep all records, or the last of each key.
            let is_kept =
                |path: &String| path.contains("/t0-") || path.contains(&format!("/{COMPACTED_TOPIC}-"));
            let is_aimed = choice >> 8 & 1 == 0 && logs.iter().any(is_kept);
            files.retain(|path, _| logs.contains(dir_of(path)) && (!is_aimed || is_kept(path)));
            if let Some(dir) = corrupt(host, &files, &older, scope, harm, choice) {
                tracing::info!(target: "norn_sim::fault", "corrupted the log in {dir}");
                self.count(fault);
                if let Some((topic, partition)) = log_of(&dir) {
                    self.log(|log| {
                        log.note_corrupt_log(broker, norn_env::sim::world().elapsed(), topic, partition)
                    });
                }
            }
        }
        host.allow_start();
    }

    /// Returns whether the broker's journal still shows what its logs contained, and all other replicas are valid.
    fn keeps_evidence(&self, broker: usize) -> bool {
        let fault_log = self.fault_log();
        let is_of_journal = |fault: &Fault| {
            matches!(fault, Fault::FileCorruption { file: FileKind::Journal, .. } | Fault::PartialCopy { .. })
        };
        fault_log.corrupted.is_empty()
            && !self.brokers[broker].met_failing_disk()
            && !fault_log.applied().any(|fault| is_of_journal(fault) && fault.broker() == Some(broker))
    }

    /// Whether another replica of the log in `dir` has every committed record, and stays electable whatever else fails.
    fn is_spare(&self, broker: usize, dir: &str, image: &Image) -> bool {
        let Some((topic, partition)) = partition_of(image, self.brokers[broker].key, dir) else {
            return false;
        };
        // An unclean election of this replica would make the others empty their compacted logs.
        let is_compacted =
            topic.configs.get("cleanup.policy").is_some_and(|policy| policy.contains("compact"));
        if is_compacted && self.log(|log| log.plans_unclean_election || log.unclean == Unclean::BySetting) {
            return false;
        }

        let is_sync_by_default =
            |host: &BrokerHost| host.setting("flush.mode").is_none_or(|mode| mode == "sync");
        let is_sync = match topic.configs.get("flush.mode") {
            Some(mode) => mode == "sync",
            None => self.brokers.iter().all(is_sync_by_default),
        };

        // A replica that leaves the ISR stays electable only if the ISR becomes too small.
        let keeps_two = match topic.configs.get("min.insync.replicas") {
            Some(count) => count != "1",
            None => image.brokers().all(|broker| broker.min_insync_replicas > 1),
        };
        let electable = partition.isr.len() + partition.elr.len();
        // A reassignment may leave only this replica, before the controller learns of the corruption.
        let has_other = electable > 1 && partition.target().len() > 1 && partition.original().len() > 1;
        !partition.is_electable(NodeId(broker as i32 + 1)) || (is_sync && keeps_two && has_other)
    }
}

fn partition_of<'a>(image: &'a Image, node: u64, dir: &str) -> Option<(&'a Topic, &'a Partition)> {
    let (name, index) = log_of(dir)?;
    let topic = image.topic_by_name(name).filter(|topic| topic.id.to_string() == topic_id(node, dir))?;
    Some((topic, topic.partition(PartitionIndex(index))?))
}

/// Damages some of the files. Returns their directory, unless nothing has changed.
fn corrupt(
    host: &BrokerHost,
    files: &Files,
    older: &Files,
    scope: Scope,
    harm: Harm,
    choice: u64,
) -> Option<String> {
    let disks = DiskCtl::current();
    // Most logs have one segment, whose loss is that of the whole log.
    let is_sealed = |path: &&String| {
        let later = files.range::<String, _>(*path..).skip(1);
        let mut later = later.take_while(|(other, _)| dir_of(other) == dir_of(path));
        path.ends_with(".log") && later.any(|(other, bytes)| has_records(other, bytes))
    };
    let sealed: Vec<_> = files.keys().filter(is_sealed).collect();
    let is_aimed = scope == Scope::FirstSegments && !sealed.is_empty();
    let paths = if is_aimed { sealed } else { files.keys().collect::<Vec<_>>() };
    let drawn = *pick(&paths, choice)?;
    let dir = dir_of(drawn);
    let is_included = |path: &&String| dir_of(path) == dir && scope.includes(drawn, path);
    let mut has_changed = false;
    for path in files.keys().chain(older.keys()).filter(is_included).collect::<BTreeSet<_>>() {
        let now = files.get(path);
        let next = match (harm, scope) {
            (Harm::Remove, _) | (Harm::Empty, Scope::Directory) => None,
            (Harm::OlderCopy, _) => older.get(path).cloned(),
            (Harm::Empty, _) => Some(Bytes::new()),
            (Harm::Truncate, _) => {
                now.map(|bytes| bytes.slice(..(choice >> 16) as usize % bytes.len().max(1)))
            }
        };
        // Without this file, the log of a topic that is deleted meanwhile would remain as a stray.
        let is_only_identity = (scope != Scope::Directory || harm == Harm::Truncate)
            && path.ends_with("/partition.metadata")
            && !path.contains("/t0-");
        if next.as_ref() != now && !is_only_identity {
            has_changed = true;
            match next {
                Some(bytes) => disks.put(host.key, path, bytes),
                None => {
                    disks.remove(host.key, path);
                }
            }
        }
    }
    if harm == Harm::Remove && scope == Scope::Directory {
        disks.remove_empty_dir(host.key, dir);
    }
    disks.sync_all(host.key);
    has_changed.then(|| dir.to_owned())
}

/// The files in the directories of the broker's partitions.
fn files_of_logs(host: &BrokerHost) -> Files {
    let disks = DiskCtl::current();
    let files = disks.files(host.key).into_iter().filter(|file| log_of(dir_of(&file.path)).is_some());
    files
        .map(|file| (file.path.clone(), disks.read_cached(host.key, &file.path, 0, file.len as usize)))
        .collect()
}

fn has_records(path: &str, bytes: &Bytes) -> bool {
    path.ends_with(".log") && !bytes.is_empty()
}

fn dir_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

fn log_of(dir: &str) -> Option<(&str, i32)> {
    LogId::parse_dir_name(dir.rsplit_once('/')?.1).filter(|(topic, _)| *topic != "__cluster_metadata")
}
