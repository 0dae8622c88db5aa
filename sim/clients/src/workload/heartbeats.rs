//! The member's side of the consumer protocol (KIP-848).
//!
//! A heartbeat has only the fields that have changed, and all of them after a failure. The member takes new partitions at once. Its
//! caller decides when it releases the revoked ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use norn_env::clock::Duration;

use super::actor::Actor;
use super::commits::Committer;
use super::membership::REBALANCE_MS;
use super::subscription::{Subscription, TopicIds};
use crate::check::{Event, GroupEvent, MemberStep, Span, TopicPartition};
use crate::client::{ANY_VERSION, CallError, Connection, text, topic_name};

/// The special member epochs: for joining, for leaving, and for a static member that leaves temporarily.
pub const JOINS: i32 = 0;
pub const LEAVES: i32 = -1;
pub const WILL_RETURN: i32 = -2;
/// The fraction of a timeout that has certainly not expired on any broker's clock, despite drift.
const IN_TIME: f64 = 0.99;

/// A member of a consumer group, before or after joining.
#[derive(Default)]
pub struct ConsumerMember {
    group: Arc<str>,
    instance: Option<String>,
    session: Duration,
    topics: TopicIds,
    assignor: Option<&'static str>,
    subscription: Subscription,
    /// The subscription that the coordinator has, if that is certain.
    subscribed: Option<Subscription>,
    /// Whether the member has ever subscribed to a regex. Only version 1 can set or remove one.
    had_pattern: bool,
    /// The member id. It is empty until the member or the coordinator has chosen one.
    id: String,
    /// Whether a request with this id got no response, and may still arrive.
    has_strays: bool,
    /// The pause between heartbeats that the coordinator asks for.
    pub interval: Duration,
    now: Tenure,
}

/// The state of one membership, from one join to the next.
#[derive(Default)]
struct Tenure {
    /// The number of this membership in the history; `None` until the member sends its join.
    number: Option<u64>,
    epoch: i32,
    assigned: BTreeSet<TopicPartition>,
    /// The owned partitions, each with the epoch in which the member got it.
    owned: BTreeMap<TopicPartition, i32>,
    /// The owned partitions that were last reported to the coordinator. `None` makes the next heartbeat a full one.
    claimed: Option<BTreeSet<TopicPartition>>,
    /// The earliest time at which the coordinator may have begun to wait for a revocation.
    revoking_since: Option<Duration>,
}

impl ConsumerMember {
    pub fn new(actor: &Actor, group: Arc<str>, instance: Option<String>, topics: TopicIds) -> Self {
        let session_ms = actor.plan.groups.as_ref().map_or(0, |plan| plan.session_ms);
        let session = Duration::from_millis(session_ms as u64);
        let assignor = *actor.cluster.rng().pick(&[None, None, Some("uniform"), Some("range")]);
        Self { group, instance, session, topics, assignor, ..Self::default() }
    }

    pub fn subscription(&self) -> &Subscription {
        &self.subscription
    }

    /// Changes the subscription. The next heartbeat tells the coordinator.
    pub fn subscribe(&mut self, subscription: Subscription) {
        self.had_pattern |= !subscription.pattern.is_empty();
        self.subscription = subscription;
    }

    /// The number of the membership in the history.
    pub fn number(&self) -> u64 {
        self.now.number.unwrap_or_default()
    }

    /// The partitions that the member has not released, with the epochs in which it got them.
    pub fn owned(&self) -> &BTreeMap<TopicPartition, i32> {
        &self.now.owned
    }

    /// The owned partitions that are no longer assigned.
    pub fn revoked(&self) -> Vec<TopicPartition> {
        self.now.owned.keys().filter(|tp| !self.now.assigned.contains(*tp)).cloned().collect()
    }

    /// Stops using the revoked partitions. The next heartbeat tells the coordinator.
    pub fn release(&mut self, actor: &Actor) {
        let membership = self.number();
        let partitions = self.revoked();
        let at = actor.history().now();
        if !partitions.is_empty() {
            self.now.owned.retain(|tp, _| !partitions.contains(tp));
            actor.record(Event::Group(GroupEvent::Released { membership, partitions, at }));
        }
    }

    /// The identity for the member's commits.
    pub fn committer(&self) -> Committer {
        let group = self.group.clone();
        let member = self.id.clone();
        let instance = self.instance.clone();
        Committer { group, generation: self.now.epoch, member, instance }
    }

    /// Records a step for the checker `undisturbed`.
    pub fn note(&self, actor: &Actor, step: MemberStep, span: Span) {
        let client = actor.cluster.client();
        let group = self.group.clone();
        actor.record(Event::Member { client, group, generation: self.now.epoch, step, span });
    }

    /// Sends a heartbeat, which joins the group if the client is not a member. Returns the coordinator's error code, or 0.
    pub async fn heartbeat(&mut self, actor: &mut Actor, connection: &Connection) -> Result<i16, CallError> {
        let floor = i16::from(self.had_pattern);
        let version = actor.cluster.version::<ConsumerGroupHeartbeatRequest>(connection, floor)?;
        let membership = *self.now.number.get_or_insert_with(|| actor.begin_membership(&self.group));
        let sent = actor.history().now();
        if self.id.is_empty() && version >= 1 {
            self.id = format!("member-{membership}");
        }

        let (request, owned) = self.request(actor, version);
        let is_full = self.now.claimed.take().is_none();
        self.subscribed = None;
        self.now.revoking_since.get_or_insert(sent);
        let answered = actor.cluster.call_at(connection, version, &request).await;
        let (response, span) = answered.inspect_err(|_| {
            if !connection.has_lost_response() {
                self.has_strays = true;
                actor.record(Event::Group(GroupEvent::Unanswered { membership }));
            }
        })?;
        if response.error_code != 0 {
            self.refused(actor, response.error_code, span);
            return Ok(response.error_code);
        }
        if is_full && response.assignment.is_none() {
            actor.unexpected(format!("a full heartbeat of {} got no assignment", self.id));
        }

        self.now.claimed = Some(owned);
        self.accepted(actor, response, connection.broker(), span);
        Ok(0)
    }

