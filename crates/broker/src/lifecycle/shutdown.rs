//! The shutdown order. First, drain the leaders and move leadership to other brokers. Then stop the components in reverse startup
//! order, and ask the controller to fence the broker once its listeners are closed. Finally, close the metadata quorum and the
//! data directories.
//!
//! Data directories close concurrently, so that one hanging directory does not prevent the others from writing their
//! clean-shutdown markers.

use std::pin::pin;

use futures::{
    FutureExt,
    future::{join, join_all, maybe_done},
};
use norn_env::{
    clock::{self, Duration, Instant},
    select,
    task::{self, Handle},
};
use norn_log::dir::{Health, LogDir};
use norn_node::{controller::Controller, error::BrokerError};
use norn_partition::{handover, partition::CloseReport};
use norn_quorum::{Quorum, QuorumError, QuorumExit};
use tracing::{info, warn};

use super::{broker::Broker, membership::Membership};

/// How long the controller may take to move leadership. Then the shutdown continues anyway.
const MOVE_LEADERSHIP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long clients get to receive their last responses before the broker is fenced. The broker still leads the partitions that
/// have no other candidate, and fencing fails their pending requests.
const FENCE_DELAY_MAX: Duration = Duration::from_millis(500);

/// The timeout for the fencing request. If it expires, the controller fences the broker after the process exits.
const FENCE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a shutdown waits for a new leader of the quorum.
const LEADERLESS_MAX: Duration = Duration::from_secs(1);

/// The timeout for closing the quorum and the data directories, after the partitions. The next startup recovers directories that
/// did not close in time.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of logs listed in a message.
const NAMES_MAX: usize = 10;

impl Broker {
    /// Closes a running broker.
    ///
    /// # Errors
    /// [`BrokerError::Unclean`] for errors and timeouts during the shutdown, but not for logs that were offline before.
    pub(crate) async fn close(self) -> Result<(), BrokerError> {
        let began = clock::now();
        if self.membership.peers.is_some() {
            let table = self.oversight.table.borrow().clone();
            handover::drain_for_shutdown(&self.oversight.shared_status, &table).await;
        }

        let deadline = clock::now() + MOVE_LEADERSHIP_TIMEOUT;
        let moved = select! {
            moved = self.membership.controller.begin_shutdown(deadline) => moved.map_err(|error| error.to_string()),
            () = quorum_lost(&self.membership.quorum) => Err("the metadata quorum has no leader".to_owned()),
        };
        if let Err(error) = &moved {
            norn_env::sometimes!("controlled shutdown fails");
            warn!("this broker's partitions get new leaders only after it has stopped: {error}");
        }

        let mut servers = pin!(maybe_done(self.servers.end()));
        let _ = clock::wait_until(clock::now() + FENCE_DELAY_MAX, &mut servers).await;
        let fenced = async {
            if moved.is_ok() && self.membership.peers.is_some() {
                fence(&self.membership.controller).await;
            }
        };
        let ended = async {
            servers.await;
            let _ = self.coordinators.end().await;
            self.partitions.end().await
        };
        let ((), partitions) = join(fenced, ended).await;
        // A controller that was elected meanwhile has heard this broker, and would take its exit for a crash.
        let has_controller = self.membership.quorum.status().borrow().leader.is_some();
        if moved.is_err() && self.membership.peers.is_some() && has_controller {
            fence(&self.membership.controller).await;
        }

        let partitions = partitions.unwrap_or_else(|_| CloseReport {
            failed: vec!["the partition manager was stopped".into()],
            ..CloseReport::default()
        });
        let Membership { quorum, quorum_task, session, .. } = self.membership;
        drop(session);
        close_storage(partitions, quorum, quorum_task, &self.dirs.dirs, began).await
    }
}

/// Asks the controller to fence this broker.
async fn fence(controller: &Controller) {
    if let Err(error) = controller.end_shutdown(clock::now() + FENCE_TIMEOUT).await {
        info!(
            "other brokers may list this broker in their metadata responses until its process exits: {error}"
        );
    }
}

