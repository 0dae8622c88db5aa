//! One fault with its state, and the requests that count for it. Pure.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::members::Member;
use super::observed_request::{Content, ObservedRequest};
use super::rotation::Subject;
use super::spec::{Api, Kind, Spec};
use crate::output::printable;

pub const ACKS_ALL: i16 = -1;

/// Faults are numbered from 1.
pub type FaultId = usize;

/// The states of a fault, in their order. The last three are final.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Armed,
    Striking,
    Struck,
    Healed,
    Failed,
    Cancelled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    Request,
    /// The node has responded without an error, and to a fetch with records.
    Success,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Requested,
    Drawn,
    Rotating(Subject),
}

/// The steps in which a member gets its last records before a group fault reaches it. Only a sudden fault takes the first two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LastRecords {
    AwaitHeartbeat,
    /// The relay holds the heartbeat until the fetch.
    AwaitFetch,
    Sent,
    /// The member has reacted, and only the node that sent those records may send more.
    Repeating,
}

#[derive(Clone, Debug, Serialize)]
pub struct Fault {
    pub id: FaultId,
    #[serde(flatten)]
    pub spec: Spec,
    pub state: State,
    /// The matching requests up to the one that triggered the fault.
    pub counted: u64,
    pub effect: Option<String>,
    pub error: Option<String>,
    /// The request that triggered the fault.
    #[serde(skip)]
    pub target: ObservedRequest,
    #[serde(skip)]
    pub member: Option<Member>,
    /// Whether the relays apply the fault.
    #[serde(skip)]
    pub is_in_force: bool,
    /// Whether the client has got its acknowledgement, joined again, or ended its transaction.
    #[serde(skip)]
    pub has_reached_client: bool,
    #[serde(skip)]
    pub last_records: LastRecords,
    #[serde(skip)]
    pub(super) origin: Origin,
}

impl Fault {
    pub fn is_active(&self) -> bool {
        matches!(self.state, State::Striking | State::Struck)
    }

    pub(super) fn counts(&self, observed: &ObservedRequest, moment: Moment) -> bool {
        let spec = &self.spec;
        let needs_success = spec.fault.loses_response() || spec.request == Some(Api::Fetch);
        let suits = match spec.fault {
            Kind::FailTransaction => observed.transactional_id().is_some(),
            Kind::TooFewReplicas => observed.acks().is_none_or(|acks| acks == ACKS_ALL),
            kind if kind.is_crash() => observed.app_pid.is_some(),
            _ => true,
        };
        let is_of_subject = match &self.origin {
            Origin::Rotating(subject) => subject.may_have_sent(observed),
            Origin::Requested | Origin::Drawn => true,
        };
        self.state == State::Armed
            && is_of_subject
            && spec.request.is_some()
            && spec.request == observed.api
            && needs_success == (moment == Moment::Success)
            && suits
            && spec.covers(observed.node)
            && spec.client.as_ref().is_none_or(|client| *client == observed.client)
            && spec.producers.is_none_or(|producers| observed.is_from_any(producers))
    }

    pub(super) fn is_aimed_at(&self, observed: &ObservedRequest) -> bool {
        self.member.as_ref().is_some_and(|member| observed.is_from(member))
    }

    pub(super) fn withholds_records(&self, observed: &ObservedRequest) -> bool {
        let may_repeat = self.last_records == LastRecords::Repeating && observed.node == self.target.node;
        self.spec.fault.is_of_group() && self.is_aimed_at(observed) && !may_repeat
    }

    pub(super) fn advance_last_records(
        &mut self,
        observed: &ObservedRequest,
        moment: Moment,
        verdict: &mut Verdict,
    ) {
        match (self.last_records, observed.api, moment) {
            (LastRecords::AwaitHeartbeat, Some(Api::Heartbeat), Moment::Request) => {
                self.last_records = LastRecords::AwaitFetch;
                verdict.awaited.push(self.id);
            }
            (LastRecords::AwaitFetch, Some(Api::Fetch), Moment::Success) => {
                self.last_records = LastRecords::Sent;
                self.target.node = observed.node;
                verdict.shortens_fetch = true;
            }
            _ => return,
        }
        verdict.has_news = true;
    }

    pub(super) fn reaches_client_with(&self, observed: &ObservedRequest, moment: Moment) -> bool {
        match (&observed.content, self.spec.fault) {
            (Content::Records { .. }, Kind::KillLeader) => {
                moment == Moment::Success
                    && observed.node == self.target.node
                    && observed.acks() == self.target.acks()
            }
            (Content::TransactionEnd { transactional_id }, Kind::FailTransaction) => {
                moment == Moment::Request && self.target.transactional_id() == Some(transactional_id.as_str())
            }
            (Content::MembershipChange { group, .. }, _) => {
                self.member.as_ref().is_some_and(|member| member.is_of(group, &observed.client))
            }
            _ => false,
        }
    }

    /// Whether the relay must hold the request until the fault is injected. A fast client would otherwise outrun the fault.
    pub(super) fn holds_request(&self) -> bool {
        match self.spec.fault {
            // The leader must get the records, and the member must have some to work on.
            Kind::KillLeader => false,
            kind if kind.is_of_group() => self.spec.request != Some(Api::Fetch),
            kind => kind.is_of_cluster() || kind.is_crash(),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.spec.fault)?;
        if let Some(request) = self.spec.request {
            write!(formatter, " at {request:?} {}", self.counted)?;
        }
        for text in self.effect.iter().chain(&self.error) {
            write!(formatter, ": {}", printable(text))?;
        }
        Ok(())
    }
}

/// The effects of the faults on one request or response.
#[derive(Debug, Default)]
pub struct Verdict {
    /// Whether a fault has changed in a way that a task may wait for.
    pub has_news: bool,
    /// The message waits until these faults are injected.
    pub awaited: Vec<FaultId>,
    /// The connection closes before the request reaches its node.
    pub drops_request: bool,
    pub loses_response: bool,
    /// The fetch returns only its first records, so that the member has work left when it loses its partitions.
    pub shortens_fetch: bool,
    /// The fetch returns no records, since they must wait for the member's heartbeat.
    pub empties_fetch: bool,
}
