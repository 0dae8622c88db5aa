//! The table of settings, grouped by area. Names and defaults are those of Kafka 4, unless the documentation of a setting
//! says otherwise. Kafka's other settings are in `unsupported`.

mod acl;
mod cleaner;
mod connections;
mod group_protocols;
mod groups;
mod keys;
mod log;
mod memory;
mod mirror;
mod monitoring;
mod quorum;
mod quotas;
mod sasl;
pub(super) mod threads;
mod throttles;
mod tier;
mod tls;
mod transactions;
mod tuning;

use norn_core::controller::INTERNAL_TOPICS_SETTING;
use norn_core::metadata::ConfigType::{Boolean, Int, List, Long, Short, String};
use norn_core::metadata::{Allowed, ConfigDef, ConfigTable, ConfigType, FeatureLevel, Synonym, UpdateMode};

/// The default of `listener.security.protocol.map`: each protocol is also the name of a listener.
const DEFAULT_PROTOCOL_MAP: &str =
    "PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL";

/// The bounds of `http.port`. -1 means no port, 0 any free one.
const HTTP_PORT: Allowed = Allowed::Between(-1, 65_535);

const fn with_default(
    name: &'static str,
    kind: ConfigType,
    default: &'static str,
    allowed: Allowed,
    doc: &'static str,
) -> ConfigDef {
    ConfigDef::new(name, kind, Some(default), doc).allowed(allowed)
}

/// Defines a setting whose default is null.
const fn nullable(name: &'static str, kind: ConfigType, allowed: Allowed, doc: &'static str) -> ConfigDef {
    ConfigDef::new(name, kind, None, doc).allowed(allowed)
}

/// Lets clients change a setting while the broker runs. As in Kafka, this includes the defaults of topic settings.
const fn dynamic(def: ConfigDef) -> ConfigDef {
    def.update(UpdateMode::Dynamic)
}

/// Like [`dynamic`], for a setting that version 0.6 ignores.
const fn newly_dynamic(def: ConfigDef) -> ConfigDef {
    ConfigDef { level: Some(FeatureLevel::SAFE_DEFAULTS), ..dynamic(def) }
}

/// Defines another name for a setting. Its unit is `factor` times as large.
const fn synonym(name: &'static str, factor: i64) -> Synonym {
    Synonym { name, factor }
}

const NODE: [ConfigDef; 8] = [
    with_default("node.id", Int, "1", Allowed::AtLeast(0), "Id of this node, unique in its cluster.")
        .synonyms(&[synonym("broker.id", 1)]),
    with_default(
        "broker.id",
        Int,
        "-1",
        Allowed::Any,
        "Former name of node.id. If both are set, they must be equal.",
    ),
    with_default(
        "process.roles",
        List,
        "broker,controller",
        Allowed::EachOf(&["broker", "controller"]),
        "Roles of this node. Without broker it is a dedicated controller, which has no clients and no \
         replicas. The roles do not determine which nodes are voters.",
    ),
    with_default(
        "controller.quorum.voters",
        List,
        "",
        Allowed::Any,
        "The initial voters that bootstrap a new cluster, as id@host:port. The list must be the same on \
         all of them. Afterwards, the metadata log determines the voters. Without this setting and \
         controller.quorum.bootstrap.servers, the node runs as a single-node cluster.",
    ),
    with_default(
        "controller.quorum.bootstrap.servers",
        List,
        "",
        Allowed::Any,
        "Nodes of an existing cluster, as host:port of their controller listeners. This node joins that \
         cluster as a non-voter. If the list has only this node's own listener, the node bootstraps a new \
         cluster.",
    ),
    with_default(
        "controller.listener.names",
        List,
        "",
        Allowed::Any,
        "The listener to which other nodes connect, for all traffic between nodes. Without one, a voter \
         listens at its address in controller.quorum.voters, and another node on a free port. With \
         controller.quorum.bootstrap.servers the default is CONTROLLER.",
    ),
    nullable(
        "cluster.id",
        String,
        Allowed::Any,
        "Id of the cluster. A new cluster gets it in place of a random one, and no other cluster may have it. A \
         node refuses to start in a cluster with another id. In Kafka, the id is given when a node is formatted.",
    ),
    nullable(
        "broker.rack",
        String,
        Allowed::Any,
        "Rack of this node. New replicas go to different racks first.",
    ),
];

