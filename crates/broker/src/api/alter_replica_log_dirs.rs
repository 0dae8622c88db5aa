//! AlterReplicaLogDirs (key 34). Chooses the data directory of a replica that a reassignment is about to add. Replicas cannot move
//! between the disks of a broker, so an existing one accepts only its current directory.

use std::{path::Path, sync::Arc};

use kafka_protocol::messages::{
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse,
    alter_replica_log_dirs_response::{AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult},
};
use norn_partition::{data_dirs::DataDirs, partition::PartitionTable};
use norn_protocol::{
    ErrorCode,
    types::{PartitionId, PartitionIndex, TopicId},
};

use super::{Call, Replicas, Yielder};
use crate::server::Reply;

pub(super) async fn handle(
    call: Call,
    request: AlterReplicaLogDirsRequest,
    replicas: &Replicas,
    data_dirs: &Arc<DataDirs>,
) -> Reply {
    let table = replicas.table();
    let image = replicas.controller.image();
    let requested_dirs = &replicas.shared_status.requested_dirs;

    let mut results = vec![];
    let mut yielder = Yielder::default();
    for requested in request.dirs {
        yielder.tick().await;
        let dir = find_dir(data_dirs, requested.path.as_str());
        for topic in requested.topics {
            yielder.tick().await;
            let known = image.topic_by_name(topic.name.as_str());
            let mut partitions = vec![];
            for index in topic.partitions {
                yielder.tick().await;
                let error = dir.and_then(|dir| check(&table, topic.name.as_str(), index, dir)).err();
                if let (Some(ErrorCode::ReplicaNotAvailable), Some(known), Ok(dir)) = (error, known, dir)
                    && known.partition(PartitionIndex(index)).is_some()
                {
                    requested_dirs.insert(PartitionId::new(known.id, PartitionIndex(index)), dir);
                }
                let result = AlterReplicaLogDirPartitionResult::default().with_partition_index(index);
                partitions.push(result.with_error_code(error.map_or(0, |error| error.code())));
            }
            let result = AlterReplicaLogDirTopicResult::default().with_topic_name(topic.name);
            results.push(result.with_partitions(partitions));
        }
    }
    call.ready(&AlterReplicaLogDirsResponse::default().with_results(results))
}

/// Returns the index of the data directory at `path` among the open directories.
fn find_dir(data_dirs: &DataDirs, path: &str) -> Result<usize, ErrorCode> {
    let dir = data_dirs.iter().find(|dir| Path::new(dir.path()) == Path::new(path));
    dir.ok_or(ErrorCode::LogDirNotFound)?.online().ok_or(ErrorCode::KafkaStorageError)
}

fn check(table: &PartitionTable, topic: &str, index: i32, dir: usize) -> Result<(), ErrorCode> {
    match table.resolve(Some(topic), TopicId::NONE, index) {
        Ok(partition) if partition.dir() == dir => Ok(()),
        Ok(_) => Err(ErrorCode::PolicyViolation),
        Err(ErrorCode::KafkaStorageError) => Err(ErrorCode::KafkaStorageError),
        // Kafka's tool retries on this error until the replica that a reassignment adds has been opened.
        Err(_) => Err(ErrorCode::ReplicaNotAvailable),
    }
}
