//! Decides whether a node already has the security that an ignored or overridden setting requests.

use std::collections::BTreeMap;

use norn_core::metadata::list;

use crate::listener::{Listener, SecurityProtocol, parse_list, parse_protocol_map};
use crate::scoped::{self, Scope};
use crate::unsupported::{changes_nothing, same_value, unsupported};
use crate::{Config, Values, quorum};

const PROTOCOL_MAP: &str = "listener.security.protocol.map";

/// A node's configuration, and the settings from the variables that it did not use.
pub(super) struct Node<'a> {
    config: &'a Config,
    unread: BTreeMap<&'a str, &'a str>,
}

/// The listeners that a setting is meant for, with their values.
pub(super) struct Target {
    pub values: Values,
    pub has_tls: bool,
    has_login: bool,
}

impl<'a> Node<'a> {
    pub fn new(config: &'a Config, unread: BTreeMap<&'a str, &'a str>) -> Node<'a> {
        Node { config, unread }
    }

    /// Returns whether the node already provides all the security that the setting requests.
    pub fn gives(&self, name: &str, value: &str) -> bool {
        let never = scoped::endings(name).chain([name]).find_map(|name| Some((name, unsupported(name)?)));
        if let Some((name, unsupported)) = never {
            return !unsupported.is_error || changes_nothing(name, value);
        }
        if let Some((prefix, setting)) = scoped::parse(name) {
            let scope = Scope::named(prefix, setting.name, &self.config.values().listener_names(), true);
            return self.target(scope.ok()).gives(setting.name, value);
        }
        let values = self.config.values();
        match name {
            _ if values.stated(name).is_some_and(|stated| stated.value == value)
                && !name.ends_with("listeners") =>
            {
                true
            }
            "listeners" | "advertised.listeners" => {
                list(value).into_iter().all(|entry| self.gives_listener(entry))
            }
            PROTOCOL_MAP => {
                let open = self.config.listeners.iter().chain(self.peer_port());
                let mut requested =
                    open.filter_map(|listener| Some((listener, self.requested_protocol(&listener.name)?)));
                requested.all(|(listener, protocol)| self.protects(listener, protocol))
            }
            "security.inter.broker.protocol" => self.protects_peers(SecurityProtocol::parse(value)),
            "inter.broker.listener.name" => self.protects_peers(self.requested_protocol(value)),
            "authorizer.class.name" => self.config.acl.enabled && value.starts_with("org.apache.kafka."),
            _ => self.target(None).gives(name, value) || self.each_listener_gives(name, value),
        }
    }

    /// Returns whether there are secured listeners, and each has the protection by settings of its own.
    fn each_listener_gives(&self, name: &str, value: &str) -> bool {
        let is_secured = |listener: &&Listener| self.protocol(listener) != SecurityProtocol::Plaintext;
        let secured: Vec<_> = self.config.listeners.iter().filter(is_secured).collect();
        let gives =
            |listener: &&Listener| self.target(Some(Scope::for_listener(&listener.name))).gives(name, value);
        !secured.is_empty() && secured.iter().all(gives)
    }

    /// Returns the target of a setting for one scope, or else for all listeners.
    pub fn target(&self, scope: Option<Scope>) -> Target {
        let config = self.config;
        let values = self.config.values();
        let Some(scope) = scope else {
            let all =
                || config.listeners.iter().chain(self.peer_port()).map(|listener| self.protocol(listener));
            // A dedicated controller has no clients.
            let has_login = all().any(SecurityProtocol::has_sasl)
                || (!config.is_broker() && all().all(SecurityProtocol::has_tls));
            return Target {
                values: values.clone(),
                has_tls: all().any(SecurityProtocol::has_tls),
                has_login,
            };
        };
        let own =
            config.listeners.iter().chain(self.peer_port()).find(|listener| listener.name == scope.listener);
        let is_for_peers = scope.listener == quorum::listener_name(values);
        let values = values.of_listener(&scope.listener).within(&scope);
        if own.is_none() && !is_for_peers {
            return Target { values, ..self.target(None) };
        }

        let gives = |protocol| own.is_none_or(|listener| self.protects(listener, protocol));
        let has_tls = gives(SecurityProtocol::Ssl);
        let has_login = gives(SecurityProtocol::SaslPlaintext);
        Target { values, has_tls, has_login }
    }

    fn peer_port(&self) -> Option<&'a Listener> {
        self.config.quorum.as_ref().map(|quorum| &quorum.listener)
    }

    fn protocol(&self, listener: &Listener) -> SecurityProtocol {
        self.config.values().protocol_of(&listener.name).unwrap_or(SecurityProtocol::Plaintext)
    }

