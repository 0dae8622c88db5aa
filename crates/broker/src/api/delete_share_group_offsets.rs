//! DeleteShareGroupOffsets (key 92, KIP-932): deletes the state that a share group without members has for some topics.

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
    delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic as TopicResult,
};
use norn_coordinators::coordinator::Coordinators;
use norn_core::{
    acl::{Operation, Resource},
    group::{
        Refusal, Slot,
        share::{Failures, ShareEvent},
    },
};
use norn_node::controller::Controller;
use norn_protocol::{
    ErrorCode,
    types::{PartitionId, TopicId},
};

use super::{
    Call, Responder, Yielder,
    common::{
        coordinators::share_group::{change_offsets, denial, error_fields},
        request::strings::{shared_str, str_bytes},
    },
};
use crate::server::{self, Reply};

pub(super) async fn handle(
    call: Call,
    request: DeleteShareGroupOffsetsRequest,
    coordinators: &Coordinators,
    controller: &Controller,
) -> Reply {
    let responder = call.responder();
    let group_id = request.group_id;

    let image = controller.image();
    let mut topics = BTreeSet::new();
    let mut results = vec![];
    let mut yielder = Yielder::default();
    for requested in request.topics {
        yielder.tick().await;
        let allowed = call.access.check(Operation::Read, Resource::topic(&requested.topic_name)).await;
        let found = allowed.map_err(denial).and_then(|()| {
            let topic =
                image.topic_by_name(&requested.topic_name).ok_or(ErrorCode::UnknownTopicOrPartition)?;
            Ok(topic.id)
        });
        let result = TopicResult::default().with_topic_name(requested.topic_name);
        results.push(match found.map_err(error_fields) {
            Ok(topic_id) => {
                topics.insert(topic_id);
                result.with_topic_id(topic_id.0)
            }
            Err((code, message)) => result.with_error_code(code).with_error_message(message),
        });
    }
    if results.iter().all(|topic| topic.error_code == ErrorCode::TopicAuthorizationFailed.code()) {
        return Reply::Ready(encode(responder, results, Ok(Failures::new())));
    }

    let group = shared_str(&group_id);
    let event = move |slot: Slot| ShareEvent::DeleteOffsets { slot, group, topics };
    change_offsets(&call, coordinators, &group_id, event, move |outcome| encode(responder, results, outcome))
        .await
}

fn encode(
    responder: Responder,
    mut results: Vec<TopicResult>,
    outcome: Result<Failures, Refusal>,
) -> server::Response {
    let response = DeleteShareGroupOffsetsResponse::default();
    let failures = match outcome.map_err(error_fields) {
        Ok(failures) => failures,
        Err((code, message)) => {
            return responder.respond(&response.with_error_code(code).with_error_message(message));
        }
    };
    for topic in results.iter_mut().filter(|topic| topic.error_code == 0) {
        let mut of_topic = failures.range(PartitionId::all_of(TopicId(topic.topic_id)));
        if let Some((_, error)) = of_topic.next() {
            topic.error_code = error.code();
            let has_none = *error == ErrorCode::UnknownTopicOrPartition;
            topic.error_message = has_none.then(|| str_bytes("There is no offset information to delete."));
        }
    }
    responder.respond(&response.with_responses(results))
}
