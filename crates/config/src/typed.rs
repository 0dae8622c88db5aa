//! The typed and validated configuration, including defaults. Each dynamic change creates a new one.

use std::path::PathBuf;
use std::time::Duration;

use norn_core::controller::INTERNAL_TOPICS_SETTING;
use norn_core::metadata::{FeatureLevel, FlushMode};

use super::acl::{self, AclSettings};
use super::error::{ConfigError, Warning};
use super::group_protocols::{self, GroupProtocols};
use super::identity::{has_role, node_id};
use super::listener::{Listener, SecurityProtocol};
use super::quorum::{self, Quorum};
use super::secret::Redaction;
use super::source::Layer;
use super::values::Values;
use super::{cluster, consistency, peer_port, tls};
use crate::security::keys::Platform;

/// The default `http.port` of a dedicated controller. Kafka's files run one beside a broker, on the same machine.
const CONTROLLER_HTTP_PORT: &str = "9645";

/// The configuration of one broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// `node.id`.
    pub node_id: i32,
    /// `broker.rack`.
    pub rack: Option<String>,
    /// The highest feature level that this node supports.
    pub feature_level_max: FeatureLevel,
    /// The listeners for clients. Only a dedicated controller has none.
    pub listeners: Vec<Listener>,
    /// The quorum settings, or `None` in a single-node cluster.
    pub quorum: Option<Quorum>,
    /// `http.port`. 0 means any free port, and `None` no port.
    pub http_port: Option<u16>,
    pub quorum_timeouts: QuorumTimeouts,
    pub sessions: Sessions,
    pub replication: Replication,
    pub network: Network,
    pub topics: Topics,
    pub storage: Storage,
    pub groups: Groups,
    pub group_protocols: GroupProtocols,
    pub offsets: Offsets,
    pub producers: Producers,
    pub transactions: Transactions,
    pub acl: AclSettings,
    pub platform: Platform,
    pub(super) values: Values,
}

/// The timeouts of the metadata quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumTimeouts {
    /// `controller.quorum.election.timeout.ms`.
    pub election: Duration,
    /// `controller.quorum.election.backoff.max.ms`.
    pub election_backoff_max: Duration,
    /// `controller.quorum.fetch.timeout.ms`.
    pub fetch: Duration,
    /// `controller.quorum.request.timeout.ms`.
    pub request: Duration,
}

/// The default silence timeout: four pings. With a controller election and a client's search for new leaders, an outage stays below 4 s.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Sessions of brokers with the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sessions {
    /// `broker.session.timeout.ms`.
    pub timeout: Duration,
    /// `broker.silence.timeout.ms`, but at most the session timeout.
    pub silence_timeout: Duration,
    /// `broker.heartbeat.interval.ms`, but at most a third of the timeout, so that a lost heartbeat does not fence the
    /// broker.
    pub heartbeat_interval: Duration,
}

/// Replication between brokers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replication {
    /// `replica.lag.time.max.ms`.
    pub lag_time_max: Duration,
    /// `leader.imbalance.check.interval.seconds`; `None` without `auto.leader.rebalance.enable`.
    pub leader_imbalance_check_interval: Option<Duration>,
    /// Whether `replica.selector.class` is Kafka's rack-aware one.
    pub is_rack_aware: bool,
}

/// Limits of connections and requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Network {
    /// `connections.max.idle.ms`. With `None`, idle connections stay open.
    pub connections_max_idle: Option<Duration>,
    pub max_connections: usize,
    pub max_connections_per_ip: usize,
    /// The limit on queued requests of each connection.
    pub queued_max_requests: usize,
    /// `max.incremental.fetch.session.cache.slots`.
    pub fetch_session_slots: usize,
    pub socket_request_max_bytes: usize,
    /// The memory for requests of all connections together. `None` means the default of `Budgets`.
    pub queued_max_request_bytes: Option<u64>,
    pub fetch_max_bytes: usize,
    /// `max.request.partition.size.limit`.
    pub described_partitions_max: i32,
}

