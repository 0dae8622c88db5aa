//! The broker's metrics, with the names that Kafka dashboards use (JMX exporter, Strimzi). Updating a counter costs one
//! relaxed add. Everything else happens when `/metrics` is requested.

mod cleaner;
mod conversions;
mod copying;
mod gauges;
mod groups;
mod nodes;
mod remote_reads;
mod replication;
mod request_times;
mod share_coordinators;
mod shares;
mod store;
mod tier_copying;
mod transactions;
mod txn_coordinators;

use std::sync::{
    Arc,
    atomic::{AtomicI64, AtomicU64},
};

use kafka_protocol::messages::ApiKey;
use norn_config::security::oauth::JwksMetrics;
use norn_core::replica::Replication;
use norn_env::clock::{self, Instant};
use norn_env::sync::Mutex;
use prometheus_client::{
    collector::Collector,
    encoding::{
        EncodeLabelSet,
        text::{encode, encode_registry},
    },
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

use cleaner::CleanerMetrics;
pub use cleaner::{CleanerId, LastPass, LogStatus};
use conversions::ConversionMetrics;
pub(crate) use copying::CopyMetrics;
pub use copying::MirrorLabel;
pub use gauges::encode_gauges;
use groups::GroupMetrics;
pub use nodes::{ClusterSnapshot, RegisteredNode};
pub use replication::RecordSource;
use replication::ReplicationMetrics;
use request_times::RequestTimes;
use share_coordinators::ShareCoordinatorMetrics;
pub use shares::ShareGauges;
use shares::ShareMetrics;
use store::StoreMetrics;
use tier_copying::TierMetrics;
use transactions::TransactionMetrics;
pub use txn_coordinators::{GaugeShare, TxnCoordinatorMetrics};

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct RequestLabel {
    request: &'static str,
}

/// The request metrics of one API.
struct ApiMetrics {
    key: i16,
    count: Counter,
    seconds: RequestTimes,
}

#[derive(Default)]
pub struct Metrics {
    registry: Mutex<Registry>,
    /// The metrics of each API, which make up most of the text.
    request_registry: Mutex<Registry>,
    requests: Family<RequestLabel, Counter>,
    request_seconds: Family<RequestLabel, RequestTimes>,
    by_api: Vec<ApiMetrics>,
    unknown_api: Counter<u64, AtomicU64>,
    // The broker renders these five counters, since each shares its name with the series of the topics.
    pub bytes_in: Counter,
    pub bytes_out: Counter,
    pub messages_in: Counter,
    pub produce_failed: Counter,
    pub fetch_failed: Counter,
    corrupt_batches: Counter,
    connections: Gauge,
    partitions: Gauge<i64, AtomicI64>,
    leaders: Gauge<i64, AtomicI64>,
    offline: Gauge<i64, AtomicI64>,
    low_on_space: Gauge<i64, AtomicI64>,
    pub stalled: Gauge<i64, AtomicI64>,
    pub incomplete_logs: Gauge<i64, AtomicI64>,
    log_losses: Counter,
    compacted_bytes: Gauge<i64, AtomicI64>,
    replication: ReplicationMetrics,
    pub cleaner: CleanerMetrics,
    pub jwks: JwksMetrics,
    pub tier: TierMetrics,
    pub store: StoreMetrics,
    pub copying: CopyMetrics,
    pub conversions: ConversionMetrics,
    pub remote_reads: remote_reads::RemoteReadMetrics,
    pub share: ShareMetrics,
    pub transactions: TransactionMetrics,
    pub groups: GroupMetrics,
    pub txn_coordinators: TxnCoordinatorMetrics,
    pub share_coordinators: ShareCoordinatorMetrics,
}

impl Metrics {
    /// `apis` are the supported APIs with their names, sorted by key. Each gets a request counter and a time histogram.
    pub fn new(apis: &[(ApiKey, &'static str)]) -> Arc<Self> {
        let mut metrics = Metrics::default();
        for &(key, request) in apis {
            let label = RequestLabel { request };
            let count = metrics.requests.get_or_create(&label).clone();
            let seconds = metrics.request_seconds.get_or_create(&label).clone();
            metrics.by_api.push(ApiMetrics { key: key as i16, count, seconds });
        }
        metrics.register();
        Arc::new(metrics)
    }

    fn register(&self) {
        let mut registry = self.registry.lock();
        let r = &mut *registry;
        r.register("norn_corrupt_batches", "Reads that found a corrupt batch", self.corrupt_batches.clone());
        r.register(
            "kafka_server_socketservermetrics_connection_count",
            "Open connections",
            self.connections.clone(),
        );

        let replicas = "kafka_server_replicamanager_";
        r.register(format!("{replicas}partitioncount"), "Partitions on this broker", self.partitions.clone());
        r.register(
            format!("{replicas}leadercount"),
            "Partitions that this broker leads",
            self.leaders.clone(),
        );
        r.register(
            format!("{replicas}offlinereplicacount"),
            "Replicas whose log is offline",
            self.offline.clone(),
        );
        self.register_disks(r);
        self.replication.register(r);
        self.cleaner.register(r);
        self.jwks.register(r);
        self.tier.register(r);
        self.store.register(r);
        self.copying.register(r);
        self.conversions.register(r);
        self.remote_reads.register(r);
        self.share.register(r);
        self.transactions.register(r);
        self.groups.register(r);
        self.txn_coordinators.register(r);
        self.share_coordinators.register(r);

        let compacted = "Bytes in compacted topics";
        r.register("norn_log_compacted_topics_bytes", compacted, self.compacted_bytes.clone());
        self.register_requests(&mut self.request_registry.lock());
    }

    fn register_requests(&self, r: &mut Registry) {
        let requests = "kafka_network_requestmetrics_";
        r.register(format!("{requests}requests"), "Requests received", self.requests.clone());
        r.register(
            format!("{requests}totaltime_seconds"),
            "Time from a request's arrival until its response is sent",
            self.request_seconds.clone(),
        );
        r.register("norn_unknown_requests", "Requests for unsupported APIs", self.unknown_api.clone());
    }

    fn register_disks(&self, r: &mut Registry) {
        let low = "Log directories with less free space than log.dir.min.free.bytes";
        r.register("norn_log_directories_low_on_space", low, self.low_on_space.clone());
        let stalled = "Partitions with a disk operation that takes longer than log.dir.stall.timeout.ms";
        r.register("norn_stalled_partitions", stalled, self.stalled.clone());
        let incomplete = "Replicas that lack records which are being copied from other replicas";
        r.register("norn_incomplete_logs", incomplete, self.incomplete_logs.clone());
        let losses = "Logs that were opened with files missing, truncated or replaced";
        r.register("norn_log_losses", losses, self.log_losses.clone());
    }

    /// Adds the metrics of a component that starts later.
    pub(crate) fn register_with(&self, register: impl FnOnce(&mut Registry)) {
        register(&mut self.registry.lock());
    }

    /// Adds metrics that are read when they are requested.
    pub fn register_collector(&self, collector: impl Collector) {
        let mut registry = self.registry.lock();
        registry.register_collector(Box::new(collector));
    }

    /// Returns the registered metrics and those of `snapshot`, in Prometheus' text format.
    pub fn render(&self, snapshot: impl Collector) -> String {
        let mut text = self.render_without_requests(snapshot);
        // Writing to a `String` cannot fail.
        let _ = encode(&mut text, &self.request_registry.lock());
        text
    }

    /// Returns the first part of [`Self::render`], before the metrics of each API and the end mark.
    pub fn render_without_requests(&self, snapshot: impl Collector) -> String {
        let mut of_snapshot = Registry::default();
        of_snapshot.register_collector(Box::new(snapshot));

        let mut text = String::new();
        let _ = encode_registry(&mut text, &self.registry.lock());
        let _ = encode_registry(&mut text, &of_snapshot);
        text
    }

    /// Counts a request and starts its timer. `key` is its API key, the first two bytes of its frame.
    pub fn request_started(&self, key: Option<&[u8]>) -> RequestTimer {
        let key = key.and_then(|bytes| bytes.try_into().ok()).map(i16::from_be_bytes);
        let entry = key.and_then(|key| self.by_api.binary_search_by_key(&key, |api| api.key).ok());
        match entry {
            Some(at) => {
                let ApiMetrics { count, seconds, .. } = &self.by_api[at];
                count.inc();
                RequestTimer { started: clock::now(), seconds: Some(seconds.clone()) }
            }
            None => {
                self.unknown_api.inc();
                RequestTimer { started: clock::now(), seconds: None }
            }
        }
    }

    pub fn produced(&self, records: u64, bytes: u64) {
        self.messages_in.inc_by(records);
        self.bytes_in.inc_by(bytes);
    }

    pub fn fetched(&self, bytes: u64) {
        self.bytes_out.inc_by(bytes);
    }

    /// Counts bytes of records that were sent to a follower.
    pub fn replicated_out(&self, source: RecordSource, bytes: usize) {
        self.replication.bytes_from[source as usize].inc_by(bytes as u64);
        self.replication.bytes_out.inc_by(bytes as u64);
    }

    /// Counts bytes of records that a leader has sent.
    pub fn replicated_in(&self, bytes: usize) {
        self.replication.bytes_in.inc_by(bytes as u64);
    }

    pub fn produce_failed(&self) {
        self.produce_failed.inc();
    }

    pub fn fetch_failed(&self) {
        self.fetch_failed.inc();
    }

    /// Counts bytes that were sent to a follower: for a reassignment, under a throttle, both or neither.
    pub fn copied_out(&self, bytes: usize, is_move: bool, is_throttled: bool) {
        if is_move {
            self.replication.move_bytes_out.inc_by(bytes as u64);
        }
        if is_throttled {
            self.replication.throttled_bytes_out.inc_by(bytes as u64);
        }
    }

    pub fn corrupt_batch(&self) {
        self.corrupt_batches.inc();
    }

    pub fn connections(&self, open: usize) {
        self.connections.set(open as i64);
    }

    pub fn open_connections(&self) -> i64 {
        self.connections.get()
    }

    pub fn offline_partitions(&self) -> i64 {
        self.offline.get()
    }

    pub fn under_min_isr_partitions(&self) -> i64 {
        self.replication.under_min_isr.get()
    }

    /// Changes the number of data directories with too little free space by `change`.
    pub fn low_on_space(&self, change: i64) {
        self.low_on_space.inc_by(change);
    }

    pub fn low_on_space_dirs(&self) -> i64 {
        self.low_on_space.get()
    }

    pub fn log_lost_records(&self) {
        self.log_losses.inc();
    }

    pub fn compacted_bytes(&self, bytes: u64) {
        self.compacted_bytes.set(bytes as i64);
    }
}

/// Measures the time until the last byte of one response is sent.
pub struct RequestTimer {
    started: Instant,
    seconds: Option<RequestTimes>,
}

impl RequestTimer {
    /// Returns a timer that records nothing, for bytes that are not a separate response.
    pub fn none() -> Self {
        RequestTimer { started: clock::now(), seconds: None }
    }

    pub fn done(self) {
        if let Some(seconds) = self.seconds {
            seconds.observe(clock::now() - self.started);
        }
    }
}

/// Counts a partition in the gauges for partitions until it is dropped.
pub struct PartitionCount {
    metrics: Arc<Metrics>,
    role: PartitionRole,
    replication: Option<Replication>,
}

/// The gauge in which a partition counts, besides that of all partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionRole {
    Leader,
    Offline,
    Other,
}

impl PartitionCount {
    /// Starts counting a partition that is neither led here nor offline.
    pub fn new(metrics: Arc<Metrics>) -> Self {
        metrics.partitions.inc();
        PartitionCount { metrics, role: PartitionRole::Other, replication: None }
    }

    pub fn set(&mut self, role: PartitionRole) {
        if role == self.role {
            return;
        }
        let change = |counted| i64::from(role == counted) - i64::from(self.role == counted);
        self.metrics.leaders.inc_by(change(PartitionRole::Leader));
        self.metrics.offline.inc_by(change(PartitionRole::Offline));
        self.role = role;
    }

    /// How the partition is replicated now; `None` unless this broker leads it.
    pub fn set_replication(&mut self, replication: Option<Replication>) {
        self.metrics.replication.changed(self.replication, replication);
        self.replication = replication;
    }
}

impl Drop for PartitionCount {
    fn drop(&mut self) {
        self.set(PartitionRole::Other);
        self.set_replication(None);
        self.metrics.partitions.dec();
    }
}
