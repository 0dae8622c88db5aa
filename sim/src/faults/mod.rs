//! The faults of a world, as data ([`Fault`]) and as actions ([`injector`]).
//!
//! A schedule respects the broker's assumptions: all faults except bit flips end with the chaos phase. The actions of the
//! [`operator`] are listed among the faults.

mod active;
mod aimed;
pub mod bit_flip;
pub mod clean_shutdown;
mod copies;
mod directories;
mod disk;
mod display;
pub mod effect;
pub mod fail_points;
mod files;
pub mod hold;
pub mod injector;
mod kind;
mod links;
pub mod log_corruption;
mod metadata;
mod operation;
pub mod operator;
mod process;
mod role;
pub mod slow_network;
pub mod store;
#[cfg(test)]
mod tests;
pub mod tls;
pub mod unsynced;
mod volumes;

use std::collections::BTreeMap;

use norn_clients::broker_name;
use serde::{Deserialize, Serialize};
use strum::{Display, EnumString, IntoStaticStr, VariantArray};

pub use self::aimed::ProbeFault;
pub use self::directories::Mistake;
pub use self::disk::DiskVerb;
pub use self::files::FileKind;
use self::hold::{Message, Takeover};
pub use self::links::Direction;
use self::log_corruption::{Harm, Scope};
pub use self::metadata::MetadataHarm;
pub use self::operation::Operation;
use self::operator::{OperatorError, TierMode};
pub use self::role::Role;
use self::store::ObjectHarm;
use self::tls::{KeyHarm, UnknownPeer};

