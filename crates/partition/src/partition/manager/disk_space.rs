//! Monitors the free space of the data directories, tells the controller when none is left, and frees reserved space for the
//! shutdown.

use std::sync::Arc;

use futures::future::join_all;
use norn_core::{
    controller::{DiskReport, Request},
    replica::Headroom,
};
use norn_env::{
    clock::{self, Duration},
    select,
    task::{self, Handle},
};
use norn_log::reserve;
use norn_node::controller::Controller;
use tokio::sync::{Notify, watch};
use tracing::debug;

use super::ManagerSetup;
use crate::data_dirs::FreeSpace;

/// How long the shutdown waits until the reserves are freed. A disk that is slower than this would not close its logs either.
const FREE_RESERVES_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct DiskSpace {
    /// One for each data directory.
    free: Vec<FreeSpace>,
    watchers: Vec<Handle<()>>,
    changed: Arc<Notify>,
    /// Whether all data directories are short of space.
    is_full: watch::Sender<bool>,
    /// The task that reports to the controller. It starts when the disks first become full.
    reporter: Option<Handle<()>>,
}

impl DiskSpace {
    pub fn new(setup: &ManagerSetup) -> Self {
        let free = setup.dirs.iter().map(|_| FreeSpace::new(setup.storage.min_free_bytes)).collect();
        DiskSpace {
            free,
            watchers: vec![],
            changed: Arc::default(),
            is_full: watch::Sender::new(false),
            reporter: None,
        }
    }

    pub fn for_dir(&self, dir: usize) -> FreeSpace {
        self.free[dir].clone()
    }

    /// Waits until the headroom of a data directory has changed. Cancel-safe.
    pub async fn changed(&self) {
        task::idle(|| "a change of the free space".into(), self.changed.notified()).await;
    }

    /// Must be called after [`Self::changed`]. Informs the controller if all disks are full, or no longer are.
    pub fn report(&mut self, controller: &Controller) {
        let is_full = self.free.iter().all(|space| space.headroom() != Headroom::Enough);
        self.is_full.send_replace(is_full);
        if is_full && self.reporter.is_none() {
            let reports = report_full_disks(controller.clone(), self.is_full.subscribe());
            self.reporter = Some(task::spawn("reports of full disks", reports));
        }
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
        self.reporter = None;
        let full = setup.dirs.iter().zip(&self.free).filter(|(_, space)| !space.admits_clients());
        let freed = full.map(|(dir, _)| reserve::free(dir.disk()));
        let _ = clock::timeout_at(clock::now() + FREE_RESERVES_TIMEOUT, join_all(freed)).await;
    }
}

/// Keeps the controller from placing new partitions on this broker while it is full. A controller keeps the report only in memory,
/// so each new one gets it again.
async fn report_full_disks(controller: Controller, mut fullness: watch::Receiver<bool>) {
    let mut quorum = controller.quorum_status();
    loop {
        let is_full = *fullness.borrow_and_update();
        let term = quorum.borrow().term;
        let node = controller.node();
        let report = DiskReport { node, broker_epoch: controller.broker_epoch(), is_full };
        match controller.request_until_answered(Request::ReportDisks(report)).await {
            Ok(_) => norn_env::sometimes!("controller told of full disks"),
            Err(error) => debug!("the controller rejected the free space report: {error}"),
        }

        let is_outdated = async {
            let has_new_term = async { quorum.wait_for(|status| status.term != term).await.is_ok() };
            select! {
                changed = fullness.changed() => changed.is_ok(),
                is_running = has_new_term, if is_full => is_running,
            }
        };
        if !task::idle(|| "a change of the free space or of the controller".into(), is_outdated).await {
            return;
        }
    }
}
