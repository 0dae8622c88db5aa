//! Misbehaving group members that send the requests of both group protocols in any order. They send requests while earlier ones
//! are pending, stop waiting for responses, vanish after any step, and return as new processes. They have their own group, so the
//! checks of other groups stay strict.
//!
//! Any error code is acceptable for them. The coordinator's invariants, the reload checks and the simulator's other invariants
//! detect the bugs that they trigger.
//!
//! # Not covered
//!
//! - These members use no share groups or transactions, and their responses are not checked.

use std::time::Duration;

use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, DeleteGroupsRequest, HeartbeatRequest, JoinGroupRequest,
    LeaveGroupRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::{Request, StrBytes};
use norn_env::clock;
use norn_env::seeded::Stream;

use super::errors::{MEMBER_ID_REQUIRED, UNKNOWN_MEMBER_ID};
use super::group_plan::LASTING;
use super::heartbeats::{JOINS, LEAVES, WILL_RETURN};
use super::{ClientPlan, Plan, Role, Workload, requests};
use crate::client::{Cluster, Connection, group_id, text, topic_name};

const GROUP: &str = "fickle";
const MEMBERS: usize = 3;
/// The maximum number of turns per process. In each turn, one member sends a few requests.
const TURNS_MAX: usize = 30;
/// The longest session or rebalance timeout. The members stop this long before the faults end, so that their group becomes idle.
const TIMEOUT_MS_MAX: u64 = 5_000;
/// How long a member waits for a response.
const WAITS_MS: [u64; 5] = [0, 0, 200, 200, 2_000];

/// The state of one process of a member.
struct Member {
    id: StrBytes,
    instance: Option<StrBytes>,
    is_classic: bool,
    /// The member epoch or the generation.
    epoch: i32,
}

/// The steps of one member on one connection.
struct Turn<'a> {
    cluster: &'a Cluster,
    connection: &'a Connection,
    member: &'a mut Member,
}

/// Whether this client hosts the misbehaving members. The host is the first group client that has no idle periods.
pub fn run_beside(plan: &Plan, me: &ClientPlan) -> bool {
    let uses_group = |client: &&ClientPlan| {
        matches!(client.role, Role::Member { .. } | Role::Grouped(_)) && client.idle_ms.is_empty()
    };
    plan.clients.iter().find(uses_group).is_some_and(|first| first.number == me.number)
}

/// Runs the members, and stops before the history time `until`.
pub async fn run(workload: Workload, rng: Stream, until: Duration) {
    let left = until.saturating_sub(workload.history.now() + Duration::from_millis(TIMEOUT_MS_MAX));
    // The consumer protocol has short session timeouts only in simulations with consumer groups.
    let classic_share = if workload.plan.groups.is_some() { *rng.pick(&[0.0, 0.5]) } else { 1.0 };
    let cluster = Cluster::unrecorded(GROUP, &workload.bootstrap, TIMEOUT_MS_MAX, rng);
    let _ = clock::timeout_at(clock::now() + left, take_turns(cluster, classic_share)).await;
}

async fn take_turns(mut cluster: Cluster, classic_share: f64) {
    let rng = cluster.rng().clone();
    let mut members: Vec<_> = (0..MEMBERS).map(|_| Member::draw(&rng, classic_share)).collect();
    for _ in 0..TURNS_MAX {
        clock::sleep(Duration::from_millis(rng.below(500))).await;
        let member = &mut members[rng.below(MEMBERS as u64) as usize];
        if rng.chance(0.25) {
            *member = Member::draw(&rng, classic_share);
        }

        let connection = cluster.coordinator(GROUP).await;
        let mut turn = Turn { cluster: &cluster, connection: &connection, member };
        let mut is_answered = false;
        for _ in 0..rng.range(1..5) {
            is_answered = turn.step().await.is_some();
        }
        if !is_answered {
            // Gives the last request time to be sent before the connection closes.
            clock::sleep(Duration::from_millis(rng.range(1..50))).await;
            connection.close();
        }
    }
}

impl Member {
    fn draw(rng: &Stream, classic_share: f64) -> Self {
        let is_classic = rng.chance(classic_share);
        let id = if is_classic { StrBytes::default() } else { text(&format!("member-{:x}", rng.u64())) };
        let instance = rng.chance(0.5).then(|| text(&format!("instance-{}", rng.below(MEMBERS as u64))));
        Self { id, instance, is_classic, epoch: JOINS }
    }
}

