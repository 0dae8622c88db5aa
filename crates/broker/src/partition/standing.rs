//! A leader's standing in the cluster: whether it hands over, whether it may have been replaced, and whether its followers advance.
//! The replica core decides each of these.

use std::{collections::BTreeSet, sync::Arc};

use norn_core::replica::{Event, Handover, Service, StuckFollowers};
use norn_env::clock::{self, Instant};
use norn_log::LogId;
use norn_protocol::types::{LeaderEpoch, NodeId};
use tokio::sync::oneshot;

use super::{follower_reads::ReadState, state::PartitionState};
use crate::health::Board;

/// Handovers that wait for one partition at most. Further ones fail.
const DRAINS_MAX: usize = 16;

/// Asks a leader to hand over.
#[derive(Debug)]
pub(super) struct Drain {
    pub handover: Handover,
    /// The epoch whose leader is meant. For a shutdown any is.
    pub epoch: LeaderEpoch,
    /// Gets an answer once all possible successors have the acknowledged records, and closes if that epoch is over.
    pub reply: oneshot::Sender<()>,
}

/// The messages of a control mailbox that concern the standing.
#[derive(Debug, Default)]
pub(super) struct StandingMessages {
    drains: Vec<Drain>,
    /// A new value of [`Standing::isolation`].
    pub isolation: Option<Option<Arc<BTreeSet<NodeId>>>>,
    /// Whether a connection from the broker of another replica has opened or closed.
    pub has_link_changed: bool,
}

impl StandingMessages {
    pub fn is_empty(&self) -> bool {
        self.drains.is_empty() && self.isolation.is_none() && !self.has_link_changed
    }

    pub fn add_drain(&mut self, drain: Drain) {
        add_bounded(&mut self.drains, drain);
    }
}

fn add_bounded(drains: &mut Vec<Drain>, drain: Drain) {
    drains.retain(|drain| !drain.reply.is_closed());
    if drains.len() < DRAINS_MAX || matches!(drain.handover, Handover::Shutdown { .. }) {
        drains.push(drain);
    }
}

/// See the module.
pub(super) struct Standing {
    log: LogId,
    board: Arc<Board>,
    drains: Vec<Drain>,
    /// While this node has no controller: the nodes whose processes seem to have ended.
    isolation: Option<Arc<BTreeSet<NodeId>>>,
    pub service: Service,
    stuck: StuckFollowers,
    pub reads: ReadState,
}

impl Standing {
    pub fn new(log: LogId, board: Arc<Board>) -> Standing {
        let (stuck, reads) = Default::default();
        Standing { log, board, drains: vec![], isolation: None, service: Service::Full, stuck, reads }
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.stuck.next_deadline().into_iter().chain(self.reads.deadline()).min()
    }

    /// Whether clients are sent to another broker.
    pub fn redirects(&self) -> bool {
        matches!(self.service, Service::Redirect(_))
    }
}

impl Drop for Standing {
    fn drop(&mut self) {
        self.board.set_stuck(&self.log, vec![]);
    }
}

impl PartitionState {
    pub(super) fn handle_standing(&mut self, messages: StandingMessages) {
        if let Some(isolation) = messages.isolation {
            self.standing.isolation = isolation;
        }
        if messages.has_link_changed {
            self.standing.reads.leader_link = None;
        }
        for drain in messages.drains {
            self.step(Event::HandOver(drain.handover));
            add_bounded(&mut self.standing.drains, drain);
        }
    }

    /// Must be called before an append. A shutdown sends its handover only to the partitions that lead when it begins.
    pub(super) fn follow_shutdown(&mut self) {
        if let Some(handover) = self.standing.board.shutdown.get().copied() {
            self.step(Event::HandOver(handover));
        }
    }

    /// Must be called after each event, before the view is published.
    pub(super) fn update_standing(&mut self) {
        self.update_paces();
        let Standing { log, board, stuck, isolation, .. } = &mut self.standing;
        let (paces, now) = (&self.paces, clock::now());
        if stuck.update(self.replica.followers_behind().filter(|(node, _)| !paces.is_held(*node, now)), now) {
            norn_env::sometimes!("follower is stuck, or advances again");
            board.set_stuck(log, stuck.nodes().collect());
        }
        let service = isolation.as_ref().map_or(Service::Full, |ended| {
            self.replica.isolated_service(self.config.unclean_leader_election, ended)
        });
        if std::mem::replace(&mut self.standing.service, service) != service {
            self.view_is_stale = true;
            if self.standing.redirects() {
                norn_env::sometimes!("isolated leader sends its clients elsewhere");
                self.acks.clear();
            }
        }
        for drain in std::mem::take(&mut self.standing.drains) {
            self.continue_drain(drain);
        }
        self.update_reads(self.standing.isolation.is_some());
    }

    fn continue_drain(&mut self, drain: Drain) {
        let leads_in = self.replica.leads_in();
        let is_drained = match drain.handover {
            Handover::Shutdown { .. } => self.replica.is_drained(),
            Handover::Preferred { .. } if leads_in > Some(drain.epoch) => return,
            Handover::Preferred { .. } => leads_in == Some(drain.epoch) && self.replica.awaits_preferred(),
        };
        if drain.reply.is_closed() {
            return;
        }
        if !is_drained {
            norn_env::sometimes!("handover waits for followers");
            return self.standing.drains.push(drain);
        }
        // Whoever asked may have timed out just now.
        let _ = drain.reply.send(());
    }
}
