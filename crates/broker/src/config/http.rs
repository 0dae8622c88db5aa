//! The `http.ssl.*` settings. The HTTP port has its own stores, and shares protocols, cipher suites and revocation lists with listeners.

use super::error::ConfigError;
use super::findings::invalid;
use super::table::settings;
use super::tls::TlsSettings;
use super::values::Values;

const PREFIX: &str = "http.";
const KEY_STORE: &str = "http.ssl.keystore.location";
const TRUST_STORE: &str = "http.ssl.truststore.location";
const CLIENT_AUTH: &str = "http.ssl.client.auth";

/// TLS on the HTTP port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpTls {
    pub tls: TlsSettings,
    /// Whether `/metrics` and `/debug` need a client certificate. The handshake only asks for one, since health checks have none.
    pub needs_certificate: bool,
}

impl HttpTls {
    /// Returns `None` if the port speaks plaintext.
    pub fn of(values: &Values) -> Result<Option<HttpTls>, Box<ConfigError>> {
        let is_set = |name: &str| values.value(name).is_some_and(|value| !value.is_empty());
        let missing =
            |name: &str, reason: &str| Err(Box::new(invalid(values, name, format!("set, since {reason}"))));
        let needs_certificate = values.value(CLIENT_AUTH) == Some("required");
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
        Ok(TlsSettings::of(&view)?.map(|tls| HttpTls { tls, needs_certificate }))
    }
}

pub(super) fn check(values: &Values, errors: &mut Vec<ConfigError>) {
    // An invalid shared setting has been reported for the listeners.
    if let Err(error) = HttpTls::of(values) {
        if !errors.contains(&*error) {
            errors.push(*error);
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_env::tls::ClientAuth;

    use super::*;
    use crate::config::{Config, Layer, Source};

    fn parse(lines: &[(&str, &str)]) -> Result<Option<HttpTls>, String> {
        let layers = lines.iter().map(|(key, value)| Layer::new(Source::Default, *key, *value)).collect();
        let (config, _) = Config::from_layers(layers).map_err(|errors| errors[0].to_string())?;
        Ok(HttpTls::of(config.values()).unwrap())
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
        let HttpTls { tls, needs_certificate } =
            parse(&[&listeners[..], &[(KEY_STORE, "/h")]].concat()).unwrap().unwrap();
        assert_eq!((tls.key_store.to_string(), tls.trust_store), ("/h".to_owned(), None));
        assert!(!needs_certificate && tls.client_auth == ClientAuth::None);
        let error = parse(&[(KEY_STORE, "/h"), ("http.ssl.keystore.type", "PKCS11")]).unwrap_err();
        assert!(error.contains("http.ssl.keystore.type = \"PKCS11\""), "{error}");
    }
}
