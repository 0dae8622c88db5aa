//! The settings of SASL: for each listener its mechanisms and the users of PLAIN, and the cluster's first user.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use norn_core::controller::check_user_name;
use norn_core::metadata::ScramMechanism;
use norn_env::crypto::Hash;

use super::error::{ConfigError, Warning};
use super::findings::{invalid, note, unsupported};
use super::jaas::{self, LoginModule};
use super::listener::Listener;
use super::oauth::{self, OauthListener};
use super::secret::Secret;
use super::values::{Stated, Values};

pub(super) const MECHANISMS: &str = "sasl.enabled.mechanisms";
pub(super) const JAAS_CONFIG: &str = "sasl.jaas.config";
const HANDLER: &str = "sasl.server.callback.handler.class";
pub(super) const FIRST_USER: &str = "sasl.bootstrap.user";
pub(super) const FIRST_PASSWORD: &str = "sasl.bootstrap.password";
pub(super) const MORE_USERS: &str = "internal.bootstrap.users.jaas.config";
/// The setting that names the JAAS file.
pub const JAAS_FILE: &str = "sasl.jaas.file";

/// The package of Kafka's built-in classes, which the names below continue.
pub(super) const PACKAGE: &str = "org.apache.kafka.common.security.";
pub(super) const PLAIN_MODULE: &str = "plain.PlainLoginModule";
const OTHER_MODULES: [&str; 2] = ["scram.ScramLoginModule", "oauthbearer.OAuthBearerLoginModule"];
/// The Kafka callback handlers whose behaviour Norn implements.
const HANDLERS: [&str; 4] = [
    "plain.internals.PlainServerCallbackHandler",
    "scram.internals.ScramServerCallbackHandler",
    "oauthbearer.OAuthBearerValidatorCallbackHandler",
    "oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
];

/// A mechanism of SASL that Norn implements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    Plain,
    Scram(ScramMechanism),
    OAuthBearer,
}

impl Mechanism {
    pub const ALL: [Mechanism; 4] = [
        Mechanism::Plain,
        Mechanism::Scram(ScramMechanism::Sha256),
        Mechanism::Scram(ScramMechanism::Sha512),
        Mechanism::OAuthBearer,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::Scram(mechanism) => mechanism.name(),
            Mechanism::OAuthBearer => "OAUTHBEARER",
        }
    }
}

/// Passwords by user.
pub type PlainUsers = BTreeMap<String, Secret>;

/// The rules for the SASL exchange on one listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SaslRules {
    /// `sasl.enabled.mechanisms`, each with its `connections.max.reauth.ms`.
    pub mechanisms: Vec<(Mechanism, Option<Duration>)>,
    /// `sasl.server.max.receive.size`.
    pub request_bytes_max: usize,
}

impl SaslRules {
    /// Returns the mechanism of this name, if it is enabled.
    pub fn enabled(&self, name: &str) -> Option<(Mechanism, Option<Duration>)> {
        self.mechanisms.iter().copied().find(|(mechanism, _)| mechanism.name() == name)
    }
}

/// The settings of one listener with SASL.
#[derive(Clone, Debug)]
pub struct SaslListener {
    pub rules: SaslRules,
    /// `connection.failed.authentication.delay.ms`.
    pub failure_delay: Duration,
    /// The users in `sasl.jaas.config`; `None` if those of the JAAS file apply.
    pub plain_users: Option<PlainUsers>,
    /// `None` without OAUTHBEARER.
    pub oauth: Option<OauthListener>,
}

/// The settings of SASL that all listeners share.
#[derive(Clone, Debug)]
pub struct SaslNode {
    pub jaas_file: Option<PathBuf>,
    /// Name and password.
    pub first_user: Option<(String, Secret)>,
    /// The timeout of the TLS handshake and the login together.
    pub login_timeout: Duration,
    /// The limit on pending logins of each listener.
    pub pending_logins_max: usize,
}

/// The hash function of a SCRAM mechanism.
pub fn scram_hash(mechanism: ScramMechanism) -> Hash {
    match mechanism {
        ScramMechanism::Sha256 => Hash::Sha256,
        ScramMechanism::Sha512 => Hash::Sha512,
    }
}

pub fn node(values: &Values) -> SaslNode {
    let first_user = text(values, FIRST_USER).zip(text(values, FIRST_PASSWORD));
    SaslNode {
        jaas_file: text(values, JAAS_FILE).map(PathBuf::from),
        first_user: first_user.map(|(user, password)| (user.to_owned(), Secret::new(password))),
        login_timeout: Duration::from_millis(unsigned(values, "internal.login.timeout.ms")),
        pending_logins_max: unsigned(values, "internal.login.connections.max") as usize,
    }
}

