//! Operator errors with data directories: starting a broker with a missing, swapped, foreign or corrupt directory, or restoring
//! an old copy.
//!
//! # Not covered
//!
//! - No disk returns to an empty mount point, and a single broker never gets an empty disk.
//! - A node's first data directory, which holds the metadata, is never restored from an old copy.
//! - Nothing requires that startup reports a missing data directory, or notices the loss of records that a
//!   killed process wrote without an fsync.
//! - Nothing checks that a disk keeps its reserve until it is nearly full.
//! - No file system ignores the case of names.

use norn_clients::broker_name;
use norn_env::sim::DiskCtl;
use norn_env::sim::disk::{DiskOp, Failure};
use serde::{Deserialize, Serialize};

use super::Fault;
use super::files::protected_len;
use super::injector::FaultInjector;
use crate::report::Finding;
use crate::world::{BrokerHost, metadata_logs};

/// A function that undoes an operator error.
type Repair = Box<dyn FnOnce() + Send>;

/// An operator error that a broker may find at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::VariantArray)]
#[serde(rename_all = "kebab-case")]
pub enum Mistake {
    /// Nothing in the last data directory can be opened.
    MissingDir,
    /// The last two data directories are mounted in each other's place.
    SwappedDirs,
    /// The disk of the last data directory is that of another node.
    ForeignDir,
    /// A bit has flipped in the newest snapshot of the metadata.
    CorruptSnapshot,
    /// A bit has flipped in the metadata WAL.
    CorruptWal,
    /// The snapshots of the metadata are gone.
    LostSnapshot,
    /// The files of the metadata WAL are gone.
    LostWal,
}

impl Mistake {
    pub fn is_of_metadata(self) -> bool {
        matches!(self, Self::CorruptSnapshot | Self::CorruptWal | Self::LostSnapshot | Self::LostWal)
    }

    /// Whether a mistake in the metadata log concerns this file.
    fn concerns(self, path: &str) -> bool {
        match self {
            Self::CorruptWal | Self::LostWal => path.ends_with(".wal"),
            _ => path.contains("/snapshot-") || path.contains("/received-"),
        }
    }
}

impl FaultInjector {
    pub(super) async fn bad_start(&self, fault: &Fault) {
        let Fault::BadStart { broker, mistake, choice, for_ms } = *fault else { return };
        let host = &self.brokers[broker];
        if !host.serves() || host.met_failing_disk() || host.met_full_disk() {
            return;
        }

        // Such a node recovers without the operator, which the fault `metadata-damage` covers.
        if mistake.is_of_metadata() && (host.spec.can_lose_metadata() || !self.may_forget_votes(host)) {
            return;
        }
        self.announce(fault);
        host.take_down();
        DiskCtl::current().sync_all(host.key);

        let Some(repair) = self.make(mistake, broker, choice) else { return host.allow_start() };
        self.count(fault);
        host.disk_fault_began();
        host.allow_start();
        self.wait_ms(for_ms).await;
        let must_refuse = !matches!(mistake, Mistake::MissingDir | Mistake::SwappedDirs);
        if must_refuse && host.serves() {
            let detail = format!(
                "{} started serving although it must refuse to start after the operator error {mistake:?}",
                broker_name(broker)
            );
            self.log(|log| log.findings.push(Finding::new("start-refused", detail)));
        }
        host.take_down();
        repair();
        host.disk_fault_ended();
        host.allow_start();
    }

