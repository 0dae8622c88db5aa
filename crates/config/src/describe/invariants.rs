//! Checks that the DescribeConfigs entries of a broker agree with its configuration layers.

use super::{Config, ConfigSource, Described, Overrides, UpdateMode, settings};

pub(super) fn check_described(all: &[Described], config: &Config, overrides: &Overrides) {
    assert!(all.is_sorted_by_key(|described| described.name), "the settings are sorted by name");
    let threads = config.threads();
    for setting in settings().filter(|setting| !setting.hidden) {
        let name = setting.name;
        let found =
            all.binary_search_by_key(&name, |described| described.name).ok().and_then(|at| all.get(at));
        let Some(described) = found else { panic!("each setting is described: {name}") };
        let shown = described.value.as_deref().map(|value| (value, described.source));

        let first = described.synonyms.iter().find(|place| place.name == name);
        assert!(
            first.map(|place| (place.value.as_str(), place.source)) == shown,
            "the value of {name} is its first synonym"
        );
        assert_eq!(
            described.read_only,
            setting.update == UpdateMode::ReadOnly,
            "the read-only flag of {name} matches its update mode"
        );
        assert!(described.sensitive || !setting.is_sensitive(), "the secret {name} is hidden");

        let stated = config.values().stated(name).map(|stated| stated.value.as_str());
        if let Some(count) = threads.by_name(name) {
            assert_eq!(described.value, Some(count.to_string()), "{name} is the number in effect");
            assert_eq!(
                described.source == ConfigSource::Default,
                stated.is_none(),
                "{name} is a default unless it is set"
            );
        } else if name == "broker.id" {
            assert_eq!(described.value, Some(config.node_id.to_string()), "{name} is the node's id");
        } else if name == "advertised.listeners" {
            let listed = shown.map(|(value, _)| value.split_terminator(',').count());
            assert_eq!(listed, Some(config.listeners.len()), "{name} has each listener for clients");
        } else {
            let layers = [
                (overrides.broker.get(name).map(String::as_str), ConfigSource::DynamicBroker),
                (overrides.cluster.get(name).map(String::as_str), ConfigSource::DynamicDefaultBroker),
                (stated, ConfigSource::StaticBroker),
                (setting.default, ConfigSource::Default),
            ];
            let highest = layers.into_iter().find_map(|(value, source)| Some((value?, source)));
            // The message omits the values, which may be secrets.
            assert!(shown == highest, "{name} has the value of its highest layer");
        }
    }
}
