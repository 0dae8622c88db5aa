//! The effective settings of this broker: the static configuration, and the dynamic changes in the metadata image.

use std::{borrow::Cow, collections::BTreeMap, fmt, sync::Arc};

use norn_config::{Config, setting};
use norn_core::metadata::{
    ConfigDef, ConfigLayers, ConfigMap, Image, RetentionDefaults, TOPIC_CONFIGS, Topic, TopicConfig,
    unkept_sync_interval,
};
use norn_core::throttle::Rates;
use norn_env::clock::Duration;
use norn_env::sync::Mutex;
use norn_protocol::types::{NodeId, TopicId};
use tracing::{error, warn};

use crate::{budgets::MemoryPlan, ports::ConnectionLimits};

/// Kafka's default of `max.connections`. Here it stands for the connections for which the node has memory.
const CONNECTIONS_UNLIMITED: usize = i32::MAX as usize;

/// Resolves settings through their layers: topic, broker, cluster, and static configuration.
#[derive(Clone, Debug)]
pub struct EffectiveConfig {
    node: NodeId,
    static_config: Config,
    /// The values of `static_config` by name.
    static_values: ConfigMap,
    none: ConfigMap,
    /// The connections for which the node has memory, if its memory is known.
    planned_connections: Option<u64>,
    /// The last logged problem of each kind in each topic's settings. They are resolved often, and each problem is logged once.
    logged: Arc<Mutex<BTreeMap<(TopicId, Problem), String>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    Synced,
    WithoutEffect,
    Frozen,
    Overruled,
}

impl Problem {
    const KINDS: usize = 4;
}

/// The retention settings in a broker's file that do not apply, because the files of other brokers keep more.
pub struct OverruledRetention {
    /// The name of each setting, with the value that applies.
    pub settings: Vec<(&'static str, String)>,
    keeping_more: Vec<NodeId>,
}

impl OverruledRetention {
    /// Returns `None` if the file of broker `node` applies wherever no dynamic setting replaces it.
    pub fn of(image: &Image, node: NodeId) -> Option<OverruledRetention> {
        let own = image.broker(node)?.retention?;
        let agreed = RetentionDefaults::agreed(image).filter(|agreed| *agreed != own)?;
        let is_dynamic = |name: &str| {
            image.cluster_configs().contains_key(name)
                || image.broker_configs(node).is_some_and(|configs| configs.contains_key(name))
        };
        let own_settings = retention_settings(own);
        let mut settings = retention_settings(agreed);
        settings.retain(|setting| !own_settings.contains(setting) && !is_dynamic(setting.0));
        if settings.is_empty() {
            return None;
        }

        let keeping_more =
            image.brokers().filter(|broker| broker.retention.is_some_and(|other| own.longest(other) != own));
        Some(OverruledRetention { settings, keeping_more: keeping_more.map(|broker| broker.node).collect() })
    }
}

impl fmt::Display for OverruledRetention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes: Vec<_> = self.keeping_more.iter().map(NodeId::to_string).collect();
        let settings: Vec<_> = self.settings.iter().map(|(name, value)| format!("{name}={value}")).collect();
        write!(
            f,
            "this broker keeps more records than its settings say, because broker(s) {} would keep them. It applies {}: give all \
             brokers the same values, and remove any broker that will not return",
            nodes.join(", "),
            settings.join(" and ")
        )
    }
}

/// Returns the broker settings that state these defaults.
fn retention_settings(defaults: RetentionDefaults) -> Vec<(&'static str, String)> {
    let policies = [defaults.compact.then_some("compact"), defaults.delete.then_some("delete")];
    let policies: Vec<_> = policies.into_iter().flatten().collect();
    vec![
        ("log.retention.ms", defaults.ms.unwrap_or(-1).to_string()),
        ("log.retention.bytes", defaults.bytes.unwrap_or(-1).to_string()),
        ("log.cleanup.policy", policies.join(",")),
        ("log.cleaner.delete.retention.ms", defaults.tombstone_ms.to_string()),
        ("log.cleaner.min.compaction.lag.ms", defaults.compaction_lag_ms.to_string()),
        ("offsets.retention.minutes", (defaults.offsets_ms / 60_000).to_string()),
    ]
}

