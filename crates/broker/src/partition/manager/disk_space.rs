//! Has the free space of the data directories measured, and frees reserved space for the shutdown.

use std::sync::Arc;

use futures::future::join_all;
use norn_env::{
    clock::{self, Duration},
    task::{self, Handle},
};
use norn_log::reserve;
use tokio::sync::Notify;

use super::ManagerSetup;
use crate::data_dirs::FreeSpace;

/// How long the shutdown waits until the reserves are freed. A disk that exceeds it does not close its logs either.
const FREE_RESERVES_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct DiskSpace {
    /// One for each data directory.
    free: Vec<FreeSpace>,
    watchers: Vec<Handle<()>>,
    changed: Arc<Notify>,
}

impl DiskSpace {
    pub fn new(setup: &ManagerSetup) -> Self {
        let free = setup.dirs.iter().map(|_| FreeSpace::new(setup.storage.min_free_bytes)).collect();
        DiskSpace { free, watchers: vec![], changed: Arc::default() }
    }

    pub fn of(&self, dir: usize) -> FreeSpace {
        self.free[dir].clone()
    }

    /// Waits until the headroom of a data directory has changed. Cancel-safe.
    pub async fn changed(&self) {
        task::idle(|| "a change of the free space".into(), self.changed.notified()).await;
    }

    /// Starts a task for each data directory that measures its free space.
    pub fn measure(&mut self, setup: &ManagerSetup) {
        for (dir, space) in setup.dirs.iter().zip(&self.free) {
            let reserve_bytes = setup.storage.reserve_bytes;
            let measure =
                space.clone().watch(dir.clone(), reserve_bytes, setup.metrics.clone(), self.changed.clone());
            self.watchers.push(task::spawn("free space", measure));
        }
    }

    /// Stops the measurements, and frees the reserves of full disks, so that the shutdown can write.
    pub async fn free_reserves(&mut self, setup: &ManagerSetup) {
        self.watchers.clear();
        let full = setup.dirs.iter().zip(&self.free).filter(|(_, space)| !space.admits_clients());
        let freed = full.map(|(dir, _)| reserve::free(dir.disk()));
        let _ = clock::timeout_at(clock::now() + FREE_RESERVES_TIMEOUT, join_all(freed)).await;
    }
}
