//! The state that all cleaners of a broker share.

use std::sync::Arc;

use norn_core::throttle::Bucket;
use norn_env::{
    clock::{self, Duration},
    sync::{Mutex, MutexGuard},
    task,
};
use norn_node::{controller::Controller, effective_config::EffectiveConfig, metrics::Metrics};
use tokio::sync::watch;

use super::settings::Settings;
use crate::{data_dirs::FreeSpace, partition::PartitionTable};

/// The interval at which a throttled pass checks whether it may continue. The rate may change in the meantime.
const THROTTLE_PAUSE: Duration = Duration::from_millis(50);

/// The arguments with which the cleaners start.
pub struct CleanerSetup {
    pub controller: Controller,
    pub partitions: watch::Receiver<Arc<PartitionTable>>,
    pub effective_config: Arc<EffectiveConfig>,
    pub metrics: Arc<Metrics>,
    /// `log.dir.min.free.bytes`
    pub min_free_bytes: u64,
    /// One for each data directory.
    pub free_space: Vec<FreeSpace>,
}

/// The state that all cleaners of a broker share.
pub(super) struct Node {
    pub setup: CleanerSetup,
    /// The number of open data directories.
    pub dirs: usize,
    // The I/O throttle of all passes. Never locked across an await.
    bucket: Mutex<Bucket>,
}

impl Node {
    pub fn new(setup: CleanerSetup, dirs: usize) -> Node {
        Node { setup, dirs, bucket: Mutex::new(Bucket::new(clock::now())) }
    }

    pub fn settings(&self) -> Settings {
        Settings::resolve(&self.setup.effective_config.broker_layers(&self.setup.controller.image()))
    }

    fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.bucket.lock()
    }

    /// Waits until `log.cleaner.io.max.bytes.per.second` allows the bytes that a pass has just read or written.
    pub async fn throttle(&self, bytes: u64) {
        self.setup.metrics.cleaner.io_bytes.inc_by(bytes);
        let total = self.bucket().spend(bytes);
        loop {
            // Bytes that are transferred while there is no limit must not count against a later limit.
            let Some(rate) = self.settings().bytes_per_s else { return self.bucket().forgive() };
            if self.bucket().has_paid(total, rate, clock::now()) {
                return;
            }
            task::idle(|| "the cleaner's throttle".into(), clock::idle_for(THROTTLE_PAUSE)).await;
        }
    }
}
