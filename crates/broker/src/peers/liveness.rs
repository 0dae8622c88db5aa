//! Tracks which other nodes' processes are alive, by the connections for Raft's messages.

use std::collections::BTreeMap;

use norn_env::{
    clock::{self, Duration, Instant},
    task::wait,
};
use tokio::sync::watch;
use uuid::Uuid;

use crate::health::Reachability;

/// How long a process may take to answer that it runs. One that hangs is not waited for any longer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(50);

/// Since when each of these processes cannot be reached, by node id and incarnation.
pub(crate) type LostProcesses = BTreeMap<(u64, Uuid), Instant>;

/// The tasks of the connections update this state. The controller's handle reads it for Metadata and FindCoordinator.
#[derive(Default)]
pub(crate) struct Liveness {
    /// Processes whose connections have ended or were refused, and that this node has not reached since.
    lost: watch::Sender<LostProcesses>,
    /// The number of the last question whether the other processes run.
    question: watch::Sender<u64>,
    /// The last question that each member of the quorum has answered, by Raft id, until an attempt to connect to it fails. A node has
    /// several if its disk was replaced.
    answers: watch::Sender<BTreeMap<u64, u64>>,
    /// Which connections are open, of Raft and of replication.
    pub reachability: Reachability,
}

impl Liveness {
    /// The processes that may have ended, and all changes of them.
    pub fn lost_processes(&self) -> watch::Receiver<LostProcesses> {
        self.lost.subscribe()
    }

    /// Pings all connected processes. Returns once each has answered or become unreachable, or after a timeout. The connections
    /// of a dying process close one by one, so a client may notice its end before this node does.
    pub async fn ask_all(&self) {
        let mut number = 0;
        self.question.send_modify(|question| {
            *question += 1;
            number = *question;
        });
        let mut answers = self.answers.subscribe();
        let all = answers.wait_for(|answers| answers.values().all(|answer| *answer >= number));
        let all = clock::timeout_at(clock::now() + ANSWER_TIMEOUT, all);
        let _ = wait(|| "other nodes to answer that they run".into(), all).await;
    }

    /// Questions for the other processes, by number.
    pub(super) fn questions(&self) -> watch::Receiver<u64> {
        self.question.subscribe()
    }

    /// The process of this member, at this node, has accepted a connection after this question.
    pub(super) fn connected(&self, raft_id: u64, node: u64, question: u64) {
        self.lost.send_if_modified(|lost| {
            let before = lost.len();
            lost.retain(|(other, _), _| *other != node);
            lost.len() < before
        });
        self.answered(raft_id, question);
    }

    pub(super) fn answered(&self, raft_id: u64, question: u64) {
        self.answers.send_modify(|answers| _ = answers.insert(raft_id, question));
    }

    /// The connection to the process has ended. The node may have another process by now: the next attempt to connect finds
    /// out.
    pub(super) fn disconnected(&self, node: u64, incarnation: Uuid) {
        self.lost.send_modify(|lost| _ = lost.insert((node, incarnation), clock::now()));
    }

    /// Nobody accepts connections at the node's address, so this process, the last one that is known there, has ended.
    pub(super) fn refused(&self, node: u64, incarnation: Uuid) {
        self.lost.send_if_modified(|lost| {
            let before = lost.len();
            lost.entry((node, incarnation)).or_insert_with(clock::now);
            lost.len() > before
        });
    }

    /// The member is not asked any more.
    pub(super) fn removed(&self, raft_id: u64) {
        self.answers.send_modify(|answers| _ = answers.remove(&raft_id));
    }
}
