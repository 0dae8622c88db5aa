//! Code shared by the handlers of the share group APIs.

use kafka_protocol::protocol::StrBytes;
use norn_coordinators::coordinator::Coordinators;
use norn_core::group::{
    Event, Refusal, Response, Slot,
    share::{Failures, ShareEvent, ShareResponse},
};
use norn_env::clock::Duration;
use norn_protocol::ErrorCode;

use super::group::{COORDINATOR_TIMEOUT, ask_coordinator};
use crate::{
    api::{
        Call, Change, TopicCreator,
        common::{admin::change::word, authorization::access},
    },
    server::{self, Reply},
};

/// How long the creation of `__share_group_state` may take. Then the client gets COORDINATOR_NOT_AVAILABLE, and retries.
const CREATE_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates `__share_group_state`, unless it exists.
pub(in crate::api) async fn prepare_state_topic(call: &Call, creator: &TopicCreator) -> Result<(), Refusal> {
    let message = "The topic __share_group_state cannot be created yet: the broker's log says why.";
    let prepared = creator.prepare_share_topic(call.received + CREATE_TIMEOUT).await;
    prepared.map_err(|code| Refusal::new(code, message))
}

/// A denial with Kafka's message.
pub(in crate::api) fn denial(code: ErrorCode) -> Refusal {
    Refusal::new(code, access::failure(code).message)
}

/// The error code and the message of a response.
pub(in crate::api) fn error_fields(refusal: impl Into<Refusal>) -> (i16, Option<StrBytes>) {
    let Refusal { code, message } = refusal.into();
    (code.code(), message.map(StrBytes::from_string))
}

/// Sends a change of offsets to the group's coordinator. `encode` makes the client's response from the outcome.
pub(in crate::api) async fn change_offsets(
    call: &Call,
    coordinators: &Coordinators,
    group_id: &str,
    event: impl FnOnce(Slot) -> ShareEvent + Send + 'static,
    encode: impl FnOnce(Result<Failures, Refusal>) -> server::Response + Send + 'static,
) -> Reply {
    coordinators.await_loaded(group_id).await;
    let deadline = call.received + COORDINATOR_TIMEOUT;
    let verb = if call.key == crate::api::ApiKey::DeleteShareGroupOffsets { "delete" } else { "set" };
    let change = Change::new(&call.client, format_args!("{verb} offsets of share group {}", word(group_id)));
    let encode = |response: Result<Response, ErrorCode>| {
        let outcome = match response {
            Ok(Response::Share(ShareResponse::Offsets(outcome))) => outcome,
            Ok(_) => Err(ErrorCode::UnknownServerError.into()),
            Err(error) => Err(error.into()),
        };
        change.end(outcome.as_ref().err().map(|refusal| refusal.code));
        encode(outcome)
    };
    ask_coordinator(call, coordinators, group_id, deadline, |slot| Event::Share(event(slot)), encode).await
}
