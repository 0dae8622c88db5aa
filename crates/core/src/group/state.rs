//! The state and members of one classic group, and the logic that needs neither timers nor appends.
//!
//! The rules are those of Kafka's `ClassicGroup`. Other files have the requests: joins (`join`), rebalances
//! (`rebalance`), syncs, heartbeats and leaves (`membership`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use norn_protocol::ErrorCode;

use super::action::JoinedMember;
use super::event::{AppendToken, JoinRequest, Protocol};
use super::footprint;
use super::growth;
use super::member::Member;
use super::members::{AssignedIds, Members};
use super::records::{GroupValue, MemberValue, OffsetValue, Record};
use super::subscription::{self, CONSUMER_PROTOCOL};
use crate::Millis;
use crate::state_limit::Growth;

/// The state of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The group has no members, but may have offsets.
    Empty,
    /// Members have to join the next generation.
    PreparingRebalance(Joining),
    /// The members have joined, and the group waits until the leader's assignment is in the log.
    CompletingRebalance {
        /// The pending append of the leader's assignment. A generation gets only one.
        assignment: Option<AssignmentAppend>,
    },
    /// The members have their assignment.
    Stable,
    /// The group is being deleted: its tombstones are pending, and nothing can be added after them.
    Dead,
}

/// The join phase of a rebalance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Joining {
    /// Set if the group was empty. The phase then lasts for the initial rebalance delay, which is extended while new members
    /// join.
    pub(super) initial: Option<Initial>,
}

/// The first rebalance of a group that was empty (`group.initial.rebalance.delay.ms`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Initial {
    pub(super) delay: Duration,
    pub(super) remaining: Duration,
    pub(super) member_added: bool,
}

/// The pending append of a leader's assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AssignmentAppend {
    pub(super) token: AppendToken,
    /// The append has missed its deadline: further SyncGroups are rejected at once.
    pub(super) timed_out: bool,
}

/// A group of the classic protocol.
#[derive(Clone, Debug)]
pub(super) struct ClassicGroup {
    pub(super) id: Arc<str>,
    pub(super) state: State,
    pub(super) state_since: Option<Millis>,
    /// `None` for a "simple" group, which has only committed offsets.
    pub(super) protocol_type: Option<Arc<str>>,
    pub(super) protocol: Option<Arc<str>>,
    pub(super) generation: i32,
    pub(super) leader: Option<Arc<str>>,
    pub(super) members: Members,
    pub(super) pending_join: AssignedIds,
    /// Members of this generation that have not synced yet.
    pub(super) pending_sync: BTreeSet<Arc<str>>,
    /// Member ids by instance id.
    pub(super) static_members: BTreeMap<Arc<str>, Arc<str>>,
    /// The topics that the members subscribe to, if all are consumers with valid metadata.
    pub(super) subscribed_topics: Option<BTreeSet<Arc<str>>>,
}

impl ClassicGroup {
    pub(super) fn new(id: Arc<str>) -> ClassicGroup {
        ClassicGroup {
            id,
            state: State::Empty,
            state_since: None,
            protocol_type: None,
            protocol: None,
            generation: 0,
            leader: None,
            members: Members::default(),
            pending_join: AssignedIds::default(),
            pending_sync: BTreeSet::new(),
            static_members: BTreeMap::new(),
            subscribed_topics: None,
        }
    }

    /// The group from a record of the log.
    pub(super) fn loaded(id: Arc<str>, value: GroupValue) -> ClassicGroup {
        let mut group = ClassicGroup::new(id);
        group.generation = value.generation;
        group.state_since = value.state_since;
        group.protocol_type = if value.protocol_type.is_empty() { None } else { Some(value.protocol_type) };
        group.protocol = value.protocol;
        let protocol = group.protocol.clone().unwrap_or_else(|| Arc::from(""));
        for member in value.members {
            let member = Member::loaded(&protocol, member);
            if let Some(instance_id) = &member.instance_id {
                group.static_members.insert(instance_id.clone(), member.id.clone());
            }
            group.members.push(member);
        }
        if !group.members.is_empty() {
            group.state = State::Stable;
        }
        group.leader = value.leader.filter(|leader| group.members.contains(leader));
        group.subscribed_topics = group.compute_subscribed_topics();
        group
    }

    /// The estimated memory of the group.
    pub(super) fn bytes(&self) -> usize {
        let maps = if self.generation == 0 && self.is_vacant() { 0 } else { footprint::CLASSIC_MAPS_BYTES };
        let names = footprint::texts(self.protocol_type.iter().chain(&self.protocol));
        footprint::classic_group(&self.id) + maps + names + self.members.bytes() + self.pending_join.bytes()
    }