/// Returns the users that are created together with the first one.
pub fn more_first_users(values: &Values) -> PlainUsers {
    let modules = text(values, MORE_USERS).and_then(|text| jaas::parse_modules(text).ok());
    let mut users = modules.and_then(|modules| users_of(&modules).ok()).unwrap_or_default();
    users.remove(text(values, FIRST_USER).unwrap_or_default());
    users
}

/// Returns the settings of a listener; `None` if it has no SASL.
pub fn listener(values: &Values, name: &str) -> Result<Option<SaslListener>, Box<ConfigError>> {
    if !values.protocol_of(name).is_some_and(|protocol| protocol.has_sasl()) {
        return Ok(None);
    }

    let own = values.of_listener(name);
    let mut mechanisms = vec![];
    let mut plain_users = None;
    let mut tokens = None;
    for mechanism in enabled(&own, name)? {
        let of_mechanism = values.of_mechanism(name, mechanism.name());
        check_handler(&of_mechanism, mechanism)?;
        let users = inline_users(&of_mechanism)?;
        match mechanism {
            Mechanism::Plain => plain_users = users,
            Mechanism::Scram(_) => {}
            Mechanism::OAuthBearer => tokens = Some(oauth::settings(values, name)?),
        }
        let lifetime_ms = unsigned(&of_mechanism, "connections.max.reauth.ms");
        mechanisms.push((mechanism, (lifetime_ms > 0).then(|| Duration::from_millis(lifetime_ms))));
    }
    Ok(Some(SaslListener {
        rules: SaslRules {
            mechanisms,
            request_bytes_max: unsigned(&own, "sasl.server.max.receive.size") as usize,
        },
        failure_delay: Duration::from_millis(unsigned(&own, "connection.failed.authentication.delay.ms")),
        plain_users,
        oauth: tokens,
    }))
}

/// Checks the settings of each listener, and those of the first user.
pub(super) fn check(
    values: &Values,
    listeners: &[Listener],
    warnings: &mut Vec<Warning>,
    errors: &mut Vec<ConfigError>,
) {
    for Listener { name, .. } in listeners {
        errors.extend(listener(values, name).err().map(|error| *error));
    }

    let has_sasl =
        |listener: &Listener| values.protocol_of(&listener.name).is_some_and(|protocol| protocol.has_sasl());
    if !listeners.is_empty() && !listeners.iter().any(has_sasl) {
        let is_meant = |name: &&str| text(values, name).is_some_and(|value| value != "GSSAPI");
        let meant = [MECHANISMS, JAAS_CONFIG].into_iter().filter(is_meant);
        let text = "no client has to log in, since no listener has the protocol SASL_SSL or SASL_PLAINTEXT";
        warnings.extend(meant.map(|name| note(values, name, text)));
    }
    if text(values, JAAS_FILE).is_some() && text(values, JAAS_CONFIG).is_some() {
        let text = "the JAAS file applies instead; set it as listener.name.NAME.MECHANISM.sasl.jaas.config";
        warnings.push(note(values, JAAS_CONFIG, text));
    }
    for (scope, name, Stated { value, source }) in
        values.scoped().filter(|(_, name, _)| name.contains(".sasl."))
    {
        let at = source.clone();
        let value = value.clone();
        if [FIRST_USER, FIRST_PASSWORD, JAAS_FILE].iter().any(|of_node| name.ends_with(of_node)) {
            let reason = "it applies to the whole node: remove the listener's prefix".to_owned();
            errors.push(ConfigError::Unsupported { at, name: name.to_owned(), value, reason });
        } else if listeners.iter().any(|listener| scope.listener == listener.name && !has_sasl(listener)) {
            let reason = "the protocol of this listener has no SASL".to_owned();
            warnings.push(Warning::Ignored { at, name: name.to_owned(), value, reason });
        }
    }
    match (text(values, FIRST_USER), text(values, FIRST_PASSWORD)) {
        (Some(_), None) => {
            errors.push(invalid(values, FIRST_USER, "set together with sasl.bootstrap.password"))
        }
        (None, Some(_)) => {
            errors.push(invalid(values, FIRST_PASSWORD, "set together with sasl.bootstrap.user"))
        }
        (Some(user), _) if check_user_name(user).is_err() => {
            errors.push(invalid(values, FIRST_USER, "a name of at most 1024 bytes"));
        }
        _ => {}
    }
}

