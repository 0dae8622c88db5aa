//! The settings of the quorum.

use norn_env::clock::Duration;
use norn_log::{dir::METADATA_DIR, wal::WalConfig};
use uuid::Uuid;

use crate::bootstrap::ProtocolVersions;
use crate::members::Member;

/// The settings of one node's part in the metadata quorum.
#[derive(Debug, Clone)]
pub struct QuorumConfig {
    /// `node.id` of this node.
    pub node_id: u64,
    /// The quorum's id for the data directory that contains `dir`. It changes when the log is replaced.
    pub directory_id: Uuid,
    /// Directory of the WAL and the snapshots, below the disk's root.
    pub dir: String,
    /// Whether the data directory records that `dir` once contained a log. If that log is missing, the node has lost its votes.
    pub had_log: bool,
    /// The protocol versions that this node announces in its first Hello.
    pub protocol: ProtocolVersions,
    /// The minimum time without contact from the leader before a voter campaigns, and from a majority before a leader resigns.
    pub fetch_timeout: Duration,
    /// The shortest time between two campaigns of a voter that knows no leader.
    pub election_timeout: Duration,
    /// The maximum backoff that is added to `election_timeout` after failed elections.
    pub election_backoff_max: Duration,
    /// The interval of Raft's clock. A leader sends heartbeats every second tick.
    pub tick: Duration,
    /// The limit on queued proposals, and also on proposals that are proposed but not yet applied. Further callers get Busy.
    pub proposals_max: usize,
    /// The largest command. A CreateTopics of thousands of partitions is well below the default.
    pub proposal_bytes_max: usize,
    /// The number of applied entries that triggers a new snapshot.
    pub snapshot_entries: u64,
    /// The WAL growth in bytes that triggers a new snapshot. Both triggers bound memory use and startup time.
    pub snapshot_bytes: u64,
    /// The number of entries that are kept before a snapshot, so that a slightly lagging follower needs no snapshot.
    pub tail_entries: u64,
    /// The maximum total size of the entries that are kept before a snapshot.
    pub tail_bytes: u64,
    /// While a write of the WAL takes longer than this, the node sends nothing, and resigns if it is the leader.
    pub write_stall_timeout: Duration,
    pub wal: WalConfig,
}

/// Bytes of entries in one message to a peer, unless a single one is longer.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// The maximum number of unacknowledged append messages per peer.
const MESSAGES_IN_FLIGHT_MAX: usize = 32;
/// Bytes of committed commands that are applied at once.
const APPLY_BYTES_MAX: u64 = 4 << 20;
/// Bytes that are proposed and not committed, in multiples of the largest command. Further callers get Busy.
const UNCOMMITTED_COMMANDS_MAX: u64 = 4;

impl QuorumConfig {
    /// The default settings.
    pub fn new(node_id: u64, directory_id: Uuid) -> QuorumConfig {
        QuorumConfig {
            node_id,
            directory_id,
            dir: METADATA_DIR.to_owned(),
            had_log: false,
            protocol: ProtocolVersions::OF_THIS_BUILD,
            fetch_timeout: Duration::from_millis(300),
            election_timeout: Duration::from_millis(300),
            election_backoff_max: Duration::from_secs(1),
            tick: Duration::from_millis(50),
            proposals_max: 1024,
            proposal_bytes_max: 8 << 20,
            snapshot_entries: 50_000,
            snapshot_bytes: 32 << 20,
            tail_entries: 5_000,
            tail_bytes: 4 << 20,
            write_stall_timeout: Duration::from_secs(10),
            wal: WalConfig { segment_bytes: 8 << 20 },
        }
    }

    /// This node's data directory.
    pub(crate) fn member(&self) -> Member {
        Member { node: self.node_id, directory: self.directory_id }
    }

    /// The settings of raft-rs. Each limit of bytes or messages has its constant above.
    pub(crate) fn raft(&self, id: u64, applied: u64) -> raft::Config {
        raft::Config {
            id,
            applied,
            election_tick: self.timeout_ticks(self.fetch_timeout),
            heartbeat_tick: HEARTBEAT_TICKS,
            max_size_per_msg: MESSAGE_BYTES_MAX,
            max_inflight_msgs: MESSAGES_IN_FLIGHT_MAX,
            max_uncommitted_size: UNCOMMITTED_COMMANDS_MAX * self.proposal_bytes_max.max(1 << 20) as u64,
            max_committed_size_per_ready: APPLY_BYTES_MAX,
            read_only_option: raft::ReadOnlyOption::Safe,
            check_quorum: true,
            pre_vote: true,
            ..raft::Config::default()
        }
    }

    /// [`QuorumConfig::write_stall_timeout`] in ticks.
    pub(crate) fn write_stall_ticks(&self) -> u64 {
        let ticks = self.write_stall_timeout.as_millis().div_ceil(self.tick.as_millis().max(1));
        u64::try_from(ticks).unwrap_or(u64::MAX).max(1)
    }

    /// A timeout in ticks. raft-rs requires more than the two between heartbeats.
    pub(crate) fn timeout_ticks(&self, timeout: Duration) -> usize {
        self.ticks(timeout).max(HEARTBEAT_TICKS + 1)
    }

    /// A time in ticks, rounded up.
    pub(crate) fn ticks(&self, time: Duration) -> usize {
        usize::try_from(time.as_millis().div_ceil(self.tick.as_millis().max(1))).unwrap_or(usize::MAX)
    }
}

/// Ticks between a leader's heartbeats.
pub(crate) const HEARTBEAT_TICKS: usize = 2;
