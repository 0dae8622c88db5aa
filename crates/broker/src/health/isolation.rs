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

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
};

use norn_core::{health::Partitions, metadata::Image, replica::Service};
use norn_env::task;
use norn_protocol::types::{NodeId, PartitionIndex};

use crate::partition::PartitionTable;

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
