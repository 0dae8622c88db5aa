//! The effective settings of this broker: the static configuration, and the dynamic changes in the metadata image.

use std::{collections::BTreeMap, sync::Arc};

use norn_core::metadata::{
    unkept_sync_interval, ConfigDef, ConfigLayers, ConfigMap, Image, RetentionDefaults, Topic, TopicConfig,
    TOPIC_CONFIGS,
};
use norn_core::throttle::Rates;
use norn_env::clock::Duration;
use norn_env::sync::Mutex;
use norn_protocol::types::{NodeId, TopicId};
use tracing::{error, warn};

use crate::{
    budgets::MemoryPlan,
    config::{setting, Config},
    ports::ConnectionLimits,
};

/// Kafka's default of `max.connections`. Here it stands for the connections for which the node has memory.
const CONNECTIONS_UNLIMITED: usize = i32::MAX as usize;

/// Resolves settings through their layers: topic, broker, cluster, and static configuration.
#[derive(Clone, Debug)]
pub(crate) struct EffectiveConfig {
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
        self.stated(image, "remote.log.startup.wait.ms")?.parse().ok().map(Duration::from_millis)
    }

    /// Returns whether a new replica of a tiered partition begins at the remote log end offset (KIP-1023).
    pub fn follows_from_tiered_end(&self, image: &Image) -> bool {
        let stated = self.stated(image, "follower.fetch.last.tiered.offset.enable");
        stated.is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    fn rate(&self, image: &Image, name: &str) -> Option<u64> {
        self.stated(image, name)?.parse().ok().filter(|rate| *rate < i64::MAX as u64)
    }

    /// Returns the value of a setting of this broker, unless it has its default.
    fn stated<'a>(&'a self, image: &'a Image, name: &str) -> Option<&'a str> {
        let ConfigLayers { broker, cluster, file, .. } = self.broker_layers(image);
        [broker, cluster, file].into_iter().find_map(|layer| layer.get(name)).map(|value| value.trim())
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
        if let Err(cause) = unkept_sync_interval(&layers) {
            if self.is_new_problem(topic.id, Problem::Synced, cause.to_string()) {
                warn!(topic = %topic.name, "the topic is synced as with flush.mode=sync: {cause}");
            }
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
            let own = config.clone();
            agreed.extend(&mut config, &layers);
            if config != own {
                self.warn_of_overruled_retention(image);
            }
        }
        match topic.mirrored() {
            // A mirrored topic's log start follows that of its source.
            Some(_) => TopicConfig { retention_ms: None, retention_bytes: None, ..config },
            None => config,
        }
    }

    /// Names the brokers whose files keep more records than this broker's file.
    fn warn_of_overruled_retention(&self, image: &Image) {
        let Some(own) = image.broker(self.node).and_then(|broker| broker.retention) else { return };
        let keeping_more =
            image.brokers().filter(|broker| broker.retention.is_some_and(|other| own.longest(other) != own));
        let nodes: Vec<_> = keeping_more.map(|broker| broker.node.to_string()).collect();
        let nodes = nodes.join(", ");
        if self.is_new_problem(TopicId::NONE, Problem::Overruled, nodes.clone()) {
            warn!(
                "this broker keeps more records than its settings say, because broker(s) {nodes} would keep them: give all \
                 brokers the same log.retention.*, log.cleaner.* and log.cleanup.policy, or set those with `norn cluster config`. This is \
                 expected during a rolling restart that changes them"
            );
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
