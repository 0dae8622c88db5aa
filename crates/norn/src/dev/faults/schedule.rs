//! All faults with their states: counts requests, decides when a fault is due, and says what the relays must do meanwhile. Pure.

use std::fmt;

use norn_env::clock::Duration;
use serde::{Deserialize, Serialize};

use super::members::{Member, Members};
use super::plan;
use super::rotation::{Rotation, Subject};
use super::sighting::{Content, Sighting};
use super::spec::{Api, Kind, Spec};
use crate::output::printable;

/// The most faults of one cluster. Each request is compared with all of them.
pub const FAULTS_MAX: usize = 1_000;
/// The target of a fault that has neither a node nor a request.
const FIRST_NODE: i32 = 1;
const ACKS_ALL: i16 = -1;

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
enum Origin {
    Requested,
    Drawn,
    Rotating(Subject),
}

/// The steps by which a member gets its last records before it hears of its group's fault. Only a sudden fault takes the first two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LastRecords {
    AwaitHeartbeat,
    /// The relay keeps back the heartbeat meanwhile.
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
    /// The matching requests up to the one at which the fault struck.
    pub counted: u64,
    pub effect: Option<String>,
    pub error: Option<String>,
    /// The request at which the fault struck.
    #[serde(skip)]
    pub target: Sighting,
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
    origin: Origin,
}

impl Fault {
    pub fn is_active(&self) -> bool {
        matches!(self.state, State::Striking | State::Struck)
    }

    fn counts(&self, sighting: &Sighting, moment: Moment) -> bool {
        let spec = &self.spec;
        let needs_success = spec.fault.loses_response() || spec.request == Some(Api::Fetch);
        let suits = match spec.fault {
            Kind::FailTransaction => sighting.transactional_id().is_some(),
            Kind::TooFewReplicas => sighting.acks().is_none_or(|acks| acks == ACKS_ALL),
            _ => true,
        };
        let is_of_subject = match &self.origin {
            Origin::Rotating(subject) => subject.may_have_sent(sighting),
            Origin::Requested | Origin::Drawn => true,
        };
        self.state == State::Armed
            && is_of_subject
            && spec.request.is_some()
            && spec.request == sighting.api
            && needs_success == (moment == Moment::Success)
            && suits
            && spec.covers(sighting.node)
            && spec.client.as_ref().is_none_or(|client| *client == sighting.client)
            && spec.producers.is_none_or(|producers| sighting.is_from_any(producers))
    }

    fn is_aimed_at(&self, sighting: &Sighting) -> bool {
        self.member.as_ref().is_some_and(|member| sighting.is_from(member))
    }

    fn withholds_records(&self, sighting: &Sighting) -> bool {
        let may_repeat = self.last_records == LastRecords::Repeating && sighting.node == self.target.node;
        self.spec.fault.is_of_group() && self.is_aimed_at(sighting) && !may_repeat
    }

    fn advance_last_records(&mut self, sighting: &Sighting, moment: Moment, verdict: &mut Verdict) {
        match (self.last_records, sighting.api, moment) {
            (LastRecords::AwaitHeartbeat, Some(Api::Heartbeat), Moment::Request) => {
                self.last_records = LastRecords::AwaitFetch;
                verdict.awaited.push(self.id);
            }
            (LastRecords::AwaitFetch, Some(Api::Fetch), Moment::Success) => {
                self.last_records = LastRecords::Sent;
                self.target.node = sighting.node;
                verdict.shortens_fetch = true;
            }
            _ => return,
        }
        verdict.has_news = true;
    }

    fn reaches_client_with(&self, sighting: &Sighting, moment: Moment) -> bool {
        match (&sighting.content, self.spec.fault) {
            (Content::Records { .. }, Kind::KillLeader) => {
                moment == Moment::Success
                    && sighting.node == self.target.node
                    && sighting.acks() == self.target.acks()
            }
            (Content::TransactionEnd { transactional_id }, Kind::FailTransaction) => {
                moment == Moment::Request && self.target.transactional_id() == Some(transactional_id.as_str())
            }
            (Content::MembershipChange { group, .. }, _) => {
                self.member.as_ref().is_some_and(|member| member.is_of(group, &sighting.client))
            }
            _ => false,
        }
    }

