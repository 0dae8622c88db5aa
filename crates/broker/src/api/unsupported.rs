//! The Streams group APIs (keys 88 and 89), and the APIs that Kafka's brokers use to call their share coordinators (83 to 87).
//! All return UNSUPPORTED_VERSION, as the Streams APIs do on a Kafka broker with Streams groups disabled.
//!
//! They are advertised because franz-go recognizes a broker as Kafka 4 only if it lists exactly the APIs of one release.

use kafka_protocol::{messages as m, protocol::StrBytes};
use norn_protocol::ErrorCode;

use super::{Call, common::authorization::rules::Refusable};
use crate::server::Reply;

const NO_STREAMS_GROUPS: &str = "Norn has no Streams groups: set group.protocol=classic.";

pub(super) async fn handle<R: Refusable>(call: Call, request: R) -> Reply {
    call.ready(&request.refusal(call.version, ErrorCode::UnsupportedVersion))
}

impl Refusable for m::StreamsGroupHeartbeatRequest {
    fn refusal(&self, _version: i16, error: ErrorCode) -> Self::Response {
        m::StreamsGroupHeartbeatResponse::default()
            .with_error_code(error.code())
            .with_error_message(Some(StrBytes::from_static_str(NO_STREAMS_GROUPS)))
    }
}

impl Refusable for m::StreamsGroupDescribeRequest {
    fn refusal(&self, _version: i16, error: ErrorCode) -> Self::Response {
        let failed = m::streams_group_describe_response::DescribedGroup::default()
            .with_error_code(error.code())
            .with_error_message(Some(StrBytes::from_static_str(NO_STREAMS_GROUPS)));
        let groups = self.group_ids.iter().map(|id| failed.clone().with_group_id(id.clone()));
        m::StreamsGroupDescribeResponse::default().with_groups(groups.collect())
    }
}

/// Declares the refusals of the share coordinator's APIs, whose responses have an error only for each partition.
macro_rules! of_share_state {
    ($($request:ident => $module:ident::$topic:ident,)*) => {$(
        impl Refusable for m::$request {
            fn refusal(&self, _version: i16, error: ErrorCode) -> Self::Response {
                let failed = m::$module::PartitionResult::default().with_error_code(error.code());
                let topics = self.topics.iter().map(|topic| {
                    let partitions = topic.partitions.iter().map(|requested| failed.clone().with_partition(requested.partition));
                    m::$module::$topic::default().with_topic_id(topic.topic_id).with_partitions(partitions.collect())
                });
                Self::Response::default().with_results(topics.collect())
            }
        }
    )*};
}

of_share_state! {
    InitializeShareGroupStateRequest => initialize_share_group_state_response::InitializeStateResult,
    ReadShareGroupStateRequest => read_share_group_state_response::ReadStateResult,
    WriteShareGroupStateRequest => write_share_group_state_response::WriteStateResult,
    DeleteShareGroupStateRequest => delete_share_group_state_response::DeleteStateResult,
    ReadShareGroupStateSummaryRequest => read_share_group_state_summary_response::ReadStateSummaryResult,
}
