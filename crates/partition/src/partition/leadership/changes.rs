//! The changes of a partition's leadership that are under way: an election that waits for the log, and a resignation.

use std::sync::Arc;

use futures::{FutureExt, future::BoxFuture};
use norn_core::{
    metadata::{self, FeatureLevel},
    replica::{Event, LogStatus, Replica, ResignOutcome},
};
use norn_env::clock;
use norn_node::observation::ReplicaObservation;
use norn_protocol::types::{LeaderEpoch, NodeId};
use tracing::debug;

use crate::partition::{context::PartitionContext, disk::availability::Availability};

/// A partition's deferred election and pending resignation.
#[derive(Default)]
pub(in crate::partition) struct Leadership {
    /// An assignment that starts a leader epoch, deferred until the write in progress ends.
    deferred_assignment: Option<Arc<metadata::Partition>>,
    resigning: Option<BoxFuture<'static, (LeaderEpoch, ResignOutcome)>>,
    /// The state of the partition in which [`Self::decline_election`] last resigned.
    declined: Option<metadata::PartitionEpoch>,
    /// The last epoch in which the leader found no successor.
    stayed_in: Option<LeaderEpoch>,
}

impl Leadership {
    /// Returns the partition's newest state in the metadata image, if the replica can take it now.
    ///
    /// A leader epoch starts at the log end offset, which is unknown during a write. Then the assignment is deferred.
    pub fn accept(
        &mut self,
        context: &PartitionContext,
        replica: &Replica,
        log: &Availability,
        partition: Arc<metadata::Partition>,
    ) -> Option<Arc<metadata::Partition>> {
        let starts_epoch =
            partition.leader == Some(context.node) && replica.leads_in() != Some(partition.leader_epoch);
        if log.is_busy() && starts_epoch && !log.is_offline() {
            self.deferred_assignment = Some(partition);
            return None;
        }
        self.deferred_assignment = None;
        debug!(
            log = %context.id,
            leader = partition.leader.map_or("none".to_owned(), |leader| leader.to_string()),
            epoch = %partition.leader_epoch,
            partition_epoch = partition.partition_epoch.0,
            isr = partition.isr.iter().map(NodeId::to_string).collect::<Vec<_>>().join(","),
            "partition state changed"
        );
        Some(partition)
    }

    pub fn defer(&mut self, partition: Arc<metadata::Partition>) {
        self.deferred_assignment = Some(partition);
    }

    pub fn has_deferred(&self) -> bool {
        self.deferred_assignment.is_some()
    }

    pub fn take_deferred(&mut self) -> Option<Arc<metadata::Partition>> {
        self.deferred_assignment.take()
    }

    pub fn is_resigning(&self) -> bool {
        self.resigning.is_some()
    }

    /// Asks the controller to elect any other leader, and retries until it has decided.
    pub fn resign(&mut self, context: &PartitionContext, epoch: LeaderEpoch, log: LogStatus) {
        context.observe(|| ReplicaObservation::Resigned { epoch, is_planned: false });
        self.request(context, epoch, log, None);
    }

    /// Like [`Self::resign`], but only the `successors` may be elected. `is_drained`: all other possible successors have the
    /// acknowledged records too, so an older controller may choose among them.
    pub fn resign_to(
        &mut self,
        context: &PartitionContext,
        epoch: LeaderEpoch,
        successors: Vec<NodeId>,
        is_drained: bool,
    ) {
        let can_name = context.controller.image().has_level(FeatureLevel::SAFE_DEFAULTS);
        if !can_name && !is_drained {
            self.resigning = Some(std::future::ready((epoch, ResignOutcome::Unsupported)).boxed());
            return;
        }
        context.observe(|| ReplicaObservation::Resigned { epoch, is_planned: true });
        self.request(context, epoch, LogStatus::Online, can_name.then_some(successors));
    }

    fn request(
        &mut self,
        context: &PartitionContext,
        epoch: LeaderEpoch,
        log: LogStatus,
        successors: Option<Vec<NodeId>>,
    ) {
        let controller = context.controller.clone();
        let id = context.id.partition_id();
        let resigning = async move {
            if controller.resign_at_once(id, epoch, log, successors).await {
                (epoch, ResignOutcome::Accepted)
            } else {
                (epoch, ResignOutcome::Rejected)
            }
        };
        self.resigning = Some(resigning.boxed());
    }

    /// Records that the leader has found no successor. Returns whether that is the first time in its epoch.
    pub fn note_stay(&mut self, replica: &Replica) -> bool {
        let epoch = replica.leads_in();
        std::mem::replace(&mut self.stayed_in, epoch) != epoch
    }

    /// Resigns if this replica is elected but does not lead yet, and another one is in sync. Returns whether it did, which is at most
    /// once for each state of the partition.
    pub fn decline_election(&mut self, context: &PartitionContext, replica: &Replica) -> bool {
        let Some(partition) = self.deferred_assignment.as_deref().or(replica.partition()) else {
            return false;
        };
        let epoch = partition.leader_epoch;
        let partition_epoch = Some(partition.partition_epoch);
        let is_waiting = partition.leader == Some(context.node) && replica.leads_in() != Some(epoch);
        if !is_waiting || partition.isr.len() < 2 || self.declined == partition_epoch || self.is_resigning() {
            return false;
        }

        self.declined = partition_epoch;
        self.resign(context, epoch, LogStatus::Online);
        true
    }

    /// Lets a simulation move leadership at any moment, as a disk that hangs for an instant would.
    pub fn resign_at_fail_point(&mut self, context: &PartitionContext, replica: &Replica) {
        if self.resigning.is_some() {
            return;
        }
        let Some(epoch) = replica.leads_in() else { return };
        let Some(delay) = norn_env::fail_point!("leader resigns") else { return };
        self.resign(context, epoch, LogStatus::Online);
        self.resigning =
            self.resigning.take().map(|request| clock::idle_for(delay).then(|()| request).boxed());
    }

    /// Waits until the controller has decided on the resignation. Pending forever if there is none. Cancel-safe.
    pub async fn resigned(&mut self, context: &PartitionContext) -> Event {
        let (epoch, outcome) = match &mut self.resigning {
            Some(request) => request.await,
            None => std::future::pending().await,
        };
        self.resigning = None;
        norn_env::sometimes!("leadership resigned");
        debug!(log = %context.id, %epoch, ?outcome, "resigned leadership");
        Event::ResignationAnswered { epoch, outcome }
    }
}
