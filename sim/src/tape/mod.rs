//! A tape describes a run as data: the world, the faults with their times, and the clients. A seed generates a tape, and a run
//! executes it.
//!
//! Each part has its own random stream, so that a change of one part does not affect the others.

mod auth;
mod bursts;
mod changes;
mod class;
mod cluster_restart;
mod compaction;
mod compression;
mod config;
mod dense;
mod draw;
mod features;
mod groups;
mod holds;
mod idle;
pub mod layout;
mod levels;
mod limits;
mod liveness;
pub mod mirror;
mod misbehaviour;
mod quiet;
mod racks;
mod reseed;
mod schedule;
mod security;
mod sequence;
mod shares;
mod single_faults;
mod subject;
mod throughput;
mod tiering;
mod tls;
mod transactions;
mod validation;

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

pub use changes::{BOOTSTRAP_SERVERS, Serves, set_listeners};
pub use class::Class;
pub use config::broker_ip;
pub use dense::{MIXED_FROM, is_dense};
pub use draw::{broker_count, has_mirror};
pub use features::is_tiered;
pub use limits::OPEN_FILES_MAX;
pub use liveness::{Extent, LastingFault, Liveness, Onset};
use norn_clients::workload::{ClientMisbehaviour, Plan};
use norn_env::sim::disk::{Latency, Throughput};
use norn_env::sim::net::NetConfig;
pub use quiet::merged;
pub use reseed::Reseed;
pub use security::Security;
use serde::{Deserialize, Serialize};
use serde_json::Value;
pub use tiering::{DELETE_DELAY, DELETE_DELAY_MS_MAX, STORE_URL, Store, StoreScenario};
pub use tls::{ClientAuth, Tls};

use crate::faults::{Fault, Role};

/// The description of a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Tape {
    /// The seed of the run's own random streams: schedule, network, disk, buggify.
    pub seed: u64,
    pub world: World,
    /// The faults and the changes of the cluster, in order.
    pub faults: Vec<Timed>,
    pub clients: Plan,
    #[serde(rename = "manners", default)]
    pub misbehaviour: ClientMisbehaviour,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<mirror::Mirror>,
    /// The final experiments, beside the scenarios of the clients. Without a list, the seed selects among all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub experiments: Option<Vec<Experiment>>,
    /// The last phase, in which a fault lasts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub liveness: Option<Liveness>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reseeds: Vec<Reseed>,
}

/// A long-running check of the cluster after the faults. It does nothing in a world that lacks its prerequisites.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Experiment {
    Throttle,
    IdleEmpty,
    Tls,
    SlowNetwork,
    Failover,
    SlowDisks,
    /// Runs only if the tape lists it.
    Balance,
}

/// A fault and its time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Timed {
    /// Virtual time since the start of the chaos phase.
    pub at_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    #[serde(flatten)]
    pub fault: Fault,
}

impl Timed {
    pub fn new(at_ms: u64, fault: Fault) -> Self {
        Self { at_ms, role: None, fault }
    }
}

/// The simulated world.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct World {
    pub brokers: Vec<BrokerNode>,
    pub net: NetConfig,
    /// Only one connection in this number splits short writes and reads. Without a number, all do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub splits_one_in: Option<NonZeroU64>,
    /// Whether `buggify!` takes rare branches.
    pub buggify: bool,
    /// Whether some internal limits of the brokers are small. The seed determines which.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub small_limits: bool,
    /// Whether the operator takes risky steps without waiting for a quiet moment. Norn must then refuse them, or wait by itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hasty_operator: bool,
    #[serde(default, skip_serializing_if = "Security::is_off")]
    pub security: Security,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<Store>,
    pub phases: Phases,
}

/// One broker: its host and its configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BrokerNode {
    /// The configuration, by Kafka's names.
    pub config: BTreeMap<String, String>,
    pub clock_offset_ms: i64,
    pub clock_drift_ppm: i64,
    pub disk: DiskSpeed,
}

/// The number of replicas of each partition in a world with this number of `brokers`.
fn replication_factor(brokers: usize) -> usize {
    brokers.min(3)
}

/// The longest sync of a disk that is no hard disk, in microseconds.
const FAST_SYNC_US_MAX: u64 = 10_000;
/// The part of a response time without faults that is allowed for the broker's own pauses.
const ANSWERED_WITHIN: Duration = Duration::from_millis(100);
/// The slow syncs that a response may wait for.
const SYNCS: u32 = 4;
/// The full queues of a disk with throughput limits that a response may wait for.
const QUEUES: u32 = 6;
/// The hops from host to host that a response may need.
const HOPS: u32 = 16;
/// The latency spikes that a response may meet.
const SPIKES: u32 = 3;
/// The lost packets that a response may wait for.
const RESENT: u32 = 2;
/// The bytes on a link that a response may wait for.
const SENT_BYTES: u64 = 512 << 10;

