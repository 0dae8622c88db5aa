//! Settings of Kafka 4 that Norn does not support, with Kafka's defaults and the reasons.
//!
//! A configuration may set the default value. Another value is ignored with a warning, or it is an error if ignoring it would
//! make the broker less safe than requested, or change what clients see or who is admitted. The names are those of `KafkaConfig`
//! in Kafka 4.3.

pub(super) mod names;
mod security;

use norn_core::metadata::{ConfigType, list};

use names::UNSUPPORTED;

/// Settings that are unsupported for the same reason.
#[derive(Debug)]
pub(super) struct UnsupportedGroup {
    pub reason: &'static str,
    /// Whether a value other than Kafka's default prevents startup.
    pub is_error: bool,
    /// Each setting with Kafka's type and default. `None` is null.
    pub names: &'static [(&'static str, ConfigType, Option<&'static str>)],
}

/// The settings for which Norn behaves as if they had a value other than Kafka's default.
const OWN_VALUES: &[(&str, Option<&str>)] = &[
    ("controller.quorum.append.linger.ms", Some("0")),
    ("group.consumer.assignment.interval.ms", Some("0")),
    ("group.coordinator.append.linger.ms", Some("0")),
    ("group.share.assignment.interval.ms", Some("0")),
    ("metadata.log.max.snapshot.interval.ms", Some("0")),
    ("metric.reporters", Some("")),
    ("socket.receive.buffer.bytes", Some("-1")),
    ("socket.send.buffer.bytes", Some("-1")),
];

/// Other spellings of Kafka's defaults.
const ALIASES: &[(&str, &[&str])] =
    &[("group.share.assignors", &["org.apache.kafka.coordinator.group.assignor.SimpleAssignor"])];

/// The sizes of Kafka's thread pools. Norn runs their tasks on its only pool.
const THREAD_POOLS: &[&str] = &["group.coordinator.background.threads", "group.coordinator.threads"];

/// Settings that Kafka's DescribeConfigs does not list, because they are internal.
const NOT_DESCRIBED: &[&str] = &[
    "controller.performance.always.log.threshold.ms",
    "controller.performance.sample.period.ms",
    "group.consumer.regex.refresh.interval.ms",
    "group.share.persister.class.name",
    "internal.metadata.delete.delay.millis",
    "internal.metadata.log.segment.bytes",
    "internal.metadata.max.batch.size.in.bytes",
    "log.initial.task.delay.ms",
    "remote.log.index.file.cache.ttl.ms",
    "remote.log.manager.task.retry.backoff.max.ms",
    "remote.log.manager.task.retry.backoff.ms",
    "remote.log.manager.task.retry.jitter",
    "server.max.startup.time.ms",
    "share.coordinator.cold.partition.snapshot.interval.ms",
    "share.coordinator.state.topic.prune.interval.ms",
    "unclean.leader.election.interval.ms",
    "unstable.api.versions.enable",
    "unstable.feature.versions.enable",
];

/// Prefixes of unsupported settings whose names are chosen by the user or by a plug-in: prefix, `is_error`, and reason.
const PREFIXES: &[(&str, bool, &str)] = &[
    ("config.providers.", true, "only the program `norn` replaces placeholders in values"),
    (
        "rlmm.config.",
        false,
        "Norn keeps the metadata of tiered storage in its quorum and in the object store",
    ),
    // These reach this table only as dynamic changes.
    ("rsm.config.", false, "Norn reads the options of the object store only at startup"),
];

/// Settings that Kafka removed before or in version 4, with a reason or a replacement. A name that ends in a dot is a
/// prefix.
const REMOVED: &[(&str, &str)] = &[
    ("zookeeper.", "Kafka no longer uses ZooKeeper"),
    ("control.plane.listener.name", "Kafka no longer uses ZooKeeper"),
    ("broker.id.generation.enable", "set node.id"),
    ("reserved.broker.max.id", "set node.id"),
    ("inter.broker.protocol.version", "versions are negotiated"),
    ("log.message.format.version", "logs contain only format v2"),
    ("log.message.downconversion.enable", "records are always converted for old clients"),
    (
        "log.message.timestamp.difference.max.ms",
        "use log.message.timestamp.before.max.ms and log.message.timestamp.after.max.ms",
    ),
    ("offsets.commit.required.acks", "offset commits wait for all in-sync replicas"),
    ("password.encoder.", "Kafka no longer uses ZooKeeper"),
    ("delegation.token.master.key", "use delegation.token.secret.key"),
    ("auto.include.jmx.reporter", "Norn serves its metrics at /metrics"),
    ("metrics.jmx.blacklist", "Norn serves its metrics at /metrics"),
    ("metrics.jmx.whitelist", "Norn serves its metrics at /metrics"),
    ("confluent.support.", "Norn sends no reports"),
    ("controlled.shutdown.max.retries", "a shutdown has its own deadline"),
    ("controlled.shutdown.retry.backoff.ms", "a shutdown has its own deadline"),
    ("controller.message.queue.size", "Kafka no longer uses ZooKeeper"),
    ("leader.imbalance.per.broker.percentage", "use auto.leader.rebalance.enable"),
    ("quota.consumer.default", "use `norn quota`"),
    ("quota.producer.default", "use `norn quota`"),
    ("replica.lag.max.messages", "use replica.lag.time.max.ms"),
    ("host.name", "use listeners"),
    ("port", "use listeners"),
    ("advertised.host.name", "use advertised.listeners"),
    ("advertised.port", "use advertised.listeners"),
];

