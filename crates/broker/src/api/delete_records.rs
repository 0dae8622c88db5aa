//! DeleteRecords (key 21): advances a partition's log start to an offset, or to the high watermark (-1).

use kafka_protocol::messages::{
    DeleteRecordsRequest, DeleteRecordsResponse,
    delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult},
};
use norn_core::acl::{Operation, Resource};
use norn_env::clock::{self, Duration};
use norn_protocol::{
    ErrorCode,
    types::{Offset, TopicId},
};

use super::{
    Call, Change, Replicas,
    common::{authorization::access::Need, partitions::lookup::PartitionLookup},
};
use crate::server::Reply;

/// How long a request waits for newly elected leaders to establish their high watermarks. Not every client retries after an
/// error.
const NEW_LEADERS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn handle(call: Call, request: DeleteRecordsRequest, replicas: &Replicas) -> Reply {
    let deadline = call.deadline_of_replicas(request.timeout_ms);
    let denied = call
        .access
        .denied(&request.topics, |topic| Need::new(Operation::Delete, Resource::topic(&topic.name)))
        .await;
    let new_leaders_until = deadline.min(clock::now() + NEW_LEADERS_TIMEOUT);
    let lookup = PartitionLookup::new(replicas);
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for requested in topic.partitions {
            let index = requested.partition_index;
            let before = Offset(requested.offset);
            let submitted = match lookup.resolve(Some(topic.name.as_str()), TopicId::NONE, index) {
                _ if denied.contains(&topic.name) => Err(ErrorCode::TopicAuthorizationFailed),
                Ok(partition) if partition.is_internal() => Err(ErrorCode::InvalidTopicException),
                Ok(partition) => match partition.await_high_watermark(before, new_leaders_until).await {
                    Ok(()) => partition.delete_records(before, deadline).await,
                    Err(error) => Err(error),
                },
                Err(error) => Err(error),
            };
            let change = || {
                let end = if requested.offset == -1 {
                    "the end".to_owned()
                } else {
                    format!("offset {}", requested.offset)
                };
                Change::new(
                    &call.client,
                    format_args!("delete the records of {}-{index} before {end}", topic.name.as_str()),
                )
            };
            partitions.push((index, submitted.map(|response| (response, change()))));
        }
        topics.push((topic.name, partitions));
    }

    let responder = call.responder();
    Reply::Pending(Box::pin(async move {
        let mut results = Vec::with_capacity(topics.len());
        for (name, partitions) in topics {
            let mut deleted = Vec::with_capacity(partitions.len());
            for (index, submitted) in partitions {
                let result = match submitted {
                    Err(error) => Err(error),
                    Ok((response, change)) => {
                        let result = match clock::timeout_at(deadline, response).await {
                            Ok(Ok(result)) => result,
                            Ok(Err(_)) => Err(ErrorCode::NotLeaderOrFollower),
                            Err(_) => Err(ErrorCode::RequestTimedOut),
                        };
                        change.end(result.err());
                        result
                    }
                };
                let response = DeleteRecordsPartitionResult::default().with_partition_index(index);
                deleted.push(match result {
                    Ok(log_start) => response.with_low_watermark(log_start.0),
                    Err(error) => response.with_low_watermark(-1).with_error_code(error.code()),
                });
            }
            results.push(DeleteRecordsTopicResult::default().with_name(name).with_partitions(deleted));
        }
        responder.respond(&DeleteRecordsResponse::default().with_topics(results))
    }))
}
