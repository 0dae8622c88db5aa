//! Invariants of broker sessions: a session ends exactly when it has a reason to, and its broker is then fenced. Production
//! builds do not check them.

use norn_protocol::types::{BrokerEpoch, NodeId};

use super::{Session, Sessions, ticks};
use crate::controller::{Action, ControllerConfig, Event, Leadership, SessionEvent};

/// The facts about a session that the checks compare.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Summary {
    epoch: BrokerEpoch,
    unheard_ticks: u32,
    silent_ticks: u32,
    is_suspected: bool,
    /// Whether a dial was refused, and no frame has arrived since.
    is_refused: bool,
    has_successor: bool,
}

impl Summary {
    fn new(session: &Session) -> Summary {
        Summary {
            epoch: session.epoch,
            unheard_ticks: session.unheard_ticks,
            silent_ticks: session.silent_ticks,
            is_suspected: session.suspicion.is_some(),
            is_refused: session
                .suspicion
                .as_ref()
                .is_some_and(|suspicion| suspicion.is_refused && !suspicion.is_heard),
            has_successor: session.successor.is_some(),
        }
    }
}

impl Sessions {
    /// The number of registrations that wait for a probe.
    pub fn successors(&self) -> usize {
        self.sessions.values().filter(|session| session.successor.is_some()).count()
    }

    fn summary(&self, node: NodeId, epoch: BrokerEpoch) -> Option<Summary> {
        self.sessions.get(&node).filter(|session| session.epoch == epoch).map(Summary::new)
    }
}

/// An event, with the former state of the sessions that it concerns.
pub enum SessionsBefore {
    Elected,
    Tick(Vec<(NodeId, Summary)>),
    Request {
        node: NodeId,
        epoch: BrokerEpoch,
    },
    Report {
        node: NodeId,
        event: SessionEvent,
        former: Summary,
    },
    /// A report about a process that is not registered.
    StaleReport,
}

impl SessionsBefore {
    pub(in crate::controller) fn new(
        leadership: Option<&Leadership>,
        event: &Event,
    ) -> Option<SessionsBefore> {
        match *event {
            Event::Elected { .. } => Some(SessionsBefore::Elected),
            Event::Tick => {
                let sessions = leadership?.sessions.sessions.iter();
                Some(SessionsBefore::Tick(
                    sessions.map(|(node, session)| (*node, Summary::new(session))).collect(),
                ))
            }
            Event::Requested(ref requested) => {
                let id = requested.header?.id;
                Some(SessionsBefore::Request { node: id.node, epoch: id.broker_epoch })
            }
            Event::Session { node, broker_epoch, event } => {
                if leadership?.state.image().broker_in(node, broker_epoch).is_err() {
                    return Some(SessionsBefore::StaleReport);
                }
                let former = leadership?.sessions.summary(node, broker_epoch)?;
                Some(SessionsBefore::Report { node, event, former })
            }
            Event::Deposed | Event::Committed { .. } => None,
        }
    }

    pub(in crate::controller) fn check_invariants(
        self,
        leadership: &Leadership,
        config: &ControllerConfig,
        actions: &[Action],
    ) {
        let image = leadership.state.image();
        let sessions = &leadership.sessions;
        match self {
            SessionsBefore::Elected => {
                for broker in image.registrations() {
                    let is_suspected =
                        sessions.summary(broker.node, broker.epoch).is_some_and(|next| next.is_suspected);
                    assert!(
                        is_suspected && dials(actions, broker.node),
                        "a new controller must check each broker by dialing it"
                    );
                }
            }
            SessionsBefore::Tick(former) => check_tick(leadership, config, &former),
            SessionsBefore::Request { node, epoch } => {
                if image.broker_in(node, epoch).is_ok() {
                    check_renewed(sessions.summary(node, epoch));
                }
            }
            SessionsBefore::Report { node, event, former } => {
                check_report(leadership, node, event, former, actions)
            }
            SessionsBefore::StaleReport => {
                assert!(actions.is_empty(), "events from an earlier broker epoch must be ignored")
            }
        }
    }
}

fn dials(actions: &[Action], broker: NodeId) -> bool {
    actions.iter().any(|action| matches!(action, Action::Dial { node, .. } if *node == broker))
}

fn check_renewed(next: Option<Summary>) {
    assert!(
        next.is_some_and(|next| next.unheard_ticks == 0 && next.silent_ticks == 0 && !next.is_refused),
        "contact with a broker must renew its session: {next:?}"
    );
}

fn check_tick(leadership: &Leadership, config: &ControllerConfig, sessions: &[(NodeId, Summary)]) {
    let image = leadership.state.image();
    let unheard_max = ticks(config.broker_session_timeout);
    let silent_max = ticks(config.broker_silence_timeout);
    for &(node, former) in sessions {
        let unheard_ticks = former.unheard_ticks + 1;
        let silent_ticks = if node == config.node { 0 } else { former.silent_ticks + 1 };
        let lasts = unheard_ticks <= unheard_max && silent_ticks <= silent_max;
        assert_eq!(
            leadership.sessions.summary(node, former.epoch),
            lasts.then_some(Summary { unheard_ticks, silent_ticks, ..former }),
            "the session of node {node} lasts as long as the settings say"
        );
        if lasts {
            let is_present = image.broker(node).is_none_or(|broker| broker.epoch == former.epoch);
            assert!(is_present, "the session of node {node} must have the node's current broker epoch");
        } else {
            assert!(!image.is_alive(node), "node {node} is fenced at the end of its session");
        }
    }
}

fn check_report(
    leadership: &Leadership,
    node: NodeId,
    event: SessionEvent,
    former: Summary,
    actions: &[Action],
) {
    let Ok(broker) = leadership.state.image().broker_in(node, former.epoch) else {
        let lives = matches!(
            event,
            SessionEvent::Heard | SessionEvent::Runs | SessionEvent::Probed { answered: true }
        );
        return assert!(!lives, "the session of a broker that responds must not be replaced");
    };
    let has_ended = match event {
        SessionEvent::Hello { incarnation } => incarnation != broker.incarnation,
        SessionEvent::StreamEnded => broker.shutting_down,
        SessionEvent::DialRefused => former.is_refused,
        _ => false,
    };
    let next = leadership.sessions.summary(node, former.epoch);
    assert_eq!(
        next.is_none(),
        has_ended,
        "a session must end exactly if the event proves that the broker process has exited: {event:?} \
         for {former:?}"
    );
    let Some(next) = next else {
        return assert!(broker.fenced, "node {node} is fenced at the end of its session");
    };

    let is_dialed = dials(actions, node);
    match event {
        SessionEvent::Heard => check_renewed(Some(next)),
        SessionEvent::Runs => {
            assert_eq!(
                next,
                Summary { silent_ticks: 0, ..former },
                "a ping must reset only the session's silent_ticks"
            )
        }
        SessionEvent::Hello { .. } => {
            assert_eq!(next.silent_ticks, 0, "a Hello must reset the session's silent_ticks");
            assert_eq!(next.unheard_ticks, former.unheard_ticks, "a Hello must not renew the session");
            assert!(!next.is_suspected, "a Hello from a broker must clear its suspected state");
        }
        SessionEvent::StreamEnded => {
            assert!(
                next.is_suspected && is_dialed,
                "a broker whose stream has ended must be suspected and dialed"
            )
        }
        SessionEvent::DialRefused => {
            assert_eq!(is_dialed, next.is_suspected, "a suspected broker is dialed again")
        }
        SessionEvent::Probed { .. } => {
            assert!(!next.has_successor, "a pending registration must be decided once its probe has finished")
        }
    }
}
