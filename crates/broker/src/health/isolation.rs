//! Notifies the partitions when this node's controller session may have expired, and collects how each partition responds.
//!
//! An isolated leader decides per partition, based on the other replicas that could be elected:
//!
//! - If there are none, or all are connected and still follow this node, it serves the partition as before.
//! - If one is unreachable or has reported a later leader epoch, it sends clients to the replica that was
//!   most likely elected.
//! - If all unreachable replicas refuse connections, as ended processes do, it serves consumers but rejects
//!   new records.
//!
//! A firewall that resets connections makes running nodes look like ended processes. The isolated node then
//! acknowledges nothing, but does not redirect its clients.
//!
//! Even before that, a leader without a controller acknowledges `acks=1` only for records that its ISR has. A follower may shut down
//! meanwhile, and nobody could remove it from the ISR. It could then be elected when the cluster starts again.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
};

use norn_core::{
    health::Partitions,
    metadata::Image,
    replica::{Handover, Service},
};
use norn_env::{clock::Instant, task};
use norn_partition::partition::PartitionTable;
use norn_protocol::types::{LeaderEpoch, NodeId, PartitionIndex};

/// Makes all leaders wait for their possible successors before they acknowledge `acks=1`, until this time.
pub(super) fn hold_acks(table: &PartitionTable, until: Instant) {
    task::compute(true, || {
        for leader in table.iter().filter(|partition| partition.view().epoch != LeaderEpoch::NONE) {
            // No election waits for this drain.
            drop(leader.drain(Handover::WithoutController { until }, LeaderEpoch::NONE));
        }
    });
}

/// The isolation state that was last sent to the partitions.
#[derive(Default)]
pub(super) struct Isolation {
    /// While the node is isolated: the nodes whose processes seem to have ended.
    ended: Option<Arc<BTreeSet<NodeId>>>,
    table: Weak<PartitionTable>,
}

impl Isolation {
    pub fn lasts(&self) -> bool {
        self.ended.is_some()
    }

    /// Notifies all partitions when the isolation changes. While it lasts, also notifies newly opened partitions.
    pub fn set(&mut self, ended: Option<BTreeSet<NodeId>>, table: &Arc<PartitionTable>) {
        let has_new_partitions = self.lasts() && self.table.as_ptr() != Arc::as_ptr(table);
        if self.ended.as_deref() != ended.as_ref() || has_new_partitions {
            *self = Isolation { ended: ended.map(Arc::new), table: Arc::downgrade(table) };
            task::compute(true, || {
                for partition in table.iter() {
                    partition.isolate(self.ended.clone());
                }
            });
        }
    }

    /// Returns the partitions that reject records. If any partition redirects its clients, also returns the metadata image to
    /// show to clients.
    pub fn effects(&self, table: &PartitionTable, image: &Image) -> (Partitions, Option<Arc<Image>>) {
        let mut isolated = Partitions::default();
        let mut leaders = vec![];
        if !self.lasts() {
            return (isolated, None);
        }
        task::compute(true, || {
            for partition in table.iter() {
                let service = partition.view().service;
                let index = partition.index();
                if service != Service::Full {
                    isolated.add(format_args!("{}-{index}", partition.topic()));
                }
                if let Service::Redirect(node) = service {
                    leaders.push((partition.topic_id(), PartitionIndex(index), node));
                }
            }
            let redirected =
                if leaders.is_empty() { None } else { Some(Arc::new(image.redirected(leaders))) };
            (isolated, redirected)
        })
    }
}
