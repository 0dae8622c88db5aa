//! The faults of groups. No error is made up: the coordinator really removes a member, or a guest really joins and leaves.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::consumer_group_describe_response::DescribedGroup;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, ConsumerProtocolSubscription,
    DescribeGroupsRequest, GroupId, JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest, TopicName,
};
use kafka_protocol::protocol::{Encodable, Request};
use norn_core::acl::Operation;
use norn_env::clock::{self, Duration};
use norn_env::select;
use norn_protocol::{ErrorCode, StrBytes};

use super::fault::LastRecords;
use super::injection::{Injection, POLL_INTERVAL};
use super::{Api, FaultError, Kind, Member};
use crate::client::{Client, ClientError, assignment, str_bytes};
use crate::dev::cluster::Nodes;

/// How long a member may take to hear of a fault. By default, heartbeats are at most 5 s apart.
const REACTION_TIMEOUT: Duration = Duration::from_secs(8);
/// The time in which fetched records reach the application. A client discards them if it loses their partition first.
const HEAD_START: Duration = Duration::from_millis(100);
/// How long a heartbeat waits for a fetch. A client with one connection sends none meanwhile.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the node of a member's last records is the only one to send any.
const REPEAT_PERIOD: Duration = Duration::from_secs(1);
/// How long a request is repeated while another fault moves the coordinator.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(15);
/// The rebalance timeout of a guest, and its session timeout if no member's is known.
const GUEST_TIMEOUT_MS: i32 = 10_000;
/// The members of a classic group with this assignor give up only the partitions that another member gets.
const COOPERATIVE_ASSIGNOR: &str = "cooperative-sticky";
/// A cooperative leader in librdkafka crashes on a subscription of version 0, which has no list of owned partitions.
const SUBSCRIPTION_VERSION: i16 = 3;

pub async fn expire_member(injection: &Injection) -> Result<(), FaultError> {
    let member = member_at_work(injection).await;
    let mut group = Group::connect(&injection.nodes, member).await?;
    group.remove(str_bytes(&member.id)).await?;
    let mut effect = format!("client {} lost its session in group {}", member.client, member.group);
    if injection.fault.spec.fault == Kind::ExpireAfterCommit {
        effect.push_str(", and the response to a commit that took effect");
    }
    injection.struck(effect);

    // A commit or a heartbeat has waited for the removal, and tells the member itself.
    if injection.fault.spec.request == Some(Api::Fetch) {
        injection.until_client_is_reached(REACTION_TIMEOUT).await;
    }
    repeat_last_records(injection).await;
    Ok(())
}

/// Removes the members of a process that has exited, as their session timeouts would.
pub async fn remove_members(nodes: &Nodes, members: &[Member]) -> Result<(), ClientError> {
    for member in members {
        let mut group = Group::connect(nodes, member).await?;
        group.remove(str_bytes(&member.id)).await?;
    }
    Ok(())
}

pub async fn rebalance(injection: &Injection) -> Result<(), FaultError> {
    let member = member_at_work(injection).await;
    let mut group = Group::connect(&injection.nodes, member).await?;
    let effect = format!("another member joined group {}, and left again", member.group);
    if member.is_classic {
        visit_classic_group(injection, &mut group, effect).await?;
    } else {
        visit_consumer_group(injection, &mut group, effect).await?;
    }
    repeat_last_records(injection).await;
    Ok(())
}

/// Lets repeated records arrive first. A test that ends once it has seen each record would otherwise meet them only by chance.
async fn repeat_last_records(injection: &Injection) {
    if injection.fault.spec.request == Some(Api::Fetch) {
        injection.shared_schedule.update(|schedule| schedule.repeat_last_records(injection.fault.id));
        injection.pause(REPEAT_PERIOD).await;
    }
}

async fn member_at_work(injection: &Injection) -> &Member {
    if injection.fault.spec.sudden {
        until_step(injection, LastRecords::AwaitFetch, REACTION_TIMEOUT).await;
        until_step(injection, LastRecords::Sent, FETCH_TIMEOUT).await;
    }
    if injection.fault.spec.request == Some(Api::Fetch) {
        injection.pause(HEAD_START).await;
    }
    injection.fault.member.as_ref().expect("a fault of a group counts only the requests of members")
}

