//! One membership with the classic protocol, in a group that may migrate. The coordinator must then understand subscriptions and
//! assignments, so they have the formats of Kafka's consumers.
//!
//! An eager member gives up all partitions before it rejoins. A cooperative member keeps them and reports them as owned
//! (KIP-429).

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable};
use norn_env::clock::{self, Duration};

use super::seat::{End, Seat};
use crate::check::{Event, GroupEvent, TopicPartition};
use crate::client::{Connection, topic_name};
use crate::workload::actor::Actor;
use crate::workload::commits::by_topic;
use crate::workload::group_plan::{LASTING, SHORT_LIVED};
use crate::workload::membership::{JoinError, Membership};
use crate::workload::subscription::Subscription;

/// A new process of a static member causes no rebalance, so all classic members have the same topics.
const TOPICS: [&str; 3] = [LASTING[0], LASTING[1], SHORT_LIVED];
const HEARTBEATS_PER_SESSION: u32 = 5;

type Partitions = BTreeSet<TopicPartition>;

struct Classic {
    membership: Membership,
    is_cooperative: bool,
    /// The version of its subscriptions and assignments.
    version: i16,
    owned: Partitions,
    /// The history's membership number for the current generation. Each generation counts as a separate membership. `None` if the
    /// member must join.
    number: Option<u64>,
    /// The opening time of the last connection on which a fully loaded coordinator answered.
    synced_on: Duration,
}

pub async fn run(actor: &mut Actor, seat: &mut Seat) -> End {
    let group = seat.group.clone();
    let instance = seat.instance.clone();
    // Static members are never cooperative. The leader may withhold partitions for a static member's former process, and no
    // rebalance would then assign them.
    let is_cooperative = instance.is_none() && actor.cluster.rng().chance(0.5);
    let mut classic = Classic {
        membership: Membership::with_one_protocol(group, instance, seat.plan.session_ms),
        is_cooperative,
        version: actor.cluster.rng().range(u64::from(is_cooperative)..4) as i16,
        owned: Partitions::new(),
        number: None,
        synced_on: Duration::ZERO,
    };
    loop {
        let connection = seat.connect(actor).await;
        let stepped = match classic.number {
            None => classic.join(actor, seat, &connection).await.map(|()| None),
            Some(number) => classic.step(actor, seat, &connection, number).await,
        };
        match stepped {
            Ok(None) => {}
            Ok(Some(End::Left)) if seat.instance.is_some() || actor.cluster.rng().chance(0.15) => {
                return End::Left;
            }
            Ok(Some(end)) => {
                // If the request fails, the member's session times out.
                let _ = classic.membership.leave(actor, &connection).await;
                return end;
            }
            Err(JoinError::Error(error)) if classic.must_join_after(error) => {}
            Err(_) => seat.back_off(actor).await,
        }
    }
}

impl Classic {
    async fn join(
        &mut self,
        actor: &mut Actor,
        seat: &Seat,
        connection: &Connection,
    ) -> Result<(), JoinError> {
        if !self.is_cooperative {
            self.owned.clear();
        }

        let members = self.membership.join_group(actor, connection, self.subscription()).await?;
        let assignments = self.assign(actor, seat, members);
        let (bytes, span) = self.membership.sync_group(actor, connection, assignments).await?;
        let topics = decode::<ConsumerProtocolAssignment>(actor, bytes).assigned_partitions;
        let assigned = lasting(topics.iter().map(|topic| (topic.topic.as_str(), &topic.partitions)));
        let membership = actor.begin_membership(&seat.group);
        let listed = Some(assigned.iter().cloned().collect());
        let broker = connection.broker();
        actor.record(Event::Group(GroupEvent::Accepted { membership, assigned: listed, broker, span }));

        // A cooperative member that had to revoke partitions rejoins, so that the next generation reassigns them.
        self.number = self.owned.is_subset(&assigned).then_some(membership);
        self.owned = assigned;
        self.synced_on = connection.opened();
        Ok(())
    }

    fn subscription(&self) -> Bytes {
        let of_topic = |(topic, partitions)| {
            consumer_protocol_subscription::TopicPartition::default()
                .with_topic(topic_name(topic))
                .with_partitions(partitions)
        };
        let subscription = ConsumerProtocolSubscription::default()
            .with_topics(TOPICS.into_iter().map(Into::into).collect())
            .with_owned_partitions(by_topic(&self.owned).into_iter().map(of_topic).collect());
        encode(self.version, &subscription)
    }

