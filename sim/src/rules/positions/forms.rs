//! Finds response errors that are wrong in any state of the broker: partitions that differ from those of the request, an error
//! code that the version lacks, or batches that some consumers cannot read. This module performs no I/O.

use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{
    FetchResponse, ListOffsetsRequest, ListOffsetsResponse, MetadataResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse, ProduceResponse,
};
use norn_clients::client::ObservedResponse;
use norn_protocol::ErrorCode;
use norn_protocol::batch::{BatchIter, verify_crc};

/// Errors with the first version whose clients know them. Older clients would give up instead of asking again.
type LateErrors = &'static [(ErrorCode, i16)];

const OF_PRODUCE: LateErrors = &[(ErrorCode::KafkaStorageError, 4), (ErrorCode::TransactionAbortable, 11)];
const OF_FETCH: LateErrors = &[(ErrorCode::KafkaStorageError, 6)];
const OF_LIST_OFFSETS: LateErrors = &[(ErrorCode::KafkaStorageError, 1), (ErrorCode::OffsetNotAvailable, 5)];
const OF_METADATA: LateErrors = &[(ErrorCode::ListenerNotFound, 6)];

/// The first version of Fetch with batches.
const BATCHES_SINCE: i16 = 4;

/// Describes the first error in the response.
pub fn refute(reply: &ObservedResponse<'_>) -> Option<String> {
    let version = reply.version;
    let any = reply.response;
    if let Some(response) = any.downcast_ref::<ProduceResponse>() {
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        partitions.find_map(|partition| refute_error(OF_PRODUCE, version, partition.error_code))
    } else if let Some(response) = any.downcast_ref::<FetchResponse>() {
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        partitions.find_map(|partition| refute_fetched(partition, version))
    } else if let Some(response) = any.downcast_ref::<MetadataResponse>() {
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.find_map(|partition| refute_error(OF_METADATA, version, partition.error_code))
    } else if let Some(response) = any.downcast_ref::<ListOffsetsResponse>() {
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let error = partitions.find_map(|found| refute_error(OF_LIST_OFFSETS, version, found.error_code));
        error.or_else(|| refute_offsets(&reply.request()?, response))
    } else {
        let response = any.downcast_ref()?;
        refute_epoch_ends(&reply.request()?, response)
    }
}

fn refute_error(late: LateErrors, version: i16, code: i16) -> Option<String> {
    let (error, since) = late.iter().find(|(error, since)| version < *since && error.code() == code)?;
    Some(format!("{error:?}, which clients understand only from v{since} on"))
}

fn refute_fetched(partition: &PartitionData, version: i16) -> Option<String> {
    let records = partition.records.as_deref().unwrap_or_default();
    let aborted = partition.aborted_transactions.as_deref().unwrap_or_default();
    let is_refused = partition.error_code != 0 || partition.preferred_read_replica.0 >= 0;
    let flaw = if is_refused && !records.is_empty() {
        "records together with an error or a preferred read replica"
    } else if !aborted.is_sorted_by_key(|transaction| transaction.first_offset) {
        "aborted transactions out of order"
    } else if version >= BATCHES_SINCE && has_empty_among_others(records) {
        "an empty batch among other batches"
    } else {
        return refute_error(OF_FETCH, version, partition.error_code);
    };
    Some(format!("{flaw} for partition {}", partition.partition_index))
}

fn has_empty_among_others(records: &[u8]) -> bool {
    let mut batches = BatchIter::new(records).map_while(Result::ok);
    // A flipped bit can make a batch look empty.
    batches
        .any(|(header, bytes)| header.is_empty() && bytes.len() < records.len() && verify_crc(bytes).is_ok())
}

fn refute_offsets(request: &ListOffsetsRequest, response: &ListOffsetsResponse) -> Option<String> {
    let mut requested = vec![];
    for topic in &request.topics {
        requested.extend(topic.partitions.iter().map(|one| (topic.name.as_str(), one.partition_index)));
    }
    let mut answered = vec![];
    for topic in &response.topics {
        answered.extend(topic.partitions.iter().map(|one| (topic.name.as_str(), one.partition_index)));
    }
    refute_items(&requested, &answered)
}

fn refute_epoch_ends(
    request: &OffsetForLeaderEpochRequest,
    response: &OffsetForLeaderEpochResponse,
) -> Option<String> {
    let mut requested = vec![];
    for topic in &request.topics {
        requested.extend(topic.partitions.iter().map(|one| (topic.topic.as_str(), one.partition)));
    }
    let mut answered = vec![];
    for topic in &response.topics {
        answered.extend(topic.partitions.iter().map(|one| (topic.topic.as_str(), one.partition)));
    }
    refute_items(&requested, &answered)
}

fn refute_items(requested: &[(&str, i32)], answered: &[(&str, i32)]) -> Option<String> {
    (requested != answered)
        .then(|| format!("the partitions {answered:?}, but the request named {requested:?}"))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::list_offsets_request::ListOffsetsTopic;
    use kafka_protocol::messages::list_offsets_response::ListOffsetsTopicResponse;
    use norn_protocol::batch::empty_batch;
    use norn_protocol::types::{LeaderEpoch, Offset};

    use super::*;

    #[test]
    fn an_old_consumer_gets_no_storage_error() {
        let failed = PartitionData::default().with_error_code(ErrorCode::KafkaStorageError.code());
        assert!(refute_fetched(&failed, 5).is_some());
        assert_eq!(refute_fetched(&failed, 6), None);
    }

    #[test]
    fn an_empty_batch_comes_alone() {
        let empty = empty_batch(Offset(0), Offset(5), LeaderEpoch(1)).bytes;
        assert!(!has_empty_among_others(&empty));
        assert!(has_empty_among_others(&empty.repeat(2)));
    }

    #[test]
    fn each_partition_of_a_request_has_one_response() {
        let requested = ListOffsetsTopic::default().with_partitions(vec![Default::default()]);
        let request = ListOffsetsRequest::default().with_topics(vec![requested]);
        for count in 0..3 {
            let topic = ListOffsetsTopicResponse::default().with_partitions(vec![Default::default(); count]);
            let response = ListOffsetsResponse::default().with_topics(vec![topic]);
            assert_eq!(refute_offsets(&request, &response).is_none(), count == 1);
        }
    }
}
