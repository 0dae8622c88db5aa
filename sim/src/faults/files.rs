//! Corrupts or removes a log's auxiliary files while the broker is stopped. The broker must rebuild each file from the records,
//! so the checks tolerate only logged errors that name the file.

use bytes::Bytes;
use norn_env::sim::DiskCtl;
use norn_env::sim::disk::DiskFile;
use norn_log::dir::{ACCEPT_LOSS_FILE, LOCK, TAILS_MARK};
use norn_log::frames;
use serde::{Deserialize, Serialize};

use super::Fault;
use super::bit_flip::pick;
use super::injector::FaultInjector;
use crate::world::{BrokerHost, Exit, topic_id};

const HEAD_LEN: u64 = 64;

/// The kinds of auxiliary files, which contain no records of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::VariantArray)]
#[serde(rename_all = "kebab-case")]
pub enum FileKind {
    Index,
    LeaderEpochs,
    ProducerSnapshot,
    PartitionMetadata,
    CleanShutdownMarker,
    Journal,
}

impl FileKind {
    /// Returns whether a file is of this kind, and can be rebuilt from the other files.
    fn is_redundant(self, path: &str) -> bool {
        // Producer state can be rebuilt only if no records were deleted, and a topic id only while its topic exists.
        let is_of_kept_topic = path.contains("/t0-");
        match self {
            Self::Index => path.ends_with(".index"),
            Self::LeaderEpochs => path.ends_with("/leader-epoch-checkpoint"),
            Self::ProducerSnapshot => path.ends_with(".snapshot") && is_of_kept_topic,
            Self::PartitionMetadata => path.ends_with("/partition.metadata") && is_of_kept_topic,
            Self::CleanShutdownMarker => path.ends_with("/.norn-clean-shutdown"),
            Self::Journal => path.contains("/.journal/"),
        }
    }
}

impl FaultInjector {
    pub(super) async fn file_corruption(&self, fault: &Fault) {
        let Fault::FileCorruption { broker, file: kind, is_lost, choice, down_ms } = *fault else { return };
        let host = &self.brokers[broker];
        let disks = DiskCtl::current();
        if !host.serves() {
            return;
        }
        self.announce(fault);
        let losses = self.fault_log().losses.len();
        self.stop(broker, kind == FileKind::CleanShutdownMarker).await;

        // After a power loss, a failed write or a kill with tails, the journal may have the only copy of some records. Only the flushed
        // offset, which the journal and the marker record, distinguishes a corrupt batch from a torn write.
        let fault_log = self.fault_log();
        let is_whole =
            fault_log.corrupted.is_empty() && fault_log.losses.len() == losses && !host.met_failing_disk();
        disks.sync_all(host.key);
        let mut files = disks.files(host.key);
        files.retain(|file| kind.is_redundant(&file.path) && protected_len(host.key, file) > 0);

        // For records that remain only in the object store, only a snapshot has the producer state.
        let has_all_batches =
            fault_log.newest.image().topic_by_name("t0").is_none_or(|topic| !topic.is_tiered());
        let lock = |root: &String| disks.read_cached(host.key, &format!("{root}/{LOCK}"), 0, 1 << 10);
        let had_tails = host.data_dirs().iter().any(|root| lock(root).ends_with(TAILS_MARK.as_bytes()));
        if !is_whole
            || (kind == FileKind::Journal && had_tails)
            || (kind == FileKind::ProducerSnapshot && !has_all_batches)
        {
            files.clear();
        }
        let corrupt = pick(&files, choice);
        if let Some(file) = corrupt {
            // Half of the flips are near the beginning, where headers and checkpoints are.
            let len_max = if choice >> 8 & 1 == 0 { HEAD_LEN } else { u64::MAX };
            let len = protected_len(host.key, file).min(len_max);
            if is_lost {
                lose(host, &file.path);
            } else {
                disks.flip_bit(host.key, &file.path, (choice >> 16) % len, (choice >> 9) as u8 % 8);
            }
            disks.sync_all(host.key);
            tracing::info!(target: "norn_sim::fault", "corrupted {}", file.path);
            self.count(fault);
        }
        self.wait_ms(down_ms).await;
        let exits = host.exits().len();
        host.allow_start();
        if let Some((root, _)) = corrupt.and_then(|file| file.path.split_once("/.journal/")) {
            self.accept_loss_if_refused(host, root, exits).await;
        }
    }

    /// Follows the advice of a broker that refuses its corrupted journal, as it does after a power loss. The segments were synced,
    /// so no record is lost, but only the operator can know that. `exits` is the number of the host's earlier exits.
    async fn accept_loss_if_refused(&self, host: &BrokerHost, root: &str, exits: usize) {
        let has_refused = || host.exits()[exits..].iter().any(|exit| exit.code == Exit::JOURNAL_LOST);
        self.comes_true(self.end, || has_refused() || host.serves()).await;
        // A broker may serve without a failing disk, and refuse its journal at a later startup.
        if host.serves() && !host.met_failing_disk() {
            return;
        }

        let disks = DiskCtl::current();
        disks.put(host.key, &format!("{root}/{ACCEPT_LOSS_FILE}"), Bytes::new());
        disks.sync_all(host.key);
        if has_refused() {
            host.take_down();
            host.allow_start();
        }
    }
}

/// Removes a file. Only an operator can supply a lost topic id, with the line that the broker's error names.
fn lose(host: &BrokerHost, path: &str) {
    let disks = DiskCtl::current();
    if let Some(dir) = path.strip_suffix("/partition.metadata") {
        let line = format!("topic_id: {}\n", topic_id(host.key, dir));
        disks.put(host.key, path, line.into());
    } else {
        disks.remove(host.key, path);
    }
}

/// The number of bytes at the beginning of a file in which a broker can notice a flipped bit. The last frames of a journal or a WAL
/// would count as torn.
pub(super) fn protected_len(node: u64, file: &DiskFile) -> u64 {
    if !file.path.contains("/.journal/") && !file.path.ends_with(".wal") {
        return file.len;
    }
    let bytes = DiskCtl::current().read_raw(node, &file.path, 0, file.len as usize);
    frames::scan(&bytes, 0, None).frames.iter().nth_back(2).map_or(0, |frame| frame.end() as u64)
}
