//! Validates the names and values in the layers, and combines the layers by precedence. `cluster` and `consistency` compare
//! different settings with each other.

use std::collections::{BTreeMap, BTreeSet};

use norn_core::metadata::{list, ConfigDef, ConfigError as CoreError, ConfigMap, Synonym, TOPIC_CONFIGS};

use super::error::{ConfigError, Warning};
use super::source::{env_of_property, Layer, Source};
use super::table::{setting, settings};
use super::unsupported::{self, removed, same_value, unsupported};

/// How similar a known name must be (0 to 1) to be suggested instead of an unknown one.
const SIMILARITY_MIN: f64 = 0.6;

/// A value in one of the layers.
#[derive(Clone, PartialEq, Eq)]
pub struct Stated {
    pub value: String,
    pub source: Source,
}

/// Without the value, which may be a secret.
impl std::fmt::Debug for Stated {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stated").field("source", &self.source).finish_non_exhaustive()
    }
}

/// Valid values by name. A setting without a value has its default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Values {
    stated: BTreeMap<&'static str, Stated>,
    /// Those of `stated` that the program has chosen.
    derived: BTreeSet<&'static str>,
}

impl Values {
    /// Combines `layers`. Among those of the same rank, later ones take precedence.
    pub(super) fn from_layers(layers: Vec<Layer>) -> (Values, Vec<Warning>, Vec<ConfigError>) {
        let mut layers = layers;
        layers.sort_by_key(|layer| layer.source.rank());
        let mut values = Values::default();
        let (mut warnings, mut errors) = (Vec::new(), Vec::new());
        for layer in layers {
            match validate(&layer) {
                Validated::Setting(setting) => warnings.extend(values.insert(setting, layer)),
                Validated::WithoutEffect => {}
                Validated::Warning(warning) => warnings.push(warning),
                Validated::Error(error) => errors.push(error),
            }
        }
        (values, warnings, errors)
    }

    /// Returns a warning if the same source already contains the setting.
    fn insert(&mut self, setting: &'static ConfigDef, layer: Layer) -> Option<Warning> {
        let stated = Stated { value: layer.value.trim().to_owned(), source: layer.source };
        let used = stated.source.clone();
        let before = self.stated.insert(setting.name, stated)?;
        (before.source.rank() == used.rank()).then(|| Warning::Repeated {
            name: setting.name.to_owned(),
            first: before.source,
            used,
        })
    }

    /// Sets a value that the program chooses, unless one is stated.
    pub(super) fn set_default(&mut self, name: &str, value: &str) {
        let setting = setting(name).expect("a setting of the table");
        if !self.is_stated(name) {
            self.stated.insert(setting.name, Stated { value: value.to_owned(), source: Source::Default });
            self.derived.insert(setting.name);
        }
    }

    /// Whether a layer has a value for `name`.
    pub(super) fn is_stated(&self, name: &str) -> bool {
        self.stated.contains_key(name) && !self.derived.contains(name)
    }

    /// These values with dynamic changes on top.
    pub(super) fn overridden<'a>(&self, changes: impl Iterator<Item = (&'a str, &'a str)>) -> Values {
        let mut stated = self.stated.clone();
        for (name, value) in changes {
            if let Some(setting) = setting(name).filter(|setting| setting.check(value).is_ok()) {
                let value = value.trim().to_owned();
                stated.insert(setting.name, Stated { value, source: Source::Dynamic });
            }
        }
        Values { stated, derived: self.derived.clone() }
    }

    /// The stated value of `name`, without defaults and synonyms.
    pub fn stated(&self, name: &str) -> Option<&Stated> {
        self.stated.get(name)
    }

    /// The value of `name` or its default, without synonyms. `None` is null.
    pub fn value(&self, name: &str) -> Option<&str> {
        match self.stated.get(name) {
            Some(stated) => Some(&stated.value),
            None => setting(name).and_then(|setting| setting.default),
        }
    }

    /// The effective value of `setting`, and the synonym that states it. The highest layer takes precedence, and within a
    /// layer the first synonym (milliseconds before hours). If nothing is stated, this is the first default.
    pub(super) fn effective_value(&self, setting: &'static ConfigDef) -> Option<(Synonym, &str)> {
        let mut best: Option<(Synonym, &Stated)> = None;
        for synonym in synonyms(setting) {
            if let Some(stated) = self.stated.get(synonym.name) {
                if best.is_none_or(|(_, old)| stated.source.rank() > old.source.rank()) {
                    best = Some((synonym, stated));
                }
            }
        }
        match best {
            Some((synonym, stated)) => Some((synonym, &stated.value)),
            None => synonyms(setting).find_map(|one| self.value(one.name).map(|value| (one, value))),
        }
    }

    /// The effective value as a number in the unit of `name`: a synonym in hours is converted to milliseconds, -1 is not.
    pub(super) fn number(&self, name: &str) -> Option<i64> {
        let (synonym, value) = self.effective_value(setting(name)?)?;
        let number: i64 = value.parse().ok()?;
        Some(if number < 0 { number } else { number.saturating_mul(synonym.factor) })
    }

    pub(super) fn flag(&self, name: &str) -> bool {
        let value = setting(name).and_then(|setting| self.effective_value(setting));
        value.is_some_and(|(_, value)| value.eq_ignore_ascii_case("true"))
    }

    pub(super) fn list(&self, name: &str) -> Vec<String> {
        let value = setting(name).and_then(|setting| self.effective_value(setting));
        value.map(|(_, value)| list(value).into_iter().map(str::to_owned).collect()).unwrap_or_default()
    }

    /// The stated values by name, without those that a synonym overrides. They become the lowest layer (`file`) of
    /// `norn_core::metadata::ConfigLayers`.
    pub fn effective(&self) -> ConfigMap {
        let mut map: ConfigMap =
            self.stated.iter().map(|(name, stated)| ((*name).to_owned(), stated.value.clone())).collect();
        for setting in settings().filter(|setting| !setting.synonyms.is_empty()) {
            if let Some((effective, _)) = self.effective_value(setting) {
                for overridden in synonyms(setting).filter(|synonym| synonym.name != effective.name) {
                    map.remove(overridden.name);
                }
            }
        }
        map
    }
}