const SESSIONS: [ConfigDef; 3] = [
    with_default(
        "broker.session.timeout.ms",
        Int,
        "9000",
        Allowed::AtLeast(1_000),
        "How long a broker may go without a heartbeat before other brokers take over the leadership of \
         its partitions.",
    ),
    nullable(
        "broker.silence.timeout.ms",
        Int,
        Allowed::AtLeast(1_000),
        "Like broker.session.timeout.ms, for a broker that sends no traffic at all, such as a frozen one. \
         By default 2000, or broker.session.timeout.ms if that is set.",
    ),
    with_default(
        "broker.heartbeat.interval.ms",
        Int,
        "2000",
        Allowed::AtLeast(1),
        "Interval between heartbeats of a broker; at most a third of broker.session.timeout.ms.",
    ),
];

const REPLICATION: [ConfigDef; 4] = [
    nullable(
        "replica.selector.class",
        String,
        Allowed::Any,
        "With org.apache.kafka.common.replica.RackAwareReplicaSelector, consumers read from an in-sync replica whose broker.rack \
         is their client.rack.",
    ),
    with_default(
        "replica.lag.time.max.ms",
        Long,
        "30000",
        Allowed::AtLeast(100),
        "A follower leaves the in-sync replicas if it has not caught up with its leader for this long.",
    ),
    with_default(
        "auto.leader.rebalance.enable",
        Boolean,
        "true",
        Allowed::Any,
        "Whether leadership returns to a partition's preferred replica once it is in sync, such as after a restart of its broker.",
    ),
    with_default(
        "leader.imbalance.check.interval.seconds",
        Long,
        "10",
        Allowed::AtLeast(1),
        "Interval at which the controller moves leadership to the preferred replicas.",
    ),
];

const LISTENERS: [ConfigDef; 5] = [
    with_default(
        "listeners",
        List,
        "PLAINTEXT://127.0.0.1:9092",
        Allowed::Any,
        "Addresses to listen on, as NAME://host:port. Port 0 means any free port. An empty host or 0.0.0.0 means all \
         interfaces, with IPv4 and IPv6. Kafka's default is all interfaces.",
    ),
    nullable(
        "advertised.listeners",
        List,
        Allowed::Any,
        "Addresses to which clients connect, as NAME://host:port. The default is listeners. Required if a listener has the \
         host 0.0.0.0 or [::].",
    ),
    with_default(
        "listener.security.protocol.map",
        String,
        DEFAULT_PROTOCOL_MAP,
        Allowed::Any,
        "Protocol of each listener name: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL.",
    ),
    nullable(
        "inter.broker.listener.name",
        String,
        Allowed::Any,
        "Kafka's inter-broker listener. Norn replicates through the controller listener instead, which \
         must use SSL unless this listener is PLAINTEXT.",
    ),
    with_default(
        "http.port",
        Int,
        "9644",
        HTTP_PORT,
        "Port of /metrics, /healthz, /readyz, /stoppablez and /debug/waits, on the host of the first listener. 0 means any free port, -1 none. A \
         dedicated controller's default is 9645. Not a setting of Kafka.",
    ),
];

