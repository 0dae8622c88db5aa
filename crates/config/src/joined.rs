//! Detects values that contain another setting, which happens when a line ends with a stray backslash.
//!
//! The embedded setting has no effect, even if it is a security setting. It may also contain a secret, which would be printed
//! with the value. Such a value is therefore rejected before anything else reads it.

use norn_core::metadata::{ConfigType, mentions_secret};

use super::secret::kind;
use super::table::settings;
use super::unsupported;

/// The name prefixes of the encryption, authentication and authorization settings.
const SECURITY: [&str; 11] = [
    "allow.everyone.",
    "authorizer.",
    "connections.max.reauth.",
    "delegation.token.secret.",
    "http.ssl.",
    "listener.security.",
    "peer.",
    "sasl.",
    "security.",
    "ssl.",
    "super.users",
];

/// The name prefixes of other settings without which a node would be less secure.
const PROTECTING: [&str; 7] = [
    "alter.config.policy.",
    "controller.listener.",
    "create.topic.policy.",
    "inter.broker.listener.",
    "listeners",
    "max.connection",
    "principal.builder.",
];

/// Settings for security that only clients have.
const OF_CLIENTS: [&str; 7] = [
    "sasl.mechanism",
    "sasl.oauthbearer.client.secret",
    "sasl.password",
    "security.protocol",
    "ssl.ca.location",
    "ssl.ca.pem",
    "ssl.key.pem",
];

/// The name suffixes of client and provider settings whose values appear in messages.
const SHOWN: [&str; 8] =
    [".class", ".id", ".list", ".location", ".paths", ".pattern", ".servers", ".username"];

/// Returns whether a setting is about security, also if its case or its separators are wrong.
pub(super) fn is_for_security(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace(['_', '-'], ".");
    SECURITY.iter().any(|start| name.starts_with(start))
}

/// Rejects a value that contains another setting. The error is the end of a sentence that starts with "must be".
pub fn check_not_joined(name: &str, value: &str) -> Result<(), String> {
    // The options of a login module have the names of settings.
    let is_jaas = name.ends_with("jaas.config");
    let own = if is_jaas { after_first_module(value) } else { value };
    let is_shown = match kind(name) {
        Some(kind) => kind != ConfigType::Password && !name.ends_with(".url"),
        None => SHOWN.iter().any(|ending| name.ends_with(ending)),
    };
    let what = match setting_in(own) {
        Some(other) => format!("the setting {other}"),
        None if is_shown && mentions_secret(value) => "a password or a login module".to_owned(),
        None => return Ok(()),
    };
    Err(format!(
        "a value of its own, but it contains {what}: remove the backslash at the end of its line, or separate the two"
    ))
}

/// Returns the text after the first unquoted semicolon, or an empty string if the whole value is a list of login modules.
fn after_first_module(value: &str) -> &str {
    if super::jaas::parse_modules(value).is_ok() {
        return "";
    }
    let mut is_quoted = false;
    let mut is_escaped = false;
    let ends_module = |c: char| {
        if c == '"' && !is_escaped {
            is_quoted = !is_quoted;
        }
        is_escaped = c == '\\' && !is_escaped;
        c == ';' && !is_quoted
    };
    value.split_once(ends_module).map_or("", |(_, rest)| rest)
}

/// Returns the first security setting whose name appears in `text`, followed by a separator.
fn setting_in(text: &str) -> Option<&'static str> {
    if !text.contains(['=', ':', ' ', '\t']) {
        return None;
    }
    let names = settings().map(|setting| setting.name).chain(unsupported::names()).chain(OF_CLIENTS);
    let position = |name: &'static str| {
        let is_key = |rest: &str| {
            rest.trim_start().starts_with('=') || (name.contains('.') && rest.starts_with([':', ' ', '\t']))
        };
        let found = text.match_indices(name).find(|(at, _)| is_key(&text[at + name.len()..]));
        found.map(|(at, _)| (at, name))
    };
    let is_wanted = |name: &&str| SECURITY.iter().chain(&PROTECTING).any(|start| name.starts_with(start));
    names.filter(is_wanted).filter_map(position).min().map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_with_another_setting_or_a_secret_is_refused_without_quoting_it() {
        for (name, value, what) in [
            ("super.users", "User:a;sasl.jaas.config=a.B required user_a=\"hunter\";", "sasl.jaas.config"),
            ("broker.rack", "assl.key.password : hunter", "ssl.key.password"),
            ("broker.rack", "a\nlisteners = SSL://hunter:1", "listeners"),
            ("broker.rack", "asasl.jas.config=a.PlainLoginModule required user_a=hunter;", "a login module"),
            ("ssl.key.password", "hunterlistener.name.a.ssl.client.auth required", "ssl.client.auth"),
            (
                "sasl.jaas.config",
                "a.B required p=\"hunter;\";authorizer.class.name=a.B",
                "authorizer.class.name",
            ),
            ("num.partitions", "1user_admin = \"hunter\";", "a password"),
            ("broker.rack", "hunterprincipal.builder.class=a.B", "principal.builder.class"),
            ("client.id", "huntersecurity.protocol=SSL", "security.protocol"),
        ] {
            let allowed = check_not_joined(name, value).unwrap_err();
            assert!(allowed.contains(what) && !allowed.contains("hunter"), "{allowed}");
        }
    }

    #[test]
    fn values_that_only_resemble_settings_are_accepted() {
        for (name, value) in [
            (
                "sasl.jaas.config",
                "a.B required ssl.truststore.location=\"/t\"; a.C required ssl.protocol=TLS;",
            ),
            ("ssl.keystore.location", "/run/ssl.keystore.location/my listeners"),
            ("ssl.key.password", "password=a"),
            ("super.users", "User:CN=user_a,OU=b;User:user_c"),
            ("super.users", "User:CN=secret,OU=password"),
            ("sasl.oauthbearer.jwks.endpoint.url", "https://a/keys?secret=b"),
        ] {
            assert_eq!(check_not_joined(name, value), Ok(()), "{value}");
        }
    }
}
