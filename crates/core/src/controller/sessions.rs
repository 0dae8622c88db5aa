//! The sessions of brokers with this controller, which decide which brokers are alive (Kafka's `BrokerHeartbeatManager`).
//!
//! A session belongs to one registration, and only this controller knows it: a new controller gives every broker a full timeout.
//! Any request or Raft message of a broker renews its session, so load never ends one (KAFKA-15019). Silence is counted in ticks,
//! and a late tick counts once, so a controller that was paused itself does not fence live brokers.
//!
//! There are two timeouts. A process that sends nothing at all is frozen or unreachable, and gets the short timeout. A process
//! that still pings, but does not replicate the metadata, may only be busy, and gets the long timeout.
//!
//! # Fencing before the timeout
//!
//! Waiting for a timeout would make every crash cost seconds, although the operating system reports a dead
//! process at once. A closed connection alone proves nothing, so the controller dials the broker. One refusal
//! may come from a port that is about to open, so the broker is fenced after two refusals in a row. It is
//! also fenced if another incarnation answers at its address.
//!
//! Frames that the process sent before it died can arrive after a refusal. A frame therefore restarts the
//! count, but does not end the suspicion. If frames and refusals keep alternating, the broker is alive and
//! its address is wrong, and only the timeouts apply. A new controller dials all brokers, since one may have
//! died together with the previous controller.
//!
//! # Two processes with one node id
//!
//! Invariant: a node has at most one session. If a new incarnation registers while a session exists, the
//! controller probes the old one. The registration is rejected if the old process answers, and accepted
//! otherwise, so a restart need not wait for a timeout. A registration also names the broker epoch that it
//! replaces, so a delayed one cannot replace a newer one.

pub(super) mod invariants;

use std::collections::BTreeMap;
use std::time::Duration;

use norn_protocol::types::{BrokerEpoch, NodeId, PartitionId};

use super::cluster;
use super::eligible::{Evidence, overdue_elections};
use super::error::ControllerError;
use super::message::{Action, IncomingRequest, Registration, Request, Response, SessionEvent};
use super::{ControllerConfig, Leadership, PendingResponse};
use crate::metadata::Image;

/// The interval of [`Event::Tick`](super::Event::Tick). A session ends at most this long after its timeout.
pub const SESSION_TICK: Duration = Duration::from_millis(250);

/// The delay before a broker that refused the first connection is dialed again. Its host may be about to open the port.
const REDIAL_PAUSE: Duration = Duration::from_millis(20);

/// The pause before a broker is dialed again if its frames still arrive after its connection has ended. By then, all frames
/// that a dead process had sent have arrived.
const LATE_FRAMES_PAUSE: Duration = Duration::from_millis(100);

/// The number of refused connections that are tolerated while the broker's frames still arrive. After that, the broker counts as
/// alive, and its address as wrong.
const CONTRADICTIONS_MAX: u8 = 10;

/// The ticks in this time, rounded up.
pub(super) fn ticks(time: Duration) -> u32 {
    u32::try_from(time.as_millis().div_ceil(SESSION_TICK.as_millis())).unwrap_or(u32::MAX - 1)
}

/// The sessions of all brokers that may be alive.
#[derive(Debug)]
pub(super) struct Sessions {
    /// The controller's own node, which counts as alive without pings.
    own: NodeId,
    unheard_ticks_max: u32,
    silent_ticks_max: u32,
    sessions: BTreeMap<NodeId, Session>,
    pub evidence: Evidence,
}

#[derive(Debug)]
struct Session {
    epoch: BrokerEpoch,
    /// Ticks since the broker was last [heard](SessionEvent::Heard), or since this controller was elected.
    unheard_ticks: u32,
    /// Ticks since the broker's last frame of any kind.
    silent_ticks: u32,
    /// Set while the controller dials the broker, because its stream has ended.
    suspicion: Option<Suspicion>,
    /// The registration of another incarnation, which waits for the response of this one to a probe.
    successor: Option<IncomingRequest>,
    /// Replicas that have resigned because their logs are offline. The image does not show this, since their data directory
    /// works.
    offline: BTreeMap<PartitionId, OfflineLog>,
    /// Whether all of the broker's data directories are short of space. It reports that to each new controller.
    is_full: bool,
}

