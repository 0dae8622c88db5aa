//! The logins, ACLs and quotas of a world, as data.

use serde::{Deserialize, Serialize};

use crate::check::ProviderPlan;
use crate::client::sasl::{Framing, Mechanism};

/// The security settings that brokers and clients share in a simulation with SASL.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AccessPlan {
    /// The login methods of the plan's clients, assigned round-robin. Their user has one SCRAM credential.
    pub logins: Vec<(Mechanism, Framing)>,
    /// Whether their user is a super user. Otherwise it has ACLs for everything.
    pub is_super: bool,
    /// `allow.everyone.if.no.acl.found`.
    pub allows_without_acl: bool,
    /// `connections.max.reauth.ms`; 0 for none.
    pub session_ms: u64,
    /// `sasl.server.max.receive.size`.
    pub login_frame_bytes: usize,
    /// `sasl.oauthbearer.clock.skew.seconds`.
    pub skew_s: u64,
    pub provider: ProviderPlan,
    /// The types of the entity that has quotas: `user`, `client-id`, or both.
    pub quota_entity: Vec<String>,
    /// `quota.window.num`. Each window lasts one second.
    pub quota_windows: u64,
}

/// The role of a client that tests access control.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AccessRole {
    /// Changes the users and the ACLs of the guests, and the authorizer's mode.
    Admin,
    /// Logs in as a guest user, and sends requests that the ACLs may deny.
    Guest,
    /// Sends invalid logins, and keeps using expired sessions.
    Careless,
    /// Changes its own quotas, and ignores its throttle times.
    Throttled,
}
