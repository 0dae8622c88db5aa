//! A well-behaved consumer of either protocol, with one request in flight. It gives up partitions only when the test says so.

use std::collections::BTreeSet;
use std::sync::Arc;

use norn_protocol::{ErrorCode, PartitionId, PartitionIndex, TopicId};
use uuid::Uuid;

use super::{CLASSIC_TOPIC, assigned_partitions, classic_assignment, classic_subscription, owned_partitions};
use crate::assignor::Assignment;
use crate::group::*;

pub(super) const GROUP: &str = "g";
/// The id of [`CLASSIC_TOPIC`], which is never deleted.
pub(super) const CLASSIC_TOPIC_ID: TopicId = TopicId(Uuid::from_u128(1));

pub(super) type Partitions = BTreeSet<PartitionId>;

#[derive(Clone, Debug, Default)]
pub(super) struct Client {
    pub(super) id: Arc<str>,
    pub(super) instance_id: Option<Arc<str>>,
    pub(super) is_classic: bool,
    /// Whether it subscribes to all topics by a pattern, or only to the classic one.
    pub(super) has_pattern: bool,
    pub(super) epoch: i32,
    pub(super) owned: Partitions,
    /// The last assignment.
    pub(super) assigned: Partitions,
    /// The next heartbeat has all fields; a classic member joins.
    pub(super) sends_all: bool,
    pub(super) has_news: bool,
    /// Like librdkafka after a timeout, it misses a response that changes its assignment within its epoch, and does not ask again.
    pub(super) is_impatient: bool,
    pub(super) has_missed_assignment: bool,
    /// Whether the last heartbeat had all fields.
    pub(super) has_sent_all: bool,
    /// Set while a classic member has to sync: the assignments that it sends.
    pub(super) syncs_with: Option<Vec<(Arc<str>, bytes::Bytes)>>,
}

impl Client {
    pub(super) fn request(&mut self, slot: Slot) -> Event {
        let group_id = GROUP.into();
        let member_id = self.id.clone();
        let instance_id = self.instance_id.clone();
        let sends_all = std::mem::take(&mut self.sends_all);
        let has_news = std::mem::take(&mut self.has_news);
        let sends_all = sends_all || self.epoch == 0;
        let generation = self.epoch;
        if !self.is_classic {
            self.has_sent_all = sends_all;
            let request = Box::new(self.heartbeat(sends_all, has_news));
            Event::ConsumerHeartbeat { slot, request }
        } else if sends_all || has_news {
            self.syncs_with = None;
            Event::Join { slot, request: self.join(slot) }
        } else if let Some(assignments) = self.syncs_with.take() {
            let protocol_type = None;
            let protocol_name = None;
            let request = SyncRequest {
                group_id,
                member_id,
                instance_id,
                generation,
                protocol_type,
                protocol_name,
                assignments,
            };
            Event::Sync { slot, request }
        } else {
            Event::Heartbeat {
                slot,
                request: HeartbeatRequest { group_id, member_id, instance_id, generation },
            }
        }
    }

