//! Requests of members and producers with exactly one invalid field. Any broker refuses them before it looks for a coordinator.

use kafka_protocol::messages::*;
use norn_clients::client::topic_name;
use norn_protocol::ErrorCode;

use super::draw::{SHARES_TOPIC, UNKNOWN};
use super::{Api, Case, Draw, Expected, text};

pub fn consumer_heartbeat(draw: &Draw) -> Option<ConsumerGroupHeartbeatRequest> {
    if !draw.setup.has_consumer_groups {
        return None;
    }
    let join = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text(UNKNOWN)))
        .with_member_id(text(UNKNOWN))
        .with_rebalance_timeout_ms(1_000)
        .with_subscribed_topic_names(Some(vec![topic_name(UNKNOWN)]))
        .with_topic_partitions(Some(vec![]));
    let blank = text(draw.one(&["", " "]));
    Some(match draw.rng.below(9) {
        // In version 0 a member joins without an id.
        0 if draw.version >= 1 => join.with_member_id(blank),
        0 | 1 => join.with_member_id(blank).with_member_epoch(1),
        2 => join.with_group_id(GroupId(blank)),
        3 => join.with_instance_id(Some(blank)),
        4 => join.with_rack_id(Some(blank)),
        5 => join.with_rebalance_timeout_ms(draw.one(&[-1, -2])),
        6 => join.with_topic_partitions(None),
        7 => join.with_subscribed_topic_names(None),
        _ => join.with_member_epoch(draw.one(&[-2, -3])),
    })
}

pub fn share_heartbeat(draw: &Draw) -> Option<ShareGroupHeartbeatRequest> {
    draw.image.topic_by_name(SHARES_TOPIC)?;
    let join = ShareGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text(UNKNOWN)))
        .with_member_id(text(UNKNOWN))
        .with_subscribed_topic_names(Some(vec![topic_name(UNKNOWN)]));
    let blank = text(draw.one(&["", " "]));
    Some(match draw.rng.below(5) {
        0 => join.with_member_id(blank),
        1 => join.with_group_id(GroupId(blank)),
        2 => join.with_rack_id(Some(blank)),
        3 => join.with_subscribed_topic_names(draw.one(&[None, Some(vec![])])),
        _ => join.with_member_epoch(-2),
    })
}

/// A broker that does not support the request's feature reports that error first.
pub fn check(case: &mut Case, code: i16) {
    case.expect("the request", code, |_| {
        Expected::valid().must(true, ErrorCode::InvalidRequest).may(true, ErrorCode::UnsupportedVersion)
    });
}

impl Api for InitProducerIdRequest {
    /// From version 3 on, a producer names its id and its epoch, or neither.
    fn draw(draw: &mut Draw) -> Option<Self> {
        if draw.version < 3 {
            return None;
        }
        let (id, epoch) = draw.one(&[(0, -1), (-1, 0)]);
        Some(
            Self::default()
                .with_transactional_id(None)
                .with_producer_id(ProducerId(id))
                .with_producer_epoch(epoch),
        )
    }

    fn check(&self, response: &InitProducerIdResponse, case: &mut Case) {
        check(case, response.error_code);
    }
}