impl World {
    /// How long a response may take without faults, beyond what its request allows.
    pub fn latency_max(&self) -> Duration {
        let disks = self.brokers.iter().map(|broker| broker.disk.latency_max()).max().unwrap_or_default();
        let queueing =
            if self.has_throughput_limits() { Throughput::WAIT_MAX * QUEUES } else { Duration::ZERO };
        ANSWERED_WITHIN + disks + queueing + self.network_latency_max()
    }

    fn has_throughput_limits(&self) -> bool {
        self.brokers.iter().any(|broker| broker.disk.throughput.is_some())
    }

    pub fn network_latency_max(&self) -> Duration {
        let net = &self.net;
        let resent = if net.loss > 0.0 { net.retransmit.end * RESENT } else { Duration::ZERO };
        let spikes = if net.spike_probability > 0.0 { net.spike.end * SPIKES } else { Duration::ZERO };
        let sending =
            net.bandwidth.map_or(Duration::ZERO, |per_s| Duration::from_millis(SENT_BYTES * 1_000 / per_s));
        net.latency.end * HOPS + spikes + resent + sending
    }

    /// Whether the operator may change the cluster.
    pub fn is_changing(&self) -> bool {
        self.brokers.iter().any(BrokerNode::is_newcomer)
    }
}

impl BrokerNode {
    /// Whether the host is a spare at first, and runs only once it joins.
    pub fn is_newcomer(&self) -> bool {
        self.config.contains_key(BOOTSTRAP_SERVERS)
    }

    /// Whether the node serves clients, and is no dedicated controller.
    pub fn is_broker(&self) -> bool {
        self.config.get(changes::ROLES).is_none_or(|roles| roles.contains("broker"))
    }

    /// The number of data directories.
    pub fn dir_count(&self) -> usize {
        self.config.get("log.dirs").map_or(0, |dirs| dirs.split(',').count())
    }

    /// The data directories whose disks can be replaced. The first contains the metadata log: without a voter's, the others must
    /// still be a majority.
    pub fn replaceable_dirs(&self) -> Range<usize> {
        let is_needed = self.is_voter() && self.voters().len() < 3;
        usize::from(is_needed)..self.dir_count()
    }

    /// Returns whether the node is one of the initial voters, which bootstrap the cluster.
    pub fn is_voter(&self) -> bool {
        self.config.get("node.id").is_some_and(|own| self.voters().contains(&own.as_str()))
    }

    /// Whether the other voters are enough to give this node a new metadata log.
    pub fn can_lose_metadata(&self) -> bool {
        self.is_newcomer() || self.voters().len() >= if self.is_voter() { 3 } else { 1 }
    }

    /// The ids of the voters, as the configuration names them.
    fn voters(&self) -> Vec<&str> {
        let voters = self.config.get("controller.quorum.voters").map_or("", String::as_str);
        voters.split(',').filter_map(|voter| Some(voter.split_once('@')?.0)).collect()
    }
}

/// A disk's latencies in microseconds, the miss rate of its page cache, and its throughput limits.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DiskSpeed {
    pub read_us: Range<u64>,
    pub write_us: Range<u64>,
    pub sync_us: Range<u64>,
    pub meta_us: Range<u64>,
    /// The share of very slow operations.
    pub slow: f64,
    pub cold_reads: f64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throughput: Option<Throughput>,
}

/// The largest slowdown at which a disk still has rare, very slow operations. Beyond it, one would outlast its fault by a minute.
const SLOW_UP_TO_FACTOR: u32 = 30;

impl DiskSpeed {
    pub fn is_hard_disk(&self) -> bool {
        self.sync_us.end > FAST_SYNC_US_MAX
    }

    /// This disk's part of [`World::latency_max`], without its queueing.
    pub fn latency_max(&self) -> Duration {
        Duration::from_micros(self.sync_us.end) * Latency::SLOW * SYNCS
    }

    /// Converts to the simulated disk's type, `factor` times slower.
    pub fn latency(&self, factor: u32) -> Latency {
        let range = |us: &Range<u64>| {
            Duration::from_micros(us.start) * factor..Duration::from_micros(us.end) * factor
        };
        Latency {
            read: range(&self.read_us),
            write: range(&self.write_us),
            sync: range(&self.sync_us),
            meta: range(&self.meta_us),
            slow: if factor > SLOW_UP_TO_FACTOR { 0.0 } else { self.slow },
        }
    }
}

/// The durations of the phases, in virtual milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Phases {
    pub start_ms: u64,
    pub steady_ms: u64,
    pub chaos_ms: u64,
    /// The time limit for all operations to end after the faults.
    pub heal_ms_max: u64,
    /// The time limit for the final read.
    pub read_back_ms_max: u64,
}

impl Phases {
    /// The chaos phase, in virtual milliseconds since the start of the run.
    pub fn chaos(&self) -> Range<u64> {
        let start = self.start_ms + self.steady_ms;
        start..start + self.chaos_ms
    }

    /// The length of the chaos phase as a share of a large world's. A short world has fewer kinds of faults, and each about as often.
    fn scale(&self) -> f64 {
        (self.chaos_ms as f64 / class::LARGE.chaos_ms.start as f64).clamp(0.35, 1.0)
    }

