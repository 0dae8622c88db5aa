//! The member's side of the classic group protocol.

use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest};
use norn_env::clock::Duration;

use super::actor::Actor;
use super::commits::Committer;
use super::errors::*;
use crate::check::{Event, MemberStep, Span, TopicPartition};
use crate::client::{CallError, Connection, text};

/// The rebalance timeout.
pub const REBALANCE_MS: i32 = 4_000;
/// The assignment protocol that all members support, and further protocols that some support.
const PROTOCOL: &str = "round-robin";
const OTHER_PROTOCOLS: [&str; 2] = ["range", "sticky"];

/// A group membership, before or after joining.
pub struct Membership {
    pub group: Arc<str>,
    pub instance: Option<String>,
    pub session_ms: i32,
    /// The member id. Empty before the first join, and after the coordinator has removed the member.
    pub member: String,
    pub generation: i32,
    /// The protocols that the member offers, in order of preference, and the one that the group has chosen.
    protocols: Vec<&'static str>,
    protocol: String,
}

/// Why a join or sync failed.
pub enum JoinError {
    /// The request got no response.
    Call,
    Error(i16),
}

impl From<CallError> for JoinError {
    fn from(_: CallError) -> Self {
        JoinError::Call
    }
}

impl Membership {
    /// A member that has not joined yet.
    pub fn new(actor: &Actor, group: Arc<str>, instance: Option<String>, session_ms: i32) -> Self {
        let rng = actor.cluster.rng();
        let mut protocols = vec![PROTOCOL];
        for other in OTHER_PROTOCOLS.into_iter().filter(|_| rng.chance(0.4)) {
            protocols.insert(rng.below(protocols.len() as u64 + 1) as usize, other);
        }
        Self { protocols, ..Self::with_one_protocol(group, instance, session_ms) }
    }

    /// A member that has not joined yet, and knows only the common protocol.
    pub fn with_one_protocol(group: Arc<str>, instance: Option<String>, session_ms: i32) -> Self {
        let member = String::new();
        let generation = -1;
        let protocol = String::new();
        Self { group, instance, session_ms, member, generation, protocols: vec![PROTOCOL], protocol }
    }

    /// The identity for the member's commits.
    pub fn committer(&self) -> Committer {
        let group = self.group.clone();
        let member = self.member.clone();
        let instance = self.instance.clone();
        Committer { group, generation: self.generation, member, instance }
    }

    /// The member's identity for the checker `group-exclusive`: a static member keeps it when it gets a new id.
    fn identity(&self) -> String {
        self.instance.clone().unwrap_or_else(|| self.member.clone())
    }

    /// Resets the membership. The next join adds a new member.
    pub fn reset(&mut self) {
        self.member.clear();
        self.generation = -1;
    }

    fn note(&self, actor: &Actor, step: MemberStep, span: Option<Span>) {
        let span = span.unwrap_or_else(|| actor.history().since(actor.history().now()));
        let client = actor.cluster.client();
        let group = self.group.clone();
        actor.record(Event::Member { client, group, generation: self.generation, step, span });
    }

    fn renewed(&self) -> MemberStep {
        let ms = |ms: i32| Duration::from_millis(ms as u64);
        MemberStep::Renewed { session: ms(self.session_ms), rebalance: ms(REBALANCE_MS) }
    }

    /// Records an eviction if the error in a response that has just arrived means that the client is no longer a member.
    pub fn note_eviction(&self, actor: &Actor, error: i16) {
        if matches!(error, UNKNOWN_MEMBER_ID | ILLEGAL_GENERATION | FENCED_INSTANCE_ID | GROUP_ID_NOT_FOUND) {
            self.note(actor, MemberStep::Evicted { error }, None);
        }
    }

