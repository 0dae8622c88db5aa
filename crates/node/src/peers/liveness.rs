//! Tracks which other nodes' processes are alive, by the connections for Raft's messages.
//!
//! When a broker's process dies, its connections close one by one, and a client often notices before the
//! other brokers do. The client at once asks a surviving broker for the new leader. If that broker still
//! names the dead one, librdkafka waits a second before it asks again.
//!
//! Before a broker answers Metadata or FindCoordinator, it therefore pings all connected nodes (`ask_all`). A
//! dead process shows as a closed connection, and the handler then waits briefly for the new leaders. Pings
//! are numbered, so a response to an earlier ping does not count for a later one.
//!
//! The wait is bounded by `RESPONSE_TIMEOUT`, so a frozen node delays a request only that long. The rate of
//! pings is bounded too, so clients cannot flood the cluster through Metadata requests. This state only
//! delays responses, and briefly keeps a dead broker listed in them: the controller alone decides whether a
//! broker is fenced.

use std::collections::BTreeMap;

use norn_env::{
    clock::{self, Duration, Instant},
    task::wait,
};
use tokio::sync::watch;
use uuid::Uuid;

use crate::status::Reachability;

/// How long to wait for a process to answer a liveness ping. A hung process delays a request no longer than this.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(50);
/// The average spacing of client-triggered pings, regardless of the number of clients and the size of the cluster.
const PING_SPACING: Duration = Duration::from_millis(25);
/// The number of ping rounds that may follow each other immediately after a quiet period, such as when a node has died.
const BURST: u32 = 16;

/// The latest round of liveness pings to the other processes.
#[derive(Clone, Copy, Default)]
pub(super) struct Question {
    pub number: u64,
    /// The deadline for the responses.
    open_until: Option<Instant>,
    /// The rate limiter's state: the time by which all rounds so far would have been sent at the average rate.
    paced_until: Option<Instant>,
}

impl Question {
    /// Starts the next round of pings to this number of processes, unless that would exceed the rate limit.
    fn ask(&mut self, processes: usize, now: Instant) -> bool {
        let cost = PING_SPACING * u32::try_from(processes).unwrap_or(u32::MAX / BURST);
        let paced_until = self.paced_until.map_or(now, |until| until.max(now)) + cost;
        let is_allowed = paced_until <= now + cost * BURST;
        if is_allowed {
            let open_until = Some(now + RESPONSE_TIMEOUT);
            *self = Question { number: self.number + 1, open_until, paced_until: Some(paced_until) };
        }
        is_allowed
    }
}

/// The time since which each process has been unreachable, by node id and incarnation.
pub(crate) type LostProcesses = BTreeMap<(u64, Uuid), Instant>;

/// The tasks of the connections update this state. The controller's handle reads it for Metadata and FindCoordinator.
#[derive(Default)]
pub struct Liveness {
    /// Processes whose connections have ended or were refused, and that this node has not reached since.
    lost: watch::Sender<LostProcesses>,
    question: watch::Sender<Question>,
    /// The last ping round that each quorum member has answered, by Raft id. An entry is removed when a connection attempt fails.
    /// A node has several entries if its disk was replaced.
    pub(super) responses: watch::Sender<BTreeMap<u64, u64>>,
    /// Tracks which Raft and replication connections are open.
    pub reachability: Reachability,
}

impl Liveness {
    /// Subscribes to the set of processes that may have died.
    pub fn lost_processes(&self) -> watch::Receiver<LostProcesses> {
        self.lost.subscribe()
    }

    /// Pings all connected processes. Returns once each has answered or become unreachable, or after a timeout. The connections
    /// of a dying process close one by one, so a client may notice its end before this node does.
    ///
    /// Above a fixed rate no pings are sent, and the caller waits for the latest round instead.
    pub async fn ask_all(&self) {
        let processes = self.responses.borrow().len();
        let now = clock::now();
        self.question.send_if_modified(|question| question.ask(processes, now));
        let Question { number, open_until, .. } = *self.question.borrow();
        let Some(open_until) = open_until.filter(|until| now < *until) else { return };

        let mut responses = self.responses.subscribe();
        let all = responses.wait_for(|responses| responses.values().all(|response| *response >= number));
        let all = clock::timeout_at(open_until, all);
        let _ = wait(|| "other nodes to answer that they run".into(), all).await;
    }

    /// Subscribes to new ping rounds.
    pub(super) fn questions(&self) -> watch::Receiver<Question> {
        self.question.subscribe()
    }

    /// Records that this member's process has accepted a connection, which also answers the ping round `question`.
    pub(super) fn connected(&self, raft_id: u64, node: u64, question: u64) {
        self.lost.send_if_modified(|lost| {
            let before = lost.len();
            lost.retain(|(other, _), _| *other != node);
            lost.len() < before
        });
        self.answered(raft_id, question);
    }

    pub(super) fn answered(&self, raft_id: u64, question: u64) {
        self.responses.send_modify(|responses| {
            responses.insert(raft_id, question);
        });
    }

    /// Records that the connection to the process has ended. The node may have a new process by now, which the next connection
    /// attempt reveals.
    pub(super) fn disconnected(&self, node: u64, incarnation: Uuid) {
        self.lost.send_modify(|lost| {
            lost.insert((node, incarnation), clock::now());
        });
    }

    /// Records that connections to the node's address are refused, so the last process known there has died.
    pub(super) fn refused(&self, node: u64, incarnation: Uuid) {
        self.lost.send_if_modified(|lost| {
            let before = lost.len();
            lost.entry((node, incarnation)).or_insert_with(clock::now);
            lost.len() > before
        });
    }

    /// Stops pinging this member.
    pub(super) fn removed(&self, raft_id: u64) {
        self.responses.send_modify(|responses| {
            responses.remove(&raft_id);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pings_have_one_rate_for_any_load_and_size_and_rare_requests_all_get_theirs() {
        norn_env::testing::run(|| async {
            let began = clock::now();
            // The questions for one request in each `pause_ms` of 100 s.
            let requested = |processes: usize, pause_ms: usize| {
                let mut question = Question::default();
                let times = (0..100_000).step_by(pause_ms).map(|ms| began + Duration::from_millis(ms));
                times.filter(|now| question.ask(processes, *now)).count()
            };
            for processes in [2, 10, 100] {
                let pings = (requested(processes, 1) - BURST as usize) * processes;
                assert!((3_900..=4_000).contains(&pings), "{pings} pings of {processes} processes");
                assert_eq!(requested(processes, 2_500), 40);
            }
        });
    }
}
