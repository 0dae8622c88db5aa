//! The manager's futures without a result: requests to the controller, and removals of files. A shutdown drops them.

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use norn_core::{controller::Request, replica::LogStatus};
use norn_node::controller::Controller;
use norn_protocol::types::{LeaderEpoch, PartitionId};
use uuid::Uuid;

pub(super) struct Background {
    controller: Controller,
    futures: FuturesUnordered<BoxFuture<'static, ()>>,
}

impl Background {
    pub fn new(controller: Controller) -> Self {
        Background { controller, futures: FuturesUnordered::new() }
    }

    pub fn add(&mut self, future: BoxFuture<'static, ()>) {
        self.futures.push(future);
    }

    pub fn count(&self) -> usize {
        self.futures.len()
    }

    /// Waits until one future has ended. Cancel-safe.
    pub async fn next_ended(&mut self) -> Option<()> {
        self.futures.next().await
    }

    pub fn clear(&mut self) {
        self.futures.clear();
    }

    pub fn resign(&mut self, id: PartitionId, epoch: LeaderEpoch, log: LogStatus) {
        let controller = self.controller.clone();
        let resigning = async move { controller.resign_leadership(id, epoch, log).await };
        self.add(resigning.boxed());
    }

    /// Resigns for an offline log, and lets the controller elect no other replica.
    pub fn resign_without_successor(&mut self, id: PartitionId, epoch: LeaderEpoch) {
        let controller = self.controller.clone();
        let resigning = async move {
            controller.resign_at_once(id, epoch, LogStatus::Offline, Some(vec![])).await;
        };
        self.add(resigning.boxed());
    }

    /// Requests that the controller elects a leader for a partition that was offline.
    ///
    /// The report must not overtake a resignation, which would then leave the partition without a leader. So a
    /// `pending_resignation` is repeated first. That ends its epoch, and the controller rejects the copy that arrives later.
    pub fn report_online(&mut self, id: PartitionId, pending_resignation: Option<LeaderEpoch>) {
        if pending_resignation.is_some() {
            norn_env::sometimes!("rare: log is reopened before its resignation is decided");
        }
        let controller = self.controller.clone();
        let reporting = async move {
            if let Some(epoch) = pending_resignation {
                controller.resign_leadership(id, epoch, LogStatus::Offline).await;
            }
            controller.replica_online(id).await;
        };
        self.add(reporting.boxed());
    }

    /// Tells the controller which data directory has this node's replica. If a shutdown drops the request, the next startup
    /// sends it again.
    pub fn report_directory(&mut self, id: PartitionId, directory: Uuid) {
        let controller = self.controller.clone();
        let PartitionId { topic, index } = id;
        let node = controller.node();
        let broker_epoch = controller.broker_epoch();
        let request =
            Request::AssignDirectories { node, broker_epoch, replicas: vec![(topic, index, directory)] };
        let reported = async move { controller.request_until_answered(request).await }.map(drop);
        self.add(reported.boxed());
    }
}