const NETWORK: [ConfigDef; 6] = [
    with_default(
        "socket.request.max.bytes",
        Int,
        "104857600",
        Allowed::AtLeast(1),
        "Maximum size of a request. A larger one closes the connection.",
    ),
    with_default(
        "queued.max.requests",
        Int,
        "500",
        Allowed::AtLeast(1),
        "Maximum number of pending requests of one connection. Then the broker stops reading from it.",
    ),
    with_default(
        "queued.max.request.bytes",
        Long,
        "-1",
        Allowed::Any,
        "Maximum memory for the received requests of all connections. Then the broker stops reading more. Half of it is for \
         records, in equal shares for the log directories. The limits for decoded requests, responses and sessions follow this \
         value, and together they may use about eight times as much. -1 means 64 MiB for each 4 of num.network.threads, from \
         64 to 512 MiB, and at least 16 MiB for each log directory. Any value is lowered until all buffers fit into 3/8 of the \
         node's memory.",
    ),
    with_default(
        "max.incremental.fetch.session.cache.slots",
        Int,
        "1000",
        Allowed::AtLeast(0),
        "Maximum number of incremental fetch sessions (KIP-227) of all connections.",
    ),
    with_default(
        "fetch.max.bytes",
        Int,
        "57671680",
        Allowed::AtLeast(1024),
        "Maximum size of a Fetch response, even if the client requests more.",
    ),
    with_default(
        "max.request.partition.size.limit",
        Int,
        "2000",
        Allowed::AtLeast(1),
        "Maximum number of partitions in a DescribeTopicPartitions response.",
    ),
];

const TOPICS: [ConfigDef; 8] = [
    with_default(
        "num.partitions",
        Int,
        "1",
        Allowed::AtLeast(1),
        "Default number of partitions of a new topic.",
    ),
    with_default(
        "default.replication.factor",
        Int,
        "1",
        Allowed::Between(1, 32_767),
        "Default number of replicas of a new topic. By default the number of initial voters, up to 3.",
    ),
    with_default(
        "auto.create.topics.enable",
        Boolean,
        "true",
        Allowed::Any,
        "Create a missing topic when a client requests its metadata.",
    ),
    nullable(
        "create.topics",
        String,
        Allowed::Any,
        "Topics to create at every startup if they are missing, as NAME[:PARTITIONS[:REPLICAS[:POLICY]]] \
         with commas between them. Needs a listener with the protocol PLAINTEXT. Not a setting of Kafka.",
    ),
    with_default("delete.topic.enable", Boolean, "true", Allowed::Any, "Allow DeleteTopics."),
    with_default(
        INTERNAL_TOPICS_SETTING,
        Boolean,
        "false",
        Allowed::Any,
        "Allow clients to delete internal topics such as __consumer_offsets, to add partitions, and to let their records \
         expire. Not a setting of Kafka.",
    ),
    dynamic(with_default(
        "min.insync.replicas",
        Int,
        "1",
        Allowed::AtLeast(1),
        "Minimum number of in-sync replicas for producers with acks=all. By default 2 in a cluster with at least 3 initial voters.",
    )),
    dynamic(with_default(
        "unclean.leader.election.enable",
        Boolean,
        "false",
        Allowed::Any,
        "Whether an out-of-sync replica may become leader when no in-sync replica is left. This loses \
         records.",
    )),
];

const PRODUCERS: [ConfigDef; 3] = [
    dynamic(with_default(
        "producer.id.expiration.ms",
        Int,
        "86400000",
        Allowed::AtLeast(1),
        "How long a partition remembers an inactive idempotent producer.",
    )),
    with_default(
        "producer.id.expiration.check.interval.ms",
        Int,
        "600000",
        Allowed::AtLeast(1),
        "Interval between checks for expired producers.",
    )
    .without_effect("expired producers are removed together with expired records"),
    with_default(
        "trust.compressed.batches",
        Boolean,
        "false",
        Allowed::Any,
        "Accept compressed batches without decompressing them: timestamps, offsets and record counts are taken from their \
         headers, and missing keys are not detected. This saves CPU time. A faulty producer may then hide records from \
         lookups by timestamp, let them expire early, or stop all consumers of its partition. Not a setting of Kafka.",
    ),
];

