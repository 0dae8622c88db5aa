//! The settings of consumer groups and share groups.

use std::time::Duration;

use norn_core::assignor::Assignor;
use norn_core::metadata::{Bounded, GroupDefaults, MigrationPolicy};

use super::error::{ConfigError, Warning};
use super::findings::{invalid, note, unsupported};
use super::values::Values;

const ASSIGNORS: &str = "group.consumer.assignors";
const MIGRATION: &str = "group.consumer.migration.policy";

/// The settings that have a minimum and a maximum, each as its group type and the rest of its name.
const BOUNDED: [(&str, &str); 7] = [
    ("consumer", "session.timeout.ms"),
    ("consumer", "heartbeat.interval.ms"),
    ("share", "session.timeout.ms"),
    ("share", "heartbeat.interval.ms"),
    ("share", "record.lock.duration.ms"),
    ("share", "delivery.count.limit"),
    ("share", "partition.max.record.locks"),
];

/// Defaults and limits of consumer groups and share groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupProtocols {
    pub defaults: GroupDefaults,
    /// Whether `group.coordinator.rebalance.protocols` contains `consumer`.
    pub consumer_enabled: bool,
    pub consumer_max_size: usize,
    /// Never empty. The first is the default.
    pub consumer_assignors: Vec<Assignor>,
    pub migration: MigrationPolicy,
    pub share_max_size: usize,
    pub share_sessions_max: usize,
    pub share_initialize_retry: Duration,
    pub share_state: ShareStateTopic,
}

/// The topic `__share_group_state`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareStateTopic {
    pub num_partitions: i32,
    pub replication_factor: i16,
    pub min_isr: i32,
    pub segment_bytes: i32,
    pub write_timeout: Duration,
}

impl GroupProtocols {
    pub(super) fn new(values: &Values) -> GroupProtocols {
        let int = |name: &str| int(values, name);
        let size = |name: &str| int(name).unsigned_abs() as usize;
        let millis = |name: &str| Duration::from_millis(size(name) as u64);
        let [session, heartbeat, share_session, share_heartbeat, lock, deliveries, locks] =
            BOUNDED.map(|(kind, setting)| {
                let [min, default, max] = names(kind, setting).map(|name| int(&name));
                Bounded { min: min.min(default), default, max: max.max(default) }
            });
        let mut assignors: Vec<_> = values.list(ASSIGNORS).iter().filter_map(|name| assignor(name)).collect();
        if assignors.is_empty() {
            assignors = vec![Assignor::Uniform, Assignor::Range];
        }
        GroupProtocols {
            defaults: GroupDefaults {
                consumer_session_timeout_ms: session,
                consumer_heartbeat_interval_ms: heartbeat,
                share_session_timeout_ms: share_session,
                share_heartbeat_interval_ms: share_heartbeat,
                share_record_lock_duration_ms: lock,
                share_delivery_count_limit: deliveries,
                share_record_locks_max: locks,
            },
            consumer_enabled: values
                .list("group.coordinator.rebalance.protocols")
                .iter()
                .any(|protocol| protocol == "consumer"),
            consumer_max_size: size("group.consumer.max.size"),
            consumer_assignors: assignors,
            migration: values.value(MIGRATION).and_then(MigrationPolicy::named).unwrap_or_default(),
            share_max_size: size("group.share.max.size"),
            share_sessions_max: size("group.share.max.share.sessions"),
            share_initialize_retry: millis("group.share.initialize.retry.interval.ms"),
            share_state: ShareStateTopic {
                num_partitions: int("share.coordinator.state.topic.num.partitions"),
                replication_factor: int("share.coordinator.state.topic.replication.factor") as i16,
                min_isr: int("share.coordinator.state.topic.min.isr"),
                segment_bytes: int("share.coordinator.state.topic.segment.bytes"),
                write_timeout: millis("share.coordinator.write.timeout.ms"),
            },
        }
    }
}

fn int(values: &Values, name: &str) -> i32 {
    values.number(name).and_then(|number| number.try_into().ok()).expect("a validated setting of 32 bits")
}

/// Returns the names of the minimum setting, the setting itself, and the maximum setting.
fn names(kind: &str, name: &str) -> [String; 3] {
    ["min.", "", "max."].map(|bound| format!("group.{kind}.{bound}{name}"))
}

/// Returns the assignor with this name, or with this class in Kafka.
fn assignor(name: &str) -> Option<Assignor> {
    match name.strip_prefix("org.apache.kafka.coordinator.group.assignor.") {
        Some(class) => Assignor::named(&class.strip_suffix("Assignor")?.to_ascii_lowercase()),
        None => Assignor::named(name),
    }
}

pub(super) fn check(values: &Values, warnings: &mut Vec<Warning>, errors: &mut Vec<ConfigError>) {
    for names in BOUNDED.map(|(kind, setting)| names(kind, setting)) {
        let [min, value, max] = names.each_ref().map(|name| int(values, name));
        if !(min..=max).contains(&value) {
            let text = format!("is outside {} and {}, which are widened to include it", names[0], names[2]);
            warnings.push(note(values, &names[1], text));
        }
    }
    for kind in ["consumer", "share"] {
        let [heartbeat, session] =
            ["heartbeat.interval", "session.timeout"].map(|setting| format!("group.{kind}.{setting}.ms"));
        if int(values, &heartbeat) >= int(values, &session) {
            warnings.push(note(
                values,
                &heartbeat,
                format!("is not below {session}, so a third of the session timeout is used"),
            ));
        }
    }
    if values.list(ASSIGNORS).iter().any(|name| assignor(name).is_none()) {
        errors.push(unsupported(values, ASSIGNORS, "Norn runs no Java classes; list only uniform and range"));
    }
    if values.value(MIGRATION).and_then(MigrationPolicy::named).is_none() {
        errors.push(invalid(values, MIGRATION, "one of bidirectional, upgrade, downgrade, disabled"));
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Config, Layer, Source};
    use super::*;

    fn with(settings: &[(&str, &str)]) -> (GroupProtocols, Vec<String>) {
        let layer = |(key, value): &(&str, &str)| Layer {
            source: Source::Default,
            key: key.to_string(),
            value: value.to_string(),
        };
        let (config, warnings) = Config::from_layers(settings.iter().map(layer).collect()).unwrap();
        (config.group_protocols, warnings.iter().map(Warning::to_string).collect())
    }

    #[test]
    fn the_defaults_are_those_of_the_core() {
        let (protocols, warnings) = with(&[]);
        assert_eq!((protocols.defaults, warnings), (GroupDefaults::default(), vec![]));
        assert_eq!(protocols.consumer_assignors, [Assignor::Uniform, Assignor::Range]);
    }

    #[test]
    fn a_value_outside_its_bounds_widens_them_with_a_warning() {
        let (protocols, warnings) = with(&[
            ("group.consumer.heartbeat.interval.ms", "500"),
            (ASSIGNORS, "org.apache.kafka.coordinator.group.assignor.RangeAssignor"),
            (MIGRATION, "DISABLED"),
        ]);
        let heartbeat = Bounded { min: 500, default: 500, max: 15_000 };
        assert_eq!(protocols.defaults.consumer_heartbeat_interval_ms, heartbeat);
        assert_eq!(protocols.migration, MigrationPolicy::Disabled);
        assert_eq!(protocols.consumer_assignors, [Assignor::Range]);
        assert_eq!(warnings.len(), 1, "{warnings:?}");
    }
}
