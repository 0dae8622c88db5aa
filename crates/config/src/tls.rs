//! The `ssl.*` settings of one listener.

use std::path::PathBuf;
use std::time::Duration;

use norn_env::tls::{self, ClientAuth, HostCheck};

use super::error::{ConfigError, Warning};
use super::findings::{invalid, note, unsupported};
use super::listener::{Listener, SecurityProtocol, parse_list};
use super::values::Values;
use crate::security::keys::{KeyStore, PrincipalRules, SettingError, TrustStore};

pub(super) const KEY_STORE: &str = "ssl.keystore.location";
pub(super) const TRUST_STORE: &str = "ssl.truststore.location";
const CLIENT_AUTH: &str = "ssl.client.auth";
pub(super) const LISTS: &str = "ssl.crl.location";
const PROTOCOLS: &str = "ssl.enabled.protocols";
const CIPHER_SUITES: &str = "ssl.cipher.suites";
const RULES: &str = "ssl.principal.mapping.rules";
const IDENTIFICATION: &str = "ssl.endpoint.identification.algorithm";

/// The settings that select an implementation in Java, each with the values that mean a built-in one.
const BUILT_IN: [(&str, &[&str]); 7] = [
    ("ssl.protocol", &["TLS", "TLSv1.2", "TLSv1.3", "TLSv1.1", "TLSv1", "SSL"]),
    ("ssl.provider", &["SunJSSE"]),
    ("security.providers", &[]),
    ("ssl.engine.factory.class", &["org.apache.kafka.common.security.ssl.DefaultSslEngineFactory"]),
    ("ssl.keymanager.algorithm", &["SunX509", "NewSunX509", "PKIX"]),
    ("ssl.trustmanager.algorithm", &["PKIX", "SunPKIX", "SunX509", "X509", "X.509"]),
    (
        "ssl.secure.random.implementation",
        &["SHA1PRNG", "DRBG", "NativePRNG", "NativePRNGBlocking", "NativePRNGNonBlocking"],
    ),
];

/// A listener's TLS settings: the locations of its keys, and its requirements for peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    pub key_store: KeyStore,
    pub trust_store: Option<TrustStore>,
    pub revocation_lists: Option<PathBuf>,
    pub client_auth: ClientAuth,
    pub protocols: Vec<String>,
    pub cipher_suites: Vec<String>,
    /// Whether outgoing connections verify the host name in the peer's certificate.
    pub host_check: HostCheck,
    pub rules: PrincipalRules,
    pub allows_subject_changes: bool,
    pub allows_name_changes: bool,
    pub reload_interval: Duration,
}

impl TlsSettings {
    /// Reads the `ssl.*` settings in `values`. `None` without a key store.
    pub fn of(values: &Values) -> Result<Option<TlsSettings>, Box<ConfigError>> {
        let get = |name: &str| values.value(name).map(str::to_owned);
        let of_store = |error: SettingError| Box::new(invalid(values, error.name, error.allowed));
        let key_store = KeyStore::from_settings(get).map_err(of_store)?;
        let trust_store = TrustStore::from_settings(get).map_err(of_store)?;
        let rules = PrincipalRules::parse(values.value(RULES).unwrap_or_default());
        let rules = rules.map_err(|allowed| invalid(values, RULES, allowed))?;
        let protocols = supported(values, PROTOCOLS, &tls::PROTOCOLS.map(str::to_owned))?;
        let cipher_suites = supported(values, CIPHER_SUITES, &tls::cipher_suites())?;
        let client_auth = client_auth(values)?;
        let host_check = host_check(values)?;
        check_built_in(values)?;

        let interval_ms = values.number("internal.ssl.reload.interval.ms").unwrap_or_default();
        Ok(key_store.map(|key_store| TlsSettings {
            key_store,
            trust_store,
            revocation_lists: get(LISTS).filter(|path| !path.is_empty()).map(PathBuf::from),
            client_auth,
            protocols,
            cipher_suites,
            host_check,
            rules,
            allows_subject_changes: values.flag("ssl.allow.dn.changes"),
            allows_name_changes: values.flag("ssl.allow.san.changes"),
            reload_interval: Duration::from_millis(interval_ms.unsigned_abs()),
        }))
    }

