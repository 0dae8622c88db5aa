//! DescribeLogDirs (key 35): the data directories, the sizes of their logs, and the space on their volumes (KIP-827).
//! No directory is cordoned (KIP-1066), since each one that is online takes new replicas.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kafka_protocol::messages::{
    DescribeLogDirsRequest, DescribeLogDirsResponse, TopicName,
    describe_log_dirs_response::{DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic},
};
use norn_core::replica::offset_lag;
use norn_env::{clock::Duration, disk::Space};
use norn_partition::{
    data_dirs::{DataDir, DataDirs},
    partition::{Partition, PartitionTable},
};
use norn_protocol::{ErrorCode, types::TopicId};

use super::{Call, Replicas, Yielder, common::request::strings::str_bytes};
use crate::server::Reply;

/// How long the disks may take to measure the space on their volumes. Then the response contains [`UNKNOWN_BYTES`].
const SPACE_TIMEOUT: Duration = Duration::from_secs(5);

/// `DescribeLogDirsResponse.UNKNOWN_VOLUME_BYTES`
const UNKNOWN_BYTES: i64 = -1;

/// The requested partitions by data directory and topic.
type Logs = BTreeMap<usize, BTreeMap<Arc<str>, Vec<DescribeLogDirsPartition>>>;

pub(super) async fn handle(
    call: Call,
    request: DescribeLogDirsRequest,
    replicas: &Replicas,
    data_dirs: &Arc<DataDirs>,
) -> Reply {
    let mut logs = requested_logs(&replicas.table(), &request).await;
    let responder = call.responder();
    let data_dirs = data_dirs.clone();
    let deadline = call.received + SPACE_TIMEOUT;
    Reply::Pending(Box::pin(async move {
        let mut results = vec![];
        for dir in data_dirs.iter() {
            let space = dir.space(deadline).await;
            results.push(result(dir, space, &mut logs));
        }
        responder.respond(&DescribeLogDirsResponse::default().with_results(results))
    }))
}

/// The partitions in the request, without duplicates. All partitions if the request has no topics.
async fn requested_logs(table: &PartitionTable, request: &DescribeLogDirsRequest) -> Logs {
    let mut logs = Logs::new();
    let mut yielder = Yielder::default();
    let Some(topics) = &request.topics else {
        for partition in table.iter() {
            yielder.tick().await;
            add(&mut logs, partition);
        }
        return logs;
    };
    let mut seen = BTreeSet::new();
    for topic in topics {
        for index in &topic.partitions {
            yielder.tick().await;
            let Ok(partition) = table.resolve(Some(topic.topic.as_str()), TopicId::NONE, *index) else {
                continue;
            };
            let is_new = seen.insert((partition.topic_id(), *index));
            if is_new {
                add(&mut logs, &partition);
            }
        }
    }
    logs
}

fn add(logs: &mut Logs, partition: &Partition) {
    let view = partition.view();
    let response = DescribeLogDirsPartition::default()
        .with_partition_index(partition.index())
        .with_partition_size(i64::try_from(view.log.size()).unwrap_or(i64::MAX))
        .with_offset_lag(offset_lag(!view.is_offline(), view.high_watermark, view.log_end));
    let topics = logs.entry(partition.dir()).or_default();
    topics.entry(partition.topic().clone()).or_default().push(response);
}

fn result(dir: &DataDir, space: Option<Space>, logs: &mut Logs) -> DescribeLogDirsResult {
    let result = DescribeLogDirsResult::default()
        .with_log_dir(str_bytes(dir.path()))
        .with_total_bytes(UNKNOWN_BYTES)
        .with_usable_bytes(UNKNOWN_BYTES);
    let Some(at) = dir.online() else {
        return result.with_error_code(ErrorCode::KafkaStorageError.code());
    };
    let bytes =
        |of: fn(Space) -> u64| space.map_or(UNKNOWN_BYTES, |s| i64::try_from(of(s)).unwrap_or(i64::MAX));
    let topics = logs.remove(&at).unwrap_or_default().into_iter().map(|(topic, partitions)| {
        DescribeLogDirsTopic::default().with_name(TopicName(str_bytes(&topic))).with_partitions(partitions)
    });
    result
        .with_topics(topics.collect())
        .with_total_bytes(bytes(|space| space.total))
        .with_usable_bytes(bytes(|space| space.usable))
}
