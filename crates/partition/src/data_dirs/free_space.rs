//! The free space of a data directory's volume.
//!
//! Producers are rejected while it is below `log.dir.min.free.bytes`, before the disk is full. The rest remains for metadata,
//! committed offsets, and retention, which writes before it frees space. Leaders hand their partitions to replicas with more space.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use norn_config::Config;
use norn_core::replica::Headroom;
use norn_env::{
    clock::{self, Duration},
    disk::{Disk, Space},
    sync::Mutex,
    watched_task::WatchedTask,
};
use norn_log::{dir::LogDir, reserve};
use norn_node::metrics::Metrics;
use tokio::sync::Notify;
use tracing::{info, warn};

/// Pause between two measurements. Appends reduce the last measured value in the meantime.
const MEASURE_PAUSE: Duration = Duration::from_secs(1);

/// Scales the default settings to the smallest volume of the data directories. Ignores disk errors, which opening the directory
/// will report.
pub async fn fit_defaults(config: &mut Config) {
    let disks: Vec<Disk> = config.storage.log_dirs.iter().filter_map(|path| Disk::open(path).ok()).collect();
    for disk in disks {
        let size = disk.space().await.map_or(0, |space| space.total);
        if size > 0 {
            config.fit_to_volume(size);
        }
    }
}

/// The free space of a disk. Shared by the partitions of one data directory. Clones are cheap.
#[derive(Clone, Debug)]
pub struct FreeSpace(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// The last measured value, minus the appended bytes since.
    bytes: AtomicU64,
    /// The last measured value, or the first one below `min` that appends have left since.
    reported: AtomicU64,
    /// The last measurement itself. `None` if it has failed, or if the file system reports no size.
    volume: Mutex<Option<Space>>,
    /// Notified when appends take `bytes` below `min`.
    ran_low: Notify,
    /// `log.dir.min.free.bytes`.
    min: u64,
}

impl FreeSpace {
    /// Assumes enough space until the first measurement.
    pub fn new(min: u64) -> Self {
        FreeSpace(Arc::new(Shared {
            bytes: AtomicU64::new(u64::MAX),
            reported: AtomicU64::new(u64::MAX),
            volume: Mutex::default(),
            ran_low: Notify::new(),
            min,
        }))
    }

    pub fn volume(&self) -> Option<Space> {
        *self.0.volume.lock()
    }

    /// Whether clients may produce.
    pub fn admits_clients(&self) -> bool {
        self.0.bytes.load(Relaxed) >= self.0.min
    }

    /// Whether clients could still produce after another `bytes` are written.
    pub fn has_spare(&self, bytes: u64) -> bool {
        self.0.bytes.load(Relaxed) >= self.0.min.saturating_add(bytes)
    }

    /// Whether there is space for the appends of coordinators, and for records from leaders on other brokers. Their limit is
    /// lower than that of producers, since coordinators write little and consumers depend on them.
    pub fn admits_brokers(&self) -> bool {
        self.0.bytes.load(Relaxed) >= self.0.min / 2
    }

    /// Returns which writes the reported value allows. It falls at most once between two measurements, so that leadership
    /// seldom moves.
    pub fn headroom(&self) -> Headroom {
        let reported = self.0.reported.load(Relaxed);
        if reported >= self.0.min {
            Headroom::Enough
        } else if reported >= self.0.min / 2 {
            Headroom::Low
        } else {
            Headroom::Exhausted
        }
    }

    /// Subtracts the size of appended records.
    pub fn appended(&self, bytes: u64) {
        // Relaxed, because readers need only an approximate value.
        let former = self.0.bytes.update(Relaxed, Relaxed, |free| free.saturating_sub(bytes));
        if former >= self.0.min && former.saturating_sub(bytes) < self.0.min {
            self.0.ran_low.notify_one();
        }
    }