    /// Returns the settings of a listener for clients. Returns `None` if it has no TLS.
    pub fn for_listener(values: &Values, listener: &str) -> Result<Option<TlsSettings>, Box<ConfigError>> {
        let Some(protocol) = values.protocol_of(listener).filter(|protocol| protocol.has_tls()) else {
            return Ok(None);
        };
        let values = values.of_listener(listener);
        let Some(mut settings) = TlsSettings::of(&values)? else {
            let allowed = format!("set, since listener {listener} uses {protocol}");
            return Err(Box::new(invalid(&values, KEY_STORE, allowed)));
        };
        if ignores_client_auth(&values, protocol) {
            settings.client_auth = ClientAuth::None;
        }
        // Kafka falls back to the system's CAs, which would accept the certificate of any public web site from a client.
        if settings.client_auth != ClientAuth::None && settings.trust_store.is_none() {
            let asking = values.stated_name(CLIENT_AUTH);
            let allowed = format!(
                "set to a file with the CAs of your clients, since {asking} asks them for certificates"
            );
            return Err(Box::new(invalid(&values, TRUST_STORE, allowed)));
        }
        Ok(Some(settings))
    }
}

/// Returns whether the listener ignores `ssl.client.auth`. By KIP-684, a SASL_SSL listener requires client certificates only if
/// the setting has that listener's prefix.
fn ignores_client_auth(values: &Values, protocol: SecurityProtocol) -> bool {
    protocol.has_sasl()
        && values.stated_name(CLIENT_AUTH) == CLIENT_AUTH
        && client_auth(values).is_ok_and(|auth| auth != ClientAuth::None)
}

fn client_auth(values: &Values) -> Result<ClientAuth, Box<ConfigError>> {
    match values.value(CLIENT_AUTH).unwrap_or_default().to_ascii_lowercase().as_str() {
        "none" => Ok(ClientAuth::None),
        "requested" => Ok(ClientAuth::Requested),
        "required" => Ok(ClientAuth::Required),
        _ => Err(Box::new(invalid(values, CLIENT_AUTH, "one of required, requested, none"))),
    }
}

fn host_check(values: &Values) -> Result<HostCheck, Box<ConfigError>> {
    match values.value(IDENTIFICATION).unwrap_or_default().to_ascii_lowercase().as_str() {
        "https" => Ok(HostCheck::Verify),
        "" => Ok(HostCheck::Skip),
        _ => Err(Box::new(invalid(values, IDENTIFICATION, "https, or empty"))),
    }
}

/// Returns the entries of a list that are `known`. Leaving the others out is safe, unless none remains.
fn supported(values: &Values, name: &str, known: &[String]) -> Result<Vec<String>, Box<ConfigError>> {
    let stated = values.list(name);
    let find = |entry: &String| known.iter().find(|known| known.eq_ignore_ascii_case(entry)).cloned();
    let supported: Vec<String> = stated.iter().filter_map(find).collect();
    if supported.is_empty() && !stated.is_empty() {
        return Err(Box::new(invalid(
            values,
            name,
            format!("a list with at least one of {}", known.join(", ")),
        )));
    }
    Ok(supported)
}

fn check_built_in(values: &Values) -> Result<(), Box<ConfigError>> {
    for (name, built_in) in BUILT_IN {
        let value = values.value(name).unwrap_or_default();
        if !value.is_empty() && !built_in.iter().any(|known| known.eq_ignore_ascii_case(value)) {
            let reason = "Norn has only its own implementation of TLS; remove the setting to use it";
            return Err(Box::new(unsupported(values, name, reason)));
        }
    }
    Ok(())
}

/// Validates the settings of all listeners for clients. `of_peers` is the listener for other nodes, if that is opened.
pub(super) fn check(
    values: &Values,
    listeners: &[Listener],
    of_peers: Option<&Listener>,
    warnings: &mut Vec<Warning>,
    errors: &mut Vec<ConfigError>,
) {
    let mut found: Vec<_> = TlsSettings::of(values).err().into_iter().collect();
    let mut notes = vec![];
    for Listener { name, .. } in listeners {
        match TlsSettings::for_listener(values, name) {
            Ok(Some(settings)) => notes.extend(notes_of(values, name, &settings)),
            Ok(None) => {}
            Err(error) => found.push(error),
        }
    }
    let is_set = |name: &&str| values.value(name).is_some_and(|value| !value.is_empty());
    if let Some(key) = [KEY_STORE, "ssl.keystore.key"].into_iter().find(is_set) {
        let protocols = protocols_in_use(values, of_peers);
        let unused = "no listener has the protocol SSL or SASL_SSL, so nothing is encrypted";
        if protocols.iter().all(|protocol| *protocol == SecurityProtocol::Plaintext) {
            found.push(Box::new(unsupported(
                values,
                key,
                format!("{unused}; add such a listener, or remove the setting"),
            )));
        } else if !protocols.iter().any(|protocol| protocol.has_tls()) {
            notes.push(note(values, key, unused));
        }
    }
    notes.extend(unused_lists(values, of_peers));
    found.extend(without_tls(values, listeners, of_peers).into_iter().map(Box::new));

    // Listeners share most settings, so remove duplicate errors and warnings.
    for error in found {
        if !errors.contains(&*error) {
            errors.push(*error);
        }
    }
    for note in notes {
        if !warnings.contains(&note) {
            warnings.push(note);
        }
    }
}

