//! The data directories that AlterReplicaLogDirs has requested for replicas that this broker does not have yet.

use std::collections::BTreeMap;

use norn_env::sync::Mutex;
use norn_protocol::types::PartitionId;

/// For each such partition, the index of an open data directory. The request's handler keeps only partitions that exist, which bounds
/// the entries. As in Kafka, a restart forgets them.
#[derive(Debug, Default)]
pub struct RequestedDirs(Mutex<BTreeMap<PartitionId, usize>>);

impl RequestedDirs {
    pub fn get(&self, id: PartitionId) -> Option<usize> {
        self.0.lock().get(&id).copied()
    }

    pub fn insert(&self, id: PartitionId, dir: usize) {
        self.0.lock().insert(id, dir);
    }

    pub fn retain(&self, is_pending: impl Fn(PartitionId) -> bool) {
        self.0.lock().retain(|id, _| is_pending(*id));
    }
}
