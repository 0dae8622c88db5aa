//! Decides whether a node is secured. A secured node gives nothing to an unauthenticated peer on any other port, unless a
//! setting states that the port is open. `peer_port` and `http` apply that rule to their ports.

use norn_env::tls::ClientAuth;

use super::identity::has_role;
use super::listener::{Listener, SecurityProtocol};
use super::tls::TlsSettings;
use super::values::Values;

/// Returns whether the node is secured. A broker is secured if one of its client `listeners` authenticates clients, and each
/// listener beyond loopback does. A dedicated controller has no such listeners, so any security setting counts. Its HTTP port
/// also follows the brokers: see [`HttpAccess::LikeBrokers`](super::HttpAccess::LikeBrokers).
pub(super) fn is_secured(values: &Values, listeners: &[Listener]) -> bool {
    if !has_role(values, "broker") {
        return asks_for_security(values, listeners);
    }
    let is_closed = |listener: &Listener| authenticates(values, listener) || listener.bind.is_loopback();
    listeners.iter().any(|listener| authenticates(values, listener)) && listeners.iter().all(is_closed)
}

/// Returns whether each client of the listener needs a login or a certificate.
fn authenticates(values: &Values, listener: &Listener) -> bool {
    let tls = TlsSettings::for_listener(values, &listener.name).ok().flatten();
    values.protocol_of(&listener.name).is_some_and(SecurityProtocol::has_sasl)
        || tls.is_some_and(|tls| tls.client_auth == ClientAuth::Required)
}

/// Returns whether any setting, other than the peer listener's protocol, requests encryption, authentication or ACLs.
pub fn asks_for_security(values: &Values, listeners: &[Listener]) -> bool {
    let is_protected =
        |listener: &Listener| values.protocol_of(&listener.name) != Some(SecurityProtocol::Plaintext);
    listeners.iter().any(is_protected)
        || values.changes_any(&["ssl.", "sasl.", "security.", "authorizer.", "peer."])
}