/// Returns a note if there are revocation lists, but nobody presents a certificate to this node.
fn unused_lists(values: &Values, of_peers: Option<&Listener>) -> Option<Warning> {
    let of_peers = of_peers.and_then(|listener| values.protocol_of(&listener.name));
    let is_used = of_peers.is_some_and(SecurityProtocol::has_tls)
        || values.changes_any(&[CLIENT_AUTH, "http.ssl.client.auth", "sasl.oauthbearer.jwks.endpoint.url"]);
    let is_set = values.value(LISTS).is_some_and(|path| !path.is_empty());
    if !is_set || is_used {
        return None;
    }
    Some(note(values, LISTS, format!("it has no effect on clients, since {CLIENT_AUTH} is none")))
}

/// Returns the errors for settings that demand certificates or encryption where there is no TLS.
fn without_tls(values: &Values, listeners: &[Listener], of_peers: Option<&Listener>) -> Vec<ConfigError> {
    let is_required = |values: &Values| client_auth(values).is_ok_and(|auth| auth == ClientAuth::Required);
    let mut errors = vec![];
    if is_required(values) && !protocols_in_use(values, of_peers).iter().any(|protocol| protocol.has_tls()) {
        let reason = "no listener has the protocol SSL or SASL_SSL, so no client needs a certificate; add such a listener, or remove \
                      the setting";
        errors.push(unsupported(values, CLIENT_AUTH, reason));
    }
    for Listener { name, .. } in listeners.iter().chain(of_peers) {
        if values.protocol_of(name).is_some_and(SecurityProtocol::has_tls) {
            continue;
        }
        let own = values.of_listener(name);
        let has_key = |key: &&str| own.value(key).is_some_and(|value| !value.is_empty());
        let asking = [KEY_STORE, "ssl.keystore.key"]
            .into_iter()
            .filter(has_key)
            .chain(is_required(&own).then_some(CLIENT_AUTH));
        let reason = format!(
            "listener {name} has no TLS; give it SSL or SASL_SSL in listener.security.protocol.map, or remove the setting"
        );
        errors.extend(
            asking.filter(|key| own.stated_name(key) != *key).map(|key| unsupported(&own, key, &reason)),
        );
    }
    errors
}

/// Returns the protocols of the configured listeners and of the peer listener, which may be implicit.
fn protocols_in_use(values: &Values, of_peers: Option<&Listener>) -> Vec<SecurityProtocol> {
    let stated = values.value("listeners").and_then(parse_list).unwrap_or_default();
    let names = stated.iter().map(|listener| &listener.name).chain(of_peers.map(|listener| &listener.name));
    names.filter_map(|name| values.protocol_of(name)).collect()
}

/// Returns warnings for the cases in which a listener behaves differently than its settings suggest.
fn notes_of(values: &Values, listener: &str, settings: &TlsSettings) -> Vec<Warning> {
    let values = values.of_listener(listener);
    let mut notes = vec![];
    for (name, used) in [(PROTOCOLS, &settings.protocols), (CIPHER_SUITES, &settings.cipher_suites)] {
        if used.len() < values.list(name).len() {
            notes.push(note(&values, name, format!("only {} can be used", used.join(", "))));
        }
    }
    if values.protocol_of(listener).is_some_and(|protocol| ignores_client_auth(&values, protocol)) {
        let prefix = format!("listener.name.{}", listener.to_ascii_lowercase());
        let text = format!(
            "as in Kafka, listener {listener} ignores it, since it uses SASL; {prefix}.{CLIENT_AUTH} would apply"
        );
        notes.push(note(&values, CLIENT_AUTH, text));
    }
    notes
}