/// Waits until no leader of the quorum has been known for a while, such as when all nodes shut down at once, or until the
/// quorum has ended.
async fn quorum_lost(quorum: &Quorum) {
    let mut status = quorum.status();
    // An error says that the quorum has ended.
    while status.wait_for(|status| status.leader.is_none()).await.is_ok() {
        let elected = status.wait_for(|status| status.leader.is_some());
        let deadline = clock::now() + LEADERLESS_MAX;
        let elected = clock::timeout_at(deadline, elected).await.map(|status| status.is_ok());
        if matches!(elected, Ok(false)) {
            norn_env::sometimes!("rare: quorum ends without a leader during a shutdown");
        }
        if !matches!(elected, Ok(true)) {
            return;
        }
    }
}

/// Closes the quorum and the data directories, after all partitions.
///
/// A directory gets its clean-shutdown marker if all of its logs that were opened are closed. Otherwise the next startup recovers
/// all of them, since they share a journal. A log that could never be opened does not matter.
async fn close_storage(
    partitions: CloseReport,
    quorum: Quorum,
    quorum_task: Handle<QuorumExit>,
    dirs: &[LogDir],
    began: Instant,
) -> Result<(), BrokerError> {
    let CloseReport { offline, mut failed } = partitions;
    let deadline = clock::now() + CLOSE_TIMEOUT;
    let (first, others) = dirs.split_first().expect("a broker has a data directory");
    // The first directory contains the metadata log, so it closes after the quorum.
    let first = async {
        let quorum = close_quorum(quorum, quorum_task, deadline).await;
        [quorum, close_dir(first, deadline).await]
    };
    let others = others.iter().map(|dir| close_dir(dir, deadline).map(|closed| [Ok(()), closed]).boxed());
    let closed = join_all([first.boxed()].into_iter().chain(others)).await;
    failed.extend(closed.into_iter().flatten().filter_map(Result::err));
    if !offline.is_empty() {
        let names: Vec<&str> = offline.iter().take(NAMES_MAX).map(String::as_str).collect();
        warn!(
            "{} logs were offline and will be recovered at the next startup: {}",
            offline.len(),
            names.join(", ")
        );
    }
    if failed.is_empty() {
        if cfg!(debug_assertions) {
            super::invariants::check_closed(dirs);
        }
        info!("clean shutdown in {:?}", clock::now() - began);
        Ok(())
    } else {
        Err(BrokerError::Unclean(failed.join("; ")))
    }
}

async fn close_quorum(
    quorum: Quorum,
    quorum_task: Handle<QuorumExit>,
    deadline: Instant,
) -> Result<(), String> {
    let closed = async {
        quorum.close().await;
        quorum_task.await
    };
    match task::wait(|| "the metadata quorum to close".into(), clock::timeout_at(deadline, closed)).await {
        // The membership of a removed node may end while it shuts down.
        Ok(Ok(Ok(()) | Err(QuorumError::MembershipEnded))) => Ok(()),
        Ok(Ok(Err(error))) => Err(error.to_string()),
        Ok(Err(_)) => Err("the metadata quorum was stopped".into()),
        Err(_) => Err(format!("the metadata quorum did not close within {CLOSE_TIMEOUT:?}")),
    }
}

/// Closes a data directory unless it is offline.
async fn close_dir(dir: &LogDir, deadline: Instant) -> Result<(), String> {
    if *dir.health().borrow() != Health::Online {
        return Ok(());
    }
    let root = dir.disk().root().display();
    let closing = clock::timeout_at(deadline, dir.close());
    match task::wait(|| format!("the data directory {root} to close"), closing).await {
        Ok(Ok(closed)) => {
            if !closed.has_marker {
                warn!("{root} is closed without a clean-shutdown marker: the next startup recovers its logs");
            }
            Ok(())
        }
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("the data directory {root} did not close within {CLOSE_TIMEOUT:?}")),
    }
}
