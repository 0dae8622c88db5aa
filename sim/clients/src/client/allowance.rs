//! How long a broker may legitimately delay the response to a request.

use std::any::Any;
use std::time::Duration;

use kafka_protocol::messages::*;

use super::share::GROUP_PREFIX;

/// The epoch of a Fetch that closes its session, or has none (KIP-227).
const FINAL_EPOCH: i32 = -1;
/// How long a request may wait for the markers of its producer's previous transaction.
const MARKERS_WITHIN: Duration = Duration::from_secs(1);
/// How long a request may wait for a share coordinator, which may first have to load its state and finish an earlier write.
const SHARE_STATE_WITHIN: Duration = Duration::from_secs(2);
/// The time allowed for each new log. A disk creates only a few logs at once, each with several fsyncs.
const LOG_CREATED_WITHIN: Duration = Duration::from_millis(40);

/// The time that the request itself allows the broker to wait. `None` if that depends on other members of a group.
pub fn for_request(request: &dyn Any) -> Option<Duration> {
    if request.is::<JoinGroupRequest>() || request.is::<SyncGroupRequest>() {
        return None;
    }
    if is_transactional(request) {
        return Some(MARKERS_WITHIN);
    }
    if let Some(fetch) = request.downcast_ref::<ShareFetchRequest>() {
        return Some(SHARE_STATE_WITHIN + Duration::from_millis(fetch.max_wait_ms.max(0) as u64));
    }
    if needs_share_state(request) {
        return Some(SHARE_STATE_WITHIN);
    }
    if let Some(create) = request.downcast_ref::<CreateTopicsRequest>() {
        let partitions: u64 = create.topics.iter().map(|topic| topic.num_partitions.max(1) as u64).sum();
        let timeout = Duration::from_millis(create.timeout_ms.max(0) as u64);
        // For a tiered topic, each broker must first verify that it can reach the object store.
        let mut configs = create.topics.iter().flat_map(|topic| &topic.configs);
        if configs.any(|config| &*config.name == "remote.storage.enable") {
            return Some(timeout);
        }
        let logs = u32::try_from(partitions).unwrap_or(u32::MAX);
        return Some(LOG_CREATED_WITHIN.saturating_mul(logs).min(timeout));
    }

    // A Fetch that closes a session has no records to wait for.
    let fetch = request
        .downcast_ref::<FetchRequest>()
        .filter(|fetch| fetch.session_epoch != FINAL_EPOCH || !fetch.topics.is_empty());
    Some(Duration::from_millis(fetch.map_or(0, |fetch| fetch.max_wait_ms.max(0) as u64)))
}

fn is_transactional(request: &dyn Any) -> bool {
    request.downcast_ref::<ProduceRequest>().is_some_and(|produce| produce.transactional_id.is_some())
        || request.downcast_ref::<InitProducerIdRequest>().is_some_and(|init| init.transactional_id.is_some())
        || request.is::<AddPartitionsToTxnRequest>()
        || request.is::<AddOffsetsToTxnRequest>()
        || request.is::<TxnOffsetCommitRequest>()
        || request.is::<EndTxnRequest>()
}

/// Whether the request may wait for a share coordinator. The cluster's first share heartbeat creates the share state topic.
fn needs_share_state(request: &dyn Any) -> bool {
    let is_shared =
        |delete: &DeleteGroupsRequest| delete.groups_names.iter().any(|name| name.starts_with(GROUP_PREFIX));
    request.downcast_ref::<DeleteGroupsRequest>().is_some_and(is_shared)
        || request.is::<ShareGroupHeartbeatRequest>()
        || request.is::<DescribeShareGroupOffsetsRequest>()
        || request.is::<ShareAcknowledgeRequest>()
        || request.is::<AlterShareGroupOffsetsRequest>()
        || request.is::<DeleteShareGroupOffsetsRequest>()
}