async fn until_step(injection: &Injection, step: LastRecords, limit: Duration) {
    let reached = injection.shared_schedule.wait(limit, |schedule| {
        let fault = schedule.fault(injection.fault.id);
        fault.last_records >= step || fault.has_reached_client || !fault.is_in_force
    });
    reached.await;
}

async fn visit_classic_group(
    injection: &Injection,
    group: &mut Group,
    effect: String,
) -> Result<(), FaultError> {
    let mut join = group.classic_join().await?;
    join.session_timeout_ms =
        injection.shared_schedule.read(|schedule| schedule.session_timeout_ms).unwrap_or(GUEST_TIMEOUT_MS);
    join.member_id = group.call(&join, |response| response.error_code).await?.member_id;

    let is_cooperative = join.protocols.iter().any(|protocol| protocol.name.as_str() == COOPERATIVE_ASSIGNOR);
    if !is_cooperative {
        // A guest that leaves before it has fully joined starts one rebalance, and no assignor has to understand its subscription.
        group.remove(join.member_id).await?;
        injection.struck(effect);
        injection.until_client_is_reached(REACTION_TIMEOUT).await;
        return Ok(());
    }

    injection.struck(effect);
    select! {
        // The guest must leave whatever the outcome.
        _ = group.join_and_sync(&join) => {}
        () = injection.pause(REACTION_TIMEOUT) => {}
    }
    Ok(group.remove(join.member_id).await?)
}

async fn visit_consumer_group(
    injection: &Injection,
    group: &mut Group,
    effect: String,
) -> Result<(), FaultError> {
    let described = group.describe_consumers().await?;
    let guest = str_bytes(&format!("norn-dev-guest-{}", injection.fault.id));
    let join = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(group.id.clone())
        .with_member_id(guest.clone())
        .with_rebalance_timeout_ms(GUEST_TIMEOUT_MS)
        .with_subscribed_topic_names(Some(assigned_topics(&described)))
        .with_topic_partitions(Some(Vec::new()));
    group.call(&join, |response| response.error_code).await?;

    injection.struck(effect);
    select! {
        // The guest must leave whatever the outcome.
        _ = group.until_reconciled(&guest) => {}
        () = injection.pause(REACTION_TIMEOUT) => {}
    }
    Ok(group.remove(guest).await?)
}

fn guest_subscription(topics: &BTreeSet<String>) -> Bytes {
    let topics = topics.iter().map(|topic| str_bytes(topic)).collect();
    let subscription = ConsumerProtocolSubscription::default().with_topics(topics);
    let mut bytes = BytesMut::new();
    bytes.put_i16(SUBSCRIPTION_VERSION);
    subscription.encode(&mut bytes, SUBSCRIPTION_VERSION).expect("the names come from other subscriptions");
    bytes.freeze()
}

fn assigned_topics(group: &DescribedGroup) -> Vec<TopicName> {
    let assigned = group.members.iter().flat_map(|member| &member.target_assignment.topic_partitions);
    let names: BTreeSet<_> = assigned.map(|topic| topic.topic_name.clone()).collect();
    names.into_iter().collect()
}

/// A member gets the group's epoch only after it has revoked the partitions that go to others.
fn is_reconciled(group: &DescribedGroup, guest: &StrBytes) -> bool {
    group.members.iter().all(|member| member.member_id == *guest || member.member_epoch == group.group_epoch)
}

/// Requests to the coordinator of one group.
struct Group {
    id: GroupId,
    client: Client,
}