/// Defaults for new topics, and the permissions to create and delete topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topics {
    pub num_partitions: i32,
    pub default_replication_factor: i16,
    /// The default for topics without a value, unless one is set for the whole cluster.
    pub min_insync_replicas: u32,
    pub auto_create: bool,
    pub delete_enable: bool,
    /// Whether clients may delete and grow internal topics.
    pub change_internal: bool,
}

/// The data directories, and how they are used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Storage {
    /// One for each disk, at least one.
    pub log_dirs: Vec<PathBuf>,
    /// The default for topics without `flush.mode`.
    pub flush_mode: FlushMode,
    pub retention_check_interval: Duration,
    /// Free space below which producers are rejected.
    pub min_free_bytes: u64,
    /// Space that each data directory reserves for metadata and a clean shutdown on a full disk.
    pub reserve_bytes: u64,
    /// How long a write or a sync may take before the disk counts as stalled.
    pub stall_timeout: Duration,
    /// How many times slower a disk may be than the disks of the other replicas; 0 for no limit.
    pub slow_factor: u32,
    /// The timeout for a metadata log write, after which this node stops participating in the quorum.
    pub metadata_stall_timeout: Duration,
    /// The length of each file in a data directory's journal.
    pub journal_file_bytes: u64,
    /// A limit on open segment files per data directory, if it is below the limit derived from `ulimit -n`.
    pub open_files_max: Option<usize>,
    /// The number of metadata commands between two snapshots.
    pub metadata_snapshot_entries: u64,
}

/// Limits of consumer groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Groups {
    pub initial_rebalance_delay: Duration,
    pub min_session_timeout: Duration,
    pub max_session_timeout: Duration,
    pub max_size: usize,
}

/// Committed offsets, and the topic that stores them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offsets {
    pub topic_num_partitions: i32,
    pub topic_replication_factor: i16,
    pub topic_segment_bytes: i32,
    pub retention: Duration,
    pub retention_check_interval: Duration,
    pub metadata_max_bytes: usize,
    pub commit_timeout: Duration,
}

/// Idempotent producers, and the validation of their records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Producers {
    pub id_expiration: Duration,
    /// Whether compressed batches are validated by their headers alone.
    pub trust_compressed_batches: bool,
}

/// Limits of transactions, and the topic that stores their state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transactions {
    pub max_timeout: Duration,
    pub first_epoch: i16,
    pub id_expiration: Duration,
    pub topic_num_partitions: i32,
    pub topic_replication_factor: i16,
    pub topic_min_isr: i32,
    pub topic_segment_bytes: i32,
}

impl Config {
    /// Combines `layers`. Their order only matters within the same rank, where later ones take precedence. Returns the
    /// configuration with warnings, or all errors.
    pub fn from_layers(layers: Vec<Layer>) -> Result<(Config, Vec<Warning>), Vec<ConfigError>> {
        let redaction = Redaction::new(&layers);
        let (mut values, mut warnings, mut errors) = Values::from_layers(layers);
        quorum::set_defaults(&mut values);
        if !has_role(&values, "broker") {
            values.set_default("http.port", CONTROLLER_HTTP_PORT);
        }

        let quorum = quorum::quorum(&values).unwrap_or_else(|error| {
            errors.push(*error);
            None
        });
        let listeners = match cluster::listeners(&values, quorum.is_some(), &mut warnings) {
            Ok(listeners) => listeners,
            Err(found) => {
                errors.extend(found);
                Vec::new()
            }
        };
        cluster::check(&values, quorum.as_ref(), &mut warnings, &mut errors);
        super::sasl::check(&values, &listeners, &mut warnings, &mut errors);

        let of_peers = quorum.as_ref().map(|quorum| &quorum.listener);
        tls::check(&values, &listeners, of_peers, &mut warnings, &mut errors);
        peer_port::check(&values, &mut errors);
        consistency::check(&values, &mut warnings, &mut errors);
        acl::check(&values, &mut warnings, &mut errors);
        group_protocols::check(&values, &mut warnings, &mut errors);
        super::http::check(&values, &mut errors);
        super::tier::check(&values, &mut warnings, &mut errors);

        let is_secured = |listener: &Listener| {
            values
                .protocol_of(&listener.name)
                .is_some_and(|protocol| protocol.has_tls() || protocol.has_sasl())
        };
        super::values::reject_unknown_for_listeners(listeners.iter().any(is_secured), &warnings, &mut errors);
        redaction.apply(&mut errors, &mut warnings);
        if errors.is_empty() { Ok((Config::build(values, listeners, quorum), warnings)) } else { Err(errors) }
    }

