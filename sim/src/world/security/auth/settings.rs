//! Derives the settings of a broker with SASL and an authorizer. This module performs no I/O.

use std::collections::BTreeMap;

use norn_clients::client::sasl::Mechanism;
use norn_clients::workload::access::{
    CONFIGURED_USERS, FIRST_USER, Realm, THROTTLED_USER, TOOLS_USER, WORKLOAD_USER,
};
use norn_clients::workload::access_plan::AccessPlan;

use super::provider::{AUDIENCE, IP, ISSUER, PORT};
use crate::world::security::settings::{Stage, set};

pub fn add(plan: &AccessPlan, stage: Stage, settings: &mut BTreeMap<String, String>) {
    let users =
        CONFIGURED_USERS.map(|user| format!("user_{user}=\"{}\"", Realm::password(user, 0))).join(" ");
    let supers =
        [FIRST_USER, TOOLS_USER, THROTTLED_USER].into_iter().chain(plan.is_super.then_some(WORKLOAD_USER));
    let all = [
        ("sasl.enabled.mechanisms", Mechanism::ALL.map(Mechanism::name).join(",")),
        (
            "listener.name.client.plain.sasl.jaas.config",
            format!("org.apache.kafka.common.security.plain.PlainLoginModule required {users};"),
        ),
        ("sasl.bootstrap.user", FIRST_USER.to_owned()),
        ("sasl.bootstrap.password", Realm::password(FIRST_USER, 0)),
        ("sasl.server.max.receive.size", plan.login_frame_bytes.to_string()),
        ("connections.max.reauth.ms", plan.session_ms.to_string()),
        ("sasl.oauthbearer.jwks.endpoint.url", format!("http://{IP}:{PORT}/keys")),
        ("sasl.oauthbearer.jwks.endpoint.refresh.ms", plan.provider.refresh_ms.to_string()),
        ("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", "1000".to_owned()),
        ("sasl.oauthbearer.expected.issuer", ISSUER.to_owned()),
        ("sasl.oauthbearer.expected.audience", AUDIENCE.to_owned()),
        ("sasl.oauthbearer.clock.skew.seconds", plan.skew_s.to_string()),
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer".to_owned()),
        ("super.users", supers.map(|user| format!("User:{user}")).collect::<Vec<_>>().join(";")),
        ("allow.everyone.if.no.acl.found", plan.allows_without_acl.to_string()),
        ("quota.window.num", plan.quota_windows.to_string()),
        ("controller.quota.window.num", plan.quota_windows.to_string()),
    ];
    for (name, value) in all {
        set(settings, name, value);
    }
    if stage == Stage::Mixed {
        set(settings, "authorizer.mode", "audit");
    }
}