    /// Joins and syncs. Returns the assigned partitions.
    pub async fn join(
        &mut self,
        actor: &mut Actor,
        connection: &Connection,
        topic: &str,
        partitions: i32,
    ) -> Result<Vec<i32>, JoinError> {
        self.note(actor, MemberStep::ChangeBegan, None);
        let joined = match self.join_group(actor, connection, Bytes::copy_from_slice(topic.as_bytes())).await
        {
            Ok(members) => self.sync(actor, connection, topic, partitions, members).await,
            Err(error) => Err(error),
        };
        self.note(actor, MemberStep::ChangeEnded, None);
        joined
    }

    /// Joins with this subscription. Returns the member list if this member is the group leader, and otherwise an empty list.
    pub async fn join_group(
        &mut self,
        actor: &mut Actor,
        connection: &Connection,
        metadata: Bytes,
    ) -> Result<Vec<JoinGroupResponseMember>, JoinError> {
        let floor = if self.instance.is_some() { 5 } else { 0 };
        loop {
            let request = |version: i16| {
                let protocol = |name: &&str| {
                    JoinGroupRequestProtocol::default().with_name(text(name)).with_metadata(metadata.clone())
                };
                let request = JoinGroupRequest::default()
                    .with_group_id(text(&self.group).into())
                    .with_session_timeout_ms(self.session_ms)
                    .with_member_id(text(&self.member))
                    .with_group_instance_id(self.instance.as_deref().map(text))
                    .with_protocol_type(text("consumer"))
                    .with_protocols(self.protocols.iter().map(protocol).collect());
                if version >= 1 { request.with_rebalance_timeout_ms(REBALANCE_MS) } else { request }
            };
            let version = actor.cluster.version::<JoinGroupRequest>(connection, floor)?;
            let pending = connection.send_at(version, &request(version)).await?;

            // The response waits for the other members, and in version 0 for as long as a session.
            let longest_wait = Duration::from_millis(2 * self.session_ms.max(REBALANCE_MS) as u64);
            let (response, _) = pending.response(actor.cluster.deadline() + longest_wait).await?;
            match response.error_code {
                0 => {
                    self.member = response.member_id.to_string();
                    self.generation = response.generation_id;
                    self.protocol = response.protocol_name.map(|name| name.to_string()).unwrap_or_default();
                    if !self.protocols.contains(&self.protocol.as_str()) {
                        let chosen = &self.protocol;
                        let known = &self.protocols;
                        actor.unexpected(format!(
                            "the group chose the protocol {chosen:?}, but a member supports only {known:?}"
                        ));
                    }
                    return Ok(if response.leader == response.member_id { response.members } else { vec![] });
                }
                MEMBER_ID_REQUIRED => self.member = response.member_id.to_string(),
                error => return Err(JoinError::Error(error)),
            }
        }
    }

    async fn sync(
        &mut self,
        actor: &mut Actor,
        connection: &Connection,
        topic: &str,
        partitions: i32,
        mut members: Vec<JoinGroupResponseMember>,
    ) -> Result<Vec<i32>, JoinError> {
        members.sort_by(|a, b| a.member_id.cmp(&b.member_id));
        let count = members.len() as i32;
        if count > 0 {
            self.note(actor, MemberStep::Leads { members: members.len() }, None);
        }

        let share = |(i, member): (usize, &JoinGroupResponseMember)| {
            let mine: Vec<String> =
                (0..partitions).filter(|p| p % count == i as i32).map(|p| p.to_string()).collect();
            SyncGroupRequestAssignment::default()
                .with_member_id(member.member_id.clone())
                .with_assignment(Bytes::from(mine.join(",")))
        };
        let assignments: Vec<_> = members.iter().enumerate().map(share).collect();
        let (assignment, span) = self.sync_group(actor, connection, assignments).await?;
        self.note(actor, self.renewed(), Some(span));

        let shares = String::from_utf8_lossy(&assignment).into_owned();
        let mine: Vec<i32> = shares.split(',').filter_map(|p| p.parse().ok()).collect();
        actor.record(Event::Assigned {
            group: self.group.clone(),
            generation: self.generation,
            member: self.identity(),
            partitions: mine.iter().map(|p| (topic.to_owned(), *p)).collect(),
            at: span.done,
        });
        Ok(mine)
    }

