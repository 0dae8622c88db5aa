//! The delegation token APIs (keys 38 to 41, KIP-48). Requests are rejected in the same way as by a Kafka broker without
//! `delegation.token.secret.key`. The APIs are advertised because tools infer a broker's release from its API list.

use norn_core::acl::Principal;
use norn_protocol::ErrorCode;

use super::{Call, common::authorization::rules::Refusable};
use crate::server::Reply;

pub(super) async fn handle<R: Refusable>(call: Call, request: R) -> Reply {
    let error = if call.client.principal().name() == Principal::anonymous().name() {
        ErrorCode::DelegationTokenRequestNotAllowed
    } else {
        ErrorCode::DelegationTokenAuthDisabled
    };
    call.ready(&request.refusal(call.version, error))
}
