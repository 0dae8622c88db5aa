//! Validates the names and values in the layers, and combines the layers by precedence. `cluster` and `consistency` compare
//! different settings with each other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use norn_core::metadata::{ConfigDef, ConfigError as CoreError, ConfigMap, Synonym, TOPIC_CONFIGS, list};

use super::error::{ConfigError, Warning};
use super::joined::{check_not_joined, is_for_security};
use super::listener::{SecurityProtocol, parse_list, parse_protocol_map};
use super::principals;
use super::scoped::{self, Scope};
use super::secret::{HIDDEN, shown_name};
use super::source::{Layer, Source, env_of_property};
use super::table::{setting, settings, threads};
use super::unsupported::{self, changes_nothing, removed, same_value, unsupported};

/// How similar a known name must be (0 to 1) to be suggested instead of an unknown one.
const SIMILARITY_MIN: f64 = 0.6;

/// The longest duration of any setting. A longer one means never, and could overflow the `Instant` to which it is added.
const DURATION_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

/// A value that one of the layers sets explicitly (a "stated" value), with its source.
#[derive(Clone, PartialEq, Eq)]
pub struct Stated {
    pub value: String,
    pub source: Source,
}

/// Omits the value, which may be a secret.
impl std::fmt::Debug for Stated {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stated").field("source", &self.source).finish_non_exhaustive()
    }
}

/// Valid values by name. A setting without a value has its default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Values {
    stated: BTreeMap<&'static str, Stated>,
    /// The names in `stated` whose values Norn has derived itself.
    derived: BTreeSet<&'static str>,
    /// The values for one listener or mechanism, each with the name under which it was stated.
    scoped: BTreeMap<(Scope, &'static str), (String, Stated)>,
    /// The full, prefixed names under which values in `stated` were set.
    full_names: BTreeMap<&'static str, String>,
    /// The values of `rsm.config.*`, by the rest of their names with dots between the words.
    pub(super) store_options: BTreeMap<String, Stated>,
}

impl Values {
    /// Combines `layers`. Among those of the same rank, later ones take precedence.
    pub(super) fn from_layers(layers: Vec<Layer>) -> (Values, Vec<Warning>, Vec<ConfigError>) {
        let mut layers = layers;
        layers.sort_by_key(|layer| layer.source.rank());
        let mut values = Values::default();
        let mut warnings = Vec::new();
        let mut errors = Vec::new();
        let mut for_listeners = Vec::new();
        for layer in layers {
            match validate(&layer) {
                Validated::Setting(setting) => warnings.extend(values.insert(setting, layer)),
                Validated::Scoped(prefix, setting) => for_listeners.push((prefix, setting, layer)),
                Validated::StoreOption(name) => {
                    let stated = Stated { value: layer.value.trim().to_owned(), source: layer.source };
                    values.store_options.insert(name, stated);
                }
                Validated::WithoutEffect => {}
                Validated::Warning(warning) => warnings.push(warning),
                Validated::Error(error) => errors.push(error),
            }
        }

        let listeners = values.listener_names();
        for (prefix, setting, layer) in for_listeners {
            match Scope::named(&prefix, setting.name, &listeners, matches!(layer.source, Source::Env { .. }))
            {
                Ok(scope) => warnings.extend(values.insert_scoped(scope, setting, layer)),
                // A setting for a misspelt listener would leave the real one less safe than requested.
                Err(reason) => {
                    let Layer { source: at, key: name, value } = layer;
                    errors.push(ConfigError::Unsupported { at, name, value, reason });
                }
            }
        }
        (values, warnings, errors)
    }

    /// Returns the listener names that settings may refer to, in upper case. This includes every name in the protocol map,
    /// because nodes that share a file may open only some of them.
    pub(super) fn listener_names(&self) -> Vec<String> {
        let listeners = self.value("listeners").and_then(parse_list).unwrap_or_default();
        let map = self.value("listener.security.protocol.map").and_then(parse_protocol_map);
        let mut names = BTreeSet::from([super::quorum::listener_name(self)]);
        names.extend(self.list("controller.listener.names").iter().map(|name| name.to_ascii_uppercase()));
        names.extend(listeners.into_iter().map(|listener| listener.name));
        names.extend(map.unwrap_or_default().into_iter().map(|(name, _)| name));
        names.into_iter().collect::<Vec<_>>()
    }