/// Returns the setting's value, unless it is empty.
fn text<'a>(values: &'a Values, name: &str) -> Option<&'a str> {
    values.value(name).filter(|value| !value.is_empty())
}

/// Returns the setting's value as a number, or 0 if it is negative.
fn unsigned(values: &Values, name: &str) -> u64 {
    values.number(name).and_then(|number| u64::try_from(number).ok()).unwrap_or(0)
}

fn enabled(values: &Values, listener: &str) -> Result<Vec<Mechanism>, Box<ConfigError>> {
    let error = || {
        let allowed = format!(
            "a list of PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER, since listener {listener} uses SASL; Norn has no Kerberos"
        );
        Box::new(invalid(values, MECHANISMS, allowed))
    };
    let mut enabled = vec![];
    for name in values.list(MECHANISMS) {
        let mechanism = Mechanism::ALL.into_iter().find(|known| known.name().eq_ignore_ascii_case(&name));
        let mechanism = mechanism.ok_or_else(error)?;
        if !enabled.contains(&mechanism) {
            enabled.push(mechanism);
        }
    }
    if enabled.is_empty() {
        return Err(error());
    }
    Ok(enabled)
}

fn check_handler(values: &Values, mechanism: Mechanism) -> Result<(), Box<ConfigError>> {
    let is_built_in = |class: &str| class.strip_prefix(PACKAGE).is_some_and(|name| HANDLERS.contains(&name));
    if text(values, HANDLER).is_none_or(is_built_in) {
        return Ok(());
    }
    let reason = format!(
        "Norn runs no Java classes; remove the setting to use the built-in check of {}",
        mechanism.name()
    );
    Err(Box::new(unsupported(values, HANDLER, reason)))
}

/// Returns the users in a mechanism's `sasl.jaas.config`. As in Kafka, a value without the listener's prefix does not replace the
/// JAAS file.
fn inline_users(values: &Values) -> Result<Option<PlainUsers>, Box<ConfigError>> {
    let file_applies = text(values, JAAS_FILE).is_some() && values.stated_name(JAAS_CONFIG) == JAAS_CONFIG;
    if file_applies {
        return Ok(None);
    }
    let Some(config) = text(values, JAAS_CONFIG) else { return Ok(None) };
    let modules = jaas::parse_modules(config).map_err(|error| {
        let allowed = format!(
            "a login module such as {PACKAGE}{PLAIN_MODULE} required user_NAME=\"PASSWORD\"; but {error}"
        );
        Box::new(invalid(values, JAAS_CONFIG, allowed))
    })?;
    users_of(&modules).map(Some).map_err(|reason| Box::new(unsupported(values, JAAS_CONFIG, reason)))
}

/// Returns the users of PLAIN that a JAAS file has for a listener; `None` if it has no section for it. The error is a sentence.
pub fn users_in_file(content: &[u8], listener: &str) -> Result<Option<PlainUsers>, String> {
    let content = norn_env::text::decode(content).map_err(|error| error.to_string())?;
    let sections = jaas::parse_file(&content).map_err(|error| error.to_string())?;
    let own = format!("{}.KafkaServer", listener.to_ascii_lowercase());
    // Reject a section name in the wrong case. Otherwise the listener would accept the users of the general section instead of
    // its own.
    if let Some(other) = sections.keys().find(|name| **name != own && name.eq_ignore_ascii_case(&own)) {
        return Err(format!("the section {other} must be named {own}"));
    }

    let Some(modules) = sections.get(&own).or_else(|| sections.get("KafkaServer")) else { return Ok(None) };
    let users = users_of(modules)?;
    // Java would expand `${...}` to a system property. Norn would use the placeholder itself as the password, so reject it.
    match users.iter().find(|(_, password)| password.expose().contains("${")) {
        Some((user, _)) => Err(format!(
            "the password of {user:?} names a system property of Java; use sasl.jaas.config with config.providers instead"
        )),
        None => Ok(Some(users)),
    }
}