/// A fault of a tape. Brokers and clients are counted from 0. Faults of clients that the world does not have are
/// ignored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, strum::EnumDiscriminants)]
#[serde(tag = "kind", rename_all = "kebab-case")]
#[strum_discriminants(name(FaultKind), strum(serialize_all = "kebab-case"))]
#[strum_discriminants(doc = "A fault without its parameters. Tapes and reports have its name.")]
#[strum_discriminants(derive(PartialOrd, Ord, Display, EnumString, IntoStaticStr, VariantArray))]
pub enum Fault {
    /// The process is killed (SIGKILL) and restarted later.
    Kill { broker: usize, down_ms: u64 },
    /// The process is killed and restarted at once.
    Restart { broker: usize },
    /// The process is suspended (a long garbage collection, a paused machine).
    Pause { broker: usize, for_ms: u64 },
    /// The process is asked to stop (SIGTERM) and restarted later.
    GracefulStop { broker: usize, down_ms: u64 },
    /// The process is asked to stop (SIGTERM), and its successor starts with these settings changed.
    Reconfigure { broker: usize, settings: BTreeMap<String, String>, down_ms: u64 },
    /// The host loses power: unsynced writes are lost or torn, and connections end without a reset.
    PowerLoss { broker: usize, down_ms: u64 },
    /// Disk operations are slower by this factor.
    DiskSlow { broker: usize, factor: u32, for_ms: u64 },
    /// All disk operations hang, in one data directory or in all.
    DiskStall { broker: usize, dir: Option<usize>, for_ms: u64 },
    /// All operations on one log's files hang.
    LogStall { broker: usize, log: String, for_ms: u64 },
    /// Disk operations fail with EIO. After the fault the process continues for `stays_ms` with the logs that are
    /// still online; then the operator restarts it.
    DiskError {
        broker: usize,
        op: DiskVerb,
        count: u64,
        for_ms: u64,
        #[serde(default)]
        stays_ms: u64,
    },
    /// The disk has only this much free space. Later the operator frees space, and the broker must recover without a restart.
    DiskFull { broker: usize, room_bytes: u64, for_ms: u64 },
    /// The process is killed, and the disk of one data directory is replaced by an empty one before it starts again, if no partition
    /// counts the broker as in sync by then.
    DiskReplace { broker: usize, dir: usize, down_ms: u64 },
    /// A bit flips in a durable record batch. The numbers select file, batch and bit, in `log` if that has any. `in_epoch`:
    /// the bit is one of the leader epoch, which no CRC covers.
    BitFlip {
        broker: usize,
        file: u64,
        batch: u64,
        bit: u64,
        #[serde(default)]
        log: Option<String>,
        #[serde(default)]
        in_epoch: bool,
        /// The bit is one of the base offset, length or magic, if the batch permits that. No CRC covers these either.
        #[serde(default)]
        in_frame: bool,
        /// How long the fault waits for a batch that differs between the replicas. The fault prefers such a batch.
        #[serde(default)]
        within_ms: u64,
    },
    /// The process is killed, and a segment file is deleted before the restart, if other replicas have all its records. `file`
    /// selects the segment among those of `log`, of the offsets topic, or of the topics that keep all records or are compacted.
    SegmentLoss {
        broker: usize,
        of_offsets: bool,
        file: u64,
        down_ms: u64,
        #[serde(default)]
        log: Option<String>,
    },
    /// The process stops. After `down_ms`, some files of one replica are corrupted, if another replica is intact. `choice`
    /// selects the files. If they are replaced by an older copy, that copy is made `age_ms` earlier.
    #[strum_discriminants(strum(serialize = "log-damage"))]
    #[serde(rename = "log-damage")]
    LogCorruption {
        broker: usize,
        scope: Scope,
        harm: Harm,
        choice: u64,
        is_killed: bool,
        age_ms: u64,
        down_ms: u64,
    },
    /// The links between a broker and one client, or all, are slower.
    LinkSlow { broker: usize, client: Option<usize>, factor: u32, for_ms: u64 },
    /// TCP segments are lost and retransmitted.
    LinkLoss { broker: usize, client: Option<usize>, percent: u32, for_ms: u64 },
    /// No bytes arrive, in one direction or both.
    LinkCut { broker: usize, client: Option<usize>, cut: Direction, for_ms: u64 },
    /// Connections are reset.
    LinkReset { broker: usize, client: Option<usize> },
    /// The link between two brokers is slower.
    PeerSlow { broker: usize, other: usize, factor: u32, for_ms: u64 },
    /// TCP segments between two brokers are lost and retransmitted.
    PeerLoss { broker: usize, other: usize, percent: u32, for_ms: u64 },
    /// No bytes arrive from one broker at another, in one direction or both.
    PeerCut { broker: usize, other: usize, cut: Direction, for_ms: u64 },
    /// Each connection from the other broker to this one carries only `bytes_per_s` bytes a second.
    PeerThrottle { broker: usize, other: usize, bytes_per_s: u32, for_ms: u64 },
    /// The broker's DNS lookups take this long.
    SlowResolver { broker: usize, delay_ms: u64, for_ms: u64 },
    /// The broker's name resolves first to an address that does not respond.
    DeadAddress { broker: usize, for_ms: u64 },
    /// The connections between two brokers are reset.
    PeerReset { broker: usize, other: usize },
    /// For one broker, the name of another resolves to the address of the broker `to`, as when containers have swapped addresses. The
    /// connections between the first two are reset.
    PeerMisresolved { broker: usize, other: usize, to: usize, for_ms: u64 },
    /// The broker restarts with a different client port, and a non-voter also with a different peer port. Later it restarts with
    /// the original ports.
    AddressChange { broker: usize, for_ms: u64 },
    /// A client's process is killed and restarted later.
    ClientCrash { client: usize, down_ms: u64 },
    /// The broker's wall clock jumps.
    ClockJump { broker: usize, by_ms: i64 },
    /// The broker's wall clock drifts by this many microseconds per second from now on.
    ClockDrift { broker: usize, ppm: i64 },
    /// Only writes hang, in one data directory.
    WriteStall { broker: usize, dir: usize, for_ms: u64 },
    /// The process stops, and an auxiliary file gets a bit flip or is deleted before the restart. The broker can rebuild each of
    /// these files. `choice` selects the file and the bit.
    #[strum_discriminants(strum(serialize = "file-damage"))]
    #[serde(rename = "file-damage")]
    FileCorruption { broker: usize, file: FileKind, is_lost: bool, choice: u64, down_ms: u64 },
    /// The process is killed, and its metadata log is corrupted before the restart, if the other voters can restore it. `choice`
    /// selects the file and the position.
    #[strum_discriminants(strum(serialize = "metadata-damage"))]
    #[serde(rename = "metadata-damage")]
    MetadataCorruption { broker: usize, harm: MetadataHarm, choice: u64, down_ms: u64 },
    /// The broker is restarted after an operator error, and may refuse to start. Later the operator fixes the error and restarts
    /// the broker. `choice` selects a corrupt byte.
    BadStart { broker: usize, mistake: Mistake, choice: u64, for_ms: u64 },
    /// A data directory is copied. After `age_ms` the process is killed, and if no partition counts the broker as in sync after
    /// `down_ms`, the copy takes the directory's place.
    DiskRestore { broker: usize, dir: usize, age_ms: u64, down_ms: u64 },
    /// The broker cannot accept connections, as if it had run out of file descriptors.
    AcceptError { broker: usize, for_ms: u64 },
    /// A client's process is suspended, and then resumes with its stale state.
    ClientPause { client: usize, for_ms: u64 },
    /// The first broker that hits this probe within `within_ms` gets a fault `after_us` later, in the middle of its operation.
    AtProbe { probe: String, within_ms: u64, after_us: u64, strike: ProbeFault, for_ms: u64 },
    /// The first broker that leaves a directory change unsynced for `after_us` loses power, if that happens within `within_ms`.
    /// `choice` selects the kinds of changes that count.
    AtUnsynced { choice: u64, within_ms: u64, after_us: u64, down_ms: u64 },
    /// A `fail_point!` of the broker triggers on this percentage of its passes, at most `count` times, each time for up to
    /// `delay_ms`.
    FailPoint { broker: usize, point: String, percent: u32, count: u64, delay_ms: u64, for_ms: u64 },
    /// A spare host starts its first process.
    Join { broker: usize },
    /// The node becomes a voter.
    Promote { broker: usize },
    /// The node stops being a voter.
    Demote { broker: usize },
    /// The node is removed from the cluster. With `is_dead` it is killed first, and returns only if the cluster needs it. A
    /// non-zero `cancel_after_ms` cancels the removal of a live node.
    Remove { broker: usize, is_dead: bool, cancel_after_ms: u64 },
    /// The feature level is raised as far as the builds of all nodes permit.
    Upgrade,
    /// Some partitions of the topic move to `replicas` brokers. `choice` selects both.
    Reassign { topic: String, replicas: usize, choice: u64, cancel_after_ms: u64 },
    /// The controller balances the replicas across the brokers.
    Balance { cancel_after_ms: u64 },
    /// A throttle limits the replicas that reassignments add. Kafka's throttle settings limit all replicas that are not in sync.
    Throttle { is_kafkas: bool, bytes_per_s: u64, for_ms: u64 },
    /// A setting of a topic has a different value for some time.
    Configure { topic: String, name: String, value: String, for_ms: u64 },
    /// All but `kept` records of the partition are deleted.
    Trim { topic: String, partition: i32, kept: i64 },
    /// The topic is deleted, and created again.
    Recreate { topic: String },
    /// The operator sends an unsafe request that the cluster must reject.
    Blunder { broker: usize, blunder: OperatorError },
    /// The operator sends `count` rounds of a few administrative requests, with pauses of `every_ms`. `choice` selects them.
    Requests { choice: u64, count: u64, every_ms: u64 },
    /// The followers of the partition are down for `lag_ms`, and then its leader is. Meanwhile the operator asks for unclean elections.
    UncleanElection { topic: String, partition: i32, lag_ms: u64, down_ms: u64 },
    /// All nodes are killed, and one is recovered as the only voter. The others return with their records or with empty disks.
    LostMajority { broker: usize, is_wiped: bool },
    /// `count` nodes, starting at `broker`, are cloned while all are running or all are stopped. The clones run on other hosts,
    /// and receive records.
    Copies { broker: usize, count: usize, is_stopped: bool, for_ms: u64 },
    /// All brokers and clients get new certificates, from the same authority or from its successor.
    TlsRotation { is_new_authority: bool },
    /// The broker's certificate expires, and its connections are reset. By the end it has loaded a new one.
    TlsExpiry { broker: usize, for_ms: u64 },
    /// The broker's key files are half written. `choice` selects how far.
    #[serde(rename = "tls-file-damage")]
    #[strum_discriminants(strum(serialize = "tls-file-damage"))]
    TlsFileCorruption { broker: usize, harm: KeyHarm, choice: u64, for_ms: u64 },
    /// Another host begins `count` TLS handshakes, and never completes them.
    TlsStall { broker: usize, at_peer_port: bool, count: u64, for_ms: u64 },
    /// Another host tries a port with wrong credentials.
    #[serde(rename = "tls-stranger")]
    #[strum_discriminants(strum(serialize = "tls-stranger"))]
    TlsUnknownPeer {
        broker: usize,
        at_peer_port: bool,
        #[serde(rename = "stranger")]
        unknown_peer: UnknownPeer,
    },
    /// The cluster starts without security, and enables it in two rolling restarts.
    SecureCluster,
    /// Each request of the broker to the object store takes up to `delay_ms` longer.
    StoreSlow { broker: usize, delay_ms: u64, for_ms: u64 },
    /// The broker's requests to the store hang.
    StoreStall { broker: usize, for_ms: u64 },
    /// Some of the broker's requests to the store fail, before or after they take effect.
    StoreError { broker: usize, percent: u32, takes_effect: bool, for_ms: u64 },
    /// Some of the broker's reads from the store return a flipped bit. The objects stay valid.
    StoreCorruption { broker: usize, percent: u32, for_ms: u64 },
    /// Some of the broker's PUT requests get no response, and take effect up to `delay_ms` after their timeout.
    StoreLatePut { broker: usize, percent: u32, delay_ms: u64, for_ms: u64 },
    /// The topic's tiering has this mode for some time, and is on afterwards.
    SwitchTier { topic: String, mode: TierMode, for_ms: u64 },
    /// The store rejects all PUT requests of all brokers.
    StoreFull { for_ms: u64 },
    /// Some reads of all brokers report that an existing object is missing. A retry finds the object.
    StoreFalseMiss { percent: u32, for_ms: u64 },
    /// The next upload within `for_ms` is corrupted in the store, if the disks are certain to keep its records. `choice` selects
    /// the byte.
    #[serde(rename = "store-damage")]
    #[strum_discriminants(strum(serialize = "store-damage"))]
    ObjectCorruption { harm: ObjectHarm, choice: u64, for_ms: u64 },
    /// The process is killed, and its file systems are mounted again without a reboot. Unsynced writes are lost or torn.
    Remount { broker: usize, down_ms: u64 },
    /// After a remount, a data directory is replaced by a copy without its hidden files. If the broker then refuses to start, the
    /// operator copies the journal too.
    PartialCopy { broker: usize, dir: usize, down_ms: u64 },
    /// A message or the broker is held until a successor has written to `log`, or else to the metadata log. See [`hold`].
    Hold {
        broker: usize,
        log: Option<String>,
        message: Option<Message>,
        takeovers: Vec<Takeover>,
        linger_ms: u64,
        for_ms: u64,
    },
    /// The broker gives up its leaderships for maintenance. It is released `for_ms` after the last one.
    Drain { broker: usize, for_ms: u64 },
}

