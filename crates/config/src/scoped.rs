//! The names of settings for one listener, `listener.name.LISTENER.SETTING`, or for one of its SASL mechanisms,
//! `listener.name.LISTENER.MECHANISM.SETTING`.

use norn_core::metadata::ConfigDef;

use super::table::setting;

/// The settings that may be limited to a listener, beside those of TLS and SASL.
const OTHERS: [&str; 5] = [
    "connection.failed.authentication.delay.ms",
    "connections.max.reauth.ms",
    "max.connection.creation.rate",
    "max.connections",
    "principal.builder.class",
];

/// The name prefixes of the settings that may also be scoped to a mechanism.
const OF_MECHANISMS: [&str; 4] = [
    "connections.max.reauth.ms",
    "sasl.jaas.config",
    "sasl.oauthbearer.",
    "sasl.server.callback.handler.class",
];

/// Kafka's mechanisms. One that Norn lacks may still have settings in a file.
const MECHANISMS: [&str; 5] = ["gssapi", "oauthbearer", "plain", "scram-sha-256", "scram-sha-512"];

/// A listener, or one of its mechanisms.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scope {
    /// Upper case.
    pub listener: String,
    /// Lower case.
    mechanism: Option<String>,
}

impl Scope {
    pub fn for_listener(listener: &str) -> Scope {
        Scope { listener: listener.to_ascii_uppercase(), mechanism: None }
    }

    pub fn for_mechanism(listener: &str, mechanism: &str) -> Scope {
        Scope { mechanism: Some(mechanism.to_ascii_lowercase()), ..Scope::for_listener(listener) }
    }

    /// Resolves `prefix` to a unique scope among `listeners`, for the setting `name`. The error explains why there is no unique
    /// scope.
    ///
    /// An environment variable's name does not distinguish separators, so it may match both the listener `A_PLAIN` and the
    /// mechanism PLAIN of listener `A`. For other sources, the exact spelling decides.
    pub fn named(prefix: &str, name: &str, listeners: &[String], is_variable: bool) -> Result<Scope, String> {
        let with_dots = |text: &str| text.to_ascii_lowercase().replace(['_', '-'], ".");
        let of_one = |listener: &String| {
            let mut scopes = MECHANISMS.map(|mechanism| Scope::for_mechanism(listener, mechanism)).to_vec();
            scopes.push(Scope::for_listener(listener));
            scopes
        };
        let mut found: Vec<_> = listeners.iter().flat_map(of_one).collect();
        found.retain(|scope| with_dots(&scope.prefix()) == with_dots(prefix));

        let Some(first) = found.first().cloned() else {
            return Err("no listener in listeners or listener.security.protocol.map has this name, or no SASL mechanism".to_owned());
        };
        found.retain(|scope| {
            scope.mechanism.is_none() || OF_MECHANISMS.iter().any(|start| name.starts_with(start))
        });

        let is_exact = |scope: &Scope| scope.prefix().eq_ignore_ascii_case(prefix);
        if !is_variable && found.iter().any(is_exact) {
            found.retain(is_exact);
        }
        match &found[..] {
            [] => Err(format!(
                "the setting applies to a whole listener, not to a mechanism: use listener.name.{}.{name}",
                first.listener.to_ascii_lowercase()
            )),
            [only] => Ok(only.clone()),
            [one, other, ..] => Err(format!(
                "the setting's name fits both listener {} and listener {}: rename one listener, or set \
                 listener.name.{}.{name} or listener.name.{}.{name} in a file",
                one.listener,
                other.listener,
                one.prefix(),
                other.prefix()
            )),
        }
    }

    /// Returns the scope as Kafka spells it after `listener.name.`.
    fn prefix(&self) -> String {
        let listener = self.listener.to_ascii_lowercase();
        self.mechanism
            .as_ref()
            .map_or_else(|| listener.clone(), |mechanism| format!("{listener}.{mechanism}"))
    }
}

/// Returns the suffixes of `listener.name.LISTENER.SETTING` that could be the setting, longest first. A listener name from an
/// environment variable may contain dots.
pub(super) fn endings(name: &str) -> impl Iterator<Item = &str> {
    let rest = name.strip_prefix("listener.name.").unwrap_or_default();
    rest.match_indices('.').map(move |(at, _)| &rest[at + 1..])
}

/// Splits `name` into its scope text and its setting. Returns `None` unless the setting is supported and may be scoped.
pub(super) fn parse(name: &str) -> Option<(&str, &'static ConfigDef)> {
    let rest = name.strip_prefix("listener.name.")?;
    rest.match_indices('.').find_map(|(at, _)| {
        let inner = &rest[at + 1..];
        let may_have_scope =
            inner.starts_with("ssl.") || inner.starts_with("sasl.") || OTHERS.contains(&inner);
        if !may_have_scope {
            return None;
        }
        Some((&rest[..at], setting(inner)?))
    })
}