/// Why a replica's log is offline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OfflineLog {
    /// A write has failed, which counts as a crash.
    Failed,
    /// The log could not be opened, and may have acknowledged records that no other replica has.
    Unopened,
}

/// The evidence for and against the death of a broker's process.
#[derive(Debug, Default)]
struct Suspicion {
    /// Whether a dial was refused since the last frame.
    is_refused: bool,
    /// Whether a frame arrived since the last dial was refused.
    is_heard: bool,
    /// How often a dial was refused after a frame had arrived.
    contradictions: u8,
}

impl Session {
    fn new(epoch: BrokerEpoch) -> Session {
        Session {
            epoch,
            unheard_ticks: 0,
            silent_ticks: 0,
            suspicion: None,
            successor: None,
            offline: BTreeMap::new(),
            is_full: false,
        }
    }
}

impl Sessions {
    /// A session for each broker of the image.
    pub fn new(image: &Image, config: &ControllerConfig) -> Sessions {
        let unheard_ticks_max = ticks(config.broker_session_timeout);
        let silent_ticks_max = ticks(config.broker_silence_timeout);
        let mut sessions: BTreeMap<_, _> =
            image.registrations().map(|broker| (broker.node, Session::new(broker.epoch))).collect();
        for session in sessions.values_mut() {
            session.suspicion = Some(Suspicion::default());
        }
        let evidence = Evidence::new(image);
        Sessions { own: config.node, unheard_ticks_max, silent_ticks_max, sessions, evidence }
    }

    /// Whether the node's process may be running.
    pub fn has(&self, node: NodeId) -> bool {
        self.sessions.contains_key(&node)
    }

    /// The registration's session, if it has one.
    fn session_mut(&mut self, node: NodeId, epoch: BrokerEpoch) -> Option<&mut Session> {
        self.sessions.get_mut(&node).filter(|session| session.epoch == epoch)
    }

    /// Records that a frame arrived from the broker's current registration.
    pub fn heard(&mut self, image: &Image, node: NodeId, epoch: BrokerEpoch) {
        if image.broker(node).is_none_or(|broker| broker.epoch != epoch) {
            return;
        }
        self.evidence.heard(node);
        match self.session_mut(node, epoch) {
            Some(session) => {
                session.unheard_ticks = 0;
                session.silent_ticks = 0;
                if let Some(suspicion) = &mut session.suspicion {
                    suspicion.is_heard = true;
                }
            }
            None => {
                self.sessions.insert(node, Session::new(epoch));
            }
        }
    }

    /// Records that a replica of the broker is offline, until its log is open again or the broker registers again.
    pub fn replica_offline(&mut self, image: &Image, node: NodeId, replica: PartitionId, log: OfflineLog) {
        let Some(session) = self.sessions.get_mut(&node) else { return };
        session.offline.insert(replica, log);
        if session.offline.len() > image.replicas_on(node).all {
            session.offline.retain(|id, _| image.topic(id.topic).is_some());
        }
    }

    /// Records that a replica's log is open again.
    pub fn replica_online(&mut self, node: NodeId, replica: PartitionId) {
        if let Some(session) = self.sessions.get_mut(&node) {
            session.offline.remove(&replica);
        }
    }

    /// Whether the replica has resigned since its log is offline, as far as this controller knows.
    pub fn is_offline(&self, node: NodeId, replica: PartitionId) -> bool {
        self.offline_log(node, replica).is_some()
    }

    pub fn offline_log(&self, node: NodeId, replica: PartitionId) -> Option<OfflineLog> {
        self.sessions.get(&node)?.offline.get(&replica).copied()
    }

    pub fn set_full(&mut self, node: NodeId, epoch: BrokerEpoch, is_full: bool) {
        if let Some(session) = self.session_mut(node, epoch) {
            session.is_full = is_full;
        }
    }

    /// The brokers whose data directories are all short of space.
    pub fn full_brokers(&self) -> Vec<NodeId> {
        self.sessions.iter().filter(|(_, session)| session.is_full).map(|(node, _)| *node).collect()
    }