/// How a replica that lacks committed records may be elected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unclean {
    #[default]
    Never,
    OnRequest,
    /// A setting permits unclean elections, even while the former leader runs.
    BySetting,
}

impl Fault {
    pub fn kind(&self) -> FaultKind {
        self.into()
    }

    /// Returns whether the fault gives all nodes but one empty disks.
    pub fn wipes_nodes(&self) -> bool {
        matches!(self, Self::LostMajority { is_wiped: true, .. })
    }

    /// Returns whether the fault affects only tiered storage. Such a fault delays no producer, and causes no leader change.
    pub fn needs_store(&self) -> bool {
        match self {
            Self::FailPoint { point, .. } => point == fail_points::LATE_COMMIT.name,
            Self::SwitchTier { .. } => true,
            _ => self.kind().is_of_store(),
        }
    }

    /// Whether the fault ends at once, and so has no effect.
    pub fn lasts_no_time(&self) -> bool {
        use FaultKind::*;
        let of_nodes = [Pause, DiskSlow, DiskStall, DiskError, DiskFull, AddressChange];
        let of_links = [LinkSlow, LinkLoss, LinkCut, PeerSlow, PeerLoss, PeerCut];
        let is_timed = of_nodes.contains(&self.kind()) || of_links.contains(&self.kind());
        is_timed && self.lasts_ms() == 0
    }