    /// Sends SyncGroup, with the assignments if this member is the leader. Returns the member's own assignment.
    pub async fn sync_group(
        &self,
        actor: &mut Actor,
        connection: &Connection,
        assignments: Vec<SyncGroupRequestAssignment>,
    ) -> Result<(Bytes, Span), JoinError> {
        let floor = if self.instance.is_some() { 3 } else { 0 };
        let request = |version: i16| {
            let request = SyncGroupRequest::default()
                .with_group_id(text(&self.group).into())
                .with_generation_id(self.generation)
                .with_member_id(text(&self.member))
                .with_group_instance_id(self.instance.as_deref().map(text))
                .with_assignments(assignments);
            match version {
                5.. => request
                    .with_protocol_type(Some(text("consumer")))
                    .with_protocol_name(Some(text(&self.protocol))),
                _ => request,
            }
        };
        let version = actor.cluster.version::<SyncGroupRequest>(connection, floor)?;
        let pending = connection.send_at(version, &request(version)).await?;
        let longest_wait = Duration::from_millis(2 * self.session_ms.max(REBALANCE_MS) as u64);
        let (response, span) = pending.response(actor.cluster.deadline() + longest_wait).await?;
        if response.error_code != 0 {
            return Err(JoinError::Error(response.error_code));
        }
        Ok((response.assignment, span))
    }

    /// Sends a heartbeat. Returns the coordinator's error code, or 0.
    pub async fn heartbeat(&self, actor: &mut Actor, connection: &Connection) -> Result<i16, CallError> {
        let (error, span) = self.send_heartbeat(actor, connection).await?;
        match error {
            0 => self.note(actor, self.renewed(), Some(span)),
            REBALANCE_IN_PROGRESS => self.note(actor, MemberStep::Rebalancing, Some(span)),
            error => self.note_eviction(actor, error),
        }
        Ok(error)
    }

    /// Sends a heartbeat without recording an event. `undisturbed` would mistake a protocol migration for an eviction.
    pub async fn send_heartbeat(
        &self,
        actor: &mut Actor,
        connection: &Connection,
    ) -> Result<(i16, Span), CallError> {
        let floor = if self.instance.is_some() { 3 } else { 0 };
        let request = |_| {
            HeartbeatRequest::default()
                .with_group_id(text(&self.group).into())
                .with_generation_id(self.generation)
                .with_member_id(text(&self.member))
                .with_group_instance_id(self.instance.as_deref().map(text))
        };
        let (response, span) = actor.cluster.call(connection, floor, request).await?;
        Ok((response.error_code, span))
    }

    /// Leaves the group.
    pub async fn leave(&mut self, actor: &mut Actor, connection: &Connection) -> Result<i16, CallError> {
        let floor = if self.instance.is_some() { 3 } else { 0 };
        let request = |version: i16| {
            let request = LeaveGroupRequest::default().with_group_id(text(&self.group).into());
            match version {
                ..=2 => request.with_member_id(text(&self.member)),
                _ => request.with_members(vec![
                    MemberIdentity::default()
                        .with_member_id(text(&self.member))
                        .with_group_instance_id(self.instance.as_deref().map(text)),
                ]),
            }
        };
        self.note(actor, MemberStep::ChangeBegan, None);

        let left = actor.cluster.call(connection, floor, request).await;
        self.note(actor, MemberStep::ChangeEnded, None);
        let (response, _) = left?;
        self.reset();
        Ok(response.error_code)
    }
}

/// The topic's partitions with these numbers.
pub fn partitions_of(topic: &Arc<str>, partitions: &[i32]) -> Vec<TopicPartition> {
    partitions.iter().map(|partition| TopicPartition::new(topic, *partition)).collect()
}