    /// Counts a tick, and returns the sessions that have timed out.
    fn tick(&mut self) -> Vec<(NodeId, BrokerEpoch)> {
        let mut ended = vec![];
        for (node, session) in &mut self.sessions {
            session.unheard_ticks += 1;
            session.silent_ticks += u32::from(*node != self.own);
            if session.unheard_ticks > self.unheard_ticks_max || session.silent_ticks > self.silent_ticks_max
            {
                ended.push((*node, session.epoch));
            }
        }
        ended
    }

    /// The requests that wait for a session to end.
    pub fn into_successors(self) -> impl Iterator<Item = IncomingRequest> {
        self.sessions.into_values().filter_map(|session| session.successor)
    }
}

impl Leadership {
    /// Dials every broker, so that one that died together with the previous controller is noticed at once.
    pub(super) fn dial_all(&self, actions: &mut Vec<Action>) {
        let dials = self.sessions.sessions.iter().map(|(node, session)| Action::Dial {
            node: *node,
            broker_epoch: session.epoch,
            pause: Duration::ZERO,
        });
        actions.extend(dials);
    }

    /// Fences the brokers whose sessions have timed out.
    pub(super) fn tick(&mut self, config: &ControllerConfig, actions: &mut Vec<Action>) {
        for (node, epoch) in self.sessions.tick() {
            self.end_session(config, node, epoch, actions);
        }
    }

    /// Handles a report of the network about a registered broker. Reports about an earlier registration are ignored.
    pub(super) fn session_event(
        &mut self,
        config: &ControllerConfig,
        node: NodeId,
        epoch: BrokerEpoch,
        event: SessionEvent,
        actions: &mut Vec<Action>,
    ) {
        let registered = self.state.image().broker(node).filter(|broker| broker.epoch == epoch);
        let registered = registered.map(|broker| (broker.incarnation, broker.shutting_down));
        let Some((incarnation, shutting_down)) = registered else { return };
        match event {
            SessionEvent::Heard => self.sessions.heard(self.state.image(), node, epoch),
            SessionEvent::Runs => {
                self.sessions.evidence.heard(node);
                if let Some(session) = self.sessions.session_mut(node, epoch) {
                    session.silent_ticks = 0;
                }
            }
            // A broker whose metadata log hangs stops reading Raft messages, so it is dialed after each connection timeout. Its
            // answer shows only that the process runs, and must not renew the session.
            SessionEvent::Hello { incarnation: answered } if answered == incarnation => {
                self.sessions.evidence.heard(node);
                if let Some(session) = self.sessions.session_mut(node, epoch) {
                    session.silent_ticks = 0;
                    session.suspicion = None;
                }
            }
            // The registered process is gone, since another process answers at its address.
            SessionEvent::Hello { .. } => self.end_session(config, node, epoch, actions),
            // The broker announced its shutdown, so do not wait for a refused connection. A stopped container's address
            // disappears, and never refuses one.
            SessionEvent::StreamEnded if shutting_down => self.end_session(config, node, epoch, actions),
            SessionEvent::StreamEnded => {
                if let Some(session) = self.sessions.session_mut(node, epoch) {
                    session.suspicion = Some(Suspicion::default());
                    actions.push(Action::Dial { node, broker_epoch: epoch, pause: Duration::ZERO });
                }
            }
            SessionEvent::DialRefused => self.dial_refused(config, node, epoch, actions),
            SessionEvent::Probed { answered: true } => {
                self.sessions.heard(self.state.image(), node, epoch);
                let successor =
                    self.sessions.session_mut(node, epoch).and_then(|session| session.successor.take());
                if let Some(IncomingRequest { correlation_id, .. }) = successor {
                    let response = Response::Failed(ControllerError::DuplicateRegistration { node }.into());
                    self.respond(PendingResponse { correlation_id, response, confirm: true }, actions);
                }
            }
            SessionEvent::Probed { answered: false } => {
                let successor =
                    self.sessions.session_mut(node, epoch).and_then(|session| session.successor.take());
                if let Some(successor) = successor {
                    self.execute(config, successor, actions);
                }
            }
        }
    }

