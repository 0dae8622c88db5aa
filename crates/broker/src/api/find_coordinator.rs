//! FindCoordinator (key 10): the brokers that coordinate groups and transactional ids. The first request of each kind creates its topic.

use std::sync::Arc;

use kafka_protocol::messages::{
    BrokerId, FindCoordinatorRequest, FindCoordinatorResponse, find_coordinator_response::Coordinator,
};
use kafka_protocol::protocol::StrBytes;
use norn_coordinators::groups::OFFSETS_TOPIC;
use norn_core::{
    acl::{Operation, Resource},
    controller::Failure,
    group,
    metadata::Image,
    txn::TRANSACTION_STATE_TOPIC,
};
use norn_env::clock::Duration;
use norn_node::{controller::Controller, status::SharedStatus};
use norn_protocol::{ErrorCode, types::NodeId};

use super::{
    Call, TopicCreator, Yielder,
    common::authorization::access::{self, Denied, Need},
};
use crate::server::Reply;

const KEY_GROUP: i8 = 0;
const KEY_TRANSACTION: i8 = 1;
const KEY_SHARE: i8 = 2;

/// The highest version that librdkafka sends for transactions.
const LIBRDKAFKA_MAX: i16 = 2;

/// How long the creation of the topic may take. Then the client gets COORDINATOR_NOT_AVAILABLE, and retries.
const CREATE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn handle(
    call: Call,
    request: FindCoordinatorRequest,
    controller: &Controller,
    shared_status: &SharedStatus,
    creator: &TopicCreator,
) -> Reply {
    let keys = if call.version >= 4 { request.coordinator_keys.clone() } else { vec![request.key.clone()] };
    let (denied, denial) = denied_keys(&call, request.key_type, &keys).await;
    // A client without any permission must not create the topic.
    let topic = if call.access.is_restricted() && keys.iter().all(|key| denied.contains(key)) {
        Err(denial.clone())
    } else {
        prepare_topic(&call, request.key_type, controller, creator).await
    };
    controller.await_elections().await;

    let topic = topic.map(|name| (shared_status.for_clients(controller.image()), name));
    let mut coordinators = coordinators(keys, topic, &call.client.listener).await;
    let message = StrBytes::from_string(denial.message);
    for coordinator in coordinators.iter_mut().filter(|coordinator| denied.contains(&coordinator.key)) {
        *coordinator = not_found(coordinator.key.clone(), denial.code.code(), &message);
    }
    if call.version >= 4 {
        return call.ready(&FindCoordinatorResponse::default().with_coordinators(coordinators));
    }

    let response = FindCoordinatorResponse::default();
    let response = match coordinators.into_iter().next() {
        Some(coordinator) => response
            .with_error_code(coordinator.error_code)
            .with_error_message(coordinator.error_message)
            .with_node_id(coordinator.node_id)
            .with_host(coordinator.host)
            .with_port(coordinator.port),
        None => response.with_error_code(ErrorCode::InvalidRequest.code()),
    };
    call.ready(&response)
}

/// The keys that the client may not describe, and their error.
async fn denied_keys(call: &Call, key_type: i8, keys: &[StrBytes]) -> (Denied, Failure) {
    if key_type == KEY_TRANSACTION {
        let denied =
            call.access.denied(keys, |id| Need::new(Operation::Describe, Resource::transactional_id(id)));
        (denied.await, access::failure(ErrorCode::TransactionalIdAuthorizationFailed))
    } else {
        // Any other key type is an error for all clients, so it needs no authorization.
        let groups = if key_type == KEY_GROUP { keys } else { &[] };
        let denied = call.access.denied(groups, |id| Need::new(Operation::Describe, Resource::group(id)));
        (denied.await, access::failure(ErrorCode::GroupAuthorizationFailed))
    }
}

/// The name of the topic for this kind of key, once it exists. The connection reads no further request until then.
async fn prepare_topic(
    call: &Call,
    key_type: i8,
    controller: &Controller,
    creator: &TopicCreator,
) -> Result<&'static str, Failure> {
    let deadline = call.received + CREATE_TIMEOUT;
    // Most clients do not retry after UNSUPPORTED_VERSION. librdkafka retries forever unless the error is an authorization
    // failure.
    let unsupported = |message: String| match call.version {
        ..=LIBRDKAFKA_MAX => Failure { code: ErrorCode::TransactionalIdAuthorizationFailed, message },
        _ => Failure { code: ErrorCode::UnsupportedVersion, message },
    };
    match key_type {
        KEY_GROUP => {
            if controller.image().topic_by_name(OFFSETS_TOPIC).is_none() {
                creator.create_offsets_topic(deadline).await.map_err(failure)?;
            }
            Ok(OFFSETS_TOPIC)
        }
        KEY_TRANSACTION => {
            creator.prepare_transaction_topic(deadline).await.map_err(failure)?;
            Ok(TRANSACTION_STATE_TOPIC)
        }
        KEY_SHARE => Err(unsupported(
            "Only brokers call share coordinators: ask for the coordinator of the group".to_owned(),
        )),
        _ => Err(failure(ErrorCode::InvalidRequest)),
    }
}

fn failure(code: ErrorCode) -> Failure {
    Failure { code, message: code.to_string() }
}

/// The broker that leads the key's partition of the topic: its node id, and its host and port for clients of the listener.
fn coordinator_of<'a>(
    key: &str,
    image: &'a Image,
    topic: &str,
    listener: &str,
) -> Option<(NodeId, &'a str, u16)> {
    let topic = image.topic_by_name(topic)?;
    let partition = topic.partition(group::partition_for(key, topic.partition_count()))?;
    let broker = image.broker(partition.leader?)?;
    let endpoint = broker.endpoints.get(listener)?;
    Some((broker.node, endpoint.host.as_str(), endpoint.port))
}

/// The coordinator of each key according to the image, or an error.
async fn coordinators(
    keys: Vec<StrBytes>,
    topic: Result<(Arc<Image>, &'static str), Failure>,
    listener: &str,
) -> Vec<Coordinator> {
    let mut coordinators = Vec::with_capacity(keys.len());
    let mut yielder = Yielder::default();
    // All keys share the bytes of one message.
    let error = topic.as_ref().err().cloned().unwrap_or_else(|| failure(ErrorCode::CoordinatorNotAvailable));
    let code = error.code.code();
    let message = StrBytes::from_string(error.message);
    for key in keys {
        yielder.tick().await;
        let found = topic.as_ref().ok().and_then(|(image, name)| coordinator_of(&key, image, name, listener));
        coordinators.push(match found {
            Some((node, host, port)) => Coordinator::default()
                .with_key(key)
                .with_node_id(BrokerId(node.0))
                .with_host(StrBytes::from_string(host.to_owned()))
                .with_port(i32::from(port)),
            None => not_found(key, code, &message),
        });
    }
    coordinators
}

fn not_found(key: StrBytes, code: i16, message: &StrBytes) -> Coordinator {
    let failed = Coordinator::default().with_error_code(code).with_error_message(Some(message.clone()));
    failed.with_key(key).with_node_id(BrokerId(-1)).with_port(-1)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn very_many_groups_are_processed_with_yields() {
        norn_env::testing::run(|| async {
            let keys = vec![StrBytes::default(); 1000];
            let coordinators = coordinators(keys, Ok((Arc::default(), OFFSETS_TOPIC)), "PLAINTEXT");
            assert!(coordinators.now_or_never().is_none());
        });
    }
}