    /// The next heartbeat, and the partitions that the member owns then.
    fn request(
        &self,
        actor: &Actor,
        version: i16,
    ) -> (ConsumerGroupHeartbeatRequest, BTreeSet<TopicPartition>) {
        let owned: BTreeSet<_> = self.now.owned.keys().cloned().collect();
        let mut request = self.identified(self.now.epoch);
        if self.now.claimed.is_none() {
            request.rebalance_timeout_ms = REBALANCE_MS;
            request.server_assignor = self.assignor.map(text);
        }

        // A delayed request may restore a former subscription, so the current one is then sent again.
        if self.has_strays || self.subscribed.as_ref() != Some(&self.subscription) {
            let Subscription { names, pattern } = &self.subscription;
            request.subscribed_topic_names = Some(names.iter().map(|name| topic_name(name)).collect());
            request.subscribed_topic_regex = (version >= 1 && self.had_pattern).then(|| text(pattern));
        }
        if self.now.claimed.as_ref() != Some(&owned) || actor.cluster.rng().chance(0.2) {
            let of_topic =
                |(id, partitions)| TopicPartitions::default().with_topic_id(id).with_partitions(partitions);
            request.topic_partitions = Some(self.topics.by_id(&owned).into_iter().map(of_topic).collect());
        }
        (request, owned)
    }

    fn identified(&self, epoch: i32) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(text(&self.group).into())
            .with_member_id(text(&self.id))
            .with_member_epoch(epoch)
            .with_instance_id(self.instance.as_deref().map(text))
    }

    fn accepted(
        &mut self,
        actor: &Actor,
        response: ConsumerGroupHeartbeatResponse,
        broker: usize,
        span: Span,
    ) {
        let epoch = response.member_epoch;
        let interval_ms = response.heartbeat_interval_ms;
        self.interval = Duration::from_millis(interval_ms.max(0) as u64);
        if self.id.is_empty()
            && let Some(id) = response.member_id
        {
            self.id = id.to_string();
        }

        let is_valid = epoch >= self.now.epoch.max(1) && interval_ms > 0 && self.interval < self.session;
        if !is_valid || self.id.is_empty() {
            let id = &self.id;
            let former = self.now.epoch;
            actor.unexpected(format!(
                "member {id:?} in epoch {former} got epoch {epoch} and an interval of {interval_ms} ms"
            ));
        }
        self.now.epoch = epoch;
        self.subscribed = Some(self.subscription.clone());

        let ids = &self.topics;
        let assigned = response.assignment.map(|assignment| {
            let topics = assignment.topic_partitions.iter();
            topics
                .flat_map(|topic| topic.partitions.iter().map(|index| ids.partition(topic.topic_id, *index)))
                .collect::<Vec<_>>()
        });
        if let Some(assigned) = &assigned {
            self.now.assigned = assigned.iter().cloned().collect();
            for tp in assigned {
                self.now.owned.entry(tp.clone()).or_insert(epoch);
            }
        }

        let membership = self.number();
        actor.record(Event::Group(GroupEvent::Accepted { membership, assigned, broker, span }));
        if self.revoked().is_empty() {
            self.now.revoking_since = None;
        }

        let waited = span.sent - self.now.revoking_since.unwrap_or(span.sent);
        let rebalance = Duration::from_millis(REBALANCE_MS as u64).mul_f64(IN_TIME).saturating_sub(waited);
        self.note(actor, MemberStep::Renewed { session: self.session.mul_f64(IN_TIME), rebalance }, span);
    }

    fn refused(&mut self, actor: &Actor, error: i16, span: Span) {
        let has_joined = self.now.epoch != JOINS;
        match ResponseError::try_from_code(error) {
            Some(NotCoordinator | CoordinatorNotAvailable | CoordinatorLoadInProgress | RequestTimedOut) => {}
            Some(UnreleasedInstanceId) if self.instance.is_some() && !has_joined => {}
            Some(FencedMemberEpoch | UnknownMemberId | FencedInstanceId | GroupIdNotFound) if has_joined => {
                self.note(actor, MemberStep::Evicted { error }, span);
                self.reset(self.has_strays || actor.cluster.rng().chance(0.3));
            }
            _ => {
                let group = &self.group;
                let epoch = self.now.epoch;
                actor.unexpected(format!(
                    "a heartbeat in epoch {epoch} of {group} was answered with error {error}"
                ));
            }
        }
    }

    /// Gives up all partitions. The next heartbeat rejoins, either with the same id, as the Java client does, or with a new one.
    fn reset(&mut self, takes_new_id: bool) {
        self.now = Tenure::default();
        self.subscribed = None;
        if takes_new_id {
            self.id = String::new();
            self.has_strays = false;
        }
    }

    /// Makes one attempt to leave the group. With `returns`, a static member keeps its partitions until its session times out.
    pub async fn leave(self, actor: &mut Actor, connection: &Connection, returns: bool) {
        if self.now.epoch != JOINS {
            let request =
                self.identified(if returns && self.instance.is_some() { WILL_RETURN } else { LEAVES });
            // If the request fails, the member's session times out.
            let _ = actor.cluster.call(connection, ANY_VERSION, |_| request).await;
        }
    }
}
