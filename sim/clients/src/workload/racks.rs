//! The racks of brokers, and consumers that read from a replica in their own rack (KIP-392).

use std::collections::BTreeMap;

use kafka_protocol::messages::FetchRequest;

/// The racks that brokers may be in.
pub const RACKS: [&str; 3] = ["left", "right", "middle"];
/// The setting with which leaders send consumers to followers, and its value.
pub const SELECTOR: (&str, &str) =
    ("replica.selector.class", "org.apache.kafka.common.replica.RackAwareReplicaSelector");

/// The first version of Fetch with a rack.
const WITH_RACK: i16 = 11;

/// A consumer's rack, and the replicas that it was sent to.
#[derive(Default)]
pub(super) struct ReadReplicas {
    rack: Option<&'static str>,
    /// The preferred read replicas, by topic and partition.
    pub preferred: BTreeMap<(String, i32), i32>,
}

impl ReadReplicas {
    /// Chooses a client's rack. Most consumers have one, whether or not the brokers use it.
    pub fn for_client(client: u32) -> Self {
        Self { rack: RACKS.get(client as usize % (RACKS.len() + 1)).copied(), preferred: BTreeMap::new() }
    }

    /// Returns the lowest Fetch version to use. Fetching from a follower needs version 11.
    pub fn version_floor(&self) -> i16 {
        if self.preferred.is_empty() { 0 } else { WITH_RACK }
    }

    /// The request with the consumer's rack.
    pub fn with_rack(&self, request: FetchRequest, version: i16) -> FetchRequest {
        let rack = if version >= WITH_RACK { self.rack } else { None };
        request.with_rack_id(rack.unwrap_or_default().into())
    }
}
