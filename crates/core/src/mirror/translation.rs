//! Translates the settings that a source reports for a topic into those of Kafka 4, which Norn has. Each result is valid here.
//! Where the source's meaning is unknown, the translation chooses the value that deletes and rejects the fewest records.

use std::collections::{BTreeMap, BTreeSet};

use super::topics::{COPIED_SETTINGS, OPTIONAL_SETTINGS};
use crate::metadata::{Allowed, ConfigDef, ConfigMap, ConfigType, TIERED_SETTING, TOPIC_CONFIGS, list};

pub(super) const MIN_IN_SYNC: &str = "min.insync.replicas";
pub(super) const UNCLEAN_ELECTIONS: &str = "unclean.leader.election.enable";
pub(super) const FLUSH_MODE: &str = "flush.mode";
const FORMAT: &str = "message.format.version";
/// Kafka 3.6 has replaced this setting with the two [`TIMESTAMP_LIMITS`] (KIP-937).
const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";
const TIMESTAMP_LIMITS: [&str; 2] = ["message.timestamp.after.max.ms", "message.timestamp.before.max.ms"];
const UNLIMITED: &str = "9223372036854775807";

/// The value that switches a limit off. Redpanda reports -1 for it, and a source that lacks the setting has no such limit.
const OFF: [(&str, &str); 9] = [
    ("cleanup.policy", ""),
    ("delete.retention.ms", UNLIMITED),
    ("max.compaction.lag.ms", UNLIMITED),
    ("message.timestamp.after.max.ms", UNLIMITED),
    ("message.timestamp.before.max.ms", UNLIMITED),
    ("min.compaction.lag.ms", "0"),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
    ("segment.ms", UNLIMITED),
];
/// The settings with which Kafka, Redpanda and Confluent keep a topic's records in an object store.
const TIERING: [&str; 3] = [TIERED_SETTING, "redpanda.remote.write", "confluent.tier.enable"];
/// Features of other products on which applications rely, and which Norn lacks.
const FEATURES: [&str; 6] = [
    "confluent.key.schema.validation",
    "confluent.placement.constraints",
    "confluent.value.schema.validation",
    "redpanda.iceberg.mode",
    "redpanda.key.schema.id.validation",
    "redpanda.value.schema.id.validation",
];
/// A length limit that exceeds any name or valid value of the translated settings.
const TEXT_CHARS_MAX: usize = 64;
/// The maximum number of settings per topic that are reported as not copied.
const UNCOPIED_MAX: usize = 16;

/// A value, and whether the source's topic sets it itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Value {
    pub text: String,
    pub is_own: bool,
}

/// The settings of a topic at the source, in Norn's terms.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SourceSettings {
    pub(super) replicas: usize,
    /// The values for the copy, with the source's `min.insync.replicas`.
    pub(super) values: BTreeMap<&'static str, Value>,
    /// The source's values that have no equivalent here.
    pub(super) unsupported: BTreeMap<&'static str, String>,
    /// The other settings that the topic sets itself.
    pub(super) uncopied: ConfigMap,
    /// The settings for which another broker of the source has another value.
    pub(super) disputed: BTreeSet<&'static str>,
    /// `message.format.version`, if it is below 0.11.
    pub(super) old_format: Option<String>,
    pub(super) is_tiered: bool,
    pub(super) elects_uncleanly: bool,
    /// Whether the source fsyncs the topic's records, instead of leaving that to the operating system.
    pub(super) is_synced: bool,
}

