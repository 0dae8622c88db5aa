//! Corrupts or removes the files of the metadata log, in a cluster whose other voters can restore it. Nobody repairs the files:
//! the node must detect the loss, and must not rejoin with its old identity.

use std::time::Duration;

use bytes::Bytes;
use norn_clients::broker_name;
use norn_env::clock;
use norn_env::sim::DiskCtl;
use norn_env::sim::disk::DiskFile;
use norn_log::dir::METADATA_DIR;
use serde::{Deserialize, Serialize};

use super::Fault;
use super::bit_flip::pick;
use super::files::protected_len;
use super::injector::FaultInjector;
use crate::report::Finding;
use crate::world::{BrokerHost, metadata_logs};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a bit stays flipped in a running node's snapshot. The follower requests the snapshot during this time.
const FLIPPED_FOR_MS: u64 = 3_000;
/// The number of entries that the leader may queue for a follower that is down. The follower needs no snapshot for those entries.
const QUEUED_ENTRIES_MAX: u64 = 32;

/// A kind of corruption or loss of a metadata log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MetadataHarm {
    RemoveFile,
    EmptyFile,
    TruncateFile,
    FlipBit,
    EmptyDir,
    RemoveDir,
    /// The stopped node keeps its files and falls behind. A bit flips in the snapshot that the running leader is about to send it.
    FlipLeaderSnapshot,
}

impl MetadataHarm {
    /// The kinds that affect the stopped node's own files.
    pub const OWN: [Self; 6] = [
        Self::RemoveFile,
        Self::EmptyFile,
        Self::TruncateFile,
        Self::FlipBit,
        Self::EmptyDir,
        Self::RemoveDir,
    ];
}

impl FaultInjector {
    pub(super) async fn metadata_corruption(&self, fault: &Fault) {
        let Fault::MetadataCorruption { broker, harm, choice, down_ms } = *fault else { return };
        let host = &self.brokers[broker];
        if !host.serves() || host.met_failing_disk() || host.met_full_disk() {
            return;
        }
        if harm == MetadataHarm::FlipLeaderSnapshot {
            return self.flip_leader_snapshot(fault, broker, choice, down_ms).await;
        }
        if !host.spec.can_lose_metadata() || !self.may_forget_votes(host) {
            return;
        }
        self.announce(fault);
        host.take_down();

        let identity = meta_properties(host);
        let mut is_loss = false;
        // The end of all faults may have started the node meanwhile.
        if metadata_logs::others_vote(&self.brokers, broker).await
            && !host.is_running()
            && self.may_forget_votes(host)
        {
            DiskCtl::current().sync_all(host.key);
            is_loss = inflict(host, harm, choice);
            self.note_corrupt_metadata(host);
            DiskCtl::current().sync_all(host.key);
            self.count(fault);
        }
        self.wait_ms(down_ms).await;
        host.allow_start();
        if is_loss && self.comes_true(self.end, || host.serves()).await && meta_properties(host) == identity {
            let detail = format!(
                "{} rejoined the cluster with its old identity despite the metadata loss {harm:?}",
                broker_name(broker)
            );
            self.log(|log| log.findings.push(Finding::new("start-refused", detail)));
        }
    }

    /// Keeps the follower stopped until it needs the leader's snapshot, for `down_ms` at most.
    async fn flip_leader_snapshot(&self, fault: &Fault, broker: usize, choice: u64, down_ms: u64) {
        let follower = &self.brokers[broker];
        let Some(leader) = self.brokers.iter().find(|host| host.is_controller()) else { return };
        let takes_snapshots = leader.setting("internal.metadata.snapshot.entries").is_some();
        if leader.key == follower.key || !takes_snapshots || !leader.spec.can_lose_metadata() {
            return;
        }
        self.announce(fault);
        follower.take_down();

        let needed_from = log_end(leader).unwrap_or(0) + QUEUED_ENTRIES_MAX;
        let index = |file: DiskFile| file.path.rsplit('-').next()?.parse::<u64>().ok();
        let is_needed = || snapshots(leader).pop().and_then(index) > Some(needed_from);
        self.comes_true(self.after_ms(down_ms), is_needed).await;
        follower.allow_start();
        if self.flip_new_snapshots(leader, choice).await {
            self.count(fault);
        }
    }

