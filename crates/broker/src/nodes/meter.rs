//! Measures the logs and disks of this node, and collects the measurements of all others.

use std::sync::Arc;

use futures::future::join_all;
use norn_config::Config;
use norn_core::nodes::{InternalFactors, Space, Usage, UsageReport};
use norn_env::{
    clock::{self, Duration, Instant},
    task,
};
use norn_node::{
    controller::Controller,
    rpc::{CallResult, Handler, UsageRequest, UsageResponse},
};
use norn_partition::{data_dirs::DataDirs, partition::PartitionTable};
use tokio::sync::watch;

/// How long the disks may take to measure their space.
const SPACE_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for another node's report. Without a report, that node's free space does not constrain the plan.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The source of this node's [`UsageReport`].
pub(crate) struct Meter {
    tables: watch::Receiver<Arc<PartitionTable>>,
    dirs: Arc<DataDirs>,
    /// `log.dir.min.free.bytes`
    min_free_bytes: u64,
    bootstraps_alone: bool,
    internal_factors: InternalFactors,
}

impl Meter {
    pub fn new(config: &Config, tables: watch::Receiver<Arc<PartitionTable>>, dirs: Arc<DataDirs>) -> Meter {
        Meter {
            tables,
            dirs,
            min_free_bytes: config.storage.min_free_bytes,
            bootstraps_alone: config.quorum.is_some() && config.bootstraps_alone(),
            internal_factors: config.internal_factors(),
        }
    }

    async fn report(&self) -> UsageReport {
        let space = self.space().await;
        let table = self.tables.borrow().clone();
        let logs = task::compute(true, || {
            table.iter().map(|partition| (partition.id(), partition.view().log.size())).collect()
        });
        UsageReport {
            space,
            logs,
            bootstraps_alone: self.bootstraps_alone,
            internal: self.internal_factors.clone(),
        }
    }

    async fn space(&self) -> Option<Space> {
        let mut sum = Space { total: 0, free: 0 };
        let deadline = clock::now() + SPACE_TIMEOUT;
        for dir in self.dirs.iter().filter(|dir| dir.online().is_some()) {
            let space = dir.space(deadline).await?;
            sum.total = sum.total.saturating_add(space.total);
            sum.free = sum.free.saturating_add(space.usable.saturating_sub(self.min_free_bytes));
        }
        Some(sum)
    }

    /// The reports of all nodes that are not fenced, and answer in time.
    pub async fn usage(&self, controller: &Controller) -> Usage {
        let image = controller.image();
        let own = controller.node();
        let deadline = clock::now() + REPORT_TIMEOUT;
        let others = image.registrations().filter(|other| !other.fenced && other.node != own);
        let reports = others.map(|other| async {
            let report = controller.calls().call(other.node, UsageRequest {}, deadline).await.ok()?;
            Some((other.node, report.into_report()))
        });
        let mut usage =
            Usage(join_all(reports.into_iter().collect::<Vec<_>>()).await.into_iter().flatten().collect());
        usage.0.insert(own, self.report().await);
        usage
    }
}

impl Handler<UsageRequest> for Meter {
    async fn handle(&self, _: UsageRequest, _: Instant) -> CallResult<UsageRequest> {
        Ok(UsageResponse::new(self.report().await))
    }
}
