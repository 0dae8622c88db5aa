//! Requests to a group's coordinator that the state of the group forbids, and a member that changes its subscription.

use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::*;
use norn_env::clock;

use super::session::{KNOWN_WITHIN, Session, Stop, ensure};
use crate::client::topic_name;

pub fn group_id(name: &str) -> GroupId {
    GroupId(name.to_owned().into())
}

/// A commit outside a membership, for the group and the topic of this name.
pub fn commit_request(name: &str, partition: i32) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition::default().with_partition_index(partition);
    let topic =
        OffsetCommitRequestTopic::default().with_name(topic_name(name)).with_partitions(vec![partition]);
    OffsetCommitRequest::default().with_group_id(group_id(name)).with_topics(vec![topic])
}

pub async fn commit(
    session: &mut Session,
    expected: Option<ResponseError>,
    request: (i16, OffsetCommitRequest),
) -> Result<(), Stop> {
    session.expect(expected, request, |r| r.topics[0].partitions[0].error_code).await.map(drop)
}

fn join(name: &str) -> JoinGroupRequest {
    JoinGroupRequest::default()
        .with_group_id(group_id(name))
        .with_session_timeout_ms(20_000)
        .with_rebalance_timeout_ms(5_000)
        .with_protocol_type("connect".into())
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name("default".into())])
}

/// Each invalid request gets Kafka's error, before the group exists and while it has a member.
pub async fn invalid(session: &mut Session) -> Result<(), Stop> {
    session.use_coordinator().await;
    let name = session.name.clone();
    without_group(session, &name).await?;
    with_member(session, &name).await
}

/// Whether the cluster has ever had a mirror, which its producer ids reveal. Such a cluster tells the members of a missing group
/// to rejoin.
async fn has_had_mirror(session: &mut Session) -> Result<bool, Stop> {
    const FIRST_ID_AFTER_MIRROR: i64 = 1 << 40;
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    let response = session.expect(None, (1, request), |r| r.error_code).await?;
    Ok(response.producer_id.0 >= FIRST_ID_AFTER_MIRROR)
}

async fn without_group(session: &mut Session, name: &str) -> Result<(), Stop> {
    for (error, request) in [
        (InvalidSessionTimeout, join(name).with_session_timeout_ms(1)),
        (InvalidSessionTimeout, join(name).with_session_timeout_ms(i32::MAX)),
        (UnknownMemberId, join(name).with_member_id("stranger".into())),
        (InconsistentGroupProtocol, join(name).with_protocols(vec![])),
    ] {
        session.expect(Some(error), (3, request), |r| r.error_code).await?;
    }

    let missing_group = if has_had_mirror(session).await? { UnknownMemberId } else { GroupIdNotFound };
    let mut verbose = commit_request(name, 0);
    verbose.topics[0].partitions[0].committed_metadata = Some("x".repeat(4_097).into());
    for (error, request) in [
        (IllegalGeneration, (8, commit_request(name, 0).with_generation_id_or_member_epoch(1))),
        (missing_group, (9, commit_request(name, 0).with_generation_id_or_member_epoch(1))),
        (UnknownTopicOrPartition, (8, commit_request(name, 2))),
        (OffsetMetadataTooLarge, (8, verbose)),
    ] {
        commit(session, Some(error), request).await?;
    }

    let unknown = Some(UnknownMemberId);
    let id = || group_id(name);
    session.expect(unknown, (2, HeartbeatRequest::default().with_group_id(id())), |r| r.error_code).await?;
    session.expect(unknown, (2, SyncGroupRequest::default().with_group_id(id())), |r| r.error_code).await?;
    session.expect(unknown, (2, LeaveGroupRequest::default().with_group_id(id())), |r| r.error_code).await?;

    // None of the rejected requests has created the group.
    session
        .expect(Some(GroupIdNotFound), (0, OffsetDeleteRequest::default().with_group_id(id())), |r| {
            r.error_code
        })
        .await?;
    Ok(())
}