/// `setting` itself and its synonyms, highest precedence first.
pub(super) fn synonyms(setting: &'static ConfigDef) -> impl Iterator<Item = Synonym> {
    let own = Synonym { name: setting.name, factor: 1 };
    std::iter::once(own).chain(setting.synonyms.iter().copied())
}

enum Validated {
    Setting(&'static ConfigDef),
    /// An unsupported setting with Kafka's default.
    WithoutEffect,
    Warning(Warning),
    Error(ConfigError),
}

fn validate(layer: &Layer) -> Validated {
    let (at, name, value) = (layer.source.clone(), layer.key.clone(), layer.value.trim().to_owned());
    if let Some(setting) = setting(&name) {
        return match setting.check(&value) {
            Ok(()) => Validated::Setting(setting),
            Err(error) => Validated::Error(ConfigError::Invalid { at, name, value, allowed: allowed(error) }),
        };
    }
    if let Some(unsupported) = unsupported(&name) {
        return if same_value(&value, unsupported.default) {
            Validated::WithoutEffect
        } else if unsupported.is_error {
            let reason = format!("{}; remove the setting to start without it", unsupported.reason);
            Validated::Error(ConfigError::Unsupported {
                at,
                value: without_secret(&name, value),
                name,
                reason,
            })
        } else {
            let reason = unsupported.reason.to_owned();
            Validated::Warning(Warning::Ignored { at, value: without_secret(&name, value), name, reason })
        };
    }
    if let Some(inner) = name_for_one_listener(&name) {
        return validate_for_one_listener(at, &name, inner, value);
    }
    if let Some(reason) = removed(&name) {
        return Validated::Error(ConfigError::Removed { at, name, reason: reason.to_owned() });
    }
    if let Some(broker) = TOPIC_CONFIGS.get(&name).ok().and_then(|topic| topic.synonyms.first()) {
        return Validated::Error(ConfigError::TopicSetting { at, name, broker_name: broker.name.to_owned() });
    }
    let nearest = nearest(&name).map(|known| match at {
        Source::Env { .. } => env_of_property(known),
        _ => known.to_owned(),
    });
    Validated::Error(ConfigError::Unknown { at, name, nearest })
}

/// The allowed values, as the end of a sentence that starts with "must be".
pub(super) fn allowed(error: CoreError) -> String {
    match error {
        CoreError::Value { allowed, .. } => allowed,
        other => other.to_string(),
    }
}

/// The part of a name after `listener.name.NAME.`, with which Kafka changes a setting for one listener.
fn name_for_one_listener(name: &str) -> Option<&str> {
    let (_, inner) = name.strip_prefix("listener.name.")?.split_once('.')?;
    Some(inner)
}

fn validate_for_one_listener(at: Source, name: &str, inner: &str, value: String) -> Validated {
    // The name may contain a SASL mechanism: listener.name.NAME.scram-sha-256.sasl.jaas.config.
    let without_mechanism = inner.split_once('.').map_or(inner, |(_, rest)| rest);
    let found = unsupported(inner).or_else(|| unsupported(without_mechanism));
    let name = name.to_owned();
    let value = without_secret(&name, value);
    if let Some(unsupported) = found.filter(|found| found.is_error) {
        let reason = format!("{}; remove the setting to start without it", unsupported.reason);
        Validated::Error(ConfigError::Unsupported { at, name, value, reason })
    } else {
        let reason = "Norn does not support settings for a single listener".to_owned();
        Validated::Warning(Warning::Ignored { at, name, value, reason })
    }
}

/// The value for a message, or "(hidden)" if the setting may contain a secret.
fn without_secret(name: &str, value: String) -> String {
    let secret = ["password", "passphrase", "secret", "jaas", "keystore.key", "certificate"];
    if secret.iter().any(|word| name.contains(word)) {
        "(hidden)".to_owned()
    } else {
        value
    }
}

/// The known name that is most similar to `name`. Supported settings take precedence.
pub(super) fn nearest(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase().replace(['_', '-'], ".");
    let mut best: Option<(&'static str, f64)> = None;
    for known in settings().map(|setting| setting.name).chain(unsupported::names()) {
        let similarity = strsim::normalized_damerau_levenshtein(&name, known);
        if similarity >= SIMILARITY_MIN && best.is_none_or(|(_, old)| similarity > old) {
            best = Some((known, similarity));
        }
    }
    best.map(|(known, _)| known)
}