    /// The number in the tape's field of this name, if the fault has one. A name means the same in all kinds.
    pub fn number(&self, field: &str) -> Option<u64> {
        serde_json::to_value(self).ok()?.get(field)?.as_u64()
    }

    /// The affected broker.
    pub fn broker(&self) -> Option<usize> {
        self.number("broker").map(|broker| broker as usize)
    }

    /// The name of the affected node.
    pub fn node_name(&self) -> Option<String> {
        self.broker().map(broker_name).or(self.client().map(|client| format!("client-{client}")))
    }

    /// Returns the brokers that may not learn during the fault that they have been replaced.
    pub fn isolated(&self) -> Vec<usize> {
        match self {
            Self::Pause { broker, .. }
            | Self::AcceptError { broker, .. }
            | Self::TlsExpiry { broker, .. }
            | Self::SlowResolver { broker, .. } => vec![*broker],
            Self::PeerCut { broker, other, .. }
            | Self::PeerSlow { broker, other, .. }
            | Self::PeerLoss { broker, other, .. }
            | Self::PeerThrottle { broker, other, .. }
            | Self::PeerMisresolved { broker, other, .. } => {
                vec![*broker, *other]
            }
            _ => vec![],
        }
    }

    /// The affected data directory.
    pub fn dir(&self) -> Option<usize> {
        self.number("dir").map(|dir| dir as usize)
    }

