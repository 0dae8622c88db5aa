//! Monitors the free space of the data directories, tells the controller when none is left, and frees reserved space for the
//! shutdown.

use std::sync::Arc;

use futures::future::join_all;
use norn_core::controller::{DiskReport, Request};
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

/// How long the shutdown waits until the reserves are freed. A disk that is slower than this would not close its logs either.
const FREE_RESERVES_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct DiskSpace {
    watchers: Vec<Handle<()>>,
    changed: Arc<Notify>,
    /// Whether all data directories are short of space.
    is_full: watch::Sender<bool>,
    /// The task that reports to the controller. It starts when the disks first become full.
    reporter: Option<Handle<()>>,
}

impl DiskSpace {
    /// Waits until the headroom of a data directory has changed. Cancel-safe.
    pub async fn changed(&self) {
        task::idle(|| "a change of the free space".into(), self.changed.notified()).await;
    }

    /// Must be called after the health of a directory has changed. Informs the controller if all disks are full, or no longer are.
    pub fn report(&mut self, setup: &ManagerSetup) {
        let is_full = setup.health.iter().all(|dir| dir.is_low_on_space() || dir.status().is_full);
        self.is_full.send_if_modified(|was_full| std::mem::replace(was_full, is_full) != is_full);
        if is_full && self.reporter.is_none() {
            let reports = report_full_disks(setup.controller.clone(), self.is_full.subscribe());
            self.reporter = Some(task::spawn("reports of full disks", reports));
        }
    }

    /// Starts a task for each data directory that measures its free space.
    pub fn measure(&mut self, setup: &ManagerSetup) {
        for (dir, health) in setup.dirs.iter().zip(&setup.health) {
            let space = health.space().clone();
            let reserve_bytes = setup.storage.reserve_bytes;
            let measure =
                space.watch(dir.clone(), reserve_bytes, setup.metrics.clone(), self.changed.clone());
            self.watchers.push(task::spawn("free space", measure));
        }
    }

    /// Stops the measurements, and frees the reserves of full disks, so that the shutdown can write.
    pub async fn free_reserves(&mut self, setup: &ManagerSetup) {
        self.watchers.clear();
        self.reporter = None;
        let full =
            setup.dirs.iter().zip(&setup.health).filter(|(_, health)| !health.space().admits_clients());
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