async fn with_member(session: &mut Session, name: &str) -> Result<(), Stop> {
    let joined = session.expect(None, (3, join(name)), |r| r.error_code).await?;
    let generation = joined.generation_id;
    let member = || joined.member_id.clone();
    let id = || group_id(name);
    let again = session.expect(None, (3, join(name).with_member_id(member())), |r| r.error_code).await?;
    ensure(again.generation_id == generation, "a repeated JoinGroup begins another generation")?;

    let of_member = |generation| {
        commit_request(name, 0).with_member_id(member()).with_generation_id_or_member_epoch(generation)
    };
    commit(session, Some(RebalanceInProgress), (8, of_member(generation))).await?;
    let sync = sync_request(name, &joined)
        .with_protocol_type(Some("connect".into()))
        .with_protocol_name(Some("default".into()));
    for (error, request) in [
        (Some(IllegalGeneration), sync.clone().with_generation_id(generation + 1)),
        (Some(UnknownMemberId), sync.clone().with_member_id("stranger".into())),
        (Some(InconsistentGroupProtocol), sync.clone().with_protocol_name(Some("other".into()))),
        (None, sync),
    ] {
        session.expect(error, (5, request), |r| r.error_code).await?;
    }

    let consumer = join(name).with_protocol_type("consumer".into());
    session.expect(Some(InconsistentGroupProtocol), (3, consumer), |r| r.error_code).await?;
    commit(session, Some(UnknownMemberId), (8, commit_request(name, 0))).await?;
    commit(session, Some(IllegalGeneration), (8, of_member(generation + 1))).await?;
    commit(session, Some(UnknownMemberId), (8, of_member(generation).with_member_id("zombie".into())))
        .await?;
    commit(session, None, (8, of_member(generation))).await?;

    let stable = ListGroupsRequest::default().with_states_filter(vec!["Stable".into()]);
    let listed = session.expect(None, (4, stable), |r| r.error_code).await?.groups;
    let offsets = OffsetDeleteRequest::default().with_group_id(id());
    session.expect(Some(NonEmptyGroup), (0, offsets), |r| r.error_code).await?;
    ensure(listed.iter().any(|group| group.group_id == id()), "a stable group is not listed as such")?;
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![id()]);
    session.expect(Some(NonEmptyGroup), (1, delete.clone()), |r| r.results[0].error_code).await?;

    let leave = LeaveGroupRequest::default().with_group_id(id()).with_member_id(member());
    session.expect(None, (2, leave), |r| r.error_code).await?;
    session.expect(None, (1, delete), |r| r.results[0].error_code).await.map(drop)
}

/// A member that joins again with other metadata begins a rebalance, and the group's leader gets that metadata. Consumers do so
/// when they change their subscription, and after a cooperative revocation (KIP-429).
pub async fn changed_subscription(session: &mut Session) -> Result<(), Stop> {
    session.use_coordinator().await;
    let name = session.name.clone();
    let mut leader = session.expect(None, (3, join(&name)), |r| r.error_code).await?;
    sync(session, &leader).await?;
    let mut follower = join(&name);
    for metadata in ["one topic", "two topics"] {
        follower.protocols[0].metadata = metadata.into();
        let joined;
        (leader, joined) = rebalance(session, &leader, &follower).await?;
        let is_told = leader.members.iter().any(|member| member.metadata == metadata);
        ensure(is_told, format!("the leader is not told of a member with {metadata}"))?;
        sync(session, &leader).await?;
        sync(session, &joined).await?;
        follower.member_id = joined.member_id;
    }
    for member in [leader.member_id, follower.member_id] {
        let leave = LeaveGroupRequest::default().with_group_id(group_id(&name)).with_member_id(member);
        session.expect(None, (2, leave), |r| r.error_code).await?;
    }
    Ok(())
}

fn sync_request(name: &str, joined: &JoinGroupResponse) -> SyncGroupRequest {
    SyncGroupRequest::default()
        .with_group_id(group_id(name))
        .with_member_id(joined.member_id.clone())
        .with_generation_id(joined.generation_id)
}

async fn sync(session: &mut Session, joined: &JoinGroupResponse) -> Result<(), Stop> {
    let request = sync_request(&session.name, joined);
    session.expect(None, (2, request), |r| r.error_code).await.map(drop)
}

/// Sends a JoinGroup that must start a rebalance, and lets the leader rejoin. Returns the responses of the leader and of the
/// other member.
async fn rebalance(
    session: &mut Session,
    leader: &JoinGroupResponse,
    request: &JoinGroupRequest,
) -> Result<(JoinGroupResponse, JoinGroupResponse), Stop> {
    let mut other = session.other_client().await?;
    let connection = other.connect(session.address()).await?;
    let pending = connection.send_at(3, request).await?;
    clock::sleep(KNOWN_WITHIN).await;
    let heartbeat = HeartbeatRequest::default()
        .with_group_id(group_id(&session.name))
        .with_member_id(leader.member_id.clone())
        .with_generation_id(leader.generation_id);
    session.expect(Some(RebalanceInProgress), (2, heartbeat), |r| r.error_code).await?;
    let again = join(&session.name).with_member_id(leader.member_id.clone());
    let leader = session.expect(None, (3, again), |r| r.error_code).await?;
    Ok((leader, pending.response(other.deadline()).await?.0))
}
