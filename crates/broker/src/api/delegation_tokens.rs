//! The APIs of delegation tokens (keys 38 to 41, KIP-48), which are refused as by a Kafka without `delegation.token.secret.key`.
//! They are advertised since tools guess a broker's release from its APIs.

use norn_core::acl::Principal;
use norn_protocol::ErrorCode;

use super::{common::rules::Refusable, Call};
use crate::server::Reply;

pub(super) async fn handle<R: Refusable>(call: Call, request: R) -> Reply {
    let error = if call.client.principal().name() == Principal::anonymous().name() {
        ErrorCode::DelegationTokenRequestNotAllowed
    } else {
        ErrorCode::DelegationTokenAuthDisabled
    };
    call.ready(&request.refusal(call.version, error))
}
