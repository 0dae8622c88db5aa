//! FindCoordinator (key 10): the brokers that coordinate groups. The first request creates the offsets topic.

use std::sync::Arc;

use kafka_protocol::messages::{
    find_coordinator_response::Coordinator, BrokerId, FindCoordinatorRequest, FindCoordinatorResponse,
};
use kafka_protocol::protocol::StrBytes;
use norn_core::{group, metadata::Image};
use norn_env::clock::Duration;
use norn_protocol::{types::NodeId, ErrorCode};

use super::{Call, TopicCreator, Yielder};
use crate::{controller::Controller, coordinator::OFFSETS_TOPIC, server::Reply};

const KEY_GROUP: i8 = 0;
const KEY_TRANSACTION: i8 = 1;
const KEY_SHARE: i8 = 2;

/// Why there are only coordinators of groups.
const ONLY_GROUPS: &str = "Norn does not support transactions and share groups yet";
/// librdkafka sends these versions for transactions.
const LIBRDKAFKA_MAX: i16 = 2;

/// How long the creation of the offsets topic may take. Then the client gets COORDINATOR_NOT_AVAILABLE, and retries.
const CREATE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn handle(
    call: Call,
    request: FindCoordinatorRequest,
    controller: &Controller,
    creator: &TopicCreator,
) -> Reply {
    let keys = if call.version >= 4 { request.coordinator_keys.clone() } else { vec![request.key.clone()] };
    let ready = if request.key_type == KEY_GROUP {
        if controller.image().topic_by_name(OFFSETS_TOPIC).is_none() {
            // The connection reads no further request until the topic exists.
            let deadline = call.received + CREATE_TIMEOUT;
            creator.create_offsets_topic(deadline).await
        } else {
            Ok(())
        }
    } else if matches!(request.key_type, KEY_TRANSACTION | KEY_SHARE) {
        // Most clients do not retry after UNSUPPORTED_VERSION. librdkafka does, for ever, unless the id is not authorized.
        Err(match call.version {
            ..=LIBRDKAFKA_MAX => ErrorCode::TransactionalIdAuthorizationFailed,
            _ => ErrorCode::UnsupportedVersion,
        })
    } else {
        Err(ErrorCode::InvalidRequest)
    };
    controller.await_elections().await;
    let image = ready.map(|()| controller.image_for_clients());
    let coordinators = coordinators(keys, image, &call.client.listener).await;
    if call.version >= 4 {
        return call.ready(&FindCoordinatorResponse::default().with_coordinators(coordinators));
    }
    let response = FindCoordinatorResponse::default();
    call.ready(&match coordinators.into_iter().next() {
        Some(coordinator) => response
            .with_error_code(coordinator.error_code)
            .with_error_message(coordinator.error_message)
            .with_node_id(coordinator.node_id)
            .with_host(coordinator.host)
            .with_port(coordinator.port),
        None => response.with_error_code(ErrorCode::InvalidRequest.code()),
    })
}

/// The broker that leads the group's partition of the offsets topic: its node id, and its host and port for clients of the
/// listener.
fn coordinator_of<'a>(
    group_id: &str,
    image: &'a Image,
    listener: &str,
) -> Result<(NodeId, &'a str, u16), ErrorCode> {
    let found = || {
        let topic = image.topic_by_name(OFFSETS_TOPIC)?;
        let partition = topic.partition(group::partition_for(group_id, topic.partition_count()))?;
        let broker = image.broker(partition.leader?)?;
        let endpoint = broker.endpoints.get(listener)?;
        Some((broker.node, endpoint.host.as_str(), endpoint.port))
    };
    found().ok_or(ErrorCode::CoordinatorNotAvailable)
}

/// The coordinator of each group according to the image, or an error.
async fn coordinators(
    keys: Vec<StrBytes>,
    image: Result<Arc<Image>, ErrorCode>,
    listener: &str,
) -> Vec<Coordinator> {
    let mut coordinators = Vec::with_capacity(keys.len());
    let mut yielder = Yielder::default();
    for key in keys {
        yielder.tick().await;
        let found = match &image {
            Ok(image) => coordinator_of(&key, image, listener),
            Err(error) => Err(*error),
        };
        let coordinator = Coordinator::default().with_key(key);
        coordinators.push(match found {
            Ok((node, host, port)) => coordinator
                .with_node_id(BrokerId(node.0))
                .with_host(StrBytes::from_string(host.to_owned()))
                .with_port(i32::from(port)),
            Err(error) => coordinator
                .with_error_code(error.code())
                .with_error_message(Some(match error {
                    ErrorCode::TransactionalIdAuthorizationFailed | ErrorCode::UnsupportedVersion => {
                        StrBytes::from_static_str(ONLY_GROUPS)
                    }
                    _ => StrBytes::from_string(error.to_string()),
                }))
                .with_node_id(BrokerId(-1))
                .with_port(-1),
        });
    }
    coordinators
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn very_many_groups_are_processed_with_yields() {
        norn_env::testing::run(|| async {
            let keys = vec![StrBytes::default(); 1000];
            let coordinators = coordinators(keys, Ok(Arc::default()), "PLAINTEXT");
            assert!(coordinators.now_or_never().is_none());
        });
    }
}