    /// Returns a warning if the same source already contains the setting.
    fn insert(&mut self, setting: &'static ConfigDef, layer: Layer) -> Option<Warning> {
        let is_of_names = principals::SETTINGS.contains(&setting.name);
        let value = if is_of_names { principals::trim(&layer.value) } else { layer.value.trim() };
        let stated = Stated { value: value.to_owned(), source: layer.source };
        let used = stated.source.clone();
        let before = self.stated.insert(setting.name, stated)?;
        (before.source.rank() == used.rank()).then(|| Warning::Repeated {
            name: setting.name.to_owned(),
            first: before.source,
            used,
        })
    }

    /// Like [`Values::insert`], for one listener or mechanism.
    fn insert_scoped(&mut self, scope: Scope, setting: &'static ConfigDef, layer: Layer) -> Option<Warning> {
        let name = layer.key.clone();
        let used = layer.source.clone();
        let stated = Stated { value: layer.value.trim().to_owned(), source: layer.source };
        let (_, before) = self.scoped.insert((scope, setting.name), (layer.key, stated))?;
        (before.source.rank() == used.rank()).then_some(Warning::Repeated {
            name,
            first: before.source,
            used,
        })
    }

    /// Returns all stated values with their full names, also those for one listener or mechanism.
    pub(super) fn all_stated(&self) -> impl Iterator<Item = (&str, &Stated)> {
        let of_node = self.stated.iter().map(|(name, stated)| (*name, stated));
        of_node.chain(self.scoped().map(|(_, name, stated)| (name, stated)))
    }

    /// Returns all values for one listener or mechanism, with their full names.
    pub(super) fn scoped(&self) -> impl Iterator<Item = (&Scope, &str, &Stated)> {
        self.scoped.iter().map(|((scope, _), (name, stated))| (scope, name.as_str(), stated))
    }

    /// Returns the values for one listener, in which `listener.name.LISTENER.X` overrides `X`.
    pub fn of_listener(&self, listener: &str) -> Values {
        self.within(&Scope::for_listener(listener))
    }

    /// Returns the values for one SASL mechanism of a listener, with `listener.name.LISTENER.MECHANISM.X` on top.
    pub fn of_mechanism(&self, listener: &str, mechanism: &str) -> Values {
        self.of_listener(listener).within(&Scope::for_mechanism(listener, mechanism))
    }

    pub(super) fn within(&self, wanted: &Scope) -> Values {
        let mut values = self.clone();
        for ((_, name), (full_name, stated)) in self.scoped.iter().filter(|((scope, _), _)| scope == wanted) {
            values.stated.insert(*name, stated.clone());
            values.full_names.insert(*name, full_name.clone());
        }
        values
    }

    /// Gives `name` the stated value of `other`, or else its default.
    pub(super) fn replace(&mut self, name: &'static str, other: &str) {
        self.stated.remove(name);
        if let Some(stated) = self.stated.get(other).cloned() {
            self.stated.insert(name, stated);
            self.full_names.insert(name, other.to_owned());
        }
    }

    /// Returns the name under which the value of `name` was stated, with its prefix if it has one.
    pub fn stated_name<'a>(&'a self, name: &'a str) -> &'a str {
        self.full_names.get(name).map_or(name, String::as_str)
    }