    /// Flips a bit in each snapshot that the node has in the next moments, unless it has the same name as the last one. Returns
    /// whether any bit was flipped.
    async fn flip_new_snapshots(&self, host: &BrokerHost, choice: u64) -> bool {
        let disks = DiskCtl::current();
        let until = self.after_ms(FLIPPED_FOR_MS);
        let flip = |file: &DiskFile| {
            disks.flip_bit(host.key, &file.path, choice % file.len.max(1), (choice >> 61) as u8)
        };
        let content = |file: &DiskFile| disks.read_raw(host.key, &file.path, 0, file.len as usize);
        let mut last: Option<(DiskFile, Bytes)> = None;
        while clock::now() < until && host.serves() && self.may_forget_votes(host) {
            // Two of these faults at once could not undo their flips.
            let since =
                norn_env::sim::world().elapsed().saturating_sub(Duration::from_millis(FLIPPED_FOR_MS));
            let is_affected =
                self.log(|log| log.corrupt_metadata.iter().any(|(key, at)| *key == host.key && *at >= since));
            if last.is_none() && is_affected {
                return false;
            }

            let is_new = |file: &DiskFile| last.as_ref().is_none_or(|(last, _)| last.path != file.path);
            if let Some(file) = snapshots(host).pop().filter(is_new).filter(flip) {
                tracing::info!(target: "norn_sim::fault", "flipped a bit in the leader's {}", file.path);
                self.note_corrupt_metadata(host);
                if !host.is_controller() {
                    let name = file.path.rsplit('/').next().unwrap_or_default().to_owned();
                    self.log(|log| log.flipped_in_followers.push((host.index, name)));
                }
                let flipped = content(&file);
                last = Some((file, flipped));
            }
            clock::sleep_until(until.min(clock::now() + POLL_INTERVAL)).await;
        }
        clock::sleep_until(until).await;

        let Some((file, flipped)) = last else { return false };
        // A snapshot that nobody has read stays corrupt, which the checks of the disks would report.
        if content(&file) == flipped && flip(&file) && host.is_running() && !host.served() {
            host.take_down();
            host.allow_start();
        }
        true
    }

    fn note_corrupt_metadata(&self, host: &BrokerHost) {
        let corruption = (host.key, norn_env::sim::world().elapsed());
        self.log(|log| log.corrupt_metadata.push(corruption));
    }

    /// Waits for the condition, and returns whether it became true before the deadline.
    pub(super) async fn comes_true(&self, deadline: clock::Instant, condition: impl Fn() -> bool) -> bool {
        while clock::now() < deadline {
            if condition() {
                return true;
            }
            clock::sleep_until(deadline.min(clock::now() + POLL_INTERVAL)).await;
        }
        false
    }
}

/// Corrupts the metadata log of a stopped node. Returns whether the node has certainly lost data that it needs.
fn inflict(host: &BrokerHost, harm: MetadataHarm, choice: u64) -> bool {
    let disks = DiskCtl::current();
    let files = log_files(host);
    let Some(file) = pick(&files, choice) else { return false };
    let position = (choice >> 16).checked_rem(file.len).unwrap_or(0);
    let is_positioned = matches!(harm, MetadataHarm::TruncateFile | MetadataHarm::FlipBit);
    let is_loss = is_needed(host, &files, file, if is_positioned { position } else { 0 });
    let harmed = match harm {
        MetadataHarm::RemoveFile => disks.remove(host.key, &file.path),
        MetadataHarm::EmptyFile => disks.truncate(host.key, &file.path, 0),
        MetadataHarm::TruncateFile => disks.truncate(host.key, &file.path, position),
        MetadataHarm::FlipBit => disks.flip_bit(host.key, &file.path, position, (choice >> 61) as u8),
        MetadataHarm::EmptyDir | MetadataHarm::RemoveDir => {
            for file in &files {
                disks.remove(host.key, &file.path);
            }
            if harm == MetadataHarm::RemoveDir {
                disks.remove_empty_dir(host.key, &log_dir(host));
            }
            return true;
        }
        MetadataHarm::FlipLeaderSnapshot => unreachable!("this fault targets the Raft leader, not this node"),
    };
    tracing::info!(target: "norn_sim::fault", "corrupted {}", file.path);
    harmed && is_loss
}

/// Whether the byte is in the only snapshot, or in an acknowledged write of the newest WAL segment.
fn is_needed(host: &BrokerHost, files: &[DiskFile], file: &DiskFile, position: u64) -> bool {
    let is_wal = |file: &&DiskFile| file.path.ends_with(".wal");
    let is_needed_file = if is_wal(&file) {
        files.iter().rfind(is_wal) == Some(file)
    } else {
        files.iter().filter(|file| !is_wal(file)).count() == 1
    };
    is_needed_file && position < protected_len(host.key, file)
}

/// The index of the last entry in the metadata log of a node that serves.
fn log_end(host: &BrokerHost) -> Option<u64> {
    let metrics = host.monitor()?.metrics();
    metrics
        .lines()
        .find_map(|line| line.strip_prefix("kafka_server_raftmetrics_log_end_offset ")?.parse().ok())
}

fn log_dir(host: &BrokerHost) -> String {
    format!("{}/{METADATA_DIR}", host.data_dirs()[0])
}

/// The files of the metadata log, by name.
fn log_files(host: &BrokerHost) -> Vec<DiskFile> {
    let mut files = DiskCtl::current().files(host.key);
    let prefix = format!("{}/", log_dir(host));
    files.retain(|file| file.path.starts_with(&prefix));
    files
}

/// The snapshots, the newest last.
fn snapshots(host: &BrokerHost) -> Vec<DiskFile> {
    log_files(host).into_iter().filter(|file| file.path.contains("/snapshot-")).collect()
}

/// Returns the content of the file that holds the node's identity.
fn meta_properties(host: &BrokerHost) -> Bytes {
    DiskCtl::current().read_cached(host.key, &format!("{}/meta.properties", host.data_dirs()[0]), 0, 1 << 10)
}
