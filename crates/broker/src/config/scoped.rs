//! The names of settings for one listener, `listener.name.LISTENER.SETTING`, or for one of its SASL mechanisms,
//! `listener.name.LISTENER.MECHANISM.SETTING`.

use norn_core::metadata::ConfigDef;

use super::table::setting;

/// The settings that may be limited to a listener, beside those of TLS and SASL.
const OTHERS: [&str; 3] =
    ["connection.failed.authentication.delay.ms", "connections.max.reauth.ms", "principal.builder.class"];

/// Kafka's mechanisms. One that Norn lacks may still have settings in a file.
const MECHANISMS: [&str; 5] = ["gssapi", "oauthbearer", "plain", "scram-sha-256", "scram-sha-512"];

/// A listener, or one of its mechanisms. Case and the kind of separator do not count, since names of environment variables lose both.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scope(String);

impl Scope {
    pub fn of_listener(listener: &str) -> Scope {
        Scope(listener.to_ascii_lowercase().replace(['_', '-'], "."))
    }

    pub fn of_mechanism(listener: &str, mechanism: &str) -> Scope {
        Scope::of_listener(&format!("{listener}.{mechanism}"))
    }

    /// Whether this is the listener, or one of its mechanisms.
    pub fn belongs_to(&self, listener: &str) -> bool {
        *self == Scope::of_listener(listener)
            || MECHANISMS.iter().any(|mechanism| *self == Scope::of_mechanism(listener, mechanism))
    }
}

/// What may be the setting in `listener.name.LISTENER.SETTING`, longest first. A listener's name from the environment may have dots.
pub(super) fn endings(name: &str) -> impl Iterator<Item = &str> {
    let rest = name.strip_prefix("listener.name.").unwrap_or_default();
    rest.match_indices('.').map(move |(at, _)| &rest[at + 1..])
}

/// The scope and the setting in `name`. `None` unless it names a supported setting that may have a scope.
pub(super) fn parse(name: &str) -> Option<(Scope, &'static ConfigDef)> {
    let rest = name.strip_prefix("listener.name.")?;
    rest.match_indices('.').find_map(|(at, _)| {
        let inner = &rest[at + 1..];
        let may_have_scope =
            inner.starts_with("ssl.") || inner.starts_with("sasl.") || OTHERS.contains(&inner);
        Some((Scope::of_listener(&rest[..at]), setting(inner).filter(|_| may_have_scope)?))
    })
}
