//! Keeps secrets out of messages: a type that never prints, and the rule for the values in errors and warnings.

use std::collections::BTreeMap;
use std::fmt;

use norn_core::metadata::{ConfigType, mentions_secret};

use super::error::{ConfigError, Warning};
use super::scoped;
use super::source::{Layer, Source};
use super::table::{setting, settings};
use super::unsupported::names::UNSUPPORTED;

pub(super) const HIDDEN: &str = "(hidden)";

/// The name suffixes of the object store options that usually contain secrets.
const STORE_SECRETS: [&str; 6] =
    ["secret.access.key", "secret_access_key", "account.key", "account_key", "secret", "token"];

/// A password or a key. It has no `Display`, and its `Debug` hides it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

/// Returns the type of a setting of Norn or Kafka, also after `listener.name.LISTENER.` and a mechanism.
pub(super) fn kind(name: &str) -> Option<ConfigType> {
    if name.starts_with(super::tier::OPTION_PREFIX) {
        return Some(ConfigType::Password);
    }
    let plain = |name: &str| {
        let mut unsupported = UNSUPPORTED.iter().flat_map(|group| group.names);
        let supported = setting(name).map(|setting| setting.kind);
        supported.or_else(|| unsupported.find(|(known, ..)| *known == name).map(|(_, kind, _)| *kind))
    };
    plain(name).or_else(|| scoped::endings(name).find_map(plain))
}

/// Returns whether `name` is a setting whose value is a password or a key.
pub fn is_secret(name: &str) -> bool {
    kind(name) == Some(ConfigType::Password)
}

/// Returns whether a value may appear in a message or a description. An unknown setting's value may not: it may be a secret with
/// a misspelt name.
pub(super) fn may_show(name: &str, value: &str) -> bool {
    // A private key may have been given instead of its path, and a URL may contain credentials.
    let has_secret = mentions_secret(value)
        || value.to_ascii_lowercase().contains("private key")
        || (name.ends_with(".url") && value.contains(['@', '?']));
    !has_secret && kind(name).is_some_and(|kind| kind != ConfigType::Password)
}

/// Returns the part of an unknown name that may appear in a message. If the separator is wrong or missing, the name also contains
/// the value.
pub fn shown_name(name: &str) -> String {
    let secrets = settings().filter(|setting| setting.is_sensitive()).map(|setting| setting.name);
    let store_secrets: &[&str] = if is_secret(name) { &STORE_SECRETS } else { &[] };
    let secrets = secrets.chain(store_secrets.iter().copied());
    let ends = secrets.filter_map(|secret| Some(name.find(secret)? + secret.len()));
    let separator = name.find([':', ' ', '"']);
    let end = [ends.max(), separator].into_iter().flatten().min();
    match end.filter(|end| *end < name.len()) {
        Some(end) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    }
}

fn hide(name: &str, value: &mut String) {
    if !value.is_empty() && !may_show(name, value) {
        HIDDEN.clone_into(value);
    }
}

/// Removes secrets from the errors and warnings about some layers.
pub(super) struct Redaction {
    /// Lines of a file that follow a secret and do not look like settings, with the secret's name. They may be the rest of its value.
    after_secrets: BTreeMap<Source, String>,
}

impl Redaction {
    pub fn new(layers: &[Layer]) -> Redaction {
        let looks_like_setting = |name: &str| {
            let is_usual = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "._-".contains(c);
            name.contains('.') && name.chars().all(is_usual)
        };
        let mut after_secrets = BTreeMap::new();
        let mut secret = None;
        for Layer { source, key, .. } in
            layers.iter().filter(|layer| matches!(layer.source, Source::File { .. }))
        {
            if kind(key).is_some() || looks_like_setting(key) {
                secret = is_secret(key).then_some(key);
            } else if let Some(secret) = secret {
                after_secrets.insert(source.clone(), secret.clone());
            }
        }
        Redaction { after_secrets }
    }

    pub fn apply(&self, errors: &mut [ConfigError], warnings: &mut [Warning]) {
        for error in errors {
            match error {
                ConfigError::Invalid { name, value, .. }
                | ConfigError::Unsupported { name, value, .. }
                | ConfigError::Conflict { name, value, .. } => hide(name, value),
                ConfigError::Unknown { at, name, nearest } => match self.after_secrets.get(at) {
                    Some(secret) if nearest.is_none() => {
                        *error = ConfigError::AfterSecret { at: at.clone(), secret: secret.clone() };
                    }
                    _ => *name = shown_name(name),
                },
                _ => {}
            }
        }
        for warning in warnings {
            if let Warning::Ignored { name, value, .. } | Warning::Note { name, value, .. } = warning {
                hide(name, value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_core::metadata::UpdateMode;

    use super::*;
    use crate::{Config, settings, unsupported};

    const SECRET: &str = "Hunter2x";

    /// Everything that can be printed about these lines of a file.
    fn printed(lines: &[(&str, &str)]) -> String {
        let layer = |(at, (key, value)): (usize, &(&str, &str))| {
            Layer::new(Source::File { path: "f".into(), line: at + 1 }, *key, *value)
        };
        let outcome = Config::from_layers(lines.iter().enumerate().map(layer).collect());
        let messages: Vec<String> = match &outcome {
            Ok((_, warnings)) => warnings.iter().map(ToString::to_string).collect(),
            Err(errors) => errors.iter().map(ToString::to_string).collect(),
        };
        format!("{messages:?} {outcome:?}")
    }

    #[test]
    fn no_secret_is_printed_under_its_name_a_prefixed_one_or_a_misspelt_one() {
        let names = settings().map(|setting| setting.name).chain(unsupported::names());
        let secrets: Vec<&str> = names.filter(|name| is_secret(name)).collect();
        assert!(secrets.contains(&"sasl.jaas.config") && secrets.contains(&"delegation.token.secret.key"));
        for name in secrets {
            for prefix in ["", "listener.name.plaintext.", "listener.name.x.plain.", "rsm.config."] {
                for name in [name.to_owned(), name.replace(['s', 'e'], "z")] {
                    let text = printed(&[(&format!("{prefix}{name}"), SECRET)]);
                    assert!(!text.contains(SECRET), "{text}");
                }
            }
        }

        let flag = Layer::new(
            Source::Flag { arg: format!("ssl.key.password={SECRET}") },
            "ssl.key.password",
            SECRET,
        );
        assert!(!format!("{flag:?}").contains(SECRET));
    }

    #[test]
    fn the_rest_of_a_secret_on_other_lines_is_not_printed() {
        let text =
            printed(&[("ssl.keystore.key", "-----BEGIN"), ("MIIE", ""), (SECRET, ""), ("no.such", "1")]);
        assert!(!text.contains(SECRET) && !text.contains("MIIE"), "{text}");
        assert!(text.contains("f:3: this line follows ssl.keystore.key") && text.contains("setting no.such"));
        assert!(!printed(&[("num.partitions", &format!("1 ssl.key.password={SECRET}"))]).contains(SECRET));
    }

    #[test]
    fn a_secret_without_its_separator_is_not_printed_as_a_name() {
        for name in
            ["ssl.key.password", "ssl.key.password:", "ssl.key.pasword ", "listener.name.a.ssl.key.password"]
        {
            let text = printed(&[(&format!("{name}{SECRET}"), "")]);
            assert!(!text.contains(SECRET) && text.contains("unknown setting"), "{text}");
        }
    }

    #[test]
    fn no_secret_is_a_dynamic_setting() {
        assert!(settings().all(|setting| !setting.is_sensitive() || setting.update == UpdateMode::ReadOnly));
    }
}