    /// The memory that a JoinGroup would add.
    pub(super) fn join_growth(&self, request: &JoinRequest) -> Growth {
        let protocols = footprint::classic_protocols(&request.protocols);
        let static_id = request.instance_id.as_ref().and_then(|instance| self.static_members.get(instance));
        match self.members.get(static_id.unwrap_or(&request.member_id)) {
            Some(member) => Growth::of_change(footprint::classic_protocols(&member.protocols), protocols),
            None if request.member_id.is_empty() || self.pending_join.contains(&request.member_id) => {
                growth::of_new_member(request.member_bytes() + protocols)
            }
            None => Growth::NONE,
        }
    }

    pub(super) fn enter(&mut self, state: State, wall: Millis) {
        self.state = state;
        self.state_since = Some(wall);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state == State::Empty
    }

    pub(super) fn is_dead(&self) -> bool {
        self.state == State::Dead
    }

    pub(super) fn is_stable(&self) -> bool {
        self.state == State::Stable
    }

    pub(super) fn is_preparing(&self) -> bool {
        matches!(self.state, State::PreparingRebalance(_))
    }

    pub(super) fn is_completing(&self) -> bool {
        matches!(self.state, State::CompletingRebalance { .. })
    }

    /// Whether the group has neither members nor assigned ids, so that only its generation would be lost with it.
    pub(super) fn is_vacant(&self) -> bool {
        self.is_empty() && self.pending_join.is_empty()
    }

    /// Whether the group has never had a member.
    pub(super) fn is_untouched(&self) -> bool {
        self.is_vacant() && self.generation == 0 && self.protocol_type.is_none()
    }

    pub(super) fn is_leader(&self, member_id: &str) -> bool {
        self.leader.as_deref() == Some(member_id)
    }

    pub(super) fn has_all_joined(&self) -> bool {
        self.pending_join.is_empty() && self.members.awaiting_join() == self.members.len()
    }

    /// The longest rebalance timeout of a member.
    pub(super) fn rebalance_timeout(&self) -> Duration {
        self.members.iter().map(Member::rebalance_timeout).max().unwrap_or_default()
    }

    pub(super) fn uses_consumer_protocol(&self) -> bool {
        self.protocol_type.as_deref() == Some(CONSUMER_PROTOCOL)
    }

