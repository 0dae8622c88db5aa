//! Single rules of share groups.

use std::sync::Arc;
use std::time::Duration;

use norn_protocol::types::{ErrorCode, PartitionId, PartitionIndex};

use super::rig::{GROUP, Rig, alter, delete_group, delete_offsets, done, heartbeat};
use crate::group::share::{ShareRecord, ShareResponse, StoredPartitions};
use crate::group::{HeartbeatReply, Response};
use crate::share_state::{Fence, Request};

const JOBS: Option<&[&str]> = Some(&["jobs"]);

fn count(response: &HeartbeatReply) -> Option<usize> {
    response
        .assignment
        .as_ref()
        .map(|assignment| assignment.values().map(|partitions| partitions.len()).sum())
}

fn error(response: Response) -> Option<ErrorCode> {
    match response {
        Response::Share(ShareResponse::Heartbeat(reply)) => reply.err().map(|refusal| refusal.code),
        Response::Share(ShareResponse::Offsets(outcome)) => {
            outcome.map_or_else(|refusal| Some(refusal.code), |failures| failures.into_values().next())
        }
        Response::DeleteGroup(outcome) => outcome.err(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_member_returns_soon_for_its_partitions_and_gets_a_lost_response_again() {
    let mut rig = Rig::new();
    rig.set_topic("jobs", 2);
    let joined = rig.beat("a", 0, JOBS).unwrap();
    assert_eq!((count(&joined), joined.interval), (Some(0), Duration::from_millis(100)));
    let assigned = rig.beat("a", joined.member_epoch, None).unwrap();
    assert_eq!((count(&assigned), assigned.interval), (Some(2), Duration::from_secs(5)));
    assert_eq!(rig.beat("a", joined.member_epoch, None), Ok(assigned.clone()));
    assert_eq!(count(&rig.beat("a", assigned.member_epoch, None).unwrap()), None);
    rig.set_topic("jobs", 3);
    rig.complete();
    assert_eq!(count(&rig.beat("a", assigned.member_epoch, None).unwrap()), Some(3));
    assert_eq!(error(rig.ask(heartbeat("a", joined.member_epoch, None))), Some(ErrorCode::FencedMemberEpoch));
}

#[test]
fn a_join_is_answered_with_partitions_unless_the_group_is_large() {
    for (partitions, at_once) in [(4, 2), (2000, 0)] {
        let mut rig = Rig::new();
        rig.set_topic("jobs", partitions);
        assert_eq!(rig.beat("a", 0, JOBS).unwrap().member_epoch, 2);
        let joined = rig.beat("b", 0, JOBS).unwrap();
        assert_eq!(count(&joined), Some(at_once));
        assert_eq!(count(&rig.beat("b", joined.member_epoch, JOBS).unwrap()), Some(partitions as usize / 2));
    }
}

#[test]
fn rejected_requests_change_nothing() {
    let mut rig = Rig::new();
    let topic_id = rig.set_topic("jobs", 1);
    assert_eq!(error(rig.ask(heartbeat("a", 3, None))), Some(ErrorCode::GroupIdNotFound));
    assert_eq!(error(rig.ask(delete_offsets(topic_id))), Some(ErrorCode::GroupIdNotFound));
    for (member, epoch, topics) in
        [("", 0, JOBS), ("a", 0, None), ("a", -2, JOBS), (&*"a".repeat(40_000), 0, JOBS)]
    {
        assert_eq!(error(rig.ask(heartbeat(member, epoch, topics))), Some(ErrorCode::InvalidRequest));
    }
    assert!(rig.log.is_empty() && rig.core.describe_share_group(GROUP).is_err());
    for member in ["a", "b", "c"] {
        rig.beat(member, 0, JOBS).unwrap();
    }

    let log = rig.log.clone();
    assert_eq!(error(rig.ask(heartbeat("d", 0, JOBS))), Some(ErrorCode::GroupMaxSizeReached));
    assert_eq!(error(rig.ask(heartbeat("d", 1, None))), Some(ErrorCode::UnknownMemberId));
    for response in [rig.ask(alter(topic_id, 0, 5)), rig.ask(delete_offsets(topic_id)), rig.ask(delete_group)]
    {
        assert_eq!(error(response), Some(ErrorCode::NonEmptyGroup));
    }
    assert_eq!((rig.start_offset(topic_id, 0), &rig.log), (Some(-1), &log));
}

#[test]
fn a_silent_member_is_removed_also_by_the_next_coordinator() {
    let mut rig = Rig::new();
    rig.beat("a", 0, JOBS).unwrap();
    rig.fail_over(true);
    for (seconds, state) in [(0, "Stable"), (44, "Stable"), (2, "Empty")] {
        rig.pass(Duration::from_secs(seconds));
        rig.complete();
        assert_eq!(rig.core.describe_share_group(GROUP).unwrap().state, state);
    }
}

#[test]
fn nobody_joins_during_a_reset_and_the_new_offset_stays() {
    let mut rig = Rig::new();
    let topic_id = rig.set_topic("jobs", 2);
    let reset = rig.submit(alter(topic_id, 1, 17));
    assert_eq!(error(rig.ask(heartbeat("a", 0, JOBS))), Some(ErrorCode::CoordinatorLoadInProgress));
    assert_eq!(rig.replies.remove(&reset), Some(done()));
    rig.beat("a", 0, JOBS).unwrap();
    assert_eq!([0, 1].map(|partition| rig.start_offset(topic_id, partition)), [Some(-1), Some(17)]);
}

#[test]
fn the_next_coordinator_completes_a_deletion() {
    let mut rig = Rig::new();
    let topic_id = rig.set_topic("jobs", 1);
    assert_eq!(rig.ask(alter(topic_id, 0, 17)), done());
    rig.submit(delete_offsets(topic_id));
    rig.fail_over(true);
    rig.complete();
    assert_eq!(rig.start_offset(topic_id, 0), None);
    assert_eq!(error(rig.ask(delete_offsets(topic_id))), Some(ErrorCode::UnknownTopicOrPartition));
}

#[test]
fn the_next_coordinator_creates_a_lost_state_at_the_start_of_the_log() {
    let mut rig = Rig::new();
    let topic_id = rig.set_topic("jobs", 1);
    rig.beat("a", 0, JOBS).unwrap();
    let fence = Fence { log: topic_id, ..Fence::default() };
    rig.ask_states(PartitionId::new(topic_id, PartitionIndex(0)), Request::Delete { fence }).unwrap();
    rig.fail_over(true);
    rig.complete();
    assert_eq!(rig.start_offset(topic_id, 0), Some(0));
}

#[test]
fn only_added_partitions_begin_at_the_start_of_the_log_wherever_the_coordinator_fails() {
    for steps in 0..8 {
        let mut rig = Rig::new();
        let topic_id = rig.set_topic("jobs", 3);
        rig.submit(heartbeat("a", 0, JOBS));
        rig.end_append(Ok(()));
        rig.end_append(Ok(()));
        rig.end_call(1);
        rig.end_append(Ok(()));
        rig.set_topic("jobs", 5);
        for step in 0..steps {
            match step % 4 {
                3 => rig.end_call(3),
                _ => rig.end_append(Ok(())),
            }
        }
        rig.fail_over(steps % 2 == 0);
        rig.complete();
        let starts = [0, 1, 2, 3, 4].map(|partition| rig.start_offset(topic_id, partition));
        assert_eq!(starts, [-1, -1, -1, 0, 0].map(Some), "after {steps} steps");
    }
}

#[test]
fn partitions_count_as_added_from_a_reset_until_a_deletion() {
    let mut rig = Rig::new();
    let topic_id = rig.set_topic("jobs", 2);
    assert_eq!(rig.ask(alter(topic_id, 0, 17)), done());
    rig.set_topic("jobs", 3);
    for expected in [[17, -1, 0], [-1, -1, -1]] {
        rig.fail_over(true);
        rig.complete();
        rig.beat("a", 0, JOBS).unwrap();
        assert_eq!([0, 1, 2].map(|partition| rig.start_offset(topic_id, partition)), expected.map(Some));
        rig.beat("a", -1, None).unwrap();
        assert_eq!(rig.ask(delete_offsets(topic_id)), done());
    }
}

#[test]
fn without_a_stored_count_the_partitions_behind_the_listed_ones_count_as_added() {
    let mut rig = Rig::new();
    let topic_id = rig.set_topic("jobs", 1);
    rig.beat("a", 0, JOBS).unwrap();
    let mut stored = StoredPartitions::clone(&rig.core.share_partitions(GROUP));
    stored.original_counts.clear();
    let (key, value) = ShareRecord::Stored(Some(Arc::new(stored))).encode(GROUP);
    rig.log.insert(key.to_vec(), value.map(|value| value.to_vec()));
    rig.fail_over(true);
    rig.set_topic("jobs", 2);
    rig.complete();
    assert_eq!([0, 1].map(|partition| rig.start_offset(topic_id, partition)), [Some(-1), Some(0)]);
}

#[test]
fn a_partition_whose_share_coordinator_is_down_holds_up_no_other() {
    let mut rig = Rig::new();
    rig.set_topic("jobs", 3);
    rig.submit(heartbeat("a", 0, JOBS));
    rig.end_append(Ok(()));
    rig.end_append(Ok(()));
    rig.end_call(2);
    rig.complete();
    let partial = rig.beat("a", 2, None).unwrap();
    assert_eq!(count(&partial), Some(2));
    rig.pass(Duration::from_secs(1));
    rig.complete();
    assert_eq!(count(&rig.beat("a", partial.member_epoch, None).unwrap()), Some(3));
}