impl SourceSettings {
    /// Translates the entries of DescribeConfigs: a name, a value, and whether the topic sets it itself. Returns `None` without a
    /// `cleanup.policy`, which each product reports.
    pub fn translate<'a>(
        replicas: usize,
        entries: impl IntoIterator<Item = (&'a str, &'a str, bool)>,
    ) -> Option<SourceSettings> {
        let mut reported: BTreeMap<&str, Value> = entries
            .into_iter()
            .map(|(name, text, is_own)| (name, Value { text: bounded(text), is_own }))
            .collect();
        if !reported.contains_key("cleanup.policy") {
            return None;
        }
        rename(&mut reported, replicas);

        let text = |name: &str| reported.get(name).map(|value| value.text.as_str());
        let is_true = |name: &str| text(name).is_some_and(|text| text.eq_ignore_ascii_case("true"));
        let is_limited = |name: &str| text(name).is_some_and(|text| text != UNLIMITED);
        let mut settings = SourceSettings {
            replicas,
            old_format: text(FORMAT).filter(|version| is_old_format(version)).map(str::to_owned),
            is_tiered: TIERING.into_iter().any(is_true),
            elects_uncleanly: is_true(UNCLEAN_ELECTIONS),
            is_synced: text(FLUSH_MODE) == Some("sync")
                || is_limited("flush.messages")
                || is_limited("flush.ms"),
            ..SourceSettings::default()
        };
        for name in translated_names() {
            settings.add(name, reported.remove(name));
        }
        for name in FEATURES {
            if let Some(value) = reported.remove(name).filter(|value| !is_disabled(&value.text)) {
                settings.unsupported.insert(name, value.text);
            }
        }

        reported.retain(|name, value| {
            value.is_own && !is_disabled(&value.text) && *name != FORMAT && !TIERING.contains(name)
        });
        let others = reported.into_iter().take(UNCOPIED_MAX);
        settings.uncopied = others.map(|(name, value)| (bounded(name), value.text)).collect();
        Some(settings)
    }

    fn add(&mut self, name: &'static str, reported: Option<Value>) {
        let is_own = reported.as_ref().is_some_and(|value| value.is_own);
        if OPTIONAL_SETTINGS.contains(&name) && !is_own {
            return;
        }

        let def = TOPIC_CONFIGS.get(name).expect("the table has each setting that is copied");
        let text = match reported {
            None => off(name),
            Some(value) => equivalent(def, &value.text).or_else(|| {
                let nearest = substitute(def, &value.text);
                self.unsupported.insert(name, value.text.clone());
                nearest
            }),
        };
        if let Some(text) = text {
            assert!(def.check(&text).is_ok(), "the translation {name}={text} is valid here");
            self.values.insert(name, Value { text, is_own });
        }
    }

    /// Records the values that another broker of the source does not confirm. An outdated `cleanup.policy` could remove records
    /// permanently.
    pub fn compare_with(&mut self, other: Option<&SourceSettings>) {
        for name in translated_names() {
            if other.is_none_or(|other| other.values.get(name) != self.values.get(name)) {
                self.disputed.insert(name);
            }
        }
    }

    /// Returns the number of replicas that have each record that the source acknowledged with `acks=all`.
    pub(super) fn min_in_sync(&self) -> usize {
        let value: Option<usize> = self.values.get(MIN_IN_SYNC).and_then(|value| value.text.parse().ok());
        value.unwrap_or(1).min(self.replicas)
    }
}

fn translated_names() -> impl Iterator<Item = &'static str> {
    COPIED_SETTINGS.into_iter().chain(OPTIONAL_SETTINGS).chain([MIN_IN_SYNC])
}

/// Adds the settings of Kafka 4 that follow from others.
fn rename(reported: &mut BTreeMap<&str, Value>, replicas: usize) {
    // Kafka 3.6 to 3.9 have all three, and apply the old setting where a new one has its default (`LogConfig`).
    if let Some(former) = reported.remove(TIMESTAMP_DIFFERENCE) {
        for name in TIMESTAMP_LIMITS {
            let limit = reported.entry(name).or_insert_with(|| former.clone());
            if limit.text == UNLIMITED {
                limit.text.clone_from(&former.text);
                limit.is_own |= former.is_own;
            }
        }
    }
    // Redpanda replicates with Raft, which acknowledges what a majority has.
    if reported.keys().any(|name| name.starts_with("redpanda.")) {
        reported.insert(MIN_IN_SYNC, Value { text: (replicas / 2 + 1).to_string(), is_own: false });
    }
}

/// The value that has the same effect here.
fn equivalent(def: &ConfigDef, text: &str) -> Option<String> {
    let number = text.parse::<i128>().ok();
    let is_negative = text.parse::<f64>().is_ok_and(|number| number < 0.0);
    let translated = match (def.name, def.allowed, number) {
        ("cleanup.policy", ..) => {
            let lower = text.to_ascii_lowercase();
            let mut policies = list(lower.trim_matches(['[', ']']));
            policies.retain(|policy| *policy != "none");
            policies.join(",")
        }
        ("compression.type", ..) if text == "none" => "uncompressed".to_owned(),
        ("min.cleanable.dirty.ratio", ..) if is_negative => "0".to_owned(),
        _ if is_negative => off(def.name)?,
        (_, Allowed::OneOf(values), _) => {
            let spelled = text.replace('_', "");
            values.iter().copied().find(|value| value.eq_ignore_ascii_case(&spelled))?.to_owned()
        }
        // Redpanda's sizes are unsigned, and some are wider.
        (_, _, Some(number)) if def.kind == ConfigType::Int => number.min(i128::from(i32::MAX)).to_string(),
        (_, _, Some(number)) => number.min(i128::from(i64::MAX)).to_string(),
        _ => text.to_owned(),
    };
    def.check(&translated).is_ok().then(|| def.canonical(&translated))
}