    fn heartbeat(&self, sends_all: bool, has_news: bool) -> ConsumerHeartbeat {
        let mut owned = Assignment::new();
        for id in &self.owned {
            owned.entry(id.topic).or_default().insert(id.index);
        }
        ConsumerHeartbeat {
            group_id: GROUP.into(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            instance_id: self.instance_id.clone(),
            rebalance_timeout_ms: if sends_all { 20_000 } else { -1 },
            topic_names: sends_all.then(|| BTreeSet::from([CLASSIC_TOPIC.into()])),
            pattern: sends_all.then(|| Arc::from(if self.has_pattern { ".*" } else { "" })),
            owned: (sends_all || has_news).then_some(owned),
            ..ConsumerHeartbeat::default()
        }
    }

    fn join(&self, slot: Slot) -> JoinRequest {
        let owned: Vec<i32> = self.owned.iter().map(|id| id.index.0).collect();
        JoinRequest {
            group_id: GROUP.into(),
            member_id: self.id.clone(),
            instance_id: self.instance_id.clone(),
            client_id: "c".into(),
            client_host: "/h".into(),
            session_timeout_ms: 45_000,
            rebalance_timeout_ms: 20_000,
            protocol_type: "consumer".into(),
            protocols: vec![Protocol { name: "sticky".into(), metadata: classic_subscription(&owned) }],
            requires_known_member_id: true,
            knows_skip_assignment: true,
            fresh_id: Uuid::from_u128(slot.0.into()),
        }
    }

    /// The request with which the client stops.
    pub(super) fn leave(&self, slot: Slot) -> Event {
        if self.is_classic {
            let member = LeavingMember { member_id: self.id.clone(), instance_id: self.instance_id.clone() };
            return Event::Leave {
                slot,
                request: LeaveRequest { group_id: GROUP.into(), members: vec![member] },
            };
        }
        let member_epoch = if self.instance_id.is_some() { -2 } else { -1 };
        let request = Box::new(ConsumerHeartbeat { member_epoch, ..self.heartbeat(false, false) });
        Event::ConsumerHeartbeat { slot, request }
    }

    /// `partitions` is the number of partitions of the classic topic.
    pub(super) fn receive(&mut self, response: &Response, partitions: u32) {
        match response {
            Response::ConsumerHeartbeat(Ok(reply)) => {
                let may_miss = self.is_impatient && !self.has_sent_all && self.epoch == reply.member_epoch;
                self.epoch = reply.member_epoch;
                assert!(self.epoch > 0, "a member gets an epoch");
                if let Some(assignment) = &reply.assignment {
                    let assigned: Partitions = assignment
                        .iter()
                        .flat_map(|(id, all)| all.iter().map(move |at| PartitionId::new(*id, *at)))
                        .collect();
                    self.has_missed_assignment =
                        may_miss && !self.has_missed_assignment && assigned != self.assigned;
                    if !self.has_missed_assignment {
                        self.assign(assigned);
                        self.has_news = true;
                    }
                }
            }
            Response::ConsumerHeartbeat(Err(refusal)) => self.fail(refusal.code),
            Response::Join(JoinResponse { error: Some(error), member_id, .. }) => {
                self.id = member_id.clone();
                self.fail(*error);
            }
            Response::Join(join) => {
                self.id = join.member_id.clone();
                self.epoch = join.generation;
                self.syncs_with = Some(lead(&join.members, partitions));
            }
            Response::Sync(SyncResponse { error: Some(error), .. }) | Response::Heartbeat(Err(error)) => {
                self.fail(*error)
            }
            Response::Sync(sync) => {
                let assigned = assigned_partitions(&sync.assignment).unwrap_or_default();
                let id = |index| PartitionId::new(CLASSIC_TOPIC_ID, PartitionIndex(index));
                self.assign(assigned.into_iter().map(id).collect());
            }
            _ => {}
        }
    }

    fn assign(&mut self, assigned: Partitions) {
        self.owned.extend(&assigned);
        self.assigned = assigned;
    }

    /// Gives up the partitions that are no longer assigned.
    pub(super) fn revoke(&mut self) {
        self.has_news |= self.owned != self.assigned;
        self.owned = self.assigned.clone();
    }

    fn fail(&mut self, error: ErrorCode) {
        self.sends_all = true;
        match error {
            ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId if self.is_classic => {
                self.id = "".into();
                self.lose_all();
            }
            ErrorCode::UnknownMemberId
            | ErrorCode::FencedInstanceId
            | ErrorCode::FencedMemberEpoch
            | ErrorCode::IllegalGeneration
            | ErrorCode::GroupIdNotFound => self.lose_all(),
            _ => {}
        }
    }

    pub(super) fn lose_all(&mut self) {
        // A response that is still on its way may give it an epoch again.
        self.sends_all |= !self.is_classic;
        self.epoch = 0;
        self.owned = Partitions::new();
        self.assigned = Partitions::new();
    }
}

/// A cooperative assignment: each member keeps its partitions, and the first gets those without an owner.
fn lead(members: &[JoinedMember], partitions: u32) -> Vec<(Arc<str>, bytes::Bytes)> {
    let mut free: BTreeSet<i32> = (0..partitions as i32).collect();
    let mut kept: Vec<Vec<i32>> = Vec::new();
    for member in members {
        let owned = owned_partitions(&member.metadata).expect("a subscription");
        kept.push(owned.into_iter().filter(|index| free.remove(index)).collect());
    }
    if let Some(first) = kept.first_mut() {
        first.extend(free);
    }
    members
        .iter()
        .zip(kept)
        .map(|(member, kept)| (member.member_id.clone(), classic_assignment(&kept)))
        .collect()
}