impl EffectiveConfig {
    pub fn new(config: &Config) -> Self {
        EffectiveConfig {
            node: NodeId(config.node_id),
            static_config: config.clone(),
            static_values: config.values().effective(),
            none: ConfigMap::new(),
            planned_connections: MemoryPlan::of(config, config.storage.log_dirs.len()).connections_max(),
            logged: Arc::default(),
        }
    }

    /// Returns the layers for a topic. `topic` contains the settings of the topic itself.
    pub fn topic_layers<'a>(&'a self, image: &'a Image, topic: &'a ConfigMap) -> ConfigLayers<'a> {
        ConfigLayers {
            topic,
            broker: image.broker_configs(self.node).unwrap_or(&self.none),
            cluster: image.cluster_configs(),
            file: &self.static_values,
        }
    }

    /// Returns the static settings with the retention that applies. Clients get this layer in place of the file, because they must
    /// learn how long a topic really keeps its records.
    pub fn applied_file(&self, image: &Image) -> Cow<'_, ConfigMap> {
        let mut file = Cow::Borrowed(&self.static_values);
        if let Some(overruled) = OverruledRetention::of(image, self.node) {
            let settings = overruled.settings.into_iter().map(|(name, value)| (name.to_owned(), value));
            file.to_mut().extend(settings);
        }
        file
    }

    /// Returns what [`EffectiveConfig::applied_file`] changes in the static settings.
    pub fn overruled_settings(&self, image: &Image) -> Option<Vec<(&'static str, String)>> {
        OverruledRetention::of(image, self.node).map(|overruled| overruled.settings)
    }

    /// Returns how long a partition remembers an inactive idempotent producer (`producer.id.expiration.ms`).
    pub fn producer_id_expiration(&self, image: &Image) -> Duration {
        let broker = image.broker_configs(self.node).unwrap_or(&self.none);
        let changes = image.cluster_configs().iter().chain(broker);
        let changes = changes.map(|(name, value)| (name.as_str(), value.as_str()));
        self.static_config.overridden(changes).producers.id_expiration
    }

    /// Returns the layers for a setting of this broker.
    pub fn broker_layers<'a>(&'a self, image: &'a Image) -> ConfigLayers<'a> {
        self.topic_layers(image, &self.none)
    }

    /// Returns whether leaders send consumers to the followers in their racks.
    pub fn is_rack_aware(&self) -> bool {
        self.static_config.replication.is_rack_aware
    }

    /// See [`Config::bootstraps_alone`].
    pub fn bootstraps_alone(&self) -> bool {
        self.static_config.bootstraps_alone()
    }

    /// Returns the limits on what this broker copies to another one.
    pub fn throttle_rates(&self, image: &Image, follower: NodeId) -> Rates {
        Rates::between(image, &self.static_values, self.node, follower)
    }

    /// Returns the bytes per second that this broker may copy to the object store; `None` without a limit.
    pub fn remote_copy_rate(&self, image: &Image) -> Option<u64> {
        self.rate(image, "remote.log.manager.copy.max.bytes.per.second")
    }

    /// Returns the bytes per second that this broker may read from the object store; `None` without a limit.
    pub fn remote_fetch_rate(&self, image: &Image) -> Option<u64> {
        self.rate(image, "remote.log.manager.fetch.max.bytes.per.second")
    }

    /// Returns how long tiered partitions wait for the store after a restart of all brokers; `None` without a limit.
    pub fn remote_startup_wait(&self, image: &Image) -> Option<Duration> {
        self.duration(image, "remote.log.startup.wait.ms")
    }

    /// Returns `remote.fetch.max.wait.ms`, if it is set.
    pub fn remote_fetch_wait(&self, image: &Image) -> Option<Duration> {
        self.duration(image, "remote.fetch.max.wait.ms")
    }

    /// Returns `remote.list.offsets.request.timeout.ms`, if it is set.
    pub fn remote_list_offsets_timeout(&self, image: &Image) -> Option<Duration> {
        self.duration(image, "remote.list.offsets.request.timeout.ms")
    }

    /// Returns whether a new replica of a tiered partition begins at the remote log end offset (KIP-1023).
    pub fn follows_from_tiered_end(&self, image: &Image) -> bool {
        let stated = self.stated(image, "follower.fetch.last.tiered.offset.enable");
        stated.is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    fn duration(&self, image: &Image, name: &str) -> Option<Duration> {
        self.stated(image, name)?.parse().ok().map(Duration::from_millis)
    }

    fn rate(&self, image: &Image, name: &str) -> Option<u64> {
        self.stated(image, name)?.parse().ok().filter(|rate| *rate < i64::MAX as u64)
    }

    /// Returns the value of a setting of this broker, unless it has its default.
    fn stated<'a>(&'a self, image: &'a Image, name: &str) -> Option<&'a str> {
        let ConfigLayers { broker, cluster, file, .. } = self.broker_layers(image);
        [broker, cluster, file].into_iter().find_map(|layer| layer.get(name)).map(|value| value.trim())
    }

    /// Returns how many connections this broker accepts per second; `None` without a limit.
    pub fn connection_creation_rate(&self, image: &Image) -> Option<u64> {
        self.rate(image, "max.connection.creation.rate")
    }

    /// Returns `max.connections.per.ip.overrides`.
    pub fn host_limits<'a>(&'a self, image: &'a Image) -> &'a str {
        self.stated(image, "max.connections.per.ip.overrides").unwrap_or_default()
    }

    pub fn connection_limits(&self, image: &Image) -> ConnectionLimits {
        let broker = image.broker_configs(self.node).unwrap_or(&self.none);
        let dynamic = |name: &str| {
            let value = broker.get(name).or_else(|| image.cluster_configs().get(name));
            value.and_then(|value| value.parse().ok())
        };
        let network = &self.static_config.network;
        let stated = dynamic("max.connections").unwrap_or(network.max_connections);
        let max = match self.planned_connections {
            Some(planned) if stated == CONNECTIONS_UNLIMITED => planned as usize,
            _ => stated,
        };
        ConnectionLimits {
            max,
            per_ip_max: dynamic("max.connections.per.ip").unwrap_or(network.max_connections_per_ip),
        }
    }

    /// Returns the settings of a topic on this broker. They were validated when they were set, but perhaps by another build, or
    /// under other defaults. A topic whose settings are invalid here is frozen.
    pub fn topic_config(&self, image: &Image, topic: &Topic) -> TopicConfig {
        self.forget_deleted(image);

        let layers = self.topic_layers(image, &topic.configs);
        if let Err(cause) = unkept_sync_interval(&layers)
            && self.is_new_problem(topic.id, Problem::Synced, cause.to_string())
        {
            warn!(topic = %topic.name, "the topic is synced as with flush.mode=sync: {cause}");
        }
        if let Some(warning) =
            self.new_warning(topic.id, layers.topic.iter(), |name| TOPIC_CONFIGS.get(name).ok())
        {
            warn!(topic = %topic.name, "{warning}");
        }
        if let Some(warning) =
            self.new_warning(TopicId::NONE, layers.cluster.iter().chain(layers.broker), setting)
        {
            warn!("{warning}");
        }

        let mut config = TopicConfig::resolve_stored(&layers).unwrap_or_else(|cause| {
            if self.is_new_problem(topic.id, Problem::Frozen, cause.to_string()) {
                error!(
                    code = "topic-settings-unsupported",
                    topic = %topic.name,
                    "this node cannot honour the topic's settings, so it accepts no records for the topic and deletes none; correct \
                     the setting, or upgrade this node: {cause}"
                );
            }
            TopicConfig::frozen()
        });
        if let Some(agreed) = RetentionDefaults::agreed(image) {
            agreed.extend(&mut config, &layers);
        }
        if let Some(overruled) = OverruledRetention::of(image, self.node)
            && self.is_new_problem(TopicId::NONE, Problem::Overruled, overruled.to_string())
        {
            warn!("{overruled}. This is expected during a rolling restart that changes them");
        }
        match topic.mirrored() {
            // A mirrored topic's log start follows that of its source.
            Some(_) => TopicConfig { retention_ms: None, retention_bytes: None, ..config },
            None => config,
        }
    }

    /// Returns a warning about settings that have no effect, unless it was already logged. For broker settings, `topic` is
    /// `TopicId::NONE`.
    fn new_warning<'a>(
        &self,
        topic: TopicId,
        set: impl Iterator<Item = (&'a String, &'a String)>,
        definition: impl Fn(&str) -> Option<&'static ConfigDef>,
    ) -> Option<String> {
        let warnings = set.filter_map(|(name, value)| definition(name)?.warning_for(value));
        let text = warnings.into_iter().collect::<Vec<_>>().join("; ");
        if text.is_empty() {
            return None;
        }
        let is_new = self.is_new_problem(topic, Problem::WithoutEffect, text.clone());
        is_new.then_some(text)
    }

    /// Forgets the problems of deleted topics, once such entries must make up more than half of the table.
    fn forget_deleted(&self, image: &Image) {
        let mut logged = self.logged.lock();
        if logged.len() > 2 * Problem::KINDS * (image.topic_count() + 1) {
            logged.retain(|(topic, _), _| *topic == TopicId::NONE || image.topic(*topic).is_some());
        }
    }

    /// Returns whether this problem differs from the topic's last logged one of its kind.
    fn is_new_problem(&self, topic: TopicId, kind: Problem, cause: String) -> bool {
        let mut logged = self.logged.lock();
        logged.insert((topic, kind), cause.clone()) != Some(cause)
    }
}