    /// The affected client, if the fault concerns a single one.
    pub fn client(&self) -> Option<usize> {
        match self {
            Self::LinkSlow { client, .. }
            | Self::LinkLoss { client, .. }
            | Self::LinkCut { client, .. }
            | Self::LinkReset { client, .. } => *client,
            Self::ClientCrash { client, .. } | Self::ClientPause { client, .. } => Some(*client),
            _ => None,
        }
    }

    /// The client whose responses the fault may delay: `Some(None)` for all clients, `None` for no client.
    pub fn affected_client(&self) -> Option<Option<usize>> {
        match self {
            Self::BitFlip { .. }
            | Self::ClockJump { .. }
            | Self::ClockDrift { .. }
            | Self::Copies { .. }
            | Self::ClientCrash { .. } => None,
            Self::FailPoint { point, .. } if point == fail_points::LATE_SWAP => None,
            _ if self.needs_store() => None,
            _ if self.kind().is_of_clients() => Some(self.client()),
            Self::FailPoint { point, .. }
                if fail_points::OF_MIRRORS.iter().any(|known| known.name == point) =>
            {
                None
            }
            Self::Remove { is_dead: true, .. } | Self::Throttle { is_kafkas: true, .. } => Some(None),
            Self::TlsExpiry { .. } | Self::Recreate { .. } | Self::LostMajority { .. } => Some(None),
            _ if self.kind().is_change() || self.kind().is_of_tls() => None,
            _ => Some(None),
        }
    }

    /// How long the fault lasts, if it ends.
    pub fn lasts_ms(&self) -> u64 {
        ["for_ms", "lag_ms", "down_ms"].into_iter().filter_map(|field| self.number(field)).sum()
    }
}