    /// Returns the protocol of a listener, if `listener.security.protocol.map` has one for it.
    pub(super) fn protocol_of(&self, listener: &str) -> Option<SecurityProtocol> {
        let map = parse_protocol_map(self.value("listener.security.protocol.map")?)?;
        map.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(listener)).map(|(_, protocol)| protocol)
    }

    /// Returns whether a setting with one of these prefixes has another value than its default, for all listeners or for one.
    pub(super) fn changes_any(&self, prefixes: &[&str]) -> bool {
        let of_all = self.stated.iter().map(|(name, stated)| (*name, stated));
        let of_one = self.scoped.iter().map(|((_, name), (_, stated))| (*name, stated));
        of_all.chain(of_one).any(|(name, stated)| {
            let default = setting(name).and_then(|setting| setting.default).unwrap_or_default();
            prefixes.iter().any(|prefix| name.starts_with(prefix)) && !same_value(&stated.value, default)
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

    /// Returns whether a layer has a value for `name`.
    pub(super) fn is_stated(&self, name: &str) -> bool {
        self.stated.contains_key(name) && !self.derived.contains(name)
    }

    /// Returns these values with dynamic changes applied.
    pub(super) fn overridden<'a>(&self, changes: impl Iterator<Item = (&'a str, &'a str)>) -> Values {
        let mut values = self.clone();
        for (name, value) in changes {
            if let Some(setting) = setting(name).filter(|setting| setting.check(value).is_ok()) {
                let value = value.trim().to_owned();
                values.stated.insert(setting.name, Stated { value, source: Source::Dynamic });
            }
        }
        values
    }

    /// Returns the stated value of `name`, without defaults and synonyms.
    pub fn stated(&self, name: &str) -> Option<&Stated> {
        self.stated.get(name)
    }

    /// Returns the value of `name` or its default, without synonyms. `None` is null.
    pub fn value(&self, name: &str) -> Option<&str> {
        match self.stated.get(name) {
            Some(stated) => Some(&stated.value),
            None => setting(name).and_then(|setting| setting.default),
        }
    }

    /// Returns the effective value of `setting`, and the synonym that states it. The highest layer takes precedence, and within a
    /// layer the first synonym (milliseconds before hours). If nothing is stated, this is the first default.
    pub(super) fn effective_value(&self, setting: &'static ConfigDef) -> Option<(Synonym, &str)> {
        let mut best: Option<(Synonym, &Stated)> = None;
        for synonym in synonyms(setting) {
            if let Some(stated) = self.stated.get(synonym.name)
                && best.is_none_or(|(_, old)| stated.source.rank() > old.source.rank())
            {
                best = Some((synonym, stated));
            }
        }
        match best {
            Some((synonym, stated)) => Some((synonym, &stated.value)),
            None => synonyms(setting).find_map(|one| self.value(one.name).map(|value| (one, value))),
        }
    }

    /// Returns the effective value as a number in the unit of `name`: a synonym in hours is converted to milliseconds, -1 is not.
    pub fn number(&self, name: &str) -> Option<i64> {
        let setting = setting(name)?;
        let (synonym, value) = self.effective_value(setting)?;
        let number: i64 = value.parse().ok()?;
        Some(if number < 0 { number } else { number.saturating_mul(synonym.factor) })
    }

    /// Returns the effective value as a duration, in the unit that ends `name`. `None` if the value is null or negative.
    pub(super) fn optional_duration(&self, name: &str) -> Option<Duration> {
        let number = u64::try_from(self.number(name)?).ok()?;
        let duration = match name.rsplit('.').next() {
            Some("ms") => Duration::from_millis(number),
            Some("seconds") => Duration::from_secs(number),
            Some("minutes") => Duration::from_secs(number.saturating_mul(60)),
            _ => unreachable!("the name of a duration ends with its unit: {name}"),
        };
        Some(duration.min(DURATION_MAX))
    }

    /// Like [`Values::optional_duration`], for a setting that has a default and cannot be negative.
    pub(super) fn duration(&self, name: &str) -> Duration {
        self.optional_duration(name).expect("a duration that the table bounds from 0")
    }

    pub(super) fn flag(&self, name: &str) -> bool {
        let value = setting(name).and_then(|setting| self.effective_value(setting));
        value.is_some_and(|(_, value)| value.eq_ignore_ascii_case("true"))
    }

    pub(super) fn list(&self, name: &str) -> Vec<String> {
        let value = setting(name).and_then(|setting| self.effective_value(setting));
        value.map(|(_, value)| list(value).into_iter().map(str::to_owned).collect()).unwrap_or_default()
    }

    /// Returns the stated values by name, without those that a synonym overrides. They become the lowest layer (`file`) of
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

/// Returns `setting` itself and its synonyms, highest precedence first.
pub(super) fn synonyms(setting: &'static ConfigDef) -> impl Iterator<Item = Synonym> {
    let own = Synonym { name: setting.name, factor: 1 };
    std::iter::once(own).chain(setting.synonyms.iter().copied())
}

enum Validated {
    Setting(&'static ConfigDef),
    /// A setting for one listener or mechanism, with the text that names it.
    Scoped(String, &'static ConfigDef),
    /// An object store option, which the store's client validates.
    StoreOption(String),
    /// An unsupported setting with Kafka's default.
    WithoutEffect,
    Warning(Warning),
    Error(ConfigError),
}

fn validate(layer: &Layer) -> Validated {
    let at = layer.source.clone();
    let name = layer.key.clone();
    let value = layer.value.trim().to_owned();
    if let Err(allowed) = check_not_joined(&name, &value) {
        let name = shown_name(&name);
        return Validated::Error(ConfigError::Invalid { at, name, value: HIDDEN.to_owned(), allowed });
    }
    if let Some(setting) = setting(&name) {
        return match setting.check_new(&value) {
            Ok(()) => Validated::Setting(setting),
            Err(error) if threads::is_count(&name) => {
                let reason = format!(
                    "it must be {}, so the number is derived from the number of cores",
                    allowed(error)
                );
                Validated::Warning(Warning::Ignored { at, name, value, reason })
            }
            Err(error) => Validated::Error(ConfigError::Invalid { at, name, value, allowed: allowed(error) }),
        };
    }
    if let Some(option) = name.strip_prefix(super::tier::OPTION_PREFIX) {
        return Validated::StoreOption(option.replace(['_', '-'], "."));
    }
    if let Some((prefix, setting)) = scoped::parse(&name) {
        return match setting.check_new(&value) {
            Ok(()) => Validated::Scoped(prefix.to_owned(), setting),
            Err(error) => Validated::Error(ConfigError::Invalid { at, name, value, allowed: allowed(error) }),
        };
    }

    // A security setting is treated the same way with or without a listener prefix.
    let for_security =
        |inner: &&str| inner.starts_with("sasl.") || unsupported(inner).is_some_and(|found| found.is_error);
    let plain = scoped::endings(&name).filter(for_security).last().unwrap_or(&name);
    if let Some(unsupported) = unsupported(plain) {
        return if changes_nothing(plain, &value) {
            Validated::WithoutEffect
        } else if unsupported.is_error {
            let reason = format!("{}; remove the setting to start without it", unsupported.reason);
            Validated::Error(ConfigError::Unsupported { at, name, value, reason })
        } else {
            Validated::Warning(Warning::Ignored { at, name, value, reason: unsupported.reason.to_owned() })
        };
    }
    if scoped::endings(&name).next().is_some() {
        let reason = "only settings of TLS and SASL, max.connections and max.connection.creation.rate can be limited to one listener".to_owned();
        if scoped::endings(&name).any(|inner| is_for_security(inner) && setting(inner).is_some()) {
            let reason = format!("{reason}: remove the prefix");
            return Validated::Error(ConfigError::Unsupported { at, name, value, reason });
        }
        return Validated::Warning(Warning::Ignored { at, name, value, reason });
    }
    if let Some(reason) = removed(&name) {
        // A file may come from an older Kafka, so only warn. The delegation token key stays an error, as it is under its current
        // name.
        if matches!(at, Source::File { .. }) && name != "delegation.token.master.key" {
            let note = format!("removed in Kafka 4: {reason}");
            return Validated::Warning(Warning::Note { at, name: shown_name(&name), value, note });
        }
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

/// Returns the allowed values, as the end of a sentence that starts with "must be".
pub(super) fn allowed(error: CoreError) -> String {
    match error {
        CoreError::Value { allowed, .. } => allowed,
        other => other.to_string(),
    }
}

/// Turns the warnings about unknown names for one listener into errors, if the node or the name has to do with security. A misspelt one
/// may leave a port open.
pub(super) fn reject_unknown_for_listeners(
    is_secured: bool,
    warnings: &[Warning],
    errors: &mut Vec<ConfigError>,
) {
    let is_known = |name: &str| setting(name).is_some() || unsupported(name).is_some();
    for warning in warnings {
        let Warning::Ignored { at, name, .. } = warning else { continue };
        let endings: Vec<&str> = scoped::endings(name).collect();
        let matters = endings.iter().any(|ending| is_secured || is_for_security(ending));
        if matters && !endings.iter().any(|ending| is_known(ending)) {
            let suggestions = endings.iter().filter_map(|ending| Some((nearest(ending)?, *ending)));
            let best = suggestions.min_by_key(|(known, ending)| strsim::damerau_levenshtein(known, ending));
            let nearest =
                best.map(|(known, ending)| format!("{}{known}", &name[..name.len() - ending.len()]));
            errors.push(ConfigError::Unknown { at: at.clone(), name: name.clone(), nearest });
        }
    }
}

/// Returns the known name that is most similar to `name`. Supported settings take precedence.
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