#[cfg(test)]
mod tests {
    use norn_core::metadata::{Batch, ConfigResource, Record, State};
    use uuid::Uuid;

    use super::*;

    fn config_with(name: &str, value: &str) -> TopicConfig {
        let id = TopicId(Uuid::max());
        let mut state = State::new();
        let resource = ConfigResource::Topic(id);
        let name = name.to_owned();
        let value = Some(value.to_owned());
        let records = vec![Record::Topic { id, name: "t".into() }, Record::Config { resource, name, value }];
        state.apply(1, &Batch { records }).unwrap();
        EffectiveConfig::new(&Config::default()).topic_config(state.image(), state.image().topic(id).unwrap())
    }

    #[test]
    fn a_topic_with_an_unknown_setting_or_value_loses_no_records_and_gets_none() {
        assert!(!config_with("cleanup.policy", "compact").is_frozen);
        for (name, value) in [("cleanup.policy", "archive"), ("flush.mode", "twice"), ("archive.ms", "1")] {
            let config = config_with(name, value);
            assert!(config.is_frozen && !config.cleanup_policy.delete, "{name}");
            assert_eq!((config.retention_ms, config.min_insync_replicas), (None, i32::MAX));
        }
    }

    #[test]
    fn the_problems_of_deleted_topics_are_forgotten() {
        let config = EffectiveConfig::new(&Config::default());
        let deleted = (1..100).map(|id| TopicId(Uuid::from_u128(id)));
        for topic in deleted.chain([TopicId::NONE]) {
            assert!(config.is_new_problem(topic, Problem::WithoutEffect, String::new()));
        }
        config.forget_deleted(&Image::default());
        assert!(config.logged.lock().keys().eq([&(TopicId::NONE, Problem::WithoutEffect)]));
    }
}