    /// An interval or a size of a large world, for this one.
    fn scaled(&self, value: u64) -> u64 {
        (value as f64 * self.scale()) as u64
    }
}

/// Why a tape cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum TapeError {
    #[error("cannot read the tape {path}: {source}")]
    Read { path: String, source: std::io::Error },
    #[error("cannot write the tape to {path}: {source}")]
    Write { path: String, source: std::io::Error },
    #[error("{path} is not a tape: {source}")]
    Parse { path: String, source: serde_json::Error },
    #[error("the tape {path} cannot be executed: {}", what.join("; "))]
    Invalid { path: String, what: Vec<String> },
}

impl Tape {
    /// Reads a tape from a file. Unknown fields and references to missing brokers, clients or topics are errors: a
    /// run that ignored them would not match the file.
    pub fn load(path: &Path) -> Result<Self, TapeError> {
        let shown = path.display().to_string();
        let text = std::fs::read(path).and_then(|bytes| Ok(norn_env::text::decode(&bytes)?));
        let text = text.map_err(|source| TapeError::Read { path: shown.clone(), source })?;
        let parsed = serde_json::from_str(&text);
        let mut json: Value = parsed.map_err(|source| TapeError::Parse { path: shown.clone(), source })?;
        // A file of the corpus contains the tape beside its expected result.
        let kept = json.get_mut("tape").map(Value::take);
        Self::from_json(kept.unwrap_or(json), &shown)
    }

    /// Parses the JSON of a file at `path`.
    pub fn from_json(mut json: Value, path: &str) -> Result<Self, TapeError> {
        levels::raise_stored(&mut json);
        // Version 0.6 labelled some tapes with a focus, which never affected their runs.
        if let Some(fields) = json.as_object_mut() {
            fields.remove("focus");
        }

        let path = path.to_owned();
        let parsed = serde_json::from_value(json.clone());
        let tape: Self = parsed.map_err(|source| TapeError::Parse { path: path.clone(), source })?;
        let what = [validation::unknown_fields(&json, &tape), tape.contradictions()].concat();
        if what.is_empty() { Ok(tape) } else { Err(TapeError::Invalid { path, what }) }
    }

    /// Writes the tape to a file, for people to read and edit.
    pub fn save(&self, path: &Path) -> Result<(), TapeError> {
        let saved = layout::to_json(self).and_then(|text| std::fs::write(path, text));
        saved.map_err(|source| TapeError::Write { path: path.display().to_string(), source })
    }

    /// Whether the run ends with this experiment; `None` if the tape has no list.
    pub fn lists(&self, experiment: Experiment) -> Option<bool> {
        Some(self.experiments.as_ref()?.contains(&experiment))
    }

    /// The world that a seed would have if it were large, without a mirror and with clients that are never idle.
    #[cfg(test)]
    pub fn large(seed: u64) -> Self {
        let mut tape = Self::from_class(seed, &class::LARGE);
        for client in &mut tape.clients.clients {
            client.idle_ms.clear();
        }
        tape.remove_mirrored(mirror::PREFIX);
        tape
    }

    /// The same world with its first broker alone, and open to all.
    #[cfg(test)]
    pub fn with_one_broker(mut self) -> Tape {
        self.world.brokers.truncate(1);
        self.world.security = Security::default();
        let config = &mut self.world.brokers[0].config;
        config.retain(|name, _| name != "controller.quorum.voters" && !name.ends_with(".replication.factor"));
        if config.remove(changes::ROLES).is_some() {
            changes::set_listeners(config, 0, Serves::PeersAndClients);
        }
        self.clients.replication_factor = 1;
        self
    }

    /// The same world and clients without faults, also without losses in the network.
    pub fn without_faults(mut self) -> Self {
        self.faults.clear();
        self.liveness = None;
        self.misbehaviour.repeat_percent = 0;
        self.misbehaviour.loss_percent = 0;
        self.misbehaviour.has_fickle_members = false;
        if let Some(mirror) = &mut self.mirror {
            mirror.faults.clear();
        }
        self.world.net.heal();
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_happens_in_an_idle_world_for_long() {
        let tape = Tape::idle(1);
        assert!(tape.faults.is_empty() && tape.clients.clients.is_empty() && !tape.world.buggify);
        assert!(tape.world.phases.chaos_ms > 1_000_000);
    }

    #[test]
    fn a_world_without_faults_has_a_network_without_faults() {
        let flaky = |seed: &u64| Tape::draw(*seed).world.net.loss > 0.0;
        let breaking = |seed: &u64| Tape::draw(*seed).world.net.reset_probability > 0.0;
        for seed in [(1..).find(flaky).unwrap_or_default(), (1..).find(breaking).unwrap_or_default()] {
            let tape = Tape::draw(seed).without_faults();
            assert!(tape.faults.is_empty());
            assert_eq!((tape.world.net.loss, tape.world.net.reset_probability), (0.0, 0.0));
        }
    }
}
