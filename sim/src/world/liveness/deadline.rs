//! The deadlines of the lasting faults. Each is a sum of timeouts from the tape, and none depends on what a broker does, or on how
//! long a patient client would wait.
//!
//! `docs/operating/failures.md` states these sums.

use std::time::Duration;

use norn_clients::workload::liveness::{BROKER_TIMEOUT, PAUSE_MAX, REBALANCE_TIMEOUT, RETRY_PAUSE, Work};

use super::victims::Victims;
use crate::faults::Direction;
use crate::tape::{LastingFault, Tape};
use crate::world::BrokerHost;

/// How many of the world's slowest responses a failover may take: an election, a change of the metadata, and a coordinator's load.
const RESPONSES: u32 = 3;
/// The pause between two measurements of a disk's free space.
const SPACE_MEASURED_WITHIN: Duration = Duration::from_secs(1);
/// The syncs of a slow disk until its replicas have left: the flushes that show it, and the changes of the metadata.
const SLOW_SYNCS: u32 = 12;
/// The syncs of a slow controller that a change of a topic may wait for.
const SYNCS_PER_CHANGE: u32 = 4;
/// No client may wait for the store at all. The time lets several requests to the store fail before the clients are checked.
const STORE_FAILS_FOR: Duration = Duration::from_secs(6);
/// A broker delays the response to CreateTopics for up to this time on purpose, so that the new partitions can open.
const NEW_PARTITIONS_WAIT: Duration = Duration::from_secs(5);
/// Nodes replace a connection for replication or for calls after a silence of this length.
const CONNECTION_SILENCE: Duration = Duration::from_secs(3);

/// How long the other brokers may need to notice that a process has ended, apart from their disks and network.
const EXIT_NOTICED_WITHIN: Duration = Duration::from_millis(150);
/// How many of the world's slowest responses that failover may take in addition: an election, and the request that is repeated.
const EXIT_RESPONSES: u32 = 2;
/// The longest outage when a process ends. A client that is sent to the former leader waits for a second, and must exceed this.
pub const EXIT_OUTAGE_MAX: Duration = Duration::from_secs(1);
/// How long clients may need to find the new leaders once a frozen process counts as silent: two unanswered requests.
const FROZEN_MARGIN: Duration = Duration::from_secs(5);
/// How long partitions may need to get new leaders once their disk counts as hung.
const HUNG_MARGIN: Duration = Duration::from_secs(3);
/// The longest outage when the disks of the controller hang. Its next write to the metadata log may come only after 9 s, when
/// followers have left an ISR. The log waits for the disk for 10 s, then its quorum elects another controller, whose session with the
/// hung broker has to end (9 s). Clients learn of the new leaders within 2 s.
const HUNG_CONTROLLER_OUTAGE_MAX: Duration = Duration::from_secs(32);
/// The longest outage when a process loses power and its successor starts at once. That ends the session before its timeout.
const WIPE_OUTAGE_MAX: Duration = Duration::from_secs(7);
const WIPE_OUTAGE_WITH_HARD_DISKS_MAX: Duration = Duration::from_secs(14);
/// The longest outage when all brokers lose power: a new controller waits for the session of the one that does not return, after it
/// was elected itself. Those that return may recover thousands of logs from slow disks, for which some worlds need 24 s, or thousands
/// of segments from hard disks, for 40 s.
const BLACKOUT_OUTAGE_MAX: Duration = Duration::from_secs(30);
const BLACKOUT_OUTAGE_WITH_HARD_DISKS_MAX: Duration = Duration::from_secs(55);

/// The largest value of each timeout among the nodes.
#[derive(Clone, Debug)]
pub struct Timeouts {
    fault: LastingFault,
    /// The request timeout of most impatient clients.
    pub request: Duration,
    pub silence: Duration,
    pub latency: Duration,
    pub session: Duration,
    election: Duration,
    quorum_request: Duration,
    stall: Duration,
    metadata_stall: Duration,
    initial_rebalance_delay: Duration,
    /// The longest sync of a slow disk, if that is the fault.
    slow_sync: Duration,
    has_hard_disk: bool,
}

impl Timeouts {
    pub fn new(tape: &Tape, fault: LastingFault, nodes: &[BrokerHost]) -> Self {
        let largest = |name: &str, default_ms: u64| {
            nodes.iter().map(|host| host.duration(name, default_ms)).max().unwrap_or_default()
        };
        let latency = tape.world.latency_max();
        // Voters wait for up to twice each timeout, and the first election may have no winner.
        let election = 2 * largest("controller.quorum.fetch.timeout.ms", 300)
            + 2 * largest("controller.quorum.election.timeout.ms", 300)
            + largest("controller.quorum.election.backoff.max.ms", 1_000);
        let slow_sync = match fault {
            LastingFault::DiskSlow { sync_ms } => Duration::from_millis(sync_ms),
            _ => Duration::ZERO,
        };
        Self {
            fault,
            request: BROKER_TIMEOUT + latency,
            silence: largest("broker.session.timeout.ms", BrokerHost::SILENCE_MS),
            latency,
            session: largest("broker.session.timeout.ms", 9_000),
            election,
            quorum_request: largest("controller.quorum.request.timeout.ms", 3_000),
            stall: largest("log.dir.stall.timeout.ms", 10_000),
            metadata_stall: largest("metadata.log.stall.timeout.ms", 10_000),
            initial_rebalance_delay: largest("group.initial.rebalance.delay.ms", 3_000),
            slow_sync,
            has_hard_disk: nodes.iter().any(|host| host.spec.disk.is_hard_disk()),
        }
    }

