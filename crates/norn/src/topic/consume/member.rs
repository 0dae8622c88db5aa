//! A member of a classic consumer group, with the assignor `range`. It has connections of its own, so that no fetch delays a heartbeat.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    GroupId, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::Request;
use norn_core::acl::Operation;
use norn_env::clock::{self, Duration};
use norn_env::task::ShutdownTrigger;
use norn_protocol::{ErrorCode, StrBytes};

use crate::client::assignment::{
    assign_ranges, assigned_partitions, encode_assignment, encode_subscription, subscribed_topics,
};
use crate::client::{
    Client, ClientError, Committer, Connection, Grant, Leaders, PARTING_TIMEOUT, Partition, Retry, str_bytes,
};

const PROTOCOL_TYPE: &str = "consumer";
const ASSIGNOR: &str = "range";
/// The default of Kafka's consumers.
const SESSION_TIMEOUT_MS: i32 = 45_000;
const REBALANCE_TIMEOUT_MS: i32 = 60_000;
/// A rebalance waits for the slowest member, which may take five minutes by Kafka's defaults.
const JOIN_TIMEOUT: Duration = Duration::from_secs(310);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout for LeaveGroup. If the request fails, the coordinator removes the member when its session times out.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Member {
    client: Client,
    group: String,
    topics: BTreeSet<String>,
    timeout: Duration,
    /// The member id. Empty until the coordinator has chosen it.
    id: StrBytes,
    generation: i32,
}

impl Member {
    pub fn new(client: Client, group: &str, topics: BTreeSet<String>, timeout: Duration) -> Member {
        Member { client, group: group.to_owned(), topics, timeout, id: StrBytes::default(), generation: -1 }
    }

    /// Joins the next generation. Returns the identity for commits, and the assigned partitions.
    pub async fn join(&mut self) -> Result<(Committer, BTreeSet<Partition>), ClientError> {
        let mut retry = Retry::new(self.timeout);
        loop {
            let joined = self.join_once(&retry).await;
            match joined {
                Ok(partitions) => {
                    let group = self.group.clone();
                    let member_id = self.id.to_string();
                    return Ok((Committer { group, member_id, generation: self.generation }, partitions));
                }
                Err(error) => match error.code() {
                    Some(ErrorCode::UnknownMemberId) => self.id = StrBytes::default(),
                    Some(
                        ErrorCode::MemberIdRequired
                        | ErrorCode::RebalanceInProgress
                        | ErrorCode::IllegalGeneration,
                    ) => {}
                    _ => retry.pause_after(error).await?,
                },
            }
        }
    }

    async fn join_once(&mut self, retry: &Retry) -> Result<BTreeSet<Partition>, ClientError> {
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(str_bytes(ASSIGNOR))
            .with_metadata(encode_subscription(&self.topics));
        let request = JoinGroupRequest::default()
            .with_group_id(self.group_id())
            .with_session_timeout_ms(SESSION_TIMEOUT_MS)
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_MS)
            .with_member_id(self.id.clone())
            .with_protocol_type(str_bytes(PROTOCOL_TYPE))
            .with_protocols(vec![protocol]);
        let joined = retry.limit(self.ask_and_wait(&request)).await?;
        if !joined.member_id.is_empty() {
            self.id = joined.member_id.clone();
        }
        self.check(joined.error_code)?;

        // The timeout restarts: the coordinator may have held the join beyond the deadline that earlier failures have set.
        let anew = Retry::new(self.timeout);
        self.generation = joined.generation_id;
        let request = SyncGroupRequest::default()
            .with_group_id(self.group_id())
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone())
            .with_protocol_type(Some(str_bytes(PROTOCOL_TYPE)))
            .with_protocol_name(Some(str_bytes(ASSIGNOR)))
            .with_assignments(anew.limit(self.assign(&joined)).await?);
        let synced = anew.limit(self.ask_and_wait(&request)).await?;
        self.check(synced.error_code)?;
        Ok(assigned_partitions(&synced.assignment)
            .into_iter()
            .filter(|(topic, _)| self.topics.contains(topic))
            .collect())
    }

    /// Sends a request that the coordinator holds until the other members have sent theirs.
    async fn ask_and_wait<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        self.coordinator().await?.call_within(request, JOIN_TIMEOUT).await
    }

    /// Computes the assignments of all members. Only the group's leader receives the list of members.
    async fn assign(
        &mut self,
        joined: &JoinGroupResponse,
    ) -> Result<Vec<SyncGroupRequestAssignment>, ClientError> {
        let subscriptions: BTreeMap<_, _> = joined
            .members
            .iter()
            .map(|member| (member.member_id.to_string(), subscribed_topics(&member.metadata)))
            .collect();
        let leaders =
            Leaders::of_existing(&mut self.client, subscriptions.values().flatten().map(String::as_str))
                .await?;
        let assigned = assign_ranges(&subscriptions, |topic| leaders.count(topic)).into_iter().map(
            |(member, partitions)| {
                SyncGroupRequestAssignment::default()
                    .with_member_id(str_bytes(&member))
                    .with_assignment(encode_assignment(&partitions))
            },
        );
        Ok(assigned.collect())
    }

    /// Sends heartbeats, and signals when the member must join again.
    pub async fn keep_alive(&mut self, rebalance: &ShutdownTrigger) -> Infallible {
        let request = HeartbeatRequest::default()
            .with_group_id(self.group_id())
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone());
        loop {
            clock::sleep(HEARTBEAT_INTERVAL).await;
            let answered = async { self.coordinator().await?.call(&request).await }.await;
            if answered
                .and_then(|response| self.check(response.error_code))
                .is_err_and(|error| !error.is_transient())
            {
                rebalance.signal();
            }
        }
    }

    /// Leaves the group, so that the other members need not wait for the session timeout.
    pub async fn leave(mut self, has_failed: bool) {
        if self.id.is_empty() {
            return;
        }

        let request = LeaveGroupRequest::default().with_group_id(self.group_id());
        let id = self.id.clone();
        let leave = async {
            let coordinator = self.coordinator().await?;
            let request = match coordinator.version_of::<LeaveGroupRequest>()? {
                3.. => request.with_members(vec![MemberIdentity::default().with_member_id(id)]),
                _ => request.with_member_id(id),
            };
            coordinator.call(&request).await
        };
        let timeout = if has_failed { PARTING_TIMEOUT } else { LEAVE_TIMEOUT };
        let _may_fail = clock::timeout_at(clock::now() + timeout, leave).await;
    }

    async fn coordinator(&mut self) -> Result<&mut Connection, ClientError> {
        let coordinator = self.client.coordinator(&self.group, Operation::Read).await?;
        self.client.broker(coordinator).await
    }

    fn check(&self, code: i16) -> Result<(), ClientError> {
        Grant::group(Operation::Read, &self.group).check(
            || format!("could not join group {}", self.group),
            code,
            None,
        )
    }

    fn group_id(&self) -> GroupId {
        GroupId(str_bytes(&self.group))
    }
}
