//! Invariants of each controller step: a request is executed at most once, and answered once, after the batches that it depends
//! on are committed.

use crate::controller::sessions::invariants::SessionsBefore;
use crate::controller::{Action, Controller, Event, Request, RequestHeader};

/// The facts about an event, and about the controller before it, that the checks need.
pub struct StepBefore {
    actions: usize,
    /// The number of unanswered requests, including the request in this event.
    unanswered: usize,
    in_flight: usize,
    is_commit: bool,
    may_propose: bool,
    /// The header of a request whose outcome may have to be stored.
    header: Option<RequestHeader>,
    sessions: Option<SessionsBefore>,
}

impl StepBefore {
    pub fn new(controller: &Controller, event: &Event, actions: &[Action]) -> StepBefore {
        let leadership = controller.leadership.as_ref();
        let mut before = StepBefore {
            actions: actions.len(),
            unanswered: unanswered(controller),
            in_flight: controller.in_flight(),
            is_commit: matches!(event, Event::Committed { .. }),
            may_propose: true,
            header: None,
            sessions: SessionsBefore::new(leadership, event),
        };
        if let Event::Requested(requested) = event {
            before.unanswered += 1;
            if requested.request.validate_only() {
                before.may_propose = false;
            } else if !matches!(requested.request, Request::RegisterBroker(_)) {
                before.header = requested.header;
                before.may_propose = !is_known(controller, requested.header);
            }
        }
        before
    }

    pub fn check_invariants(self, controller: &Controller, actions: &[Action]) {
        let actions = actions.get(self.actions..).unwrap_or_default();
        let mut answered = 0;
        let mut has_proposed = false;
        for action in actions {
            match action {
                Action::Respond { confirm, .. } => {
                    let is_safe = self.is_commit || (*confirm && self.in_flight == 0 && !has_proposed);
                    assert!(
                        is_safe,
                        "a response requires committed records and confirmed Raft leadership: {action:?}"
                    );
                    answered += 1;
                }
                Action::NotController { .. } => answered += 1,
                Action::Propose { .. } => has_proposed = true,
                Action::Dial { .. } | Action::Probe { .. } => {}
            }
        }
        assert_eq!(
            answered + unanswered(controller),
            self.unanswered,
            "each request must be pending or answered exactly once"
        );
        assert!(
            self.may_propose || !has_proposed,
            "a validate-only or duplicate request must not propose records"
        );

        let Some(leadership) = &controller.leadership else { return };
        if self.header.is_some_and(|header| has_proposed || header.is_retry) {
            assert!(
                is_known(controller, self.header),
                "a request must be recorded so that its duplicates are not executed"
            );
        }
        if let Some(sessions) = self.sessions {
            sessions.check_invariants(leadership, &controller.config, actions);
        }
    }
}

fn unanswered(controller: &Controller) -> usize {
    let Some(leadership) = &controller.leadership else { return 0 };
    let decided: usize = leadership.in_flight.iter().map(|batch| batch.responses.len()).sum();
    decided + leadership.sessions.successors()
}

fn is_known(controller: &Controller, header: Option<RequestHeader>) -> bool {
    let requested = controller.leadership.as_ref().zip(header);
    requested.is_some_and(|(leadership, header)| leadership.known(&header).is_some())
}