    /// Whether the relay must keep back the request until the fault has struck. A fast client would otherwise outrun the fault.
    fn holds_request(&self) -> bool {
        match self.spec.fault {
            // The leader must get the records, and the member must have some to work on.
            Kind::KillLeader => false,
            kind if kind.is_of_group() => self.spec.request != Some(Api::Fetch),
            kind => kind.is_of_cluster(),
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

/// What a request or a response has set off.
#[derive(Debug, Default)]
pub struct Verdict {
    /// Whether a fault has changed in a way that a task may wait for.
    pub has_news: bool,
    /// The message waits until these faults have struck.
    pub awaited: Vec<FaultId>,
    pub loses_response: bool,
    /// The fetch returns only its first records, so that the member has work left when it loses its partitions.
    pub shortens_fetch: bool,
    /// The fetch returns no records, since they must wait for the member's heartbeat.
    pub empties_fetch: bool,
}

/// Why a relay rejects records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    FailedTransaction,
    TooFewReplicas,
}

#[derive(Default)]
pub struct Schedule {
    faults: Vec<Fault>,
    /// The faults that have become due, in that order.
    due: Vec<FaultId>,
    members: Members,
    rotations: Vec<Rotation>,
    /// The session timeout of the latest JoinGroup. The nodes may refuse any other.
    pub session_timeout_ms: Option<i32>,
    is_ending: bool,
    /// The node whose relays refuse connections, as its own ports do.
    pub stopped_node: Option<i32>,
    /// Whether the relays delay no response, since a leader may be moving back.
    pub suspends_delays: bool,
}

impl Schedule {
    pub fn of_seed(seed: u64, node_count: usize) -> Schedule {
        let mut schedule =
            Schedule { rotations: Rotation::of_seed(seed, node_count).into(), ..Schedule::default() };
        for spec in plan::of_seed(seed, node_count) {
            schedule.add(spec, Origin::Drawn);
        }
        schedule
    }

    /// Adds a valid fault. Returns `None` if the schedule is full, or is ending.
    pub fn arm(&mut self, spec: Spec) -> Option<FaultId> {
        self.add(spec, Origin::Requested)
    }

    fn add(&mut self, spec: Spec, origin: Origin) -> Option<FaultId> {
        if self.is_ending || self.faults.len() >= FAULTS_MAX {
            return None;
        }
        let id = self.faults.len() + 1;
        self.faults.push(Fault {
            id,
            target: Sighting { node: spec.node.unwrap_or(FIRST_NODE), ..Sighting::default() },
            last_records: if spec.sudden { LastRecords::AwaitHeartbeat } else { LastRecords::Sent },
            spec,
            origin,
            state: State::Armed,
            counted: 0,
            effect: None,
            error: None,
            member: None,
            is_in_force: false,
            has_reached_client: false,
        });
        self.begin_unconditional();
        Some(id)
    }

    fn arm_rotating(&mut self, sighting: &Sighting) {
        for index in 0..self.rotations.len() {
            let Some(subject) = self.rotations[index].newcomer(sighting) else { continue };
            if let Some(spec) = self.rotations[index].admit(&subject) {
                self.add(spec, Origin::Rotating(subject));
            }
        }
    }

    /// Whether a producer's first request should wait for the cluster to heal. A short test would otherwise pass its own fault.
    pub fn defers(&self, sighting: &Sighting) -> bool {
        self.rotations.iter().any(|rotation| {
            let kind = rotation.spec.fault;
            kind.is_of_cluster() && self.is_excluded(kind, None) && rotation.newcomer(sighting).is_some()
        })
    }

    /// Counts a request or its response.
    pub fn observe(&mut self, sighting: &Sighting, moment: Moment) -> Verdict {
        match (&sighting.content, moment) {
            (Content::Membership(member), Moment::Request) => self.members.insert(member.clone()),
            (Content::MembershipChange { group, session_timeout_ms }, Moment::Request) => {
                self.members.remove(group, &sighting.client);
                self.session_timeout_ms = session_timeout_ms.or(self.session_timeout_ms);
            }
            _ => {}
        }
        self.arm_rotating(sighting);

        // A rotating fault comes first, since a drawn one could take the only response of a short test.
        let mut ids: Vec<FaultId> = (1..=self.faults.len()).collect();
        ids.sort_by_key(|id| self.fault(*id).origin == Origin::Drawn);

        let mut verdict = Verdict::default();
        for id in ids {
            let fault = self.fault_mut(id);
            if fault.is_in_force && fault.reaches_client_with(sighting, moment) {
                fault.has_reached_client = true;
                verdict.has_news = true;
            }
            if fault.is_in_force && fault.is_aimed_at(sighting) {
                fault.advance_last_records(sighting, moment, &mut verdict);
            }
            if fault.counts(sighting, moment) {
                self.count(id, sighting, &mut verdict);
            }
        }
        verdict
    }

    fn count(&mut self, id: FaultId, sighting: &Sighting, verdict: &mut Verdict) {
        let spec = &self.fault(id).spec;
        let kind = spec.fault;
        let is_selected = |member: &Member| spec.group.as_ref().is_none_or(|group| *group == member.group);
        let member =
            self.members.iter().find(|member| sighting.is_from(member) && is_selected(member)).cloned();
        // A consumer that assigns its own partitions commits without being a member.
        let needs_member =
            kind.is_of_group() || (spec.group.is_some() && spec.group.as_deref() != sighting.group());
        if needs_member && member.is_none() {
            return;
        }

        // A response that is lost can serve no second fault.
        let must_wait = self.is_excluded(kind, member.as_ref()) || verdict.loses_response;
        let fault = self.fault_mut(id);
        fault.counted += 1;
        if fault.counted <= fault.spec.after || must_wait {
            return;
        }

        fault.target = sighting.clone();
        fault.member = member;
        if fault.holds_request() {
            verdict.awaited.push(id);
        }
        verdict.has_news = true;
        verdict.loses_response |= kind.loses_response();
        verdict.empties_fetch |= fault.spec.sudden;
        verdict.shortens_fetch |= kind.is_of_group() && sighting.api == Some(Api::Fetch);
        self.begin(id);
    }

    fn is_excluded(&self, kind: Kind, member: Option<&Member>) -> bool {
        let group = member.map(|member| &member.group);
        let mut rivals =
            self.faults.iter().filter(|fault| fault.is_active() && fault.spec.fault.excludes(kind));
        rivals.any(|rival| kind.is_of_cluster() || rival.member.as_ref().map(|member| &member.group) == group)
    }

    fn begin_unconditional(&mut self) {
        for id in 1..=self.faults.len() {
            let fault = self.fault(id);
            if fault.state == State::Armed
                && fault.spec.request.is_none()
                && !self.is_excluded(fault.spec.fault, None)
            {
                self.begin(id);
            }
        }
    }

    fn begin(&mut self, id: FaultId) {
        let fault = self.fault_mut(id);
        assert_eq!(fault.state, State::Armed, "a fault strikes once");
        fault.state = State::Striking;
        fault.is_in_force = true;
        self.due.push(id);

        if let Origin::Rotating(subject) = &self.faults[id - 1].origin {
            for rotation in &mut self.rotations {
                rotation.on_due(subject);
            }
        }
    }

    pub fn struck(&mut self, id: FaultId, effect: String) {
        let fault = self.fault_mut(id);
        assert_eq!(fault.state, State::Striking, "only a due fault strikes");
        fault.state = State::Struck;
        fault.effect = Some(effect);

        // An expired member may go on committing, and a second fault would be wasted on it.
        if let (Kind::ExpireMember | Kind::ExpireAfterCommit, Some(member)) =
            (fault.spec.fault, fault.member.clone())
        {
            self.members.forget(&member);
        }
    }

    pub fn repeat_last_records(&mut self, id: FaultId) {
        self.fault_mut(id).last_records = LastRecords::Repeating;
    }

    pub fn ended(&mut self, id: FaultId, error: Option<String>) {
        let fault = self.fault_mut(id);
        assert!(fault.is_active(), "only an active fault ends");
        fault.state = if error.is_some() { State::Failed } else { State::Healed };
        fault.error = error;
        fault.is_in_force = false;
        if fault.spec.fault.is_of_cluster() {
            self.suspends_delays = false;
        }
        self.begin_unconditional();
    }

    /// Disarms a fault. If it is active already, the relays stop applying it, and its task heals it without further waits.
    pub fn lift(&mut self, id: FaultId) {
        let fault = self.fault_mut(id);
        fault.is_in_force = false;
        if fault.state == State::Armed {
            fault.state = State::Cancelled;
        }
    }

    /// Lets no further fault strike, and ends the waits of the active ones.
    pub fn end(&mut self) {
        self.is_ending = true;
        for id in 1..=self.faults.len() {
            let fault = self.fault_mut(id);
            if fault.state == State::Armed && fault.origin == Origin::Requested {
                fault.error = Some("it was still armed when the run ended".to_owned());
            }
            self.lift(id);
        }
    }

    pub fn faults(&self) -> &[Fault] {
        &self.faults
    }

    /// The fault with an id that [`Schedule::arm`] has returned.
    pub fn fault(&self, id: FaultId) -> &Fault {
        &self.faults[id - 1]
    }

    fn fault_mut(&mut self, id: FaultId) -> &mut Fault {
        &mut self.faults[id - 1]
    }

    pub fn due(&self) -> &[FaultId] {
        &self.due
    }

    /// Whether a due fault changes nodes or leaders, and is not the first to do so.
    pub fn may_move_leaders_back(&self, id: FaultId) -> bool {
        let is_of_cluster = |id: FaultId| self.fault(id).spec.fault.is_of_cluster();
        is_of_cluster(id) && self.due.iter().copied().take_while(|due| *due != id).any(is_of_cluster)
    }

    fn in_force(&self) -> impl Iterator<Item = &Fault> {
        self.faults.iter().filter(|fault| fault.is_in_force)
    }

    /// Whether a fault depends on the response to this request. Otherwise the relay need not decode it.
    pub fn awaits_success(&self, sighting: &Sighting) -> bool {
        self.holds_replication()
            || self.owes_last_records(sighting)
            || self.faults.iter().any(|fault| fault.counts(sighting, Moment::Success))
    }

    fn owes_last_records(&self, sighting: &Sighting) -> bool {
        self.in_force()
            .any(|fault| fault.last_records == LastRecords::AwaitFetch && fault.is_aimed_at(sighting))
    }

    /// Lasts until the leader is dead, even if the fault is lifted: an application may end right after its acknowledgement.
    pub fn holds_replication(&self) -> bool {
        self.faults.iter().any(|fault| fault.spec.fault == Kind::KillLeader && fault.state == State::Striking)
    }

    /// Whether a fetch returns no records, since its member could finish its work before it hears of its group's fault.
    pub fn withholds_records(&self, sighting: &Sighting) -> bool {
        sighting.api == Some(Api::Fetch)
            && self.in_force().any(|fault| fault.withholds_records(sighting))
            && !self.owes_last_records(sighting)
    }

    pub fn rejection(&self, sighting: &Sighting) -> Option<Rejection> {
        if sighting.acks() != Some(ACKS_ALL) {
            return None;
        }
        self.in_force().find_map(|fault| match fault.spec.fault {
            Kind::FailTransaction if fault.has_reached_client => None,
            Kind::FailTransaction if fault.target.transactional_id() == sighting.transactional_id() => {
                Some(Rejection::FailedTransaction)
            }
            Kind::TooFewReplicas if fault.spec.covers(sighting.node) => Some(Rejection::TooFewReplicas),
            _ => None,
        })
    }

    /// The delay that faults of this kind give to a node's responses.
    pub fn delay(&self, kind: Kind, node: i32) -> Option<Duration> {
        if self.suspends_delays {
            return None;
        }
        let applying = self.in_force().filter(|fault| fault.spec.fault == kind && fault.spec.covers(node));
        applying.map(|fault| fault.spec.delay()).max()
    }
}
