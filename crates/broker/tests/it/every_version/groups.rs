//! The APIs of consumer groups: a member joins, synchronizes and leaves a group.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{
    join_group_request::JoinGroupRequestProtocol, leave_group_request::MemberIdentity,
    sync_group_request::SyncGroupRequestAssignment, *,
};
use norn_env::clock;

use super::{MISSING, Run, str_bytes, versions_of};

const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;
const MEMBER_ID_REQUIRED: i16 = 79;

/// A group with one member.
struct Group {
    id: GroupId,
    member: kafka_protocol::protocol::StrBytes,
    generation: i32,
}

pub async fn all(run: &mut Run) {
    for version in versions_of(ApiKey::JoinGroup) {
        let group = join(run, version).await;
        sync(run, &group).await;
        heartbeat(run, &group).await;
        describe_and_list(run, &group).await;
        leave_and_delete(run, version, group).await;
    }
    run.ask(0, "empty", DescribeGroupsRequest::default()).await;
}

async fn join(run: &mut Run, version: i16) -> Group {
    run.ask(version, "empty", JoinGroupRequest::default()).await;
    let id = GroupId(str_bytes(&format!("group-{version}")));
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(str_bytes("range"))
        .with_metadata(Bytes::from_static(b"\0\0\0\0\0\0\0\0\0\0"));
    let mut join = JoinGroupRequest::default()
        .with_group_id(id.clone())
        .with_session_timeout_ms(30_000)
        .with_protocol_type(str_bytes("consumer"))
        .with_protocols(vec![protocol]);
    if version >= 1 {
        join = join.with_rebalance_timeout_ms(30_000);
    }

    let mut joined = loop {
        let joined = run.ask(version, "join", join.clone()).await.unwrap();
        if joined.error_code != COORDINATOR_LOAD_IN_PROGRESS {
            break joined;
        }
        clock::sleep(Duration::from_millis(20)).await;
    };
    if version >= 4 {
        assert_eq!(joined.error_code, MEMBER_ID_REQUIRED, "version {version}");
        joined = run.ask(version, "join again", join.with_member_id(joined.member_id)).await.unwrap();
    }
    assert_eq!(joined.error_code, 0, "version {version}");
    Group { id, member: joined.member_id, generation: joined.generation_id }
}

async fn sync(run: &mut Run, group: &Group) {
    for version in versions_of(ApiKey::SyncGroup) {
        run.ask(version, "empty", SyncGroupRequest::default()).await;
        let assignment = SyncGroupRequestAssignment::default()
            .with_member_id(group.member.clone())
            .with_assignment(Bytes::from_static(b"\0\0\0\0\0\0"));
        let mut sync = SyncGroupRequest::default()
            .with_group_id(group.id.clone())
            .with_member_id(group.member.clone())
            .with_generation_id(group.generation)
            .with_assignments(vec![assignment]);
        if version >= 5 {
            sync = sync
                .with_protocol_type(Some(str_bytes("consumer")))
                .with_protocol_name(Some(str_bytes("range")));
        }
        let synced = run.ask(version, "sync", sync).await.unwrap();
        assert_eq!((synced.error_code, synced.assignment.len()), (0, 6), "version {version}");
    }
}

async fn heartbeat(run: &mut Run, group: &Group) {
    for version in versions_of(ApiKey::Heartbeat) {
        run.ask(version, "empty", HeartbeatRequest::default()).await;
        let heartbeat = HeartbeatRequest::default()
            .with_group_id(group.id.clone())
            .with_member_id(group.member.clone())
            .with_generation_id(group.generation);
        let response = run.ask(version, "heartbeat", heartbeat).await.unwrap();
        assert_eq!(response.error_code, 0, "version {version}");
    }
}

async fn describe_and_list(run: &mut Run, group: &Group) {
    for version in versions_of(ApiKey::DescribeGroups) {
        let groups = vec![group.id.clone(), GroupId(str_bytes(MISSING)), GroupId(str_bytes(""))];
        let request = DescribeGroupsRequest::default().with_groups(groups);
        let described = run.ask(version, "some", request).await.unwrap();
        assert_eq!(&*described.groups[0].group_state, "Stable", "version {version}");
    }
    for version in versions_of(ApiKey::ListGroups) {
        run.ask(version, "all", ListGroupsRequest::default()).await;
        if version >= 4 {
            let states = vec![str_bytes("Stable"), str_bytes("Nonsense")];
            run.ask(version, "filter", ListGroupsRequest::default().with_states_filter(states)).await;
        }
    }
}

/// The LeaveGroup and DeleteGroups requests have `version`, or the highest supported one.
async fn leave_and_delete(run: &mut Run, version: i16, group: Group) {
    let leave_version = version.min(*versions_of(ApiKey::LeaveGroup).end());
    let leave = LeaveGroupRequest::default().with_group_id(group.id.clone());
    let leave = match leave_version {
        ..=2 => leave.with_member_id(group.member),
        _ => leave.with_members(vec![
            MemberIdentity::default().with_member_id(group.member),
            MemberIdentity::default().with_member_id(str_bytes("nobody")),
        ]),
    };
    run.ask(leave_version, "empty", LeaveGroupRequest::default()).await;

    let left = run.ask(leave_version, "leave", leave).await.unwrap();
    assert_eq!(left.error_code, 0, "version {leave_version}");
    let delete_version = version.min(*versions_of(ApiKey::DeleteGroups).end());
    run.ask(delete_version, "empty", DeleteGroupsRequest::default()).await;
    let names = vec![group.id, GroupId(str_bytes(MISSING))];
    let delete = DeleteGroupsRequest::default().with_groups_names(names);
    let deleted = run.ask(delete_version, "delete", delete).await.unwrap();
    assert_eq!(deleted.results[0].error_code, 0, "version {delete_version}");
}
