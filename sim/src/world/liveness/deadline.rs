//! The deadlines of the liveness phase. Each is a sum of timeouts from the tape, and none depends on what a broker does.
//!
//! `docs/operating/failures.md` states these sums.

use std::time::Duration;

use norn_clients::workload::liveness::{
    BROKER_TIMEOUT, Client, PAUSE_MAX, REBALANCE_TIMEOUT, RETRY_PAUSE, Work,
};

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

/// The largest value of each timeout among the nodes.
#[derive(Clone, Debug)]
pub struct Timeouts {
    /// The request timeout of most clients.
    pub request: Duration,
    pub silence: Duration,
    pub latency: Duration,
    pub session: Duration,
    election: Duration,
    stall: Duration,
    metadata_stall: Duration,
    initial_rebalance_delay: Duration,
    /// The longest sync of a slow disk, if that is the fault.
    slow_sync: Duration,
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
            request: BROKER_TIMEOUT + latency,
            silence: largest("broker.session.timeout.ms", BrokerHost::SILENCE_MS),
            latency,
            session: largest("broker.session.timeout.ms", 9_000),
            election,
            stall: largest("log.dir.stall.timeout.ms", 10_000),
            metadata_stall: largest("metadata.log.stall.timeout.ms", 10_000),
            initial_rebalance_delay: largest("group.initial.rebalance.delay.ms", 3_000),
            slow_sync,
        }
    }

    /// The request timeout of the client with this work.
    pub fn request_of(&self, work: &Work) -> Duration {
        match work {
            Work::Group(_) => self.request + self.initial_rebalance_delay + REBALANCE_TIMEOUT,
            // A slow controller keeps its role.
            Work::Topics { .. } => self.request + self.slow_sync * SYNCS_PER_CHANGE,
            _ => self.request,
        }
    }

    /// The time from the onset until the cluster does without the faulty nodes.
    pub fn deadline(&self, fault: LastingFault, has_metadata_log: bool) -> Duration {
        let fenced_as_silent = self.election + self.silence;
        let fenced_as_lagging = self.election + self.session;
        let of_metadata_log = |noticed: Duration| {
            if has_metadata_log { noticed + fenced_as_lagging } else { Duration::ZERO }
        };
        let timeouts = match fault {
            LastingFault::Kill | LastingFault::PowerLoss | LastingFault::Pause => fenced_as_silent,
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
        };
        timeouts + self.latency * RESPONSES
    }

    /// The time after the `deadline` in which the client must complete a round.
    pub fn round(
        &self,
        fault: LastingFault,
        deadline: Duration,
        client: &Client,
        victims: &Victims,
    ) -> Duration {
        // The client may be in a request, ask each faulty node, and be sent to one. A new coordinator may first refuse it.
        let attempts = 3 + 2 * victims.faulty.len() as u32;
        let of_client = 3 * PAUSE_MAX + (client.request_timeout + RETRY_PAUSE) * attempts;
        if may_inject_late(fault, &client.work) { of_client + deadline } else { of_client }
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
