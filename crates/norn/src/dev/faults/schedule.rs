//! The faults of one cluster. The schedule counts requests, decides when a fault is due, and directs the relays. Pure.

use norn_env::clock::Duration;

use super::fault::{ACKS_ALL, Fault, FaultId, LastRecords, Moment, Origin, State, Verdict};
use super::members::{Member, Members};
use super::observed_request::{Content, ObservedRequest};
use super::plan::{self, Choice};
use super::rotation::Rotation;
use super::spec::{Api, Kind, Spec};

/// The most faults of one cluster. Each request is compared with all of them.
pub const FAULTS_MAX: usize = 1_000;
/// The target of a fault that has neither a node nor a request.
const FIRST_NODE: i32 = 1;

/// Why a relay rejects records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    FailedTransaction,
    TooFewReplicas,
}

/// The schedule's view of an application that has exited.
#[derive(Default)]
pub struct AppExit {
    /// Whether a fault has killed the application.
    pub is_crash: bool,
    /// The group members that the application may have left behind.
    pub members: Vec<Member>,
}

#[derive(Default)]
pub struct Schedule {
    faults: Vec<Fault>,
    /// The faults that have become due, in that order.
    due: Vec<FaultId>,
    members: Members,
    rotations: Vec<Rotation>,
    /// Whether the run has `--app`.
    pub has_app: bool,
    /// Whether the application has exited, and will not be restarted.
    pub has_app_finished: bool,
    /// The application's first process. `None` while it is down, and from the moment when a crash is due.
    app_pid: Option<i32>,
    /// The group members that the application has had since its latest start.
    app_members: Members,
    /// The session timeout of the latest JoinGroup. The nodes may refuse any other.
    pub session_timeout_ms: Option<i32>,
    is_ending: bool,
    /// The node whose relays refuse connections, as its own ports do.
    pub stopped_node: Option<i32>,
    /// Whether the relays delay no response, since a leader may be moving back.
    pub suspends_delays: bool,
}

impl Schedule {
    pub fn of_seed(seed: u64, node_count: usize, choice: &Choice) -> Schedule {
        let mut rotations = Vec::from(Rotation::of_seed(seed, node_count));
        rotations.retain(|rotation| choice.allows(rotation.spec.fault));

        let mut schedule = Schedule { rotations, ..Schedule::default() };
        for spec in plan::chosen(seed, node_count, choice) {
            schedule.add(spec, Origin::Drawn);
        }
        schedule
    }

    pub fn app_pid(&self) -> Option<i32> {
        self.app_pid
    }

    pub fn app_started(&mut self, pid: i32) {
        self.app_pid = Some(pid);
        self.begin_unconditional();
    }

