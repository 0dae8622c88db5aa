//! Finds the first error in a response, for the run's timeline page and for the report of an overdue operation.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::*;

use super::wire::decode_response;

/// The latest response per client and API, with its version and time. The responses are decoded only for a report.
#[derive(Default)]
pub struct LatestResponses(BTreeMap<(u32, i16), (i16, Bytes, Duration)>);

impl LatestResponses {
    pub fn note(&mut self, client: u32, key: i16, version: i16, frame: Bytes, at: Duration) {
        self.0.insert((client, key), (version, frame, at));
    }

    /// Describes each of the client's latest responses that has an error.
    pub fn errors(&self, client: u32) -> Vec<String> {
        let of_client = self.0.range((client, i16::MIN)..=(client, i16::MAX));
        let errors = of_client.filter_map(|((_, key), (version, frame, at))| {
            let key = ApiKey::try_from(*key).ok()?;
            let code = first_code(key, *version, frame)?;
            Some(format!("{key:?} got error {code} at {:.3} s", at.as_secs_f64()))
        });
        errors.collect()
    }
}

/// The name of the first error in the response of this API and version. `None` if it has none or is malformed, and for the APIs that
/// clients seldom use.
pub fn first_error(key: i16, version: i16, frame: &Bytes) -> Option<String> {
    let code = first_code(ApiKey::try_from(key).ok()?, version, frame)?;
    ResponseError::try_from_code(code).map(|error| format!("{error:?}"))
}

fn first_code(key: ApiKey, version: i16, frame: &Bytes) -> Option<i16> {
    codes(key, version, frame)?.into_iter().find(|code| *code != 0)
}

pub(super) fn codes(key: ApiKey, version: i16, frame: &Bytes) -> Option<Vec<i16>> {
    // Collects the top-level error code, or the codes of the items in one list or of their partitions. `+` collects both.
    macro_rules! codes {
        ($request:ty) => {
            vec![decode_response::<$request>(version, frame.clone()).ok()?.error_code]
        };
        ($request:ty, + $items:ident $(, $partitions:ident)?) => {{
            let response = decode_response::<$request>(version, frame.clone()).ok()?;
            let items = response.$items.iter()$(.flat_map(|item| &item.$partitions))?;
            std::iter::once(response.error_code).chain(items.map(|item| item.error_code)).collect::<Vec<i16>>()
        }};
        ($request:ty, $items:ident $(, $partitions:ident)?) => {
            decode_response::<$request>(version, frame.clone()).ok()?.$items.iter()
                $(.flat_map(|item| &item.$partitions))?
                .map(|item| item.error_code)
                .collect::<Vec<i16>>()
        };
    }
    Some(match key {
        ApiKey::Produce => codes!(ProduceRequest, responses, partition_responses),
        ApiKey::Fetch => codes!(FetchRequest, + responses, partitions),
        ApiKey::ListOffsets => codes!(ListOffsetsRequest, topics, partitions),
        ApiKey::Metadata => codes!(MetadataRequest, topics),
        ApiKey::OffsetCommit => codes!(OffsetCommitRequest, topics, partitions),
        ApiKey::OffsetFetch => codes!(OffsetFetchRequest, + groups),
        ApiKey::FindCoordinator => codes!(FindCoordinatorRequest, + coordinators),
        ApiKey::JoinGroup => codes!(JoinGroupRequest),
        ApiKey::SyncGroup => codes!(SyncGroupRequest),
        ApiKey::Heartbeat => codes!(HeartbeatRequest),
        ApiKey::LeaveGroup => codes!(LeaveGroupRequest),
        ApiKey::ConsumerGroupHeartbeat => codes!(ConsumerGroupHeartbeatRequest),
        ApiKey::InitProducerId => codes!(InitProducerIdRequest),
        ApiKey::AddPartitionsToTxn => {
            let response = decode_response::<AddPartitionsToTxnRequest>(version, frame.clone()).ok()?;
            let parts =
                response.results_by_topic_v3_and_below.iter().flat_map(|topic| &topic.results_by_partition);
            parts.map(|part| part.partition_error_code).collect()
        }
        ApiKey::AddOffsetsToTxn => codes!(AddOffsetsToTxnRequest),
        ApiKey::TxnOffsetCommit => codes!(TxnOffsetCommitRequest, topics, partitions),
        ApiKey::EndTxn => codes!(EndTxnRequest),
        ApiKey::DescribeTransactions => codes!(DescribeTransactionsRequest, transaction_states),
        ApiKey::ShareGroupHeartbeat => codes!(ShareGroupHeartbeatRequest),
        ApiKey::ShareFetch => codes!(ShareFetchRequest, + responses, partitions),
        ApiKey::ShareAcknowledge => codes!(ShareAcknowledgeRequest, + responses, partitions),
        ApiKey::CreateTopics => codes!(CreateTopicsRequest, topics),
        ApiKey::DeleteTopics => codes!(DeleteTopicsRequest, responses),
        ApiKey::CreatePartitions => codes!(CreatePartitionsRequest, results),
        ApiKey::DeleteRecords => codes!(DeleteRecordsRequest, topics, partitions),
        ApiKey::DescribeConfigs => codes!(DescribeConfigsRequest, results),
        ApiKey::IncrementalAlterConfigs => codes!(IncrementalAlterConfigsRequest, responses),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
    use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
    use kafka_protocol::protocol::Encodable;

    use super::*;

    fn frame(version: i16, response: impl Encodable) -> Bytes {
        let mut frame = BytesMut::new();
        ResponseHeader::default().encode(&mut frame, 0).unwrap();
        response.encode(&mut frame, version).unwrap();
        frame.freeze()
    }

    #[test]
    fn the_error_of_any_partition_is_named() {
        let error_of = |codes: [i16; 2]| {
            let partitions = codes.map(|code| PartitionProduceResponse::default().with_error_code(code));
            let topic = TopicProduceResponse::default().with_partition_responses(partitions.to_vec());
            let response = ProduceResponse::default().with_responses(vec![topic]);
            first_error(ApiKey::Produce as i16, 7, &frame(7, response))
        };
        assert_eq!(error_of([0, 0]), None);
        assert_eq!(error_of([0, 6]).as_deref(), Some("NotLeaderOrFollower"));
    }

    #[test]
    fn the_error_of_a_whole_fetch_comes_before_those_of_its_partitions() {
        let error_of = |whole: i16, partition: i16| {
            let partitions = vec![PartitionData::default().with_error_code(partition)];
            let topics = vec![FetchableTopicResponse::default().with_partitions(partitions)];
            let response = FetchResponse::default().with_error_code(whole).with_responses(topics);
            first_error(ApiKey::Fetch as i16, 11, &frame(11, response))
        };
        assert_eq!(error_of(0, 0), None);
        assert_eq!(error_of(0, 1).as_deref(), Some("OffsetOutOfRange"));
        assert_eq!(error_of(70, 1).as_deref(), Some("FetchSessionIdNotFound"));
    }

    #[test]
    fn only_the_latest_response_of_the_client_itself_is_reported() {
        let mut latest = LatestResponses::default();
        for (client, code, at_s) in [(1, 25, 3), (1, 27, 4), (2, 27, 5), (2, 0, 6)] {
            let frame = frame(3, HeartbeatResponse::default().with_error_code(code));
            latest.note(client, ApiKey::Heartbeat as i16, 3, frame, Duration::from_secs(at_s));
        }
        assert_eq!(latest.errors(1), ["Heartbeat got error 27 at 4.000 s"]);
        assert!(latest.errors(2).is_empty());
    }
}