    /// Handles a refused connection. One refusal may come from a port that is about to open. A second in a row proves that the
    /// process has ended, unless a frame arrived in between. That frame may have been sent before the end, so the controller
    /// then dials again.
    fn dial_refused(
        &mut self,
        config: &ControllerConfig,
        node: NodeId,
        epoch: BrokerEpoch,
        actions: &mut Vec<Action>,
    ) {
        let Some(session) = self.sessions.session_mut(node, epoch) else { return };
        let Some(suspicion) = &mut session.suspicion else { return };
        let contradictions = suspicion.contradictions + u8::from(suspicion.is_heard);
        let pause = match suspicion {
            _ if contradictions > CONTRADICTIONS_MAX => {
                session.suspicion = None;
                return;
            }
            Suspicion { is_heard: true, .. } => {
                *suspicion = Suspicion { contradictions, ..Suspicion::default() };
                LATE_FRAMES_PAUSE
            }
            Suspicion { is_refused: false, .. } => {
                suspicion.is_refused = true;
                REDIAL_PAUSE
            }
            Suspicion { .. } => return self.end_session(config, node, epoch, actions),
        };
        actions.push(Action::Dial { node, broker_epoch: epoch, pause });
    }

    /// Ends a session: registers the incarnation that waits to succeed the broker, if any, and then fences the former one.
    fn end_session(
        &mut self,
        config: &ControllerConfig,
        node: NodeId,
        epoch: BrokerEpoch,
        actions: &mut Vec<Action>,
    ) {
        let session = self.sessions.sessions.remove(&node);
        if let Some(successor) = session.and_then(|session| session.successor) {
            self.execute(config, successor, actions);
        }
        if let Ok(broker) = self.state.image().broker_in(node, epoch) {
            self.sessions.evidence.session_ended(broker);
        }
        self.write(|draft| cluster::fence(draft, node, epoch), actions);
        self.elect_eligible(actions);
    }

    /// Elects eligible leader replicas for the partitions that need not wait for a member of their ISR.
    pub(super) fn elect_eligible(&mut self, actions: &mut Vec<Action>) {
        let elections = overdue_elections(self.state.image(), &self.sessions);
        self.write(
            |draft| {
                for record in &elections {
                    draft.write_splitting(record);
                }
            },
            actions,
        );
    }

    /// Whether a request is a registration while another incarnation of the node has a session. That incarnation is probed
    /// first: if it answers, the registration is rejected as a duplicate.
    pub(super) fn waits_for_predecessor(
        &mut self,
        request: &IncomingRequest,
        actions: &mut Vec<Action>,
    ) -> bool {
        let Request::RegisterBroker(Registration { node, incarnation, previous_epoch, .. }) =
            &request.request
        else {
            return false;
        };
        let present = self.state.image().broker(*node).filter(|present| present.incarnation != *incarnation);
        // A registration with an outdated previous epoch is rejected anyway, and need not wait.
        let Some(present) = present.filter(|present| Some(present.epoch) == *previous_epoch) else {
            return false;
        };
        let node = *node;
        let broker_epoch = present.epoch;
        let incarnation = present.incarnation;
        let Some(session) = self.sessions.session_mut(node, broker_epoch) else { return false };

        // Only the newest registration waits. The sender of an earlier one may retry.
        match session.successor.replace(request.clone()) {
            Some(IncomingRequest { correlation_id, .. }) => {
                actions.push(Action::NotController { correlation_id })
            }
            None => actions.push(Action::Probe { node, broker_epoch, incarnation }),
        }
        true
    }

    /// A session begins with its registration.
    pub(super) fn registered(&mut self, node: NodeId, epoch: BrokerEpoch, actions: &mut Vec<Action>) {
        self.sessions.evidence.heard(node);
        let former = self.sessions.sessions.insert(node, Session::new(epoch));
        // If the node was removed during a probe, the probe never finished, and a registration may still be waiting for it.
        if let Some(IncomingRequest { correlation_id, .. }) = former.and_then(|session| session.successor) {
            actions.push(Action::NotController { correlation_id });
        }
    }
}
