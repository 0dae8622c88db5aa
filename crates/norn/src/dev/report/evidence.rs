//! Finds the injected fault that explains a failure. A fault must fit the failure's time, node and symptom. Pure.

use std::fmt;

use norn_env::clock::Duration;
use norn_protocol::ErrorCode;
use serde::Serialize;

use super::moment::{Moment, Window};
use super::traffic::{Attempt, Outcome};
use super::transactions::Ending;
use crate::dev::application::RESTART_PAUSE;
use crate::dev::faults::{Api, FaultId, Kind};

/// How long a client may go on sending into a closed connection, or to a former leader, after a fault has healed.
const AFTERMATH: Duration = Duration::from_secs(1);
/// How long a leader may be alone with a record that it has acknowledged.
const REPLICATION_LAG: Duration = Duration::from_secs(1);

/// A fault that was injected.
#[derive(Clone)]
pub struct Incident {
    pub id: FaultId,
    pub kind: Kind,
    pub request: Option<Api>,
    /// `None` if the fault affects all nodes.
    pub node: Option<i32>,
    /// The sender of the request that triggered the fault.
    pub client: String,
    pub group: Option<String>,
    pub period: Window,
}

impl Incident {
    fn covers(&self, node: i32) -> bool {
        self.node.is_none_or(|affected| affected == node)
    }

    fn stops_node(&self) -> bool {
        matches!(self.kind, Kind::RestartNode | Kind::KillNode | Kind::KillLeader | Kind::FreezeNode)
    }

    /// Whether the fault gives the application's partitions other leaders, provided that they have other replicas.
    pub fn moves_leaders(&self) -> bool {
        self.stops_node() || self.kind == Kind::MoveLeader
    }

    fn loses_response_to(&self, api: Api) -> bool {
        self.kind.loses_response() && self.request == Some(api)
    }

    fn explains(&self, attempt: &Attempt) -> bool {
        let is_of_client = self.client == attempt.client;
        match attempt.outcome {
            Outcome::Acknowledged => false,
            Outcome::Unanswered if attempt.acks == 0 => self.moves_leaders() && self.covers(attempt.node),
            Outcome::Unanswered => {
                let loses_response = self.loses_response_to(Api::Produce) && is_of_client;
                let is_of_node = (loses_response || self.stops_node()) && self.covers(attempt.node);

                // A crash closes the application's connections to all nodes.
                let has_crashed =
                    self.kind.is_crash() && is_of_client && self.period.overlaps(attempt.period());
                is_of_node || has_crashed
            }
            outcome if outcome.is_error(ErrorCode::NotEnoughReplicas) => {
                self.kind == Kind::TooFewReplicas && self.covers(attempt.node)
            }
            outcome if outcome.is_final_error() => {
                let is_injected = INJECTED_ERRORS.iter().any(|error| outcome.is_error(*error));
                self.kind == Kind::FailTransaction && is_of_client && attempt.is_transactional && is_injected
            }
            outcome => self.moves_leaders() && FAILOVER_ERRORS.iter().any(|error| outcome.is_error(*error)),
        }
    }

    fn evidence(&self) -> Evidence {
        Evidence {
            fault_id: self.id,
            fault: self.kind,
            at_ms: self.period.since.as_millis(),
            node: self.node,
        }
    }
}

/// The errors of `fail-transaction`.
const INJECTED_ERRORS: [ErrorCode; 5] = [
    ErrorCode::TransactionAbortable,
    ErrorCode::InvalidTxnState,
    ErrorCode::InvalidProducerEpoch,
    ErrorCode::UnknownServerError,
    ErrorCode::InvalidRecord,
];
/// The errors that a change of leaders causes.
const FAILOVER_ERRORS: [ErrorCode; 4] = [
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::LeaderNotAvailable,
    ErrorCode::RequestTimedOut,
    ErrorCode::NotEnoughReplicasAfterAppend,
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Evidence {
    fault_id: FaultId,
    fault: Kind,
    /// When the fault began, counted from the start of the run.
    at_ms: u64,
    node: Option<i32>,
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = Duration::from_millis(self.at_ms).as_secs_f64();
        write!(f, "fault {}, {} at {seconds:.3} s", self.fault_id, self.fault)?;
        if let Some(node) = self.node {
            write!(f, " on node {node}")?;
        }
        Ok(())
    }
}

/// The injected faults, in the order of their beginnings.
#[derive(Clone, Default)]
pub struct Incidents(pub Vec<Incident>);

impl Incidents {
    /// The latest fault that fits, among those in force during the period or shortly before it.
    fn latest(&self, period: Window, fits: impl Fn(&Incident) -> bool) -> Option<Evidence> {
        let is_near = |incident: &Incident| incident.period.extended_by(AFTERMATH).overlaps(period);
        self.0.iter().rev().find(|incident| is_near(incident) && fits(incident)).map(Incident::evidence)
    }

    pub fn behind_failure(&self, attempt: &Attempt) -> Option<Evidence> {
        self.latest(attempt.period(), |incident| incident.explains(attempt))
    }

    /// The first fault that replaced the leader that had acknowledged an attempt.
    pub fn behind_loss(&self, attempt: &Attempt) -> Option<Evidence> {
        let exposed = attempt.period().extended_by(REPLICATION_LAG);
        let mut replacing =
            self.0.iter().filter(|incident| incident.moves_leaders() && incident.covers(attempt.node));
        replacing.find(|incident| incident.period.overlaps(exposed)).map(Incident::evidence)
    }

    pub fn behind_unconfirmed_commit(&self, ending: &Ending, client: &str) -> Option<Evidence> {
        self.latest(ending.period, |incident| {
            incident.loses_response_to(Api::EndTxn) && incident.client == client
        })
    }

    /// The fault that made a member of the group join again.
    pub fn behind_restart(&self, group: &str, period: Window) -> Option<Evidence> {
        self.latest(period, |incident| {
            incident.kind.is_of_group() && incident.group.as_deref() == Some(group)
        })
    }

    /// The first crash in the period. The relays may see the last requests of a killed process until its restart.
    pub fn crash_in(&self, period: Window) -> Option<Evidence> {
        let mut crashes = self.0.iter().filter(|incident| incident.kind.is_crash());
        crashes.find(|crash| crash.period.extended_by(RESTART_PAUSE).overlaps(period)).map(Incident::evidence)
    }

    /// The first fault in the period that may have delayed a client's writes or closed its connections, with its beginning.
    pub fn first_disruption(&self, client: &str, period: Window) -> Option<(Moment, Evidence)> {
        let disrupts = |incident: &&Incident| {
            let is_of_others =
                incident.kind.is_of_group() || (incident.kind.loses_response() && incident.client != client);
            !is_of_others && incident.period.overlaps(period)
        };
        self.0.iter().find(disrupts).map(|incident| (incident.period.since, incident.evidence()))
    }

    pub fn any_in(&self, period: Window) -> bool {
        self.latest(period, |_| true).is_some()
    }
}