    /// Returns this configuration with dynamic changes applied. Invalid changes are ignored, because changes are validated when
    /// they are set.
    pub fn overridden<'a>(&self, changes: impl Iterator<Item = (&'a str, &'a str)>) -> Config {
        let changed =
            Config::build(self.values.overridden(changes), self.listeners.clone(), self.quorum.clone());
        Config { platform: self.platform, ..changed }
    }

    /// Adds decoders for more formats of key stores, and the system's trusted certificates.
    pub fn set_platform(&mut self, platform: Platform) {
        self.platform = platform;
    }

    pub fn platform(&self) -> Platform {
        self.platform
    }

    /// Returns the untyped values by name.
    pub fn values(&self) -> &Values {
        &self.values
    }

    /// Sets this machine's name as the advertised host of listeners on all interfaces without `advertised.listeners`.
    pub fn set_host_name(&mut self, name: &str) {
        for listener in self.all_listeners_mut() {
            if listener.advertised.host.is_empty() {
                listener.advertised.host = name.to_owned();
            }
        }
        if let Some(quorum) = &mut self.quorum {
            quorum.found_if_only_server(self.node_id);
        }
    }

    /// Returns whether this node serves clients and has replicas. Otherwise it is a dedicated controller.
    pub fn is_broker(&self) -> bool {
        !self.listeners.is_empty()
    }

    /// Returns the protocol of the listener with this name.
    pub fn protocol_of(&self, listener: &str) -> SecurityProtocol {
        self.values.protocol_of(listener).unwrap_or(SecurityProtocol::Plaintext)
    }

    /// Returns whether this node is a broker and a controller, and its settings name no other node.
    pub fn is_alone(&self) -> bool {
        let names_only_itself =
            |quorum: &Quorum| quorum.bootstrap_servers.is_empty() && quorum.voters.keys().eq([&self.node_id]);
        self.is_broker()
            && has_role(&self.values, "controller")
            && self.quorum.as_ref().is_none_or(names_only_itself)
    }

    /// Sets the topic defaults for this number of initial voters, unless the settings list more voters. The metadata
    /// log records the initial voters, so that nodes that join later use the same defaults.
    pub fn set_initial_voters(&mut self, initial_voters: usize) {
        if initial_voters > self.values.list(quorum::VOTERS).len().max(1) {
            quorum::set_replica_defaults(&mut self.values, initial_voters);
            let v = ValidValues(&self.values);
            self.topics.default_replication_factor = v.short("default.replication.factor");
            self.topics.min_insync_replicas = v.int("min.insync.replicas").unsigned_abs();
            self.offsets.topic_replication_factor = v.short("offsets.topic.replication.factor");
            self.transactions = v.transactions();
            self.group_protocols = GroupProtocols::new(&self.values);
        }
    }

    /// Returns whether the default replication factor must be capped, because it is derived from the number of dedicated
    /// controllers, which may exceed the number of brokers.
    pub fn caps_default_replicas(&self) -> bool {
        !self.is_broker() && self.derives_default_replicas()
    }

    /// Returns whether the default replication factor follows from the number of voters.
    pub fn derives_default_replicas(&self) -> bool {
        !self.values.is_stated("default.replication.factor")
    }

    /// Returns the partition count and replication factor for auto-created topics. -1 lets the controller decide. As in Kafka, a
    /// broker-only node uses its own values if they are set.
    pub fn auto_created(&self) -> (i32, i16) {
        let is_own = |name: &str| !has_role(&self.values, "controller") && self.values.is_stated(name);
        (
            if is_own("num.partitions") { self.topics.num_partitions } else { -1 },
            if is_own("default.replication.factor") { self.topics.default_replication_factor } else { -1 },
        )
    }

    /// Returns the listeners for clients, and the one for other nodes.
    pub fn all_listeners_mut(&mut self) -> impl Iterator<Item = &mut Listener> {
        self.listeners.iter_mut().chain(self.quorum.as_mut().map(|quorum| &mut quorum.listener))
    }

    fn build(values: Values, listeners: Vec<Listener>, quorum: Option<Quorum>) -> Config {
        let v = ValidValues(&values);
        Config {
            node_id: node_id(&values),
            rack: values.value("broker.rack").map(str::to_owned),
            feature_level_max: v.feature_level_max(),
            listeners,
            quorum,
            http_port: u16::try_from(v.number("http.port")).ok(),
            quorum_timeouts: v.quorum_timeouts(),
            sessions: v.sessions(),
            replication: v.replication(),
            network: v.network(),
            topics: Topics {
                num_partitions: v.int("num.partitions"),
                default_replication_factor: v.short("default.replication.factor"),
                min_insync_replicas: v.int("min.insync.replicas").unsigned_abs(),
                auto_create: values.flag("auto.create.topics.enable"),
                delete_enable: values.flag("delete.topic.enable"),
                change_internal: values.flag(INTERNAL_TOPICS_SETTING),
            },
            storage: Storage {
                log_dirs: values.list("log.dirs").into_iter().map(PathBuf::from).collect(),
                flush_mode: match values.value("flush.mode") {
                    Some("async") => FlushMode::Async,
                    _ => FlushMode::Sync,
                },
                retention_check_interval: v.0.duration("log.retention.check.interval.ms"),
                min_free_bytes: v.number("log.dir.min.free.bytes") as u64,
                reserve_bytes: v.number("internal.reserve.bytes") as u64,
                stall_timeout: v.0.duration("log.dir.stall.timeout.ms"),
                slow_factor: v.number("log.dir.slow.factor") as u32,
                metadata_stall_timeout: v.0.duration("metadata.log.stall.timeout.ms"),
                open_files_max: v.0.number("internal.log.dir.open.files.max").map(|max| max as usize),
                journal_file_bytes: v.number("internal.journal.file.bytes") as u64,
                metadata_snapshot_entries: v.number("internal.metadata.snapshot.entries") as u64,
            },
            groups: v.groups(),
            group_protocols: GroupProtocols::new(&values),
            offsets: Offsets {
                topic_num_partitions: v.int("offsets.topic.num.partitions"),
                topic_replication_factor: v.short("offsets.topic.replication.factor"),
                topic_segment_bytes: v.int("offsets.topic.segment.bytes"),
                retention: v.0.duration("offsets.retention.minutes"),
                retention_check_interval: v.0.duration("offsets.retention.check.interval.ms"),
                metadata_max_bytes: v.size("offset.metadata.max.bytes"),
                commit_timeout: v.0.duration("offsets.commit.timeout.ms"),
            },
            producers: Producers {
                id_expiration: v.0.duration("producer.id.expiration.ms"),
                trust_compressed_batches: values.flag("trust.compressed.batches"),
            },
            transactions: v.transactions(),
            acl: AclSettings::new(&values),
            platform: Platform::default(),
            values,
        }
    }
}