    /// Computes the leader's assignments. Partitions are assigned round-robin, except those that another member still owns.
    fn assign(
        &self,
        actor: &Actor,
        seat: &Seat,
        mut members: Vec<JoinGroupResponseMember>,
    ) -> Vec<SyncGroupRequestAssignment> {
        members.sort_by(|a, b| a.member_id.cmp(&b.member_id));
        let claims: Vec<_> = members
            .iter()
            .map(|member| {
                let topics =
                    decode::<ConsumerProtocolSubscription>(actor, member.metadata.clone()).owned_partitions;
                lasting(topics.iter().map(|topic| (topic.topic.as_str(), &topic.partitions)))
            })
            .collect();
        let mut all = seat.committed_partitions();

        // A migration must cope with a topic that may not exist.
        all.push(TopicPartition::new(&SHORT_LIVED.into(), 0));
        let assignment = |(at, member): (usize, &JoinGroupResponseMember)| {
            let is_free = |tp: &&TopicPartition| {
                claims.iter().enumerate().all(|(of, owned)| of == at || !owned.contains(*tp))
            };
            let share: Partitions =
                all.iter().skip(at).step_by(members.len()).filter(is_free).cloned().collect();
            let of_topic = |(topic, partitions)| {
                consumer_protocol_assignment::TopicPartition::default()
                    .with_topic(topic_name(topic))
                    .with_partitions(partitions)
            };
            let topics = by_topic(&share).into_iter().map(of_topic).collect();
            let bytes =
                encode(self.version, &ConsumerProtocolAssignment::default().with_assigned_partitions(topics));
            SyncGroupRequestAssignment::default()
                .with_member_id(member.member_id.clone())
                .with_assignment(bytes)
        };
        members.iter().enumerate().map(assignment).collect()
    }

    /// Sends a heartbeat, and works until the next one is due.
    async fn step(
        &mut self,
        actor: &mut Actor,
        seat: &mut Seat,
        connection: &Connection,
        membership: u64,
    ) -> Result<Option<End>, JoinError> {
        let (error, span) = self.membership.send_heartbeat(actor, connection).await?;
        if error != 0 {
            return Err(JoinError::Error(error));
        }

        // As in Kafka, a loading coordinator accepts any heartbeat, so only a connection to a loaded one confirms the membership.
        if connection.opened() == self.synced_on {
            let broker = connection.broker();
            actor.record(Event::Group(GroupEvent::Accepted { membership, assigned: None, broker, span }));
        }
        if seat.wants_commit(actor).await {
            let by = self.membership.committer();
            let owned: Vec<_> = self.owned.iter().cloned().collect();
            match seat.commit(actor, connection, membership, &by, 1, &owned).await? {
                Some(0) => self.synced_on = connection.opened(),
                Some(error @ 1..) => return Err(JoinError::Error(error)),
                _ => {}
            }
        }
        if seat.is_at_goal(actor, connection, &Subscription::to(&TOPICS)).await? {
            return Ok(Some(End::AtGoal));
        }
        clock::sleep(Duration::from_millis(seat.plan.session_ms as u64) / HEARTBEATS_PER_SESSION).await;
        Ok(seat.is_over(actor).then_some(End::Left))
    }

    /// Whether the error ends the generation, or the membership.
    fn must_join_after(&mut self, error: i16) -> bool {
        match ResponseError::try_from_code(error) {
            Some(RebalanceInProgress) => {}
            Some(IllegalGeneration) => self.owned.clear(),
            Some(UnknownMemberId | FencedInstanceId | GroupIdNotFound) => {
                self.owned.clear();
                self.membership.reset();
            }
            _ => return false,
        }
        self.number = None;
        true
    }
}

/// The partitions of the lasting topics. The short-lived topic is left out, since its name does not identify one incarnation.
fn lasting<'a>(topics: impl Iterator<Item = (&'a str, &'a Vec<i32>)>) -> Partitions {
    let mut all = Partitions::new();
    for (topic, partitions) in topics.filter(|(topic, _)| LASTING.contains(topic)) {
        all.extend(partitions.iter().map(|partition| TopicPartition::new(&topic.into(), *partition)));
    }
    all
}

fn encode(version: i16, message: &impl Encodable) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(version);
    message.encode(&mut bytes, version).expect("the version has all fields that are set");
    bytes.freeze()
}

/// Decodes a subscription or an assignment. Empty bytes give an empty message.
fn decode<T: Decodable + Default>(actor: &Actor, mut bytes: Bytes) -> T {
    if bytes.len() < size_of::<i16>() {
        return T::default();
    }
    let version = bytes.get_i16();
    T::decode(&mut bytes, version).unwrap_or_else(|error| {
        actor.unexpected(format!(
            "a classic member got a subscription or an assignment that cannot be decoded: {error}"
        ));
        T::default()
    })
}