    /// Measures the free space until the task is dropped. Also keeps a reserve file of `reserve_bytes`, and frees it when the
    /// disk is almost full. Notifies `changed` of each new headroom.
    pub async fn watch(self, dir: LogDir, reserve_bytes: u64, metrics: Arc<Metrics>, changed: Arc<Notify>) {
        let disk = dir.disk();
        let min = self.0.min;
        let root = disk.root().display();
        let report = |free: u64| {
            let former = self.headroom();
            self.0.reported.store(free, Relaxed);
            if self.headroom() != former {
                changed.notify_one();
            }

            let was_low = former != Headroom::Enough;
            let is_low = free < min;
            if is_low && !was_low {
                norn_env::sometimes!("producers rejected for want of disk space");
                metrics.low_on_space(1);
                warn!(
                    "{root} has {free} bytes of free space, less than log.dir.min.free.bytes={min}: \
                     producers are rejected until there is more, unless a replica with space can take \
                     over leadership. Remove other files, lower the retention of its topics, or lower \
                     that setting"
                );
            } else if was_low && !is_low {
                metrics.low_on_space(-1);
                norn_env::sometimes!("disk has free space again");
                info!("{root} has {free} bytes of free space again: producers are no longer rejected");
            }
        };

        let watched_task = WatchedTask::new("free space checks");
        loop {
            watched_task.due_in(MEASURE_PAUSE);
            dir.take_offline_if_deleted().await;
            let measured = disk.volume().await;
            *self.0.volume.lock() = measured.as_ref().ok().copied().flatten();
            // After an error the last free space remains valid. The directory's logs will report the broken disk.
            if let Ok(volume) = measured {
                let free = volume.map_or(u64::MAX, |volume| volume.usable);
                self.0.bytes.store(free, Relaxed);
                report(free);
                if free < min && free < reserve_bytes / 4 {
                    let _ = reserve::free(disk).await;
                }
                // The reserve is checked after each measurement, since the metadata log may have used it.
                if reserve_bytes > 0 && free >= min.saturating_add(reserve_bytes) {
                    let _ = reserve::keep(disk, reserve_bytes).await;
                }
            }

            // Rejections that end before the next measurement must show too.
            let due = clock::now() + MEASURE_PAUSE;
            while clock::wait_until(due, self.0.ran_low.notified()).await.is_ok() {
                report(self.0.bytes.load(Relaxed));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_log::dir::{DirConfig, JournalConfig};

    use super::*;

    #[test]
    fn rejections_that_no_measurement_sees_are_reported() {
        norn_env::testing::run(|| async {
            let root = tempfile::tempdir().unwrap();
            let journal = JournalConfig { files: 3, file_bytes: 64 << 10 };
            let config = DirConfig { node_id: 1, cluster_id: None, journal };
            let (dir, _task) = LogDir::open(Disk::open(root.path()).unwrap(), config).await.unwrap();
            let metrics = Metrics::new(&[]);
            let space = FreeSpace::new(1);
            let watch = space.clone().watch(dir, 0, metrics.clone(), Arc::default());
            let _watcher = norn_env::task::spawn("free space", watch);

            let deadline = clock::now() + Duration::from_secs(60);
            while metrics.low_on_space_dirs() == 0 {
                assert!(clock::now() < deadline, "the rejections are not reported");
                space.appended(u64::MAX);
                clock::idle_for(Duration::from_millis(1)).await;
            }
        });
    }

    #[test]
    fn producers_are_rejected_before_coordinators_and_both_before_the_disk_is_full() {
        let space = FreeSpace::new(100);
        assert!(space.admits_clients() && space.admits_brokers());
        space.0.bytes.store(150, Relaxed);
        space.appended(51);
        assert!(!space.admits_clients() && space.admits_brokers());
        space.appended(1_000);
        assert!(!space.admits_brokers());
        let unbounded = FreeSpace::new(0);
        unbounded.appended(u64::MAX);
        assert!(unbounded.admits_clients() && unbounded.admits_brokers());
    }
}
