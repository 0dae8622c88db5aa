//! Determines the security settings of the peer port, to which other nodes connect, and rejects settings that the port cannot
//! support.
//!
//! Nodes authenticate each other with certificates. SASL cannot be used, because its credentials are in the metadata, which a
//! node only receives through this port. Replication uses the port too, so it also acts as Kafka's inter-broker listener.

use std::collections::BTreeSet;

use norn_env::tls::{ClientAuth, HostCheck};

use super::error::ConfigError;
use super::findings::{invalid, unsupported};
use super::listener::{Listener, SecurityProtocol};
use super::posture::{asks_for_security, is_secured};
use super::principals::{entries, user_of};
use super::quorum::Quorum;
use super::tls::{KEY_STORE, TRUST_STORE, TlsSettings};
use super::values::Values;
use crate::security::keys::PrincipalRules;

const PRINCIPALS: &str = "peer.principals";
const OPTIONAL: &str = "peer.tls.optional";
const PROTOCOL_MAP: &str = "listener.security.protocol.map";
const BROKER_LISTENER: &str = "inter.broker.listener.name";
const BROKER_PROTOCOL: &str = "security.inter.broker.protocol";

/// The rules that decide which certificates belong to nodes of this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerRules {
    /// The accepted certificate subjects, or the user names that the mapping rules derive from them.
    users: BTreeSet<String>,
    admits_own_subject: bool,
    /// The host name that other nodes use to connect to this node, if host name verification is enabled.
    pub host: Option<String>,
    /// `peer.tls.optional`.
    pub is_optional: bool,
}

impl PeerRules {
    /// Returns whether a trusted certificate with this subject belongs to a node. Trust alone is not enough, because client
    /// certificates often come from the same CA.
    pub fn admits(&self, subject: &str, own_subject: &str, rules: &PrincipalRules) -> bool {
        (self.admits_own_subject && subject == own_subject && !subject.is_empty())
            || self.users.contains(subject)
            || rules.name(subject).is_some_and(|name| self.users.contains(&name))
    }

    /// Returns advice on how to make nodes accept a certificate with this subject.
    pub fn advice(subject: &str) -> &'static str {
        match subject {
            "" => {
                "a node needs a subject, so reissue the certificate with one, such as CN=node (commonName in cert-manager)"
            }
            _ => "add User: and the subject to peer.principals",
        }
    }
}

/// Returns the peer port's TLS settings, or `None` if the port is plaintext.
///
/// # Errors
/// If the port would have less protection than the settings ask for.
pub fn peer_tls(
    values: &Values,
    quorum: &Quorum,
    listeners: &[Listener],
) -> Result<Option<(TlsSettings, PeerRules)>, Box<ConfigError>> {
    let Listener { name, advertised, .. } = &quorum.listener;
    if quorum.unsupported_protocol.is_some() && !asks_for_security(values, listeners) {
        // Version 0.2 had no TLS and accepted these settings. Startup decides later, based on whether the node has existing data.
        return Ok(None);
    }

    let protocol = values.protocol_of(name).unwrap_or(SecurityProtocol::Plaintext);
    if !protocol.has_tls() {
        check_without_tls(values, name, protocol)?;
        // The default map also has an entry for a listener that is named PLAINTEXT.
        let is_stated = values.is_stated(PROTOCOL_MAP) && values.protocol_of(name).is_some();
        if !is_stated && is_secured(values, listeners) {
            return Err(Box::new(open_by_default(values, name)));
        }
        return Ok(None);
    }

    let own = values.of_listener(name);
    let missing = |setting| {
        let allowed = format!(
            "set, since listener {name} uses {protocol}, and nodes authenticate each other with certificates"
        );
        Box::new(invalid(&own, setting, allowed))
    };
    let mut settings = TlsSettings::of(&own)?.ok_or_else(|| missing(KEY_STORE))?;
    if settings.trust_store.is_none() {
        return Err(missing(TRUST_STORE));
    }
    settings.client_auth = ClientAuth::Required;

    let stated = stated_principals(values);
    let listed = stated.or(values.value("super.users")).unwrap_or_default();
    let rules = PeerRules {
        users: entries(listed).filter_map(user_of).map(str::to_owned).collect(),
        admits_own_subject: stated.is_none(),
        host: Some(advertised.host.clone())
            .filter(|host| settings.host_check == HostCheck::Verify && !host.is_empty()),
        is_optional: values.flag(OPTIONAL),
    };
    Ok(Some((settings, rules)))
}

fn check_without_tls(
    values: &Values,
    listener: &str,
    protocol: SecurityProtocol,
) -> Result<(), Box<ConfigError>> {
    let of_listener = values.value(BROKER_LISTENER).and_then(|name| values.protocol_of(name));
    let is_protected = |protocol: Option<SecurityProtocol>| {
        protocol.is_some_and(|protocol| protocol != SecurityProtocol::Plaintext)
    };
    let (setting, why) = if protocol.has_sasl() {
        (PROTOCOL_MAP, "nodes do not log in with SASL")
    } else if is_protected(of_listener) {
        (BROKER_LISTENER, "brokers replicate through the listener for other nodes")
    } else if is_protected(values.value(BROKER_PROTOCOL).and_then(SecurityProtocol::parse)) {
        (BROKER_PROTOCOL, "brokers replicate through the listener for other nodes")
    } else if stated_principals(values).is_some() {
        (PRINCIPALS, "it needs TLS")
    } else if values.flag(OPTIONAL) {
        (OPTIONAL, "it needs TLS")
    } else {
        return Ok(());
    };
    let reason = format!(
        "{why}, and listener {listener} uses {protocol}. For a cluster, set {listener}:SSL in {PROTOCOL_MAP}, with a key store and a \
         trust store"
    );
    Err(Box::new(unsupported(values, setting, reason)))
}

/// Returns the error for a secured node whose peer listener is plaintext only by default.
fn open_by_default(values: &Values, listener: &str) -> ConfigError {
    let entry = format!("{listener}:PLAINTEXT");
    let mut entries = values.list(PROTOCOL_MAP);
    entries.retain(|other| *other != entry);
    entries.push(entry);
    let map = entries.join(",");
    let allowed = format!(
        "set to a list that names {listener}, the listener for other nodes. This node is secured, but anyone who reaches a \
         plaintext peer port can read and change everything. Add {listener}:SSL, with a key store and a trust store. \
         If only nodes can reach the port, set {PROTOCOL_MAP}={map}"
    );
    invalid(values, PROTOCOL_MAP, allowed)
}

/// Returns whether any `peer.*` setting is changed. The settings were then written for a Norn cluster, so the node must open the
/// peer port.
pub fn expects_peers(values: &Values) -> bool {
    values.changes_any(&["peer."])
}

/// Validates the values that need no other setting.
pub(super) fn check(values: &Values, errors: &mut Vec<ConfigError>) {
    if stated_principals(values).is_some_and(|stated| entries(stated).any(|entry| user_of(entry).is_none())) {
        errors.push(invalid(
            values,
            PRINCIPALS,
            "a list such as User:CN=node-1;User:CN=node-2, separated by semicolons",
        ));
    }
    if values.value(BROKER_PROTOCOL).and_then(SecurityProtocol::parse).is_none() {
        errors.push(invalid(values, BROKER_PROTOCOL, "one of PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL"));
    }
}

fn stated_principals(values: &Values) -> Option<&str> {
    values.value(PRINCIPALS).filter(|stated| !stated.is_empty())
}