impl Group {
    async fn connect(nodes: &Nodes, member: &Member) -> Result<Group, ClientError> {
        // Another fault may have stopped the only node.
        let deadline = clock::now() + COORDINATOR_TIMEOUT;
        loop {
            match nodes.client().await {
                Ok(client) => return Ok(Group { id: GroupId(str_bytes(&member.group)), client }),
                Err(error) if clock::now() >= deadline => return Err(error),
                Err(_) => clock::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Removes a member of either protocol, unless it is gone already.
    async fn remove(&mut self, member_id: StrBytes) -> Result<(), ClientError> {
        let member = MemberIdentity::default().with_member_id(member_id);
        let request = LeaveGroupRequest::default().with_group_id(self.id.clone()).with_members(vec![member]);
        let response = self.call(&request, |response| response.error_code).await?;
        let code = response.members.first().map_or(0, |member| member.error_code);
        // A new coordinator may never have heard of a guest, and a repeated request finds its member removed.
        if code == ErrorCode::UnknownMemberId.code() {
            return Ok(());
        }
        self.check(code)
    }

    /// The request of a guest with the assignor and the topics of the present members.
    async fn classic_join(&mut self) -> Result<JoinGroupRequest, FaultError> {
        let request = DescribeGroupsRequest::default().with_groups(vec![self.id.clone()]);
        let mut response = self
            .call(&request, |response| response.groups.first().map_or(0, |group| group.error_code))
            .await?;
        let described = response.groups.pop().unwrap_or_default();
        if described.protocol_data.is_empty() {
            return Err(FaultError::UnstableGroup);
        }

        let topics = described
            .members
            .iter()
            .flat_map(|member| assignment::subscribed_topics(&member.member_metadata));
        let subscription = guest_subscription(&topics.collect());
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(described.protocol_data)
            .with_metadata(subscription);
        Ok(JoinGroupRequest::default()
            .with_group_id(self.id.clone())
            .with_rebalance_timeout_ms(GUEST_TIMEOUT_MS)
            .with_protocol_type(described.protocol_type)
            .with_protocols(vec![protocol]))
    }

    async fn join_and_sync(&mut self, join: &JoinGroupRequest) -> Result<(), ClientError> {
        let joined = self.call(join, |response| response.error_code).await?;
        if joined.leader == joined.member_id {
            // The application's leader has left, and the guest must not assign partitions in its place.
            return Ok(());
        }
        let sync = SyncGroupRequest::default()
            .with_group_id(self.id.clone())
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id)
            .with_protocol_type(joined.protocol_type)
            .with_protocol_name(joined.protocol_name);
        self.call(&sync, |response| response.error_code).await?;
        Ok(())
    }

    async fn describe_consumers(&mut self) -> Result<DescribedGroup, ClientError> {
        let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![self.id.clone()]);
        let mut response = self
            .call(&request, |response| response.groups.first().map_or(0, |group| group.error_code))
            .await?;
        Ok(response.groups.pop().unwrap_or_default())
    }

    async fn until_reconciled(&mut self, guest: &StrBytes) -> Result<(), ClientError> {
        while !is_reconciled(&self.describe_consumers().await?, guest) {
            clock::idle_for(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Sends a request, and repeats it after transient errors.
    async fn call<R: Request>(
        &mut self,
        request: &R,
        error_code: fn(&R::Response) -> i16,
    ) -> Result<R::Response, ClientError> {
        let deadline = clock::now() + COORDINATOR_TIMEOUT;
        loop {
            let reply = Box::pin(self.call_once(request)).await;
            match reply.and_then(|response| self.check(error_code(&response)).map(|()| response)) {
                Err(error) if error.is_transient() && clock::now() < deadline => {}
                outcome => return outcome,
            }
            clock::sleep(POLL_INTERVAL).await;
        }
    }

    async fn call_once<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        let coordinator = self.client.coordinator(self.id.as_str(), Operation::Read).await?;
        self.client.broker(coordinator).await?.call(request).await
    }

    fn check(&self, code: i16) -> Result<(), ClientError> {
        // This is how a first JoinGroup succeeds (KIP-394).
        if code == ErrorCode::MemberIdRequired.code() {
            return Ok(());
        }
        ClientError::check(|| format!("group {}", self.id.as_str()), code, None)
    }
}