impl Default for Config {
    /// Returns the configuration of `norn serve` without any settings.
    fn default() -> Config {
        Config::from_layers(Vec::new()).expect("the table's own defaults agree with each other").0
    }
}

/// Reads validated values as numbers. The table bounds them to the width of their types.
struct ValidValues<'a>(&'a Values);

impl ValidValues<'_> {
    fn feature_level_max(&self) -> FeatureLevel {
        let stated = self.0.number("internal.feature.level.max");
        stated.map_or(FeatureLevel::HIGHEST, |level| FeatureLevel(level as u16))
    }

    fn sessions(&self) -> Sessions {
        let timeout = self.0.duration("broker.session.timeout.ms");
        let heartbeat_interval = self.0.duration("broker.heartbeat.interval.ms").min(timeout / 3);
        // An operator who sets the session timeout has also chosen how long a broker may be silent.
        let default = if self.0.is_stated("broker.session.timeout.ms") { timeout } else { SILENCE_TIMEOUT };
        let stated = self.0.optional_duration("broker.silence.timeout.ms");
        Sessions { timeout, silence_timeout: stated.unwrap_or(default).min(timeout), heartbeat_interval }
    }

    fn replication(&self) -> Replication {
        let interval = self.0.duration("leader.imbalance.check.interval.seconds");
        Replication {
            lag_time_max: self.0.duration("replica.lag.time.max.ms"),
            leader_imbalance_check_interval: self.0.flag("auto.leader.rebalance.enable").then_some(interval),
            is_rack_aware: self.0.value(consistency::SELECTOR) == Some(consistency::RACK_AWARE_SELECTOR),
        }
    }

    fn quorum_timeouts(&self) -> QuorumTimeouts {
        QuorumTimeouts {
            election: self.0.duration("controller.quorum.election.timeout.ms"),
            election_backoff_max: self.0.duration("controller.quorum.election.backoff.max.ms"),
            fetch: self.0.duration("controller.quorum.fetch.timeout.ms"),
            request: self.0.duration("controller.quorum.request.timeout.ms"),
        }
    }

    fn groups(&self) -> Groups {
        Groups {
            initial_rebalance_delay: self.0.duration("group.initial.rebalance.delay.ms"),
            min_session_timeout: self.0.duration("group.min.session.timeout.ms"),
            max_session_timeout: self.0.duration("group.max.session.timeout.ms"),
            max_size: self.size("group.max.size"),
        }
    }

    fn transactions(&self) -> Transactions {
        Transactions {
            max_timeout: self.0.duration("transaction.max.timeout.ms"),
            id_expiration: self.0.duration("transactional.id.expiration.ms"),
            first_epoch: self.short("internal.producer.first.epoch"),
            topic_num_partitions: self.int("transaction.state.log.num.partitions"),
            topic_replication_factor: self.short("transaction.state.log.replication.factor"),
            topic_min_isr: self.int("transaction.state.log.min.isr"),
            topic_segment_bytes: self.int("transaction.state.log.segment.bytes"),
        }
    }

    fn network(&self) -> Network {
        Network {
            connections_max_idle: self.0.optional_duration("connections.max.idle.ms"),
            max_connections: self.size("max.connections"),
            max_connections_per_ip: self.size("max.connections.per.ip"),
            queued_max_requests: self.size("queued.max.requests"),
            fetch_session_slots: self.size("max.incremental.fetch.session.cache.slots"),
            socket_request_max_bytes: self.size("socket.request.max.bytes"),
            queued_max_request_bytes: self.optional("queued.max.request.bytes").filter(|bytes| *bytes > 0),
            fetch_max_bytes: self.size("fetch.max.bytes"),
            described_partitions_max: self.int("max.request.partition.size.limit"),
        }
    }

    fn number(&self, name: &str) -> i64 {
        self.0.number(name).expect("a validated numeric setting with a default")
    }

    fn int(&self, name: &str) -> i32 {
        i32::try_from(self.number(name)).expect("bounded by the table to 32 bits")
    }

    fn short(&self, name: &str) -> i16 {
        i16::try_from(self.number(name)).expect("bounded by the table to 16 bits")
    }

    fn size(&self, name: &str) -> usize {
        usize::try_from(self.number(name)).expect("bounded by the table from 0")
    }

    /// Returns the setting's value as a number, or `None` if it is negative.
    fn optional(&self, name: &str) -> Option<u64> {
        u64::try_from(self.number(name)).ok()
    }
}