    /// Notes that the application has exited.
    pub fn app_exited(&mut self) -> AppExit {
        let is_crash = self.app_pid.take().is_none();
        let members = std::mem::take(&mut self.app_members);
        AppExit { is_crash, members: members.iter().cloned().collect() }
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
            target: ObservedRequest { node: spec.node.unwrap_or(FIRST_NODE), ..ObservedRequest::default() },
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

    fn arm_rotating(&mut self, observed: &ObservedRequest) {
        for index in 0..self.rotations.len() {
            let Some(subject) = self.rotations[index].newcomer(observed) else { continue };
            if let Some(spec) = self.rotations[index].admit(&subject) {
                self.add(spec, Origin::Rotating(subject));
            }
        }
    }

    /// Whether a producer's first request should wait for the cluster to heal. A short test would otherwise pass its own fault.
    pub fn defers(&self, observed: &ObservedRequest) -> bool {
        self.rotations.iter().any(|rotation| {
            let kind = rotation.spec.fault;
            kind.is_of_cluster() && self.is_excluded(kind, None) && rotation.newcomer(observed).is_some()
        })
    }

    /// Counts a request or its response.
    pub fn observe(&mut self, observed: &ObservedRequest, moment: Moment) -> Verdict {
        match (&observed.content, moment) {
            (Content::Membership(member), Moment::Request) => {
                self.members.insert(member.clone());
                if observed.app_pid.is_some() {
                    self.app_members.insert(member.clone());
                }
            }
            (Content::MembershipChange { group, session_timeout_ms }, Moment::Request) => {
                self.members.remove(group, &observed.client);
                self.session_timeout_ms = session_timeout_ms.or(self.session_timeout_ms);
            }
            _ => {}
        }
        self.arm_rotating(observed);

        // A rotating fault comes first, since a drawn one could take the only response of a short test.
        let mut ids: Vec<FaultId> = (1..=self.faults.len()).collect();
        ids.sort_by_key(|id| self.fault(*id).origin == Origin::Drawn);

        let mut verdict = Verdict::default();
        for id in ids {
            let fault = self.fault_mut(id);
            if fault.is_in_force && fault.reaches_client_with(observed, moment) {
                fault.has_reached_client = true;
                verdict.has_news = true;
            }
            if fault.is_in_force && fault.is_aimed_at(observed) {
                fault.advance_last_records(observed, moment, &mut verdict);
            }
            if fault.counts(observed, moment) {
                self.count(id, observed, &mut verdict);
            }
        }
        verdict
    }

    fn count(&mut self, id: FaultId, observed: &ObservedRequest, verdict: &mut Verdict) {
        let spec = &self.fault(id).spec;
        let kind = spec.fault;
        // The relays may still have requests of a process that was killed.
        if kind.is_crash() && observed.app_pid != self.app_pid {
            return;
        }
        let is_selected = |member: &Member| spec.group.as_ref().is_none_or(|group| *group == member.group);
        let member =
            self.members.iter().find(|member| observed.is_from(member) && is_selected(member)).cloned();
        // A consumer that assigns its own partitions commits without being a member.
        let needs_member =
            kind.is_of_group() || (spec.group.is_some() && spec.group.as_deref() != observed.group());
        if needs_member && member.is_none() {
            return;
        }

        // A lost message can trigger no second fault.
        let is_lost = verdict.loses_response || verdict.drops_request;
        let must_wait = self.is_excluded(kind, member.as_ref()) || is_lost;
        let fault = self.fault_mut(id);
        fault.counted += 1;
        if fault.counted <= fault.spec.after || must_wait {
            return;
        }

        fault.target = observed.clone();
        fault.member = member;
        if fault.holds_request() {
            verdict.awaited.push(id);
        }
        verdict.has_news = true;
        verdict.loses_response |= kind.loses_response();
        verdict.drops_request |= kind == Kind::Crash;
        verdict.empties_fetch |= fault.spec.sudden;
        verdict.shortens_fetch |= kind.is_of_group() && observed.api == Some(Api::Fetch);
        self.begin(id);
    }

    fn is_excluded(&self, kind: Kind, member: Option<&Member>) -> bool {
        if kind.is_crash() {
            return self.app_pid.is_none();
        }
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

        if self.fault(id).spec.fault.is_crash() {
            self.fault_mut(id).target.app_pid = self.app_pid.take();
        }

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

    /// Prevents further injections, and ends the waits of the active ones.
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
    pub fn awaits_success(&self, observed: &ObservedRequest) -> bool {
        self.holds_replication()
            || self.owes_last_records(observed)
            || self.faults.iter().any(|fault| fault.counts(observed, Moment::Success))
    }

    fn owes_last_records(&self, observed: &ObservedRequest) -> bool {
        self.in_force()
            .any(|fault| fault.last_records == LastRecords::AwaitFetch && fault.is_aimed_at(observed))
    }

    /// Lasts until the leader is dead, even if the fault is lifted: an application may end right after its acknowledgement.
    pub fn holds_replication(&self) -> bool {
        self.faults.iter().any(|fault| fault.spec.fault == Kind::KillLeader && fault.state == State::Striking)
    }

    /// Whether a fetch returns no records, since its member could finish its work before it hears of its group's fault.
    pub fn withholds_records(&self, observed: &ObservedRequest) -> bool {
        observed.api == Some(Api::Fetch)
            && self.in_force().any(|fault| fault.withholds_records(observed))
            && !self.owes_last_records(observed)
    }

    pub fn rejection(&self, observed: &ObservedRequest) -> Option<Rejection> {
        if observed.acks() != Some(ACKS_ALL) {
            return None;
        }
        self.in_force().find_map(|fault| match fault.spec.fault {
            Kind::FailTransaction if fault.has_reached_client => None,
            Kind::FailTransaction if fault.target.transactional_id() == observed.transactional_id() => {
                Some(Rejection::FailedTransaction)
            }
            Kind::TooFewReplicas if fault.spec.covers(observed.node) => Some(Rejection::TooFewReplicas),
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
