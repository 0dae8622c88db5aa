//! Damages the files beside the records while no process runs. The broker must rebuild each from the records, so this fault excuses
//! nothing but errors in the log that name the file.

use norn_env::clock;
use norn_env::sim::disk::DiskFile;
use norn_env::sim::DiskCtl;

use super::bit_flip::pick;
use super::injector::FaultInjector;
use super::{Fault, FileKind};

impl FileKind {
    pub const ALL: [Self; 6] = [
        Self::Index,
        Self::LeaderEpochs,
        Self::ProducerSnapshot,
        Self::PartitionMetadata,
        Self::CleanShutdownMarker,
        Self::Journal,
    ];

    /// Whether a file is of this kind, and the other files have all that it tells.
    fn is_redundant(self, path: &str) -> bool {
        // Only records that are never deleted tell all about their producers, and only a name that is used once tells its topic.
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
    pub(super) async fn file_damage(
        &self,
        fault: &Fault,
        broker: usize,
        (kind, is_lost, choice): (FileKind, bool, u64),
        down_ms: u64,
    ) {
        let (host, disks) = (&self.brokers[broker], DiskCtl::current());
        if !host.is_running() || !host.served() {
            return;
        }
        self.announce(fault);
        host.keep_stopped();
        let losses = self.fault_log().losses.len();
        if kind == FileKind::CleanShutdownMarker && host.tell_to_stop() {
            let _ = clock::timeout_at(self.end, host.ended()).await;
        }
        host.kill();
        // After a loss of power or a failed write, the journal may have the only copy of records. A corrupt batch can be told from a
        // torn one only by the flushed offset, which journal and marker record.
        let fault_log = self.fault_log();
        let is_whole =
            fault_log.corrupted.is_empty() && fault_log.losses.len() == losses && !host.met_failing_disk();
        disks.sync_all(host.key);
        let mut files = disks.files(host.key);
        files.retain(|file| file.len > 0 && kind.is_redundant(&file.path));
        if let Some(file) = pick(&files, choice).filter(|_| is_whole) {
            match is_lost {
                true => _ = disks.remove(host.key, &file.path),
                false => flip_written_bit(host.key, file, choice >> 16),
            }
            disks.sync_all(host.key);
            tracing::info!(target: "norn_sim::fault", "{} is damaged", file.path);
            self.count(fault);
        }
        self.wait_ms(down_ms).await;
        host.allow_start();
    }
}

/// Flips a bit before the zeros at the end of a preallocated file.
fn flip_written_bit(node: u64, file: &DiskFile, choice: u64) {
    let bytes = DiskCtl::current().read_raw(node, &file.path, 0, file.len as usize);
    let written = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64 + 1;
    DiskCtl::current().flip_bit(node, &file.path, choice / 8 % written, (choice % 8) as u8);
}
