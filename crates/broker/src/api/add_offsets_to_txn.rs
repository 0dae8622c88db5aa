//! AddOffsetsToTxn (key 25): adds a group's partition of `__consumer_offsets` to a transaction of the first protocol version.

use kafka_protocol::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use norn_coordinators::{groups::OFFSETS_TOPIC, transactions::TxnCoordinators};
use norn_core::{
    group::partition_for,
    txn::{Producer, Request},
};
use norn_env::clock::Duration;
use norn_node::controller::Controller;
use norn_protocol::ErrorCode;

use super::{
    Call, TopicCreator,
    common::coordinators::txn::{ask_coordinator, code_of, producer},
};
use crate::server::Reply;

const FENCED_SINCE: i16 = 2;
/// How long the creation of the offsets topic may take. Then the client gets COORDINATOR_NOT_AVAILABLE, and retries.
const CREATE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn handle(
    call: Call,
    request: AddOffsetsToTxnRequest,
    transactions: &TxnCoordinators,
    controller: &Controller,
    creator: &TopicCreator,
) -> Reply {
    let responder = call.responder();
    let encode = move |outcome: Result<Producer, ErrorCode>| {
        let code = code_of(&outcome, responder.version >= FENCED_SINCE);
        responder.respond(&AddOffsetsToTxnResponse::default().with_error_code(code))
    };
    // Create the offsets topic now, because producers look up the group's coordinator only after this request.
    if controller.image().topic_by_name(OFFSETS_TOPIC).is_none()
        && let Err(error) = creator.create_offsets_topic(call.received + CREATE_TIMEOUT).await
    {
        return Reply::Ready(encode(Err(error)));
    }

    let Some(count) = controller.image().topic_by_name(OFFSETS_TOPIC).map(|topic| topic.partition_count())
    else {
        return Reply::Ready(encode(Err(ErrorCode::CoordinatorNotAvailable)));
    };
    let partitions = vec![(OFFSETS_TOPIC.into(), partition_for(&request.group_id, count))];
    let producer = producer(request.producer_id, request.producer_epoch);
    let add = Request::Add { producer, partitions, is_version_2: false };
    ask_coordinator(&call, transactions, &request.transactional_id, add, encode).await
}
