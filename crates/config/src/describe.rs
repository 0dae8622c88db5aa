//! The settings for DescribeConfigs of a broker.

mod invariants;

use norn_core::metadata::{ConfigDef, ConfigMap, ConfigSource, ConfigType, SetAt, UpdateMode};

use super::listener::Listener;
use super::principals;
use super::secret::may_show;
use super::table::settings;
use super::typed::Config;
use super::unsupported::{FixedSetting, fixed_settings};
use super::values::{Values, synonyms};

/// Dynamic values by name, from the metadata image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    /// The overrides for all brokers.
    pub cluster: ConfigMap,
    /// The overrides for this broker, which take precedence.
    pub broker: ConfigMap,
}

/// One setting in the response to DescribeConfigs. Values are not converted between the units of synonyms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described {
    pub name: &'static str,
    /// `None` is null.
    pub value: Option<String>,
    pub kind: ConfigType,
    pub source: ConfigSource,
    pub read_only: bool,
    /// Whether `value` and the values of `synonyms` must be hidden.
    pub sensitive: bool,
    /// All values of this setting and its other names, highest precedence first.
    pub synonyms: Vec<SetAt>,
    pub doc: &'static str,
}

/// Returns all settings, sorted by name, with `overrides` on top of `config`. Unsupported settings of Kafka are read-only, and
/// have the value to which Norn's behaviour corresponds. `threads` is the size of the node's thread pool.
pub fn describe(config: &Config, overrides: &Overrides, threads: usize) -> Vec<Described> {
    let supported = settings().filter(|setting| !setting.hidden);
    let supported = supported.map(|setting| describe_one(setting, config.values(), overrides));
    let mut all: Vec<Described> = supported.chain(fixed_settings(threads).map(describe_fixed)).collect();
    let counts = config.threads();
    for described in &mut all {
        match described.name {
            "broker.id" => describe_derived(described, config, "node.id", config.node_id.to_string()),
            "advertised.listeners" => {
                let advertised = |listener: &Listener| format!("{}://{}", listener.name, listener.advertised);
                let advertised: Vec<String> = config.listeners.iter().map(advertised).collect();
                describe_derived(described, config, "listeners", advertised.join(","));
            }
            name => {
                if let Some(count) = counts.by_name(name) {
                    describe_derived(described, config, name, count.to_string());
                }
            }
        }
    }
    all.sort_unstable_by_key(|described| described.name);
    if cfg!(debug_assertions) {
        invariants::check_described(&all, config, overrides);
    }
    all
}

/// Sets the value of a setting that is derived from the setting `from`, unless it is set itself.
fn describe_derived(described: &mut Described, config: &Config, from: &str, value: String) {
    let stated = [described.name, from].iter().any(|name| config.values().stated(name).is_some());
    let source = if stated { ConfigSource::StaticBroker } else { ConfigSource::Default };
    described.synonyms.retain(|place| place.source == ConfigSource::Default && stated);
    described.synonyms.insert(0, SetAt { name: described.name, value: value.clone(), source });
    described.value = Some(value);
    described.source = source;
}

fn describe_fixed(fixed: FixedSetting) -> Described {
    let place = |value: String| SetAt { name: fixed.name, value, source: ConfigSource::Default };
    Described {
        name: fixed.name,
        value: fixed.value.clone(),
        kind: fixed.kind,
        source: ConfigSource::Default,
        read_only: true,
        sensitive: fixed.kind == ConfigType::Password,
        synonyms: fixed.value.map(place).into_iter().collect(),
        doc: fixed.reason,
    }
}

fn describe_one(setting: &'static ConfigDef, values: &Values, overrides: &Overrides) -> Described {
    let mut places = Vec::new();
    for name in synonyms(setting).map(|synonym| synonym.name) {
        let mut push = |value: Option<&str>, source| {
            if let Some(value) = value {
                places.push(SetAt { name, value: value.to_owned(), source });
            }
        };
        push(overrides.broker.get(name).map(String::as_str), ConfigSource::DynamicBroker);
        push(overrides.cluster.get(name).map(String::as_str), ConfigSource::DynamicDefaultBroker);
        push(values.stated(name).map(|stated| stated.value.as_str()), ConfigSource::StaticBroker);
        push(super::table::setting(name).and_then(|def| def.default), ConfigSource::Default);
    }
    let own = places.iter().find(|place| place.name == setting.name);
    // Kafka hides `super.users`, since it names the accounts that are worth attacking.
    let names_principals = principals::SETTINGS.contains(&setting.name);
    let has_secret =
        setting.is_sensitive() || places.iter().any(|place| !may_show(setting.name, &place.value));
    Described {
        name: setting.name,
        value: own.map(|place| place.value.clone()),
        kind: setting.kind,
        source: own.map_or(ConfigSource::Default, |place| place.source),
        read_only: setting.update == UpdateMode::ReadOnly,
        sensitive: names_principals || has_secret,
        synonyms: places,
        doc: setting.doc,
    }
}