    /// Whether a member with these protocols can join: all members must support one of them.
    pub(super) fn supports(&self, protocol_type: &str, protocols: &[Protocol]) -> bool {
        if self.is_empty() {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        self.protocol_type.as_deref() == Some(protocol_type)
            && protocols.iter().any(|protocol| self.members.all_support(&protocol.name))
    }

    /// Selects the protocol of the next generation. Each member votes for its first protocol that all support. The
    /// protocol with the most votes wins, or the first of several. `None` without members.
    pub(super) fn select_protocol(&self) -> Option<Arc<str>> {
        let mut votes: Vec<(Arc<str>, usize)> = Vec::new();
        for member in self.members.iter() {
            let choice = member.protocols.iter().find(|protocol| self.members.all_support(&protocol.name));
            let choice = &choice.expect("a member can only join if all share a protocol").name;
            match votes.iter_mut().find(|(voted, _)| voted == choice) {
                Some((_, count)) => *count += 1,
                None => votes.push((choice.clone(), 1)),
            }
        }
        // `max_by_key` returns the last of equals, hence the reversal.
        votes.into_iter().rev().max_by_key(|(_, count)| *count).map(|(protocol, _)| protocol)
    }

    /// Whether a request is from a member of the group (Kafka's `ClassicGroup.validateMember`).
    pub(super) fn validate_member(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<(), ErrorCode> {
        if let Some(instance_id) = instance_id {
            let current = self.static_members.get(instance_id).ok_or(ErrorCode::UnknownMemberId)?;
            if &**current != member_id {
                return Err(ErrorCode::FencedInstanceId);
            }
        }
        if self.members.contains(member_id) { Ok(()) } else { Err(ErrorCode::UnknownMemberId) }
    }

    /// Adds a member. The first one becomes the leader, and sets the group's protocol type.
    pub(super) fn add(&mut self, member: Member, protocol_type: Arc<str>) {
        if self.members.is_empty() {
            self.protocol_type = Some(protocol_type);
        }
        if self.leader.is_none() {
            self.leader = Some(member.id.clone());
        }
        self.pending_join.remove(&member.id);
        if let Some(instance_id) = &member.instance_id {
            self.static_members.insert(instance_id.clone(), member.id.clone());
        }
        self.members.push(member);
    }

    /// Removes a member, or an assigned id. If it was the leader, the member that joined first becomes the leader.
    pub(super) fn remove(&mut self, member_id: &str) -> Option<Member> {
        self.pending_join.remove(member_id);
        self.pending_sync.remove(member_id);
        let member = self.members.remove(member_id)?;
        if let Some(instance_id) = &member.instance_id
            && self.static_members.get(instance_id) == Some(&member.id)
        {
            self.static_members.remove(instance_id);
        }
        if self.is_leader(member_id) {
            self.leader = self.members.iter().next().map(|member| member.id.clone());
        }
        Some(member)
    }

    /// Elects a leader among the members that have joined. Returns false if none has.
    pub(super) fn elect_joined_leader(&mut self) -> bool {
        let leader = self.leader.as_deref().and_then(|leader| self.members.get(leader));
        if leader.is_some_and(|leader| leader.awaiting_join.is_some()) {
            return true;
        }
        let joined = self.members.iter().find(|member| member.awaiting_join.is_some());
        match joined.map(|member| member.id.clone()) {
            Some(member_id) => {
                self.leader = Some(member_id);
                true
            }
            None => false,
        }
    }

    /// Begins the next generation with the current members.
    pub(super) fn begin_generation(&mut self, wall: Millis) {
        // The generation wraps only after 68 years with a rebalance per second.
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol = self.select_protocol();
        self.pending_sync.clear();
        self.subscribed_topics = self.compute_subscribed_topics();
        if self.members.is_empty() {
            self.enter(State::Empty, wall);
        } else {
            self.enter(State::CompletingRebalance { assignment: None }, wall);
        }
    }

    pub(super) fn compute_subscribed_topics(&self) -> Option<BTreeSet<Arc<str>>> {
        if !self.uses_consumer_protocol() {
            return None;
        }
        if self.members.is_empty() {
            return Some(BTreeSet::new());
        }
        let protocol = self.protocol.as_deref()?;
        let mut topics = BTreeSet::new();
        for member in self.members.iter() {
            topics.extend(subscription::topics(&member.metadata(protocol))?);
        }
        Some(topics)
    }

    /// Whether members may consume the topic, so that its offsets must stay.
    pub(super) fn is_subscribed_to(&self, topic: &Arc<str>) -> bool {
        match &self.subscribed_topics {
            Some(topics) => topics.contains(topic),
            None => self.uses_consumer_protocol(),
        }
    }

    /// The time since when an offset is unused; `None` while members may use it.
    pub(super) fn unused_since(&self, value: &OffsetValue) -> Option<Millis> {
        match (&self.protocol_type, &self.state) {
            (_, State::Dead) => None,
            (None, _) => Some(value.committed_at),
            // Kafka counts from when the group became empty, even if the offset was committed later, for example by
            // an administrator's reset. Norn takes the later of the two, so that such an offset is retained as
            // promised.
            (Some(_), State::Empty) => {
                Some(self.state_since.map_or(value.committed_at, |since| since.max(value.committed_at)))
            }
            (Some(_), State::Stable) if self.subscribed_topics.is_some() => Some(value.committed_at),
            (Some(_), _) => None,
        }
    }

    /// All members, for the leader.
    pub(super) fn joined_members(&self) -> Vec<JoinedMember> {
        let protocol = self.protocol.as_deref().unwrap_or_default();
        let joined = |member: &Member| JoinedMember {
            member_id: member.id.clone(),
            instance_id: member.instance_id.clone(),
            metadata: member.metadata(protocol),
        };
        self.members.iter().map(joined).collect()
    }

    /// The record from which a later coordinator loads this generation, with these assignments.
    pub(super) fn record(&self, assignments: &BTreeMap<Arc<str>, Bytes>) -> Record {
        debug_assert!(
            self.members.is_empty()
                || self.leader.as_ref().is_some_and(|leader| self.members.contains(leader)),
            "a generation with members is led by one of them: {self:?}"
        );
        debug_assert!(
            self.static_members.values().all(|id| self.members.contains(id)),
            "an instance id names a member: {self:?}"
        );

        let protocol = self.protocol.as_deref().unwrap_or_default();
        let value = |member: &Member| MemberValue {
            member_id: member.id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            session_timeout_ms: member.session_timeout_ms,
            subscription: member.metadata(protocol),
            assignment: assignments.get(&member.id).cloned().unwrap_or_default(),
        };
        let value = GroupValue {
            protocol_type: self.protocol_type.clone().unwrap_or_else(|| Arc::from("")),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            state_since: self.state_since,
            members: self.members.iter().map(value).collect(),
        };
        Record::Group { group: self.id.clone(), value: Some(value) }
    }
}