/// Returns the users from the `user_NAME` options of the PLAIN login modules. If several modules define a user, the first one
/// wins.
fn users_of(modules: &[LoginModule]) -> Result<PlainUsers, String> {
    let mut users = PlainUsers::new();
    for LoginModule { class, options } in modules.iter().rev() {
        match class.strip_prefix(PACKAGE) {
            Some(PLAIN_MODULE) => {
                let user = |(name, password): (&String, &Secret)| {
                    Some((name.strip_prefix("user_")?.to_owned(), password.clone()))
                };
                users.extend(options.iter().filter_map(user));
            }
            Some(other) if OTHER_MODULES.contains(&other) => {}
            // This module only logs in Kafka's brokers themselves, unless GSSAPI is enabled.
            _ if class == "com.sun.security.auth.module.Krb5LoginModule" => {}
            _ => {
                return Err(format!(
                    "Norn runs no Java classes, and {class:?} is none of Kafka's login modules"
                ));
            }
        }
    }
    Ok(users)
}

#[cfg(test)]
mod tests {
    use super::super::{Config, Layer, Source};
    use super::*;

    const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

    /// The settings of the listener IN, or the errors.
    fn load(lines: &[&str]) -> Result<SaslListener, String> {
        let base = ["listeners=IN://127.0.0.1:1", "listener.security.protocol.map=IN:SASL_PLAINTEXT"];
        let layer = |line: &&str| {
            let (key, value) = line.split_once('=').unwrap();
            Layer::new(Source::Flag { arg: String::new() }, key, value)
        };
        let loaded = Config::from_layers(base.iter().chain(lines).map(layer).collect());
        let (config, _) = loaded.map_err(|errors| errors[0].to_string())?;
        Ok(listener(config.values(), "IN").unwrap().unwrap())
    }

    fn names(users: Option<PlainUsers>) -> Option<Vec<String>> {
        users.map(|users| users.into_keys().collect())
    }

    #[test]
    fn the_longest_prefix_decides() {
        let settings = load(&[
            "sasl.enabled.mechanisms=GSSAPI",
            "listener.name.in.sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512",
            "connections.max.reauth.ms=5000",
            "listener.name.in.scram-sha-512.connections.max.reauth.ms=0",
            &format!("sasl.jaas.config={PLAIN} user_other=\"1\";"),
            &format!("listener.name.in.plain.sasl.jaas.config={PLAIN} username=\"b\" user_a=\"1\";"),
        ]);
        let SaslListener { rules, plain_users, .. } = settings.unwrap();
        let scram = Mechanism::Scram(ScramMechanism::Sha512);
        assert_eq!(rules.mechanisms, [(Mechanism::Plain, Some(Duration::from_secs(5))), (scram, None)]);
        assert_eq!(names(plain_users), Some(vec!["a".to_owned()]));
    }

    #[test]
    fn what_cannot_be_honoured_fails_the_start_without_showing_a_password() {
        let plain = "sasl.enabled.mechanisms=PLAIN";
        for (line, expected) in [
            ("sasl.enabled.mechanisms=PLAIN,GSSAPI", "no Kerberos"),
            ("sasl.enabled.mechanisms=", "listener IN uses SASL"),
            ("listener.name.in.plain.sasl.server.callback.handler.class=x.Ldap", "no Java classes"),
            ("listener.name.in.plain.sasl.jaas.config=x.Ldap required a=\"s3cret\";", "\"x.Ldap\" is none"),
            ("listener.name.in.plain.sasl.jaas.config=x.Ldap required a=\"s3cret\"", "lacks a ;"),
            ("sasl.bootstrap.password=s3cret", "sasl.bootstrap.user"),
            ("listener.name.in.sasl.bootstrap.password=s3cret", "whole node"),
            ("sasl.bootstrap.user=a", "sasl.bootstrap.password"),
        ] {
            let error = load(&[plain, line]).unwrap_err();
            assert!(error.contains(expected) && !error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn a_listeners_own_section_of_the_file_comes_first() {
        let file = format!("KafkaServer {{ {PLAIN} user_a=1; }}; in.KafkaServer {{ {PLAIN} user_b=2; }};");
        let users = |listener| names(users_in_file(file.as_bytes(), listener).unwrap()).unwrap();
        assert_eq!([users("OUT"), users("IN")], [["a"], ["b"]]);
        assert!(users_in_file(b"IN.KafkaServer { };", "IN").unwrap_err().contains("in.KafkaServer"));
        assert_eq!(users_in_file(b"KafkaClient { x.Y required; };", "IN"), Ok(None));
        let property = format!("KafkaServer {{ {PLAIN} user_a=\"${{password}}\"; }};");
        assert!(users_in_file(property.as_bytes(), "IN").unwrap_err().contains("system property"));
    }
}
