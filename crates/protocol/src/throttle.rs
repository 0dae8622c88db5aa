//! Writes `throttle_time_ms` into a response that is already encoded, so that no handler has to know about quotas.

use bytes::{Bytes, BytesMut};

use crate::ApiKey;
use crate::wire::{Reader, WireError};

/// Sets the throttle time of a response. `frame` includes the size prefix; of a Fetch response, the first part is
/// enough. The frame stays as it is if its version has no such field.
pub fn with_throttle_time(frame: Bytes, key: ApiKey, version: i16, throttle_time_ms: i32) -> Bytes {
    if first_version(key).is_none_or(|first| version < first) {
        return frame;
    }
    let Ok(at) = position(&frame, key, version) else { return frame };
    let mut bytes = BytesMut::from(frame);
    bytes[at..at + 4].copy_from_slice(&throttle_time_ms.to_be_bytes());
    bytes.freeze()
}

/// Returns the first version of a response that has the field.
fn first_version(key: ApiKey) -> Option<i16> {
    use ApiKey::*;
    match key {
        SaslHandshake | SaslAuthenticate | WriteTxnMarkers | DescribeQuorum => None,
        InitializeShareGroupState | ReadShareGroupState | WriteShareGroupState => None,
        DeleteShareGroupState | ReadShareGroupStateSummary => None,
        Produce | Fetch | FindCoordinator | Heartbeat | LeaveGroup | SyncGroup => Some(1),
        DescribeGroups | ListGroups | ApiVersions | DeleteTopics => Some(1),
        ListOffsets | JoinGroup | CreateTopics | OffsetForLeaderEpoch => Some(2),
        Metadata | OffsetCommit | OffsetFetch => Some(3),
        _ => Some(0),
    }
}

/// Returns the position of the throttle time in the frame. Nearly all bodies start with it.
fn position(frame: &Bytes, key: ApiKey, version: i16) -> Result<usize, WireError> {
    let flexible = key.request_header_version(version) >= 2;
    let mut skipper = Skipper { reader: Reader::new(frame), flexible };
    skipper.fixed(4 + 4)?; // size, correlation id
    if key.response_header_version(version) >= 1 {
        skipper.tags()?;
    }
    match key {
        ApiKey::Produce => skipper.array(|skipper| skipper.produced_topic(version))?,
        ApiKey::ApiVersions => {
            skipper.fixed(2)?; // error_code
            skipper.array(|skipper| skipper.fixed(2 + 2 + 2))?; // api_key, min_version, max_version
        }
        ApiKey::OffsetDelete => skipper.fixed(2)?, // error_code
        // These responses end with the field, before their empty tags.
        ApiKey::CreateDelegationToken
        | ApiKey::RenewDelegationToken
        | ApiKey::ExpireDelegationToken
        | ApiKey::DescribeDelegationToken => {
            let rest = frame.len() - skipper.reader.position();
            skipper.fixed(rest.saturating_sub(4 + usize::from(flexible)))?;
        }
        _ => {}
    }
    let at = skipper.reader.position();
    skipper.fixed(4).map(|()| at)
}

struct Skipper<'a> {
    reader: Reader<'a>,
    flexible: bool,
}