    /// How long a request of this work may take without a fault. It is the request timeout of an impatient client.
    pub fn request_of(&self, work: &Work) -> Duration {
        match work {
            Work::Group(_) => self.request + self.initial_rebalance_delay + REBALANCE_TIMEOUT,
            // A slow controller keeps its role.
            Work::Topics { .. } => self.request + self.slow_sync * SYNCS_PER_CHANGE,
            _ => self.request,
        }
    }

    /// The time from the onset until the cluster does without the faulty nodes.
    pub fn deadline(&self, has_metadata_log: bool) -> Duration {
        self.detection(has_metadata_log) + self.latency * RESPONSES
    }

    /// The timeouts after which the cluster has noticed the fault.
    fn detection(&self, has_metadata_log: bool) -> Duration {
        let fenced_as_silent = self.election + self.silence;
        let fenced_as_lagging = self.election + self.session;
        let of_metadata_log = |noticed: Duration| {
            if has_metadata_log { noticed + fenced_as_lagging } else { Duration::ZERO }
        };
        match self.fault {
            LastingFault::Kill | LastingFault::Stop | LastingFault::PowerLoss | LastingFault::Pause => {
                fenced_as_silent
            }
            LastingFault::Wipe if self.has_hard_disk => WIPE_OUTAGE_WITH_HARD_DISKS_MAX,
            LastingFault::Wipe => WIPE_OUTAGE_MAX,
            LastingFault::Blackout if self.has_hard_disk => BLACKOUT_OUTAGE_WITH_HARD_DISKS_MAX,
            LastingFault::Blackout => BLACKOUT_OUTAGE_MAX,
            LastingFault::DroppedConnection => CONNECTION_SILENCE.max(self.quorum_request) + self.election,
            LastingFault::Isolation { cut: Direction::ToBroker } => fenced_as_lagging,
            LastingFault::Isolation { .. } => fenced_as_silent,
            LastingFault::DiskStall { .. } | LastingFault::WriteStall => {
                self.stall + of_metadata_log(self.metadata_stall)
            }
            LastingFault::DiskError { .. } => of_metadata_log(Duration::ZERO),
            LastingFault::DiskFull { .. } => {
                SPACE_MEASURED_WITHIN + self.stall + of_metadata_log(Duration::ZERO)
            }
            LastingFault::DiskSlow { .. } => self.stall + self.slow_sync * SLOW_SYNCS,
            LastingFault::StoreStall | LastingFault::StoreError => STORE_FAILS_FOR,
        }
    }

    /// How long a producer that retries without delay may go without an acknowledgement, if only `host` is faulty. Must be called
    /// before the onset.
    pub fn outage_max(&self, host: &BrokerHost) -> Duration {
        match self.fault {
            // One slow sync of a vote takes most of the time for which a broker lets clients wait for the new leaders.
            LastingFault::Kill | LastingFault::Stop if host.is_controller() && self.has_hard_disk => {
                2 * EXIT_OUTAGE_MAX
            }
            LastingFault::Kill | LastingFault::Stop => {
                EXIT_OUTAGE_MAX.min(EXIT_NOTICED_WITHIN + self.latency * EXIT_RESPONSES)
            }
            LastingFault::Pause => self.silence + FROZEN_MARGIN,
            LastingFault::DiskStall { .. } if host.is_controller() => HUNG_CONTROLLER_OUTAGE_MAX,
            LastingFault::DiskStall { .. } => host.stall_timeout() + HUNG_MARGIN,
            _ => self.detection(true),
        }
    }

    /// The time after the deadline in which a request of this work must get its response.
    pub fn response(&self, work: &Work) -> Duration {
        let wait = if matches!(work, Work::Topics { .. }) { NEW_PARTITIONS_WAIT } else { Duration::ZERO };
        self.request_of(work) + wait
    }

    /// The time after the `deadline` in which the client must complete a round.
    pub fn round(&self, deadline: Duration, work: &Work, victims: &Victims) -> Duration {
        // The client may be in a request, ask each faulty node, and be sent to one. A new coordinator may first refuse it.
        let attempts = 3 + 2 * victims.faulty.len() as u32;
        let of_client = 3 * PAUSE_MAX + (self.request_of(work) + RETRY_PAUSE) * attempts;
        if may_inject_late(self.fault, work) { of_client + deadline } else { of_client }
    }
}

/// Whether the work may meet the fault for the first time after the deadline, and then has to wait for the same timeouts.
fn may_inject_late(fault: LastingFault, work: &Work) -> bool {
    match fault {
        // Only some operations fail, or the space runs out later.
        LastingFault::DiskError { .. } | LastingFault::DiskFull { .. } | LastingFault::DiskSlow { .. } => {
            true
        }
        // A new or idle log may be on the disk. A coordinator may write only after another partition has moved.
        LastingFault::DiskStall { .. } | LastingFault::WriteStall => {
            matches!(
                work,
                Work::Topics { .. } | Work::IdleRecords(_) | Work::Transactions(_) | Work::ShareGroup(_)
            )
        }
        _ => false,
    }
}
