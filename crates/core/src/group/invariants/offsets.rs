//! Invariants about which senders may commit offsets, and which offsets a cleanup may and must remove.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use norn_protocol::ErrorCode;

use super::{ENTRIES_MAX, Step, classic};
use crate::Millis;
use crate::group::affected::AffectedTopics;
use crate::group::cleanup_state::{Pass, Progress};
use crate::group::groups::Group;
use crate::group::timers::Timer;
use crate::group::topics::{Partition, is_same};
use crate::group::{CommitRequest, Coordinator, Event, OffsetValue, Record, Response, Slot};

const FENCES: [ErrorCode; 5] = [
    ErrorCode::UnknownMemberId,
    ErrorCode::FencedInstanceId,
    ErrorCode::IllegalGeneration,
    ErrorCode::StaleMemberEpoch,
    ErrorCode::RebalanceInProgress,
];

/// Returns whether the sender is allowed to commit, or `None` if these checks cannot decide that.
pub(super) fn may_commit(coordinator: &Coordinator, request: &CommitRequest) -> Option<bool> {
    let is_outsider = request.generation < 0;
    let in_transaction = request.transaction.is_some();
    let Some(group) = coordinator.groups.get(&request.group_id) else { return Some(is_outsider) };
    match group {
        _ if group.is_dead() => Some(false),
        Group::Share(_) => Some(false),
        Group::Consumer(group) if group.is_closing() => None,
        _ if is_outsider => {
            let is_anonymous = request.member_id.is_empty() && request.instance_id.is_none();
            is_anonymous.then_some(in_transaction || group.is_empty())
        }
        Group::Consumer(group) => Some(group.owns_partitions_of(request)),
        Group::Classic(group) => Some(
            classic::is_member(group, &request.member_id, &request.instance_id)
                && request.generation == group.generation
                && (in_transaction || !group.is_completing()),
        ),
    }
}

pub(super) fn assert_commit(slot: Slot, may_commit: bool, step: &Step) {
    if !may_commit {
        assert!(step.actions.len() == 1 && step.reply(slot).is_some(), "a fenced commit writes nothing");
    } else if let Some(Response::CommitOffsets(response)) = step.reply(slot) {
        let mut errors =
            response.topics.iter().flat_map(|(_, outcomes)| outcomes).filter_map(|outcome| outcome.error);
        assert!(
            !errors.any(|error| FENCES.contains(&error)),
            "an offset commit of a current member must not be fenced\n{response:?}"
        );
    }
}

/// Asserts that each cause of a cleanup schedules one, and that the cleanup removes only obsolete offsets.
pub(super) fn assert_cleanup(event: &Event, step: &Step) {
    let cleanup = &step.coordinator.cleanup;
    match event {
        Event::TopicsDeleted(AffectedTopics::All) => {
            let begins =
                matches!(cleanup.pass, Some(Pass { is_partial: false, progress: Progress::Start, .. }))
                    && step.wait(&Timer::Cleanup) == Some(Duration::ZERO);
            assert!(
                begins || cleanup.again.is_some(),
                "a deletion of unknown topics must trigger a full cleanup pass\n{cleanup:?}"
            );
        }
        Event::TopicsDeleted(AffectedTopics::Named(names)) => {
            for (id, _) in step.coordinator.groups.starting_at(Bound::Unbounded) {
                let written = step.coordinator.offsets.written_after(id, None, ENTRIES_MAX);
                assert!(
                    cleanup.affected.contains(id) || !written.iter().any(|(topic, _)| names.contains(topic)),
                    "a topic deletion must trigger a cleanup of each group with its offsets\n{id} {cleanup:?}"
                );
            }
        }
        _ => {}
    }
    if step.due.contains(&Timer::Cleanup) {
        for record in step.records().take(ENTRIES_MAX) {
            if let Record::Offset { group, topic, partition, .. } = record {
                let key = (topic.clone(), *partition);
                assert!(
                    is_obsolete(group, &key, step),
                    "a cleanup removes only obsolete offsets\n{record:?}"
                );
            }
        }
    } else if step.due.contains(&Timer::Retention) {
        let expires = cleanup.again == Some(true) || cleanup.pass.as_ref().is_some_and(|pass| pass.expires);
        assert!(expires, "each retention check must schedule a pass that expires offsets\n{cleanup:?}");
    }
}

/// Whether the key, whose tombstone is in flight, has an offset of a deleted topic or only an expired one.
fn is_obsolete(id: &Arc<str>, key: &Partition, step: &Step) -> bool {
    let Coordinator { groups, offsets, .. } = step.coordinator;
    let (topic, partition) = key;
    let committed = offsets.get(id, topic, *partition);
    let pending = offsets.pending.for_key(id, key);
    let in_flight = offsets.in_flight(id, key);
    let stored = pending.iter().map(|pending| &pending.value).chain(committed).map(|value| value.topic_id);
    let mut topic_ids = stored.chain(in_flight.iter().filter_map(|record| record.topic_id));
    if topic_ids.any(|topic_id| !is_same(topic_id, step.topics.id_of(topic))) {
        return true;
    }

    let (Some(value), Some(group)) = (committed, groups.get(id)) else { return false };
    let emptied_at = match group {
        // The last member may have expired after the cleanup, in the same step.
        Group::Classic(group) if group.members.is_empty() && group.protocol_type.is_some() => {
            group.state_since.filter(|since| *since != step.wall)
        }
        _ => None,
    };
    let used_at = emptied_at.map_or(value.committed_at, |at| at.max(value.committed_at));
    pending.is_empty()
        && in_flight.len() == 1
        && !group.is_subscribed_to(topic)
        && is_old(value, used_at, step)
}

fn is_old(value: &OffsetValue, used_at: Millis, step: &Step) -> bool {
    let retention_ms = step.topics.offsets_retention_ms(step.coordinator.config.offsets_retention);
    value.expires_at.map_or(step.wall.since(used_at) >= retention_ms, |at| at <= step.wall)
}

/// Asserts that nothing obsolete is left, after a step that was one whole pass without earlier appends.
pub(super) fn assert_clean(expires: bool, step: &Step) {
    let Coordinator { groups, offsets, .. } = step.coordinator;
    for (id, group) in groups.starting_at(Bound::Unbounded) {
        assert!(!expires || !group.is_vacant() || offsets.has_any(id), "an unused group expires\n{id}");
        for (key, value) in offsets.for_group(id, None).take(ENTRIES_MAX) {
            if !offsets.in_flight(id, key).is_empty() || !offsets.pending.for_key(id, key).is_empty() {
                continue;
            }
            let (topic, _) = key;
            assert!(!group.is_dead(), "a group must not expire while it has offsets\n{id} {key:?}");
            assert!(
                value.is_of(step.topics.id_of(topic)),
                "the offsets of a deleted topic must be removed\n{id} {key:?}"
            );
            if expires && group.unused_since(value).is_some_and(|since| is_old(value, since, step)) {
                let is_needed = group.is_subscribed_to(topic) || offsets.mark(id, key).is_some();
                assert!(is_needed, "an unused offset expires\n{id} {key:?}");
            }
        }
    }
}