impl Skipper<'_> {
    fn fixed(&mut self, len: usize) -> Result<(), WireError> {
        self.reader.take(len).map(drop)
    }

    fn string(&mut self) -> Result<(), WireError> {
        let len = self.reader.string_len(self.flexible)?;
        self.fixed(len.unwrap_or(0))
    }

    fn tags(&mut self) -> Result<(), WireError> {
        if self.flexible { self.reader.skip_tags() } else { Ok(()) }
    }

    /// Skips an array of structures.
    fn array(&mut self, fields: impl Fn(&mut Self) -> Result<(), WireError>) -> Result<(), WireError> {
        for _ in 0..self.reader.long_len(self.flexible)?.unwrap_or(0) {
            fields(self)?;
            self.tags()?;
        }
        Ok(())
    }

    fn produced_topic(&mut self, version: i16) -> Result<(), WireError> {
        match version {
            13.. => self.fixed(16)?, // topic_id
            _ => self.string()?,
        }
        self.array(|partition| {
            partition.fixed(4 + 2 + 8)?; // index, error_code, base_offset
            partition.fixed(if version >= 2 { 8 } else { 0 })?; // log_append_time_ms
            partition.fixed(if version >= 5 { 8 } else { 0 })?; // log_start_offset
            if version >= 8 {
                partition.array(|error| error.fixed(4).and_then(|()| error.string()))?; // record_errors
                partition.string()?; // error_message
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::api_versions_response::ApiVersion;
    use kafka_protocol::messages::produce_response::{
        BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
        TopicProduceResponse,
    };
    use kafka_protocol::messages::{self as m, ApiVersionsResponse, ProduceResponse};
    use kafka_protocol::protocol::Encodable;

    use super::*;
    use crate::{client::topic_name, response::encode, versions};

    const MS: i32 = 0x0102_0304;

    /// Compares with the crate's encoder in each version. `body` makes the response for a version and a throttle time.
    fn check<T: Encodable>(key: ApiKey, body: impl Fn(i16, i32) -> T) -> ApiKey {
        let api = versions::range(key).unwrap();
        for version in api.min..=api.max {
            let plain = encode(7, key, version, &body(version, 0)).unwrap();
            // The crate ignores a field that the version lacks, or rejects it.
            let expected = encode(7, key, version, &body(version, MS)).unwrap_or_else(|_| plain.clone());
            assert_eq!(with_throttle_time(plain, key, version, MS), expected, "{key:?} version {version}");
        }
        key
    }

    fn produced(version: i16, ms: i32) -> ProduceResponse {
        let mut partition = PartitionProduceResponse::default();
        let mut response = ProduceResponse::default().with_throttle_time_ms(ms);
        if version >= 8 {
            let error =
                BatchIndexAndErrorMessage::default().with_batch_index_error_message(Some("bad".into()));
            partition = partition.with_record_errors(vec![error; 2]).with_error_message(Some("worse".into()));
        }
        if version >= 10 {
            partition.current_leader = LeaderIdAndEpoch::default().with_leader_epoch(3);
            response.node_endpoints = vec![NodeEndpoint::default().with_port(9092)];
        }

        let name = topic_name(if version < 13 { "topic" } else { "" });
        let topic =
            TopicProduceResponse::default().with_name(name).with_partition_responses(vec![partition; 3]);
        response.with_responses(vec![topic; 2])
    }

    macro_rules! checked {
        ($($key:ident => $response:ident,)*) => {
            [$(check(ApiKey::$key, |_, ms| m::$response::default().with_throttle_time_ms(ms))),*]
        };
    }

    #[test]
    fn the_time_is_written_behind_the_fields_before_it() {
        check(ApiKey::Produce, produced);
        let apis = vec![ApiVersion::default().with_max_version(3); 200];
        let versions = ApiVersionsResponse::default().with_api_keys(apis);
        check(ApiKey::ApiVersions, |_, ms| versions.clone().with_throttle_time_ms(ms));
    }

    #[test]
    fn the_time_is_written_from_the_first_version_on_that_has_it() {
        let checked = checked! {
            Produce => ProduceResponse,
            ListOffsets => ListOffsetsResponse,
            Metadata => MetadataResponse,
            OffsetCommit => OffsetCommitResponse,
            OffsetFetch => OffsetFetchResponse,
            FindCoordinator => FindCoordinatorResponse,
            JoinGroup => JoinGroupResponse,
            Heartbeat => HeartbeatResponse,
            LeaveGroup => LeaveGroupResponse,
            SyncGroup => SyncGroupResponse,
            DescribeGroups => DescribeGroupsResponse,
            ListGroups => ListGroupsResponse,
            ApiVersions => ApiVersionsResponse,
            CreateTopics => CreateTopicsResponse,
            DeleteTopics => DeleteTopicsResponse,
            OffsetForLeaderEpoch => OffsetForLeaderEpochResponse,
            OffsetDelete => OffsetDeleteResponse,
            InitProducerId => InitProducerIdResponse,
            AlterClientQuotas => AlterClientQuotasResponse,
            CreateDelegationToken => CreateDelegationTokenResponse,
            RenewDelegationToken => RenewDelegationTokenResponse,
            ExpireDelegationToken => ExpireDelegationTokenResponse,
            DescribeDelegationToken => DescribeDelegationTokenResponse,
        };
        let later = versions::TABLE.iter().filter(|api| first_version(api.key) > Some(0));
        let unchecked: Vec<ApiKey> = later.map(|api| api.key).filter(|key| !checked.contains(key)).collect();
        assert_eq!(unchecked, [ApiKey::Fetch], "it has its own encoder");
    }

    #[test]
    fn a_fetch_response_has_the_time_from_version_1_on() {
        for version in 0..=18 {
            let first_part = |throttle_time_ms| {
                let response = crate::fetch::FetchResponse::<()> { throttle_time_ms, ..Default::default() };
                match response.encode(7, version).unwrap().remove(0) {
                    crate::fetch::Part::Bytes(bytes) => bytes,
                    crate::fetch::Part::File { .. } => panic!("a response begins with its header"),
                }
            };
            assert_eq!(
                with_throttle_time(first_part(0), ApiKey::Fetch, version, MS),
                first_part(MS),
                "{version}"
            );
            assert_eq!(first_part(0) == first_part(MS), version == 0);
        }
    }
}
