//! Parses listeners (`NAME://host:port`) and the protocols of their names, by the rules of `KafkaConfig.validateValues` and
//! `SocketServerConfigs.listenerListToEndPoints`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use norn_core::metadata::{self, list};

/// Host and port. An empty host means all interfaces in a bound endpoint, and this machine's name in an advertised one. Port
/// 0 means a free port that the system chooses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub host: String,
    pub port: u16,
}

impl From<&Endpoint> for metadata::Endpoint {
    fn from(Endpoint { host, port }: &Endpoint) -> metadata::Endpoint {
        metadata::Endpoint { host: host.clone(), port: *port }
    }
}

impl Endpoint {
    /// Returns the address to bind. Returns `None` if the host is a name that must be resolved first.
    pub fn socket_addr(&self) -> Option<SocketAddr> {
        let ip = match self.host.as_str() {
            "" => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
            host => host.parse().ok()?,
        };
        Some(SocketAddr::new(ip, self.port))
    }

    /// Returns whether the host is empty, 0.0.0.0 or [::].
    pub(super) fn is_all_interfaces(&self) -> bool {
        self.host.is_empty() || self.is_wildcard()
    }

    /// Returns whether only this machine can connect to the host.
    pub(super) fn is_loopback(&self) -> bool {
        self.socket_addr().is_some_and(|address| address.ip().to_canonical().is_loopback())
    }

    /// Returns whether the host is 0.0.0.0 or [::], to which no client can connect.
    fn is_wildcard(&self) -> bool {
        match self.host.parse() {
            Ok(IpAddr::V4(ip)) => ip == Ipv4Addr::UNSPECIFIED,
            Ok(IpAddr::V6(ip)) => ip == Ipv6Addr::UNSPECIFIED,
            Err(_) => false,
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// A listener that this node opens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// Upper case, such as `PLAINTEXT` or `EXTERNAL`.
    pub name: String,
    pub bind: Endpoint,
    /// The endpoint in the responses to clients of this listener.
    pub advertised: Endpoint,
}

/// How a listener encrypts and authenticates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "SCREAMING_SNAKE_CASE", ascii_case_insensitive)]
pub enum SecurityProtocol {
    Plaintext,
    Ssl,
    SaslPlaintext,
    SaslSsl,
}

impl SecurityProtocol {
    /// Returns the protocol with this name, in any case.
    pub fn parse(name: &str) -> Option<SecurityProtocol> {
        name.trim().parse().ok()
    }

    pub fn has_tls(self) -> bool {
        matches!(self, SecurityProtocol::Ssl | SecurityProtocol::SaslSsl)
    }

    pub fn has_sasl(self) -> bool {
        matches!(self, SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl)
    }
}

/// A parsed `NAME://host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NamedEndpoint {
    pub name: String,
    pub endpoint: Endpoint,
}

/// The allowed values of a list of listeners, as the end of a sentence that starts with "must be".
pub(super) const ALLOWED: &str = "NAME://host:port, such as PLAINTEXT://127.0.0.1:9092, several separated by commas, \
                                  each name and each port once";

/// Parses a list of `NAME://host:port`. `None` if it is malformed or contains a name or an address twice.
pub(super) fn parse_list(value: &str) -> Option<Vec<NamedEndpoint>> {
    let mut all: Vec<NamedEndpoint> = Vec::new();
    for item in list(value) {
        let new = parse_one(item)?;
        let clash = |old: &NamedEndpoint| {
            old.name == new.name
                || (new.endpoint.port != 0
                    && old.endpoint.port == new.endpoint.port
                    && old.endpoint.host == new.endpoint.host)
        };
        if all.iter().any(clash) {
            return None;
        }
        all.push(new);
    }
    if all.is_empty() {
        return None;
    }
    Some(all)
}

fn parse_one(item: &str) -> Option<NamedEndpoint> {
    let (name, address) = item.split_once("://")?;
    let (host, port) = address.rsplit_once(':')?;
    let host = match host.strip_prefix('[') {
        Some(inner) => inner.strip_suffix(']').filter(|ip| ip.parse::<Ipv6Addr>().is_ok())?,
        None => host,
    };
    let is_name =
        |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '%'));
    if name.is_empty() || !is_name(name) || !(is_name(host) || host.parse::<Ipv6Addr>().is_ok()) {
        return None;
    }
    let endpoint = Endpoint { host: host.to_owned(), port: port.parse().ok()? };
    Some(NamedEndpoint { name: name.to_ascii_uppercase(), endpoint })
}

/// Parses `NAME:PROTOCOL,...`, the map from listener names to protocols.
pub(super) fn parse_protocol_map(value: &str) -> Option<Vec<(String, SecurityProtocol)>> {
    list(value)
        .into_iter()
        .map(|item| {
            let (name, protocol) = item.split_once(':')?;
            Some((name.trim().to_ascii_uppercase(), SecurityProtocol::parse(protocol)?))
        })
        .collect()
}

/// Returns the advertised endpoint of `listener`: the one with the same name in `advertised`, or else its own. Returns `None` if
/// clients cannot connect to it.
pub(super) fn advertised_endpoint(
    listener: &NamedEndpoint,
    advertised: &[NamedEndpoint],
) -> Option<Endpoint> {
    let stated = advertised.iter().find(|other| other.name == listener.name);
    let endpoint = stated.unwrap_or(listener).endpoint.clone();
    if endpoint.is_wildcard() {
        return None;
    }
    Some(endpoint)
}
