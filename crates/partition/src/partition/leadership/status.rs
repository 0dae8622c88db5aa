//! A leader's status in the cluster: whether it is handing over, whether it may have been replaced, and whether its followers
//! make progress. The replica core decides each of these.

use std::{collections::BTreeSet, sync::Arc};

use norn_core::{
    metadata::TopicConfig,
    replica::{Handover, Replica, Service, StuckFollowers},
};
use norn_env::clock::{self, Instant};
use norn_log::LogId;
use norn_node::status::SharedStatus;
use norn_protocol::types::{LeaderEpoch, NodeId};
use tokio::sync::oneshot;

/// The maximum number of pending handovers per partition. Further ones fail.
const DRAINS_MAX: usize = 16;

/// Asks a leader to hand over.
#[derive(Debug)]
pub(in crate::partition) struct Drain {
    pub handover: Handover,
    /// The epoch of the leader that is to hand over. A shutdown applies to any epoch.
    pub epoch: LeaderEpoch,
    /// The reply channel. It gets a response once all possible successors have the acknowledged records, and closes if the epoch
    /// has ended.
    pub reply: oneshot::Sender<()>,
}

/// The messages of a control mailbox that concern the leader's status.
#[derive(Debug, Default)]
pub(in crate::partition) struct StatusMessages {
    drains: Vec<Drain>,
    /// A new value of [`LeaderStatus::isolation`].
    pub isolation: Option<Option<Arc<BTreeSet<NodeId>>>>,
    /// Whether a connection from the broker of another replica has opened or closed.
    pub has_link_changed: bool,
}

impl StatusMessages {
    pub fn add_drain(&mut self, drain: Drain) {
        add_bounded(&mut self.drains, drain);
    }
}

fn add_bounded(drains: &mut Vec<Drain>, drain: Drain) {
    drains.retain(|drain| !drain.reply.is_closed());
    if drains.len() < DRAINS_MAX
        || !matches!(drain.handover, Handover::Preferred { .. } | Handover::AnyInSync { .. })
    {
        drains.push(drain);
    }
}

/// Tracks a leader's handover, its isolation and the progress of its followers.
pub(in crate::partition) struct LeaderStatus {
    log: LogId,
    shared_status: Arc<SharedStatus>,
    drains: Vec<Drain>,
    /// The nodes whose processes seem to have ended. It is set while this node cannot reach a controller.
    isolation: Option<Arc<BTreeSet<NodeId>>>,
    service: Service,
    stuck: StuckFollowers,
    awaits_repair: bool,
}

impl LeaderStatus {
    pub fn new(log: LogId, shared_status: Arc<SharedStatus>) -> LeaderStatus {
        let stuck = StuckFollowers::default();
        LeaderStatus {
            log,
            shared_status,
            drains: vec![],
            isolation: None,
            service: Service::Full,
            stuck,
            awaits_repair: false,
        }
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.stuck.next_deadline()
    }

    pub fn service(&self) -> Service {
        self.service
    }

    /// Whether clients are sent to another broker.
    pub fn redirects(&self) -> bool {
        matches!(self.service, Service::Redirect(_))
    }

    /// Whether this node has no controller.
    pub fn is_isolated(&self) -> bool {
        self.isolation.is_some()
    }

    /// The handover of the broker's shutdown, once that has begun.
    pub fn shutdown(&self) -> Option<Handover> {
        self.shared_status.shutdown.get().copied()
    }

    /// Returns the handovers that begin. The replica has to learn of each before [`Self::add_drain`].
    pub fn receive(&mut self, messages: StatusMessages) -> Vec<Drain> {
        if let Some(isolation) = messages.isolation {
            self.isolation = isolation;
        }
        messages.drains
    }

    pub fn add_drain(&mut self, drain: Drain) {
        add_bounded(&mut self.drains, drain);
    }

    /// Reports the followers that do not advance, except those that a throttle holds back.
    pub fn watch_followers(&mut self, replica: &Replica, is_held: impl Fn(NodeId, Instant) -> bool) {
        let watches_any = self.stuck.next_deadline().is_some() || self.stuck.nodes().next().is_some();
        if !watches_any && replica.followers_behind().next().is_none() {
            return;
        }

        let now = clock::now();
        if self.stuck.update(replica.followers_behind().filter(|(node, _)| !is_held(*node, now)), now) {
            norn_env::sometimes!("follower is stuck, or advances again");
            self.shared_status.set_stuck(&self.log, self.stuck.nodes().collect());
        }
    }

    /// Reports whether producers wait for a repair.
    pub fn set_awaits_repair(&mut self, awaits: bool) {
        if std::mem::replace(&mut self.awaits_repair, awaits) != awaits {
            self.shared_status.set_awaiting_repair(&self.log, awaits);
        }
    }

    /// Updates which requests the leader serves. Returns whether that has changed.
    pub fn update_service(&mut self, replica: &Replica, config: &TopicConfig) -> bool {
        let isolated =
            |ended: &Arc<BTreeSet<NodeId>>| replica.isolated_service(config.unclean_leader_election, ended);
        let service = self.isolation.as_ref().map_or(Service::Full, isolated);
        std::mem::replace(&mut self.service, service) != service
    }

    /// Answers the handovers for which the leader is drained.
    pub fn continue_drains(&mut self, replica: &Replica) {
        for drain in std::mem::take(&mut self.drains) {
            self.continue_drain(replica, drain);
        }
    }

    fn continue_drain(&mut self, replica: &Replica, drain: Drain) {
        let leads_in = replica.leads_in();
        // A late request may arrive when this replica already follows its successor, and so leads in no epoch.
        let is_epoch_over = replica.partition().is_some_and(|known| known.leader_epoch > drain.epoch);
        let is_drained = match drain.handover {
            Handover::Shutdown { .. } | Handover::ShutdownTimedOut => replica.can_shut_down(),
            Handover::WithoutController { .. } => replica.is_drained(),
            Handover::Preferred { .. } | Handover::AnyInSync { .. } if is_epoch_over => return,
            Handover::AnyInSync { .. } => leads_in == Some(drain.epoch) && replica.is_drained(),
            Handover::Preferred { .. } => leads_in == Some(drain.epoch) && replica.awaits_preferred(),
        };
        if drain.reply.is_closed() {
            return;
        }
        if !is_drained {
            norn_env::sometimes!("handover waits for followers");
            return self.drains.push(drain);
        }
        norn_env::observe!(norn_node::observation::LeaderDrained { log: self.log.clone() });
        // The requester may have just timed out.
        let _ = drain.reply.send(());
    }
}

impl Drop for LeaderStatus {
    fn drop(&mut self) {
        self.shared_status.set_stuck(&self.log, vec![]);
        self.set_awaits_repair(false);
    }
}
