//! Finds the first error in a response, for the run's timeline page and for the report of an overdue operation.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;

use super::ErrorCodes;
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
    let read: fn(i16, &Bytes) -> Option<Vec<i16>> = match key {
        ApiKey::Produce => codes_of::<ProduceRequest>,
        ApiKey::Fetch => codes_of::<FetchRequest>,
        ApiKey::ListOffsets => codes_of::<ListOffsetsRequest>,
        ApiKey::Metadata => codes_of::<MetadataRequest>,
        ApiKey::OffsetCommit => codes_of::<OffsetCommitRequest>,
        ApiKey::OffsetFetch => codes_of_groups,
        ApiKey::FindCoordinator => codes_of::<FindCoordinatorRequest>,
        ApiKey::JoinGroup => codes_of::<JoinGroupRequest>,
        ApiKey::SyncGroup => codes_of::<SyncGroupRequest>,
        ApiKey::Heartbeat => codes_of::<HeartbeatRequest>,
        ApiKey::LeaveGroup => codes_of::<LeaveGroupRequest>,
        ApiKey::ConsumerGroupHeartbeat => codes_of::<ConsumerGroupHeartbeatRequest>,
        ApiKey::InitProducerId => codes_of::<InitProducerIdRequest>,
        ApiKey::AddPartitionsToTxn => codes_of::<AddPartitionsToTxnRequest>,
        ApiKey::AddOffsetsToTxn => codes_of::<AddOffsetsToTxnRequest>,
        ApiKey::TxnOffsetCommit => codes_of::<TxnOffsetCommitRequest>,
        ApiKey::EndTxn => codes_of::<EndTxnRequest>,
        ApiKey::DescribeTransactions => codes_of::<DescribeTransactionsRequest>,
        ApiKey::ShareGroupHeartbeat => codes_of::<ShareGroupHeartbeatRequest>,
        ApiKey::ShareFetch => codes_of::<ShareFetchRequest>,
        ApiKey::ShareAcknowledge => codes_of::<ShareAcknowledgeRequest>,
        ApiKey::CreateTopics => codes_of::<CreateTopicsRequest>,
        ApiKey::DeleteTopics => codes_of::<DeleteTopicsRequest>,
        ApiKey::CreatePartitions => codes_of::<CreatePartitionsRequest>,
        ApiKey::DeleteRecords => codes_of::<DeleteRecordsRequest>,
        ApiKey::DescribeConfigs => codes_of::<DescribeConfigsRequest>,
        ApiKey::IncrementalAlterConfigs => codes_of::<IncrementalAlterConfigsRequest>,
        _ => return None,
    };
    read(version, frame)
}

fn codes_of<R: Request<Response: ErrorCodes>>(version: i16, frame: &Bytes) -> Option<Vec<i16>> {
    Some(decode_response::<R>(version, frame.clone()).ok()?.error_codes())
}

/// The codes of an OffsetFetch response without those of its partitions, which may only say that offsets are pending.
fn codes_of_groups(version: i16, frame: &Bytes) -> Option<Vec<i16>> {
    let response = decode_response::<OffsetFetchRequest>(version, frame.clone()).ok()?;
    let of_groups = response.groups.iter().map(|group| group.error_code);
    Some([response.error_code].into_iter().chain(of_groups).collect())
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