/// For tests and the simulator, which need small files, frequent snapshots and older builds.
const INTERNAL: [ConfigDef; 6] = [
    nullable(
        "internal.feature.level.max",
        Short,
        Allowed::Between(FeatureLevel::FIRST.0 as i64, FeatureLevel::HIGHEST.0 as i64),
        "Highest feature level that this node supports, as if it ran an older build. Below 8, the node only \
         forms a cluster that waits for an upgrade.",
    )
    .hidden(),
    with_default(
        "internal.journal.file.bytes",
        Long,
        "16777216",
        Allowed::Between(32_768, 1 << 30),
        "Length of each file in a data directory's journal. The files grow if the state of the directory's logs needs more than half of a file.",
    )
    .hidden(),
    nullable(
        "internal.log.dir.open.files.max",
        Int,
        Allowed::AtLeast(2),
        "Maximum number of segment files that a data directory keeps open, if this is below what the open-file limit allows.",
    )
    .hidden(),
    with_default(
        "internal.metadata.snapshot.entries",
        Long,
        "50000",
        Allowed::AtLeast(1),
        "Number of metadata commands between two snapshots.",
    )
    .hidden(),
    with_default(
        "internal.producer.first.epoch",
        Short,
        "0",
        Allowed::Between(0, i16::MAX as i64 - 1),
        "Initial producer epoch of a new transactional id, so that a test can reach the maximum epoch.",
    )
    .hidden(),
    with_default(
        "internal.reserve.bytes",
        Long,
        "33554432",
        Allowed::AtLeast(0),
        "Space that each data directory reserves for metadata and a clean shutdown on a full disk.",
    )
    .hidden(),
];

const AREAS: &[&[ConfigDef]] = &[
    &NODE,
    &quorum::TIMEOUTS,
    &SESSIONS,
    &REPLICATION,
    &threads::THREADS,
    &throttles::RATES,
    &quotas::WINDOWS,
    &mirror::MIRRORS,
    &monitoring::METRICS,
    &LISTENERS,
    &connections::CONNECTIONS,
    &NETWORK,
    &memory::STATE,
    &acl::AUTHORIZER,
    &tls::STORES,
    &tls::HANDSHAKES,
    &tls::PEERS,
    &tls::JAVA,
    &sasl::SASL,
    &TOPICS,
    &log::STORAGE,
    &log::LOG,
    &cleaner::CLEANER,
    &tier::STORE,
    &groups::GROUPS,
    &groups::OFFSETS,
    &group_protocols::CONSUMER,
    &group_protocols::SHARE,
    &PRODUCERS,
    &transactions::TRANSACTIONS,
    &keys::OAUTH,
    &keys::HTTP_TLS,
    &keys::PROVIDERS,
    &tuning::TUNING,
    &INTERNAL,
];

const COUNT: usize = {
    let mut count = 0;
    let mut area = 0;
    while area < AREAS.len() {
        count += AREAS[area].len();
        area += 1;
    }
    count
};

static ALL: [ConfigDef; COUNT] = {
    let mut all = [NODE[0]; COUNT];
    let mut at = 0;
    let mut area = 0;
    while area < AREAS.len() {
        let mut def = 0;
        while def < AREAS[area].len() {
            all[at] = AREAS[area][def];
            at += 1;
            def += 1;
        }
        area += 1;
    }
    all
};

/// All supported settings, as the controller validates their changes.
pub const BROKER_CONFIGS: ConfigTable = ConfigTable { what: "broker", defs: &ALL };

/// Returns all supported settings.
pub fn settings() -> impl Iterator<Item = &'static ConfigDef> {
    ALL.iter()
}

/// Returns the supported setting with this name.
pub fn setting(name: &str) -> Option<&'static ConfigDef> {
    settings().find(|def| def.name == name)
}
