//! SaslAuthenticate (key 36) outside a login, as in Kafka. The requests of a login never reach a handler.

use kafka_protocol::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use norn_protocol::ErrorCode;

use super::{Call, common::request::strings::str_bytes};
use crate::server::Reply;

pub(super) async fn handle(call: Call, _: SaslAuthenticateRequest) -> Reply {
    let response = SaslAuthenticateResponse::default()
        .with_error_code(ErrorCode::IllegalSaslState.code())
        .with_error_message(Some(str_bytes(
            "SaslAuthenticate request received after successful authentication",
        )));
    call.ready(&response)
}
