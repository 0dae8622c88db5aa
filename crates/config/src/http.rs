//! The `http.ssl.*` settings. The HTTP port has its own stores, and shares protocols, cipher suites and revocation lists with listeners.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::error::ConfigError;
use super::findings::invalid;
use super::posture::is_secured;
use super::table::settings;
use super::tls::TlsSettings;
use super::typed::Config;
use super::values::Values;

const PREFIX: &str = "http.";
const KEY_STORE: &str = "http.ssl.keystore.location";
const TRUST_STORE: &str = "http.ssl.truststore.location";
const CLIENT_AUTH: &str = "http.ssl.client.auth";

/// The clients that may read all pages of the HTTP port. Other clients get only health checks, without details.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpAccess {
    Everyone,
    /// The clients on this machine. This is the default of a secured node.
    Localhost,
    /// Like `Localhost` while the cluster has a secured broker, and otherwise like `Everyone`. This is the default of a dedicated
    /// controller without security settings.
    LikeBrokers,
    /// The clients with a trusted certificate. The handshake only asks for one, since health checks have none.
    Certificate,
}

impl HttpAccess {
    /// Returns the access that the settings of a node allow.
    pub fn of(config: &Config) -> HttpAccess {
        let values = config.values();
        if needs_certificate(values) {
            HttpAccess::Certificate
        } else if values.is_stated(CLIENT_AUTH) {
            HttpAccess::Everyone
        } else if is_secured(values, &config.listeners) {
            HttpAccess::Localhost
        } else if config.is_broker() {
            HttpAccess::Everyone
        } else {
            HttpAccess::LikeBrokers
        }
    }

    /// Returns the access in a cluster with or without a secured broker.
    pub fn in_cluster(self, has_secured_broker: bool) -> HttpAccess {
        match self {
            HttpAccess::LikeBrokers if has_secured_broker => HttpAccess::Localhost,
            HttpAccess::LikeBrokers => HttpAccess::Everyone,
            own => own,
        }
    }

    /// Returns whether a client that has connected from `peer` to the address `local` may read all pages.
    pub fn admits(self, peer: IpAddr, local: IpAddr, has_certificate: bool) -> bool {
        // A proxy on this machine, such as a sidecar, may use other loopback addresses to forward remote clients.
        let is_localhost = |ip: IpAddr| ip.to_canonical() == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST;
        match self {
            HttpAccess::Everyone => true,
            HttpAccess::Localhost | HttpAccess::LikeBrokers => is_localhost(peer) && is_localhost(local),
            HttpAccess::Certificate => has_certificate,
        }
    }
}

fn needs_certificate(values: &Values) -> bool {
    values.value(CLIENT_AUTH) == Some("required")
}

impl TlsSettings {
    /// Returns the settings of the HTTP port, or `None` if the port speaks plaintext.
    pub fn for_http(values: &Values) -> Result<Option<TlsSettings>, Box<ConfigError>> {
        let is_set = |name: &str| values.value(name).is_some_and(|value| !value.is_empty());
        let missing =
            |name: &str, reason: &str| Err(Box::new(invalid(values, name, format!("set, since {reason}"))));
        let needs_certificate = needs_certificate(values);
        if !is_set(KEY_STORE) {
            return if values.changes_any(&["http.ssl."]) {
                missing(KEY_STORE, "other http.ssl settings are set")
            } else {
                Ok(None)
            };
        }

        // Falling back to the system's CAs would accept the certificate of any public web site as a client certificate.
        if needs_certificate && !is_set(TRUST_STORE) {
            return missing(TRUST_STORE, "http.ssl.client.auth is required");
        }

        let mut view = values.clone();
        let is_of_stores = |name: &&str| name.starts_with("ssl.key") || name.starts_with("ssl.truststore.");
        for name in settings().map(|setting| setting.name).filter(is_of_stores) {
            view.replace(name, &format!("{PREFIX}{name}"));
        }
        view.replace("ssl.client.auth", "");
        view.set_default("ssl.client.auth", if needs_certificate { "requested" } else { "none" });
        TlsSettings::of(&view)
    }
}

pub(super) fn check(values: &Values, errors: &mut Vec<ConfigError>) {
    // An invalid shared setting has been reported for the listeners.
    if let Err(error) = TlsSettings::for_http(values)
        && !errors.contains(&*error)
    {
        errors.push(*error);
    }
}

#[cfg(test)]
mod tests {
    use norn_env::tls::ClientAuth;

    use super::*;
    use crate::{Layer, Source};

    fn parse(lines: &[(&str, &str)]) -> Result<Option<TlsSettings>, String> {
        let layers = lines.iter().map(|(key, value)| Layer::new(Source::Default, *key, *value)).collect();
        let (config, _) = Config::from_layers(layers).map_err(|errors| errors[0].to_string())?;
        Ok(TlsSettings::for_http(config.values()).unwrap())
    }

    #[test]
    fn the_port_uses_only_its_own_stores() {
        let listeners = [
            ("listeners", "SSL://127.0.0.1:9093"),
            ("ssl.keystore.location", "/k"),
            ("ssl.truststore.location", "/t"),
            ("ssl.client.auth", "required"),
        ];
        assert_eq!(parse(&listeners), Ok(None));
        let tls = parse(&[&listeners[..], &[(KEY_STORE, "/h")]].concat()).unwrap().unwrap();
        assert_eq!((tls.key_store.to_string(), tls.trust_store), ("/h".to_owned(), None));
        assert_eq!(tls.client_auth, ClientAuth::None);
        let error = parse(&[(KEY_STORE, "/h"), ("http.ssl.keystore.type", "PKCS11")]).unwrap_err();
        assert!(error.contains("http.ssl.keystore.type = \"PKCS11\""), "{error}");
    }
}