impl Turn<'_> {
    /// Sends one request. `None` without a response.
    async fn step(&mut self) -> Option<()> {
        let group = group_id(GROUP);
        let id = self.member.id.clone();
        let instance = self.member.instance.clone();
        let drawn = self.cluster.rng().below(20);
        match drawn {
            0 => self.send(2, DeleteGroupsRequest::default().with_groups_names(vec![group])).await.map(drop),
            1..3 => {
                let member = MemberIdentity::default().with_member_id(id).with_group_instance_id(instance);
                let request = LeaveGroupRequest::default().with_group_id(group).with_members(vec![member]);
                self.send(4, request).await.map(drop)
            }
            _ if !self.member.is_classic => self.consumer_heartbeat().await,
            3..8 if self.member.epoch != JOINS => {
                let request = SyncGroupRequest::default()
                    .with_group_id(group)
                    .with_generation_id(self.member.epoch)
                    .with_member_id(id)
                    .with_group_instance_id(instance);
                self.send(4, request).await.map(drop)
            }
            8..10 => {
                let request = HeartbeatRequest::default()
                    .with_group_id(group)
                    .with_generation_id(self.member.epoch)
                    .with_member_id(id)
                    .with_group_instance_id(instance);
                self.send(4, request).await.map(drop)
            }
            _ => self.join().await,
        }
    }

    async fn join(&mut self) -> Option<()> {
        let metadata = requests::subscription(self.draw_topic());
        let protocol = JoinGroupRequestProtocol::default().with_name(text("range")).with_metadata(metadata);
        let request = JoinGroupRequest::default()
            .with_group_id(group_id(GROUP))
            .with_session_timeout_ms(self.draw_timeout_ms())
            .with_rebalance_timeout_ms(self.draw_timeout_ms())
            .with_member_id(self.member.id.clone())
            .with_group_instance_id(self.member.instance.clone())
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol]);
        let version = self.cluster.rng().range(5..10) as i16;
        let response = self.send(version, request).await?;
        self.member.epoch = response.generation_id.max(JOINS);
        match response.error_code {
            0 | MEMBER_ID_REQUIRED => self.member.id = response.member_id,
            UNKNOWN_MEMBER_ID => self.member.id = StrBytes::default(),
            _ => {}
        }
        Some(())
    }

    async fn consumer_heartbeat(&mut self) -> Option<()> {
        let leaves = if self.member.instance.is_some() { WILL_RETURN } else { LEAVES };
        let epoch = *self.cluster.rng().pick(&[JOINS, self.member.epoch, leaves]);
        let mut request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group_id(GROUP))
            .with_member_id(self.member.id.clone())
            .with_instance_id(self.member.instance.clone())
            .with_member_epoch(epoch);
        if epoch == JOINS || (epoch != leaves && self.cluster.rng().chance(0.5)) {
            request.rebalance_timeout_ms = self.draw_timeout_ms();
            request.subscribed_topic_names = Some(vec![topic_name(self.draw_topic())]);
            request.topic_partitions = Some(vec![]);
        }

        let response = self.send(1, request).await?;
        self.member.epoch = response.member_epoch.max(JOINS);
        Some(())
    }

    /// Sends a request. Returns the response if it arrives within a random wait.
    async fn send<R: Request + 'static>(&self, version: i16, request: R) -> Option<R::Response> {
        self.connection.versions::<R>(version)?;
        let pending = self.connection.send_at(version, &request).await.ok()?;
        let wait = Duration::from_millis(*self.cluster.rng().pick(&WAITS_MS));
        if wait.is_zero() {
            return None;
        }

        let reply = pending.response(self.cluster.deadline());
        let (response, _) = clock::timeout_at(clock::now() + wait, reply).await.ok()?.ok()?;
        Some(response)
    }

    fn draw_topic(&self) -> &'static str {
        LASTING[self.cluster.rng().below(LASTING.len() as u64) as usize]
    }

    fn draw_timeout_ms(&self) -> i32 {
        self.cluster.rng().range(1_000..TIMEOUT_MS_MAX) as i32
    }
}