/// Returns a substitute for a value without an equivalent here. For example, `segment.bytes` could be as low as 14 before Kafka 4.
fn substitute(def: &ConfigDef, text: &str) -> Option<String> {
    match (def.allowed, text.parse::<u64>()) {
        (Allowed::AtLeast(least), Ok(_)) => Some(least.to_string()),
        _ => off(def.name),
    }
}

fn off(name: &str) -> Option<String> {
    OFF.into_iter().find(|(known, _)| *known == name).map(|(_, value)| value.to_owned())
}

fn is_disabled(text: &str) -> bool {
    ["", "false", "disabled"].into_iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// Whether a version such as `0.10.2-IV0` is below 0.11, which has brought batches and leader epochs.
fn is_old_format(version: &str) -> bool {
    let minor = version.strip_prefix("0.").and_then(|rest| rest.split(['.', '-']).next());
    minor.and_then(|minor| minor.parse::<u32>().ok()).is_some_and(|minor| minor < 11)
}

fn bounded(text: &str) -> String {
    text.trim().chars().take(TEXT_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn translated(own: &[(&str, &str)]) -> SourceSettings {
        let own = own.iter().map(|(name, value)| (*name, *value, true));
        SourceSettings::translate(3, [("cleanup.policy", "delete", false)].into_iter().chain(own)).unwrap()
    }

    #[test]
    fn values_of_other_products_keep_their_meaning_or_are_reported() {
        for (name, there, here, is_faithful) in [
            ("delete.retention.ms", "-1", UNLIMITED, true),
            ("segment.ms", "-1", UNLIMITED, true),
            ("min.cleanable.dirty.ratio", "-1", "0", true),
            ("min.cleanable.dirty.ratio", "0.2", "0.2", true),
            ("retention.ms", "-3600000", "-1", true),
            ("retention.bytes", "18446744073709551615", UNLIMITED, true),
            ("max.message.bytes", "4294967295", "2147483647", true),
            ("cleanup.policy", "[Compact, Delete]", "compact,delete", true),
            ("cleanup.policy", "none", "", true),
            ("compression.type", "none", "uncompressed", true),
            ("message.timestamp.type", "LOG_APPEND_TIME", "LogAppendTime", true),
            ("segment.bytes", "4096", "1048576", false),
            ("retention.ms", "a week", "-1", false),
            ("cleanup.policy", "archive", "", false),
        ] {
            let settings = translated(&[(name, there)]);
            assert_eq!(settings.values[name].text, here, "{name}={there}");
            assert_eq!(settings.unsupported.is_empty(), is_faithful, "{name}={there}");
        }
    }

    #[test]
    fn the_former_limit_of_timestamps_applies_unless_a_new_one_does() {
        let [after, before] = TIMESTAMP_LIMITS;
        let limits =
            |own: &[(&str, &str)]| TIMESTAMP_LIMITS.map(|name| translated(own).values[name].text.clone());
        assert_eq!(limits(&[]), [UNLIMITED, UNLIMITED]);
        assert_eq!(limits(&[(TIMESTAMP_DIFFERENCE, "5")]), ["5", "5"]);
        assert_eq!(limits(&[(TIMESTAMP_DIFFERENCE, "5"), (after, "7"), (before, UNLIMITED)]), ["7", "5"]);
    }

    #[test]
    fn only_formats_without_batches_are_old() {
        assert!(["0.8.2", "0.9.0", "0.10", "0.10.2-IV0"].into_iter().all(is_old_format));
        assert!(!["0.11.0-IV2", "1.0", "2.8-IV1", "3.0-IV1", ""].into_iter().any(is_old_format));
    }

    #[test]
    fn redpanda_acknowledges_with_a_majority() {
        assert_eq!(translated(&[]).min_in_sync(), 1);
        assert_eq!(translated(&[("redpanda.remote.read", "false")]).min_in_sync(), 2);
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn a_translation_translates_to_itself(
            name in prop::sample::select(translated_names().collect::<Vec<_>>()),
            text in "-?[0-9]{1,22}|-?[01][.][0-9]|none|compact|[ -~]{0,4}",
        ) {
            let first = translated(&[(name, text.as_str())]);
            let entries = first.values.iter().map(|(name, value)| (*name, value.text.as_str(), value.is_own));
            let second = SourceSettings::translate(3, entries).unwrap();
            prop_assert!(second.unsupported.is_empty());
            for (name, value) in &first.values {
                prop_assert_eq!(second.values.get(name), Some(value));
            }
        }
    }
}
