//! The epochs in which a partition's replica leads, and the coordinator that may append in them.

use std::sync::Arc;

use futures::{future::BoxFuture, FutureExt};
use norn_core::{metadata, replica::Event};
use norn_env::clock;
use norn_protocol::{
    types::{LeaderEpoch, NodeId, Offset},
    ErrorCode,
};

use tracing::debug;

use super::{message::CoordinatorIncarnation, state::PartitionState};

impl PartitionState {
    /// Applies the partition's newest state in the metadata image.
    ///
    /// A leader epoch starts at the log end offset, which is unknown during a write. Then the assignment is deferred.
    pub fn assign(&mut self, partition: Arc<metadata::Partition>) {
        let previous = self.replica.leads_in();
        let starts_epoch = partition.leader == Some(self.node) && previous != Some(partition.leader_epoch);
        if self.log_is_busy && starts_epoch && !self.is_offline {
            self.deferred_assignment = Some(partition);
            return;
        }
        self.deferred_assignment = None;
        self.view_is_stale = true;
        debug!(
            log = %self.id,
            leader = partition.leader.map_or("none".to_owned(), |leader| leader.to_string()),
            epoch = %partition.leader_epoch,
            partition_epoch = partition.partition_epoch.0,
            isr = partition.isr.iter().map(NodeId::to_string).collect::<Vec<_>>().join(","),
            "partition state changed"
        );
        for node in partition.replicas.iter().filter(|node| **node != self.node) {
            if self.watched.insert(*node) {
                self.links.watch(*node, &self.control);
            }
        }
        self.step(Event::Assigned(partition));
        if self.replica.leads_in() != previous {
            self.acks.reject_writing(ErrorCode::NotLeaderOrFollower, |_| true);
        }
    }

    /// Must be called after each operation on the log.
    pub fn apply_deferred_assignment(&mut self) {
        if let Some(partition) = self.deferred_assignment.take() {
            self.assign(partition);
        }
    }

    /// Accepts a coordinator, and rejects appends of earlier ones from now on. Returns the offset up to which the coordinator
    /// has to load the log, which includes the write in progress.
    pub(super) fn announce(
        &mut self,
        epoch: LeaderEpoch,
        incarnation: CoordinatorIncarnation,
    ) -> Result<Offset, ErrorCode> {
        if self.is_offline {
            return Err(ErrorCode::KafkaStorageError);
        }
        if self.replica.leads_in() != Some(epoch) || self.coordinator > Some(incarnation) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        self.coordinator = Some(incarnation);
        self.observe(|| crate::ReplicaObservation::CoordinatorLoads(incarnation.0));
        Ok(self.next_offset)
    }

    /// Whether a coordinator that loaded the log in `loaded_in` may still append.
    pub fn is_current(&self, incarnation: CoordinatorIncarnation, loaded_in: LeaderEpoch) -> bool {
        self.replica.leads_in() == Some(loaded_in) && self.coordinator == Some(incarnation)
    }

    /// Requests that the controller elects another leader, until it has decided.
    pub(super) fn resign(&mut self, epoch: LeaderEpoch, is_offline: bool) {
        let (controller, id) = (self.controller.clone(), self.id.clone());
        self.resigning = Some(
            async move {
                controller.resign_leadership(id.topic_id, id.partition, epoch, is_offline).await;
                epoch
            }
            .boxed(),
        );
    }

    /// Lets a simulation move leadership at any moment, as a disk that hangs for an instant would.
    pub(super) fn resign_at_fail_point(&mut self) {
        let Some(epoch) = self.replica.leads_in().filter(|_| self.resigning.is_none()) else { return };
        let Some(delay) = norn_env::fail_point!("leader resigns") else { return };
        self.resign(epoch, false);
        self.resigning = self.resigning.take().map(|request| clock::sleep(delay).then(|()| request).boxed());
    }
}

/// Waits until the controller has decided on a request of this replica. Pending forever if there is none.
pub(super) async fn decided(request: &mut Option<BoxFuture<'static, LeaderEpoch>>) -> LeaderEpoch {
    match request {
        Some(request) => request.await,
        None => std::future::pending().await,
    }
}