    /// Makes the mistake, and returns its repair. `None` if the broker lacks what the mistake needs.
    fn make(&self, mistake: Mistake, broker: usize, choice: u64) -> Option<Repair> {
        let host = &self.brokers[broker];
        let disks = DiskCtl::current();
        let key = host.key;
        let mut dirs = host.data_dirs();
        let last = dirs.pop()?;
        match mistake {
            Mistake::MissingDir => {
                let op = DiskOp::Meta;
                let rule = disks.fail(key, Failure { op, path: last, count: u64::MAX, errno: libc::EACCES });
                Some(Box::new(move || {
                    let _ = disks.end_failure(key, rule);
                }))
            }
            Mistake::SwappedDirs => {
                let before = dirs.pop()?;
                Some(twice(move || {
                    let one = disks.copy(key, &before);
                    let other = disks.copy(key, &last);
                    disks.restore(key, &before, other);
                    disks.restore(key, &last, one);
                }))
            }
            Mistake::ForeignDir => {
                let is_sound = |other: &&BrokerHost| other.serves() && !other.met_failing_disk();
                let other = self.brokers.iter().find(is_sound)?;
                let own = disks.copy(key, &last);
                disks.restore(key, &last, disks.copy(other.key, &last));
                Some(Box::new(move || disks.restore(key, &last, own)))
            }
            Mistake::LostSnapshot | Mistake::LostWal => {
                let first = dirs.into_iter().next().unwrap_or(last);
                let whole = disks.copy(key, &first);
                let mut lost = disks.files(key);
                lost.retain(|file| mistake.concerns(&file.path) && disks.remove(key, &file.path));
                disks.sync_all(key);
                if lost.is_empty() {
                    return None;
                }
                Some(Box::new(move || disks.restore(key, &first, whole)) as Repair)
            }
            Mistake::CorruptSnapshot | Mistake::CorruptWal => {
                let mut files = disks.files(key);
                files.retain(|file| mistake.concerns(&file.path));
                // If there are several files, startup may not need all of them.
                let [file] = <[_; 1]>::try_from(files).ok()?;
                let position = choice.checked_rem(protected_len(key, &file))?;
                Some(twice(move || {
                    let _ = disks.flip_bit(key, &file.path, position, (choice >> 61) as u8);
                }))
            }
        }
    }

    pub(super) async fn disk_restore(&self, fault: &Fault) {
        let Fault::DiskRestore { broker, dir, age_ms, down_ms } = *fault else { return };
        let host = &self.brokers[broker];
        let disks = DiskCtl::current();
        // A voter must not forget its votes, so the directory of the metadata log is never restored.
        if dir == 0 || host.met_failing_disk() {
            return;
        }
        let root = &host.data_dirs()[dir];
        let copy = disks.copy(host.key, root);
        self.wait_ms(age_ms).await;
        self.when_redundant(fault, broker, down_ms, || disks.restore(host.key, root, copy)).await;
    }

    pub(super) async fn disk_replace(&self, fault: &Fault) {
        let Fault::DiskReplace { broker, dir, down_ms } = *fault else { return };
        let host = &self.brokers[broker];
        if host.spec.replaceable_dirs().contains(&dir) {
            let replace = || DiskCtl::current().replace(host.key, &host.data_dirs()[dir]);
            self.when_redundant(fault, broker, down_ms, replace).await;
        }
    }

    /// Kills the broker. After `down_ms`, calls `lose_data` if the cluster does not need the broker's data.
    async fn when_redundant(&self, fault: &Fault, broker: usize, down_ms: u64, lose_data: impl FnOnce()) {
        let host = &self.brokers[broker];
        let corrupted = || !self.fault_log().corrupted.is_empty();
        if !host.is_running() || host.met_failing_disk() || corrupted() {
            return;
        }
        self.announce(fault);
        host.take_down();
        self.wait_ms(down_ms).await;

        // The copies on other replicas may be corrupt.
        let has_new_id = matches!(fault, Fault::DiskReplace { .. });
        let is_redundant = metadata_logs::is_redundant(&self.brokers, broker, has_new_id).await;
        if is_redundant && !corrupted() && (fault.dir() != Some(0) || self.may_forget_votes(host)) {
            self.count(fault);
            lose_data();
        }
        host.allow_start();
    }
}

/// Applies an operator error that is undone by applying it again, and returns that function as the repair.
fn twice(mistake: impl Fn() + Send + 'static) -> Repair {
    mistake();
    Box::new(mistake)
}