    /// Returns the protocol that the variables give to a listener's name.
    fn requested_protocol(&self, name: &str) -> Option<SecurityProtocol> {
        let entries = list(self.unread.get(PROTOCOL_MAP).copied().unwrap_or_default());
        let mut map = entries.into_iter().filter_map(parse_protocol_map).flatten();
        let mapped = map.find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, protocol)| protocol);
        mapped.or_else(|| self.config.values().protocol_of(name)).or_else(|| SecurityProtocol::parse(name))
    }

    /// Returns whether the listener is at least as secure as the protocol `requested`. On the peer port, certificates replace SASL
    /// authentication.
    fn protects(&self, listener: &Listener, requested: SecurityProtocol) -> bool {
        let given = self.protocol(listener);
        if self.peer_port() == Some(listener) {
            return requested == SecurityProtocol::Plaintext || given.has_tls();
        }
        (given.has_tls() || !requested.has_tls()) && (given.has_sasl() || !requested.has_sasl())
    }

    fn protects_peers(&self, requested: Option<SecurityProtocol>) -> bool {
        self.peer_port().zip(requested).is_none_or(|(listener, requested)| self.protects(listener, requested))
    }

    /// Returns whether the node's listener with the name or port of `entry` (`NAME://host:port`) is as secure as requested. If no
    /// listener matches, all client listeners are checked instead.
    fn gives_listener(&self, entry: &str) -> bool {
        let name = entry.split(':').next().unwrap_or_default();
        let Some(requested) = self.requested_protocol(name) else { return true };
        let port = parse_list(entry).and_then(|parsed| Some(parsed.first()?.endpoint.port));
        let all = self.config.listeners.iter().chain(self.peer_port());
        let mut same: Vec<_> =
            all.filter(|own| own.name.eq_ignore_ascii_case(name) || Some(own.bind.port) == port).collect();
        let for_controllers =
            list(self.unread.get("controller.listener.names").copied().unwrap_or("CONTROLLER"));
        if same.is_empty() && for_controllers.iter().any(|known| known.eq_ignore_ascii_case(name)) {
            same.extend(self.peer_port());
        } else if same.is_empty() {
            same.extend(&self.config.listeners);
        }
        same.into_iter().all(|own| self.protects(own, requested))
    }
}

impl Target {
    pub fn is_set(&self, name: &str) -> bool {
        self.values.value(name).is_some_and(|value| !value.is_empty())
    }

    /// Returns whether these listeners already provide all the security that the setting requests. Their keys and users may
    /// differ from those in the setting.
    pub fn gives(&self, name: &str, requested: &str) -> bool {
        let given = self.values.value(name).unwrap_or_default();
        let is = |word: &str| requested.eq_ignore_ascii_case(word);
        let is_within = || {
            !given.is_empty()
                && list(given)
                    .iter()
                    .all(|entry| list(requested).iter().any(|wanted| wanted.eq_ignore_ascii_case(entry)))
        };
        match name {
            _ if same_value(requested, given) => true,
            "ssl.keystore.location" | "ssl.keystore.key" | "ssl.keystore.certificate.chain" => self.has_tls,
            "ssl.truststore.location" | "ssl.truststore.certificates" => {
                let has_store =
                    self.is_set("ssl.truststore.location") || self.is_set("ssl.truststore.certificates");
                self.has_tls && (has_store || self.needs_no_trust_store())
            }
            "ssl.client.auth" | "http.ssl.client.auth" => {
                is("none") || given.eq_ignore_ascii_case("required")
            }
            "ssl.enabled.protocols" | "ssl.cipher.suites" => !self.has_tls || is_within(),
            "ssl.crl.location"
            | "peer.principals"
            | "http.ssl.keystore.location"
            | "http.ssl.truststore.location" => self.is_set(name),
            "ssl.endpoint.identification.algorithm" => !is("https"),
            "ssl.allow.dn.changes"
            | "ssl.allow.san.changes"
            | "peer.tls.optional"
            | "allow.everyone.if.no.acl.found" => !is("false"),
            "authorizer.mode" => !is("enforce"),
            "sasl.enabled.mechanisms" => {
                self.has_login && (is_within() || self.values.stated(name).is_none())
            }
            "sasl.jaas.config"
            | "sasl.jaas.file"
            | "sasl.bootstrap.user"
            | "sasl.oauthbearer.jwks.endpoint.url" => self.has_login,
            "sasl.oauthbearer.expected.audience" => given.is_empty() || is_within(),
            "sasl.oauthbearer.expected.issuer" => given.is_empty(),
            "sasl.server.callback.handler.class" => {
                self.has_login && requested.starts_with("org.apache.kafka.")
            }
            "connections.max.reauth.ms" => {
                let given = self.values.number(name).unwrap_or(0);
                !requested
                    .parse::<i64>()
                    .is_ok_and(|requested| requested > 0 && !(1..=requested).contains(&given))
            }
            // Different rules produce different user names, which existing deny ACLs would not match.
            "ssl.principal.mapping.rules" => !self.has_tls || self.values.stated(name).is_some(),
            _ => true,
        }
    }

    /// Returns whether clients are asked for no certificates, so that no trust store is used.
    pub fn needs_no_trust_store(&self) -> bool {
        !self.values.changes_any(&["ssl.client.auth"])
    }
}
