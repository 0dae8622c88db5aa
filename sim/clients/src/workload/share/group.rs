//! A consumer's view of its share group: the ids of the topics, the coordinator, and its own membership.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::{ApiKey, GroupId, ShareGroupHeartbeatRequest};
use kafka_protocol::protocol::{Request, StrBytes};
use uuid::Uuid;

use crate::check::{Event, ShareEvent, SharePartition, TopicPartition};
use crate::client::{ANY_VERSION, CallError, Connection, ErrorCodes, topic_name};
use crate::workload::actor::Actor;
use crate::workload::admin::list_topics;
use crate::workload::errors::{REQUEST_TIMED_OUT, UNSUPPORTED_VERSION, passes};
use crate::workload::heartbeats::{JOINS, LEAVES};
use crate::workload::share_plan::ShareGroupPlan;
use crate::workload::subscription::WITH_IDS;

/// The errors after which a member joins again.
const EVICTED: [ResponseError; 3] = [UnknownMemberId, FencedMemberEpoch, GroupIdNotFound];

pub struct Group {
    pub plan: ShareGroupPlan,
    pub member_id: StrBytes,
    /// The partitions that the coordinator has assigned to this member.
    pub assigned: Vec<TopicPartition>,
    /// Whether one of the group's topics was deleted and recreated. Only a new consumer looks up the new topic id.
    pub is_outdated: bool,
    ids: BTreeMap<Arc<str>, Uuid>,
    coordinator: Option<Arc<Connection>>,
    epoch: i32,
    /// Whether the last heartbeat succeeded. Otherwise the next has all fields, and gets the whole assignment.
    is_in_step: bool,
    next_heartbeat: Duration,
}

impl Group {
    /// Looks up the ids of the group's topics. Retries until a broker knows all.
    pub async fn find(actor: &mut Actor, plan: ShareGroupPlan) -> Self {
        let partitions = actor.plan.shared_partitions(&plan);
        let mut ids = BTreeMap::new();
        while !partitions.iter().all(|tp| ids.contains_key(&tp.topic)) {
            let connection = actor.cluster.any().await;
            let listed = list_topics(actor, &connection, WITH_IDS).await.unwrap_or_default();
            let consumed =
                listed.into_iter().filter(|topic| partitions.iter().any(|tp| tp.topic == topic.name));
            ids.extend(consumed.map(|topic| (topic.name, topic.id)));
            actor.cluster.pause().await;
        }

        let mut id = [0; 16];
        actor.cluster.rng().fill(&mut id);
        let member_id = BASE64_URL_SAFE_NO_PAD.encode(id).into();
        let next_heartbeat = Duration::ZERO;
        Self {
            plan,
            member_id,
            assigned: vec![],
            is_outdated: false,
            ids,
            coordinator: None,
            epoch: JOINS,
            is_in_step: false,
            next_heartbeat,
        }
    }

    pub fn id(&self) -> GroupId {
        GroupId(self.plan.name.clone().into())
    }

    pub fn topic_id(&self, tp: &TopicPartition) -> Uuid {
        self.ids[&tp.topic]
    }

    /// Looks up a partition by its topic's id. `None` for a topic that the group does not consume.
    pub fn partition(&self, topic_id: Uuid, index: i32) -> Option<TopicPartition> {
        self.ids.iter().find(|(_, id)| **id == topic_id).map(|(name, _)| TopicPartition::new(name, index))
    }

    pub fn record(&self, actor: &Actor, tp: &TopicPartition, event: ShareEvent) {
        let partition = SharePartition { group: self.plan.name.as_str().into(), tp: tp.clone() };
        actor.record(Event::Share(partition, event));
    }

    /// Records an error of the API with this key, unless it is temporary or one of `possible`.
    pub fn check(&self, actor: &Actor, key: i16, error: i16, possible: &[ResponseError]) {
        let is_possible = match ResponseError::try_from_code(error) {
            None | Some(CoordinatorLoadInProgress | CoordinatorNotAvailable | NotCoordinator) => true,
            Some(other) => passes(error) || possible.contains(&other),
        };
        if !is_possible {
            let api = ApiKey::try_from(key).map_or(String::new(), |api| format!("{api:?}"));
            actor.unexpected(format!("{api} of group {} was answered with error {error}", self.plan.name));
        }
    }

    /// Sends a request to the coordinator once. A missing response counts as REQUEST_TIMED_OUT.
    pub async fn ask<R: Request<Response: ErrorCodes> + 'static>(
        &mut self,
        actor: &mut Actor,
        request: R,
        possible: &[ResponseError],
    ) -> Result<R::Response, i16> {
        let connection = match self.coordinator.take().filter(|known| known.is_open()) {
            Some(known) => known,
            None => actor.cluster.coordinator(&self.plan.name).await,
        };
        let code = match actor.cluster.call(&connection, ANY_VERSION, |_| request).await {
            Ok((response, _)) if response.first_error() == 0 => {
                self.coordinator = Some(connection);
                return Ok(response);
            }
            Ok((response, _)) => response.first_error(),
            Err(CallError::Unsupported) => UNSUPPORTED_VERSION,
            Err(_) => REQUEST_TIMED_OUT,
        };
        self.check(actor, R::KEY, code, possible);
        Err(code)
    }

    /// Sends a heartbeat if one is due. After an error the member keeps its partitions, unless it was evicted.
    pub async fn stay(&mut self, actor: &mut Actor) -> Result<(), i16> {
        if actor.history().now() < self.next_heartbeat {
            return Ok(());
        }

        let topics =
            if self.is_in_step { None } else { Some(self.ids.keys().map(|name| topic_name(name)).collect()) };
        let request = self.heartbeat(self.epoch).with_subscribed_topic_names(topics);
        self.is_in_step = false;
        let reply = self.ask(actor, request, &EVICTED).await;
        if reply.as_ref().is_err_and(|error| EVICTED.iter().any(|evicted| evicted.code() == *error)) {
            self.forget_membership();
        }

        let response = reply?;
        self.epoch = response.member_epoch;
        self.is_in_step = true;
        let interval = Duration::from_millis(response.heartbeat_interval_ms.max(0) as u64);
        self.next_heartbeat = actor.history().now() + interval;
        if let Some(assignment) = response.assignment {
            let is_deletion =
                |event: &Event| matches!(event, Event::DeleteTopicRequested { id, .. } if id.is_nil());
            self.assigned.clear();
            for topic in assignment.topic_partitions {
                let id = topic.topic_id;
                for index in topic.partitions {
                    match self.partition(id, index) {
                        Some(tp) => self.assigned.push(tp),
                        None if actor.has_met(is_deletion) => self.is_outdated = true,
                        None => actor.unexpected(format!("a share consumer was assigned the topic {id}")),
                    }
                }
            }
        }
        Ok(())
    }

    /// Tries once to leave. Otherwise the member's session times out.
    pub async fn leave(&mut self, actor: &mut Actor) {
        let request = self.heartbeat(LEAVES);
        let _ = self.ask(actor, request, &EVICTED).await;
        self.forget_membership();
    }

    fn heartbeat(&self, epoch: i32) -> ShareGroupHeartbeatRequest {
        ShareGroupHeartbeatRequest::default()
            .with_group_id(self.id())
            .with_member_id(self.member_id.clone())
            .with_member_epoch(epoch)
            .with_subscribed_topic_names(None)
    }

    fn forget_membership(&mut self) {
        self.epoch = JOINS;
        self.is_in_step = false;
        self.next_heartbeat = Duration::ZERO;
        self.assigned.clear();
    }
}
