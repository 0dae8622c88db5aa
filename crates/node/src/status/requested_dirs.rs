//! The data directories for replicas that this broker does not have at present.
//!
//! AlterReplicaLogDirs requests one, as in Kafka. But Kafka's reassignment tool sends that request only after the reassignment, when
//! the log already exists, and logs cannot move. So a replica that leaves also requests its own directory, which is the one that the
//! tool's rollback plan names.

use std::collections::BTreeMap;

use norn_env::sync::Mutex;
use norn_protocol::types::PartitionId;

/// For each such partition, the index of an open data directory. An entry ends when its log opens, or when its topic is deleted. As in
/// Kafka, a restart forgets all.
#[derive(Debug, Default)]
pub struct RequestedDirs(Mutex<BTreeMap<PartitionId, usize>>);

impl RequestedDirs {
    pub fn get(&self, id: PartitionId) -> Option<usize> {
        self.0.lock().get(&id).copied()
    }

    pub fn insert(&self, id: PartitionId, dir: usize) {
        self.0.lock().insert(id, dir);
    }

    pub fn remove(&self, id: PartitionId) {
        self.0.lock().remove(&id);
    }
}
