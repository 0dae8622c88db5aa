//! Requests to a group's coordinator that the state of the group forbids, and a member that changes its subscription.

use kafka_protocol::ResponseError::*;
use kafka_protocol::messages::*;
use norn_env::clock;

use super::session::{KNOWN_WITHIN, Session, Stop, ensure};
use crate::client::group_id;
use crate::workload::requests::{self, commit, join};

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
    let response = session.expect(None, (1, request)).await?;
    Ok(response.producer_id.0 >= FIRST_ID_AFTER_MIRROR)
}

async fn without_group(session: &mut Session, name: &str) -> Result<(), Stop> {
    for (error, request) in [
        (InvalidSessionTimeout, join(name).with_session_timeout_ms(1)),
        (InvalidSessionTimeout, join(name).with_session_timeout_ms(i32::MAX)),
        (UnknownMemberId, join(name).with_member_id("stranger".into())),
        (InconsistentGroupProtocol, join(name).with_protocols(vec![])),
    ] {
        session.expect(Some(error), (3, request)).await?;
    }

    let missing_group = if has_had_mirror(session).await? { UnknownMemberId } else { GroupIdNotFound };
    let mut verbose = commit(name, 0);
    verbose.topics[0].partitions[0].committed_metadata = Some("x".repeat(4_097).into());
    for (error, request) in [
        (IllegalGeneration, (8, commit(name, 0).with_generation_id_or_member_epoch(1))),
        (missing_group, (9, commit(name, 0).with_generation_id_or_member_epoch(1))),
        (UnknownTopicOrPartition, (8, commit(name, 2))),
        (OffsetMetadataTooLarge, (8, verbose)),
    ] {
        session.expect(Some(error), request).await?;
    }

    let unknown = Some(UnknownMemberId);
    let id = || group_id(name);
    session.expect(unknown, (2, HeartbeatRequest::default().with_group_id(id()))).await?;
    session.expect(unknown, (2, SyncGroupRequest::default().with_group_id(id()))).await?;
    session.expect(unknown, (2, LeaveGroupRequest::default().with_group_id(id()))).await?;

    // None of the rejected requests has created the group.
    session.expect(Some(GroupIdNotFound), (0, OffsetDeleteRequest::default().with_group_id(id()))).await?;
    Ok(())
}

async fn with_member(session: &mut Session, name: &str) -> Result<(), Stop> {
    let joined = session.expect(None, (3, join(name))).await?;
    let generation = joined.generation_id;
    let member = || joined.member_id.clone();
    let id = || group_id(name);
    let again = session.expect(None, (3, join(name).with_member_id(member()))).await?;
    ensure(again.generation_id == generation, "a repeated JoinGroup begins another generation")?;

    let of_member =
        |generation| commit(name, 0).with_member_id(member()).with_generation_id_or_member_epoch(generation);
    session.expect(Some(RebalanceInProgress), (8, of_member(generation))).await?;
    let sync = requests::sync(name, &joined);
    for (error, request) in [
        (Some(IllegalGeneration), sync.clone().with_generation_id(generation + 1)),
        (Some(UnknownMemberId), sync.clone().with_member_id("stranger".into())),
        (Some(InconsistentGroupProtocol), sync.clone().with_protocol_name(Some("other".into()))),
        (None, sync),
    ] {
        session.expect(error, (5, request)).await?;
    }

    let consumer = join(name).with_protocol_type("consumer".into());
    session.expect(Some(InconsistentGroupProtocol), (3, consumer)).await?;
    session.expect(Some(UnknownMemberId), (8, commit(name, 0))).await?;
    session.expect(Some(IllegalGeneration), (8, of_member(generation + 1))).await?;
    session.expect(Some(UnknownMemberId), (8, of_member(generation).with_member_id("zombie".into()))).await?;
    session.expect(None, (8, of_member(generation))).await?;

    let stable = ListGroupsRequest::default().with_states_filter(vec!["Stable".into()]);
    let listed = session.expect(None, (4, stable)).await?.groups;
    let offsets = OffsetDeleteRequest::default().with_group_id(id());
    session.expect(Some(NonEmptyGroup), (0, offsets)).await?;
    ensure(listed.iter().any(|group| group.group_id == id()), "a stable group is not listed as such")?;
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![id()]);
    session.expect(Some(NonEmptyGroup), (1, delete.clone())).await?;

    let leave = LeaveGroupRequest::default().with_group_id(id()).with_member_id(member());
    session.expect(None, (2, leave)).await?;
    session.expect(None, (1, delete)).await.map(drop)
}

/// A member that joins again with other metadata begins a rebalance, and the group's leader gets that metadata. Consumers do so
/// when they change their subscription, and after a cooperative revocation (KIP-429).
pub async fn changed_subscription(session: &mut Session) -> Result<(), Stop> {
    session.use_coordinator().await;
    let name = session.name.clone();
    let mut leader = session.expect(None, (3, join(&name))).await?;
    session.expect(None, (2, requests::sync(&name, &leader))).await?;
    let mut follower = join(&name);
    for metadata in ["one topic", "two topics"] {
        follower.protocols[0].metadata = metadata.into();
        let joined;
        (leader, joined) = rebalance(session, &leader, &follower).await?;
        let is_told = leader.members.iter().any(|member| member.metadata == metadata);
        ensure(is_told, format!("the leader is not told of a member with {metadata}"))?;
        session.expect(None, (2, requests::sync(&name, &leader))).await?;
        session.expect(None, (2, requests::sync(&name, &joined))).await?;
        follower.member_id = joined.member_id;
    }
    for member in [leader.member_id, follower.member_id] {
        let leave = LeaveGroupRequest::default().with_group_id(group_id(&name)).with_member_id(member);
        session.expect(None, (2, leave)).await?;
    }
    Ok(())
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
    session.expect(Some(RebalanceInProgress), (2, heartbeat)).await?;
    let again = join(&session.name).with_member_id(leader.member_id.clone());
    let leader = session.expect(None, (3, again)).await?;
    Ok((leader, pending.response(other.deadline()).await?.0))
}
