//! For each API: how to generate its requests, and which responses to expect.
//!
//! The expectations follow from the request and the cluster's state. They call none of the broker's validation, whose bugs they
//! would share.

mod acls;
pub mod commands;
mod defects;
mod groups;
mod listings;
mod membership;
mod nodes;
mod offsets;
mod replicas;
mod settings;
mod topics;
mod transactions;
mod users;

use std::fmt::Debug;

use kafka_protocol::messages::BrokerId;
use kafka_protocol::protocol::Request;
use norn_clients::client::text;
use norn_core::metadata::{Image, Partition};
use norn_protocol::types::{NodeId, PartitionIndex};

pub use self::membership::OwnGroup;
pub use self::transactions::OpenTransaction;
use super::case::{Case, DESCRIPTION, EFFECT, Expected};
use super::draw::{self, Draw};
use super::facts::{self, Object};
use super::timing::TIMEOUT_MS;
use super::witness;

/// The resources that a response depends on, besides its broker and the request's target partition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    Metadata,
    /// A change of the metadata that concerns the operator's [`facts`].
    Change,
    /// The initial delay of a group, so that no bound applies.
    Rebalance,
    /// Any partition, for example that of a coordinator.
    Partitions,
    /// Also the object store, or a mirror's source.
    Anything,
}

/// A request that the operator can generate at random.
pub trait Api: Request<Response: Debug + Send + 'static> + Debug + Send + Sync + Sized + 'static {
    const NEEDS: Needs = Needs::Metadata;
    /// Limits the versions of a request that only serves to prepare or observe others.
    const VERSION_MAX: i16 = i16::MAX;

    /// Generates a request, or returns `None` if the round does not need one of this type.
    fn draw(draw: &mut Draw) -> Option<Self>;

    /// Checks the response, and records in the case what an accepted request changed.
    fn check(&self, response: &Self::Response, case: &mut Case);
}

fn sorted<T: Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut items: Vec<_> = items.collect();
    items.sort();
    items
}

fn has_repeats<T: Ord>(items: impl Iterator<Item = T>) -> bool {
    sorted(items).array_windows().any(|[one, next]| one == next)
}

/// The first of each set of equal items, in their order. Many APIs give one answer for whatever a request names twice.
fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut kept = vec![];
    for item in items {
        if !kept.contains(&item) {
            kept.push(item);
        }
    }
    kept
}

fn node_ids(brokers: &[BrokerId]) -> Vec<NodeId> {
    brokers.iter().map(|broker| NodeId(broker.0)).collect()
}

fn partition_of<'a>(image: &'a Image, topic: &str, index: i32) -> Option<&'a Partition> {
    let partition: &Partition = image.topic_by_name(topic)?.partition(PartitionIndex(index))?;
    Some(partition)
}

/// Kafka's rule for the names of topics.
fn is_legal_name(name: &str) -> bool {
    let has_legal_letters =
        name.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter));
    has_legal_letters && (1..=249).contains(&name.len()) && name != "." && name != ".."
}

/// Whether these nodes can be the replicas of a partition.
fn are_legal_replicas(image: &Image, nodes: &[NodeId]) -> bool {
    !nodes.is_empty() && !has_repeats(nodes.iter()) && nodes.iter().all(|node| image.is_broker(*node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_legal_up_to_its_longest_length() {
        assert!(is_legal_name("a.B_-9") && is_legal_name(&"x".repeat(249)));
        assert!(!["", "..", "a b", "x".repeat(250).as_str()].into_iter().any(is_legal_name));
    }
}
