//! Applies quotas to a request: charges its handling time and its response, and sets the throttle time in the response.

use kafka_protocol::messages::ApiKey;
use norn_core::quota::QuotaKind;
use norn_node::security::quotas::Account;
use norn_protocol::throttle::with_throttle_time;

use crate::{
    api::Responder,
    server::{Reply, Response},
};

pub(in crate::api) async fn handle(
    account: Account,
    responder: Responder,
    handler: impl Future<Output = Reply>,
) -> Reply {
    let reply = account.measure_polls(handler).await;
    // The time is charged before the connection reads its next request, even if the response comes later or never.
    account.charge_time();
    match reply {
        Reply::Ready(response) => Reply::Ready(finish(&account, responder, response)),
        Reply::Pending(pending) => Reply::Pending(Box::pin(async move {
            let response = account.measure_polls(pending).await;
            account.charge_time();
            finish(&account, responder, response)
        })),
        Reply::NoResponse(_) | Reply::Close(_) => reply,
    }
}

fn finish(account: &Account, responder: Responder, response: Response) -> Response {
    let Responder { key, version, .. } = responder;
    if matches!(key, ApiKey::Fetch | ApiKey::ShareFetch) {
        account.charge_bytes(QuotaKind::Fetch, response.size());
    }
    match account.throttle_time_ms() {
        0 => response,
        ms => response.with_first_part(|bytes| with_throttle_time(bytes, key, version, ms)),
    }
}