/// One unsupported setting.
pub(super) struct Unsupported {
    /// Kafka's default.
    default: &'static str,
    /// Whether another value prevents startup.
    pub is_error: bool,
    pub reason: &'static str,
}

/// Finds an unsupported setting by its name.
pub(super) fn unsupported(name: &str) -> Option<Unsupported> {
    let exact = UNSUPPORTED.iter().find_map(|group| {
        let (.., default) = group.names.iter().find(|(known, ..)| *known == name)?;
        let default = default.unwrap_or_default();
        Some(Unsupported { default, is_error: group.is_error, reason: group.reason })
    });
    exact.or_else(|| {
        let (_, is_error, reason) = PREFIXES.iter().find(|(prefix, ..)| name.starts_with(prefix))?;
        Some(Unsupported { default: "", is_error: *is_error, reason })
    })
}

/// Returns whether a value of the unsupported setting `name` is Kafka's default, or only selects behaviour that Norn has built in.
pub(super) fn changes_nothing(name: &str, value: &str) -> bool {
    let default = unsupported(name).map(|setting| setting.default);
    let own_value = OWN_VALUES.iter().find(|(known, _)| *known == name).and_then(|(_, value)| *value);
    let mut built_in = security::BUILT_IN.iter().chain(ALIASES);
    default.into_iter().chain(own_value).any(|known| same_value(value, known))
        || built_in.any(|(known, values)| *known == name && values.contains(&value))
}

/// Returns why Kafka 4 no longer has the setting `name`.
pub(super) fn removed(name: &str) -> Option<&'static str> {
    let matches = |known: &str| if known.ends_with('.') { name.starts_with(known) } else { name == known };
    REMOVED.iter().find(|(known, _)| matches(known)).map(|(_, reason)| *reason)
}

/// Returns the names of all unsupported settings, except those with prefixes.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    UNSUPPORTED.iter().flat_map(|group| group.names.iter().map(|(name, ..)| *name))
}

/// An unsupported setting as DescribeConfigs lists it.
pub(super) struct FixedSetting {
    pub name: &'static str,
    pub kind: ConfigType,
    /// The value to which Norn's behaviour corresponds. `None` is null.
    pub value: Option<String>,
    /// Why it cannot be changed.
    pub reason: &'static str,
}

/// Returns the unsupported settings that Kafka's DescribeConfigs lists. `threads` is the size of the node's thread pool.
pub(super) fn fixed_settings(threads: usize) -> impl Iterator<Item = FixedSetting> {
    let of_group = move |group: &'static UnsupportedGroup| {
        group.names.iter().map(move |(name, kind, default)| {
            let own_value = OWN_VALUES.iter().find(|(known, _)| known == name);
            let value = own_value.map_or(*default, |(_, value)| *value).map(str::to_owned);
            let value = if THREAD_POOLS.contains(name) { Some(threads.to_string()) } else { value };
            FixedSetting { name, kind: *kind, value, reason: group.reason }
        })
    };
    UNSUPPORTED.iter().flat_map(of_group).filter(|setting| !NOT_DESCRIBED.contains(&setting.name))
}

/// Returns whether an unsupported setting may have `value`. The error is the reason why not. Returns `None` if the setting is not in
/// the table of unsupported ones.
pub(super) fn check_value(name: &str, value: &str) -> Option<Result<(), &'static str>> {
    let setting = unsupported(name)?;
    Some(if changes_nothing(name, value) { Ok(()) } else { Err(setting.reason) })
}

/// Returns whether two values are equal. Lists may contain blanks, and their order does not matter.
pub(super) fn same_value(value: &str, default: &str) -> bool {
    let sorted = |text| {
        let mut items = list(text);
        items.sort_unstable();
        items
    };
    value.trim().eq_ignore_ascii_case(default) || sorted(value) == sorted(default)
}
