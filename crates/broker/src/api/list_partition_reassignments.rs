//! ListPartitionReassignments (key 46): always empty, since replicas are never moved. Unknown topics are no error, as in
//! Kafka's `ReplicationControlManager.listPartitionReassignments`.

use kafka_protocol::messages::{ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse};

use super::Call;
use crate::server::Reply;

pub(super) async fn handle(call: Call, _request: ListPartitionReassignmentsRequest) -> Reply {
    call.ready(&ListPartitionReassignmentsResponse::default().with_error_message(None))
}
