//! SaslHandshake (key 17) on a listener without SASL, or in a session that needs no re-authentication, as in Kafka. The error
//! explains the cause to a client that is configured for SASL. Requests that are part of a login never reach a handler.

use kafka_protocol::messages::{SaslHandshakeRequest, SaslHandshakeResponse};
use norn_protocol::ErrorCode;

use super::Call;
use crate::server::Reply;

pub(super) async fn handle(call: Call, _: SaslHandshakeRequest) -> Reply {
    let error = ErrorCode::IllegalSaslState;
    call.ready(&SaslHandshakeResponse::default().with_error_code(error.code()))
}
