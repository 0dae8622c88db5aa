//! Each kind of invariant fires. The scripts and models of the coordinator show that valid steps pass.

use super::*;
use crate::group::consumer::ConsumerGroup;
use crate::group::share::{ShareGroup, ShareRecord};
use crate::group::{ConsumerRecord, GroupEpoch, Record};
use crate::metadata::Image;

#[test]
#[should_panic(expected = "an assigned id expires")]
fn a_lost_timer_is_found() {
    let mut group = ClassicGroup::new("g".into());
    group.pending_join.insert("m".into());
    classic::assert_valid(&group, &Coordinator::default());
}

#[test]
#[should_panic(expected = "a timer waits no longer than the state permits")]
#[allow(clippy::disallowed_methods, reason = "some instant to count from")]
fn a_late_timer_is_found() {
    let now = Instant::now();
    let mut coordinator = Coordinator::default();
    coordinator.timers.set(Timer::Retention, now + 2 * coordinator.config.retention_check_interval);
    assert_timely(&coordinator, now);
}

#[test]
#[should_panic(expected = "a request is kept until its only reply")]
fn a_lost_request_is_found() {
    let before = Before { requests: 1, ..Before::default() };
    before.assert_state(&Coordinator::default(), &[]);
}

/// Runs a check on a step of the cleanup that ends with this group and these actions.
#[allow(clippy::disallowed_methods, reason = "some instant to count from")]
fn after_step(group: Group, actions: &[Action], check: impl FnOnce(&Event, &Step)) {
    let mut coordinator = Coordinator::default();
    coordinator.groups.insert("g".into(), group);
    let topics = Image::default();
    let due = [Timer::Cleanup];
    let step = Step {
        coordinator: &coordinator,
        now: Instant::now(),
        wall: Millis(0),
        topics: &topics,
        actions,
        due: &due,
    };
    check(&Event::DeadlineReached, &step);
}

#[test]
#[should_panic(expected = "a group rebalances exactly if it has a cause")]
fn a_needless_rebalance_is_found() {
    let group = |state| ClassicGroup { state, ..ClassicGroup::new("g".into()) };
    let former = FormerClassic::new(group(State::Stable), &Default::default());
    let preparing = Box::new(group(State::PreparingRebalance(Joining::default())));
    after_step(Group::Classic(preparing), &[], |event, step| former.assert_change(event, step));
}

#[test]
#[should_panic(expected = "the group epoch rises only for a cause")]
fn a_needless_epoch_is_found() {
    let group = |epoch| {
        ConsumerGroup::loaded(
            "g".into(),
            &[ConsumerRecord::Epoch(Some(GroupEpoch { epoch, metadata_hash: 0 }))],
        )
    };
    let former = FormerConsumer::new(&group(5)).unwrap();
    after_step(Group::Consumer(Box::new(group(6))), &[], |event, step| former.assert_change(event, step));
}

#[test]
#[should_panic(expected = "a member is removed only for a cause")]
fn an_early_eviction_is_found() {
    let member = ShareRecord::Member { id: "m".into(), value: Some(Default::default()) };
    let former = FormerShare::new(&ShareGroup::loaded("g".into(), vec![member])).unwrap();
    let empty = Box::new(ShareGroup::loaded("g".into(), vec![]));
    after_step(Group::Share(empty), &[], |event, step| former.assert_change(event, step));
}

#[test]
#[should_panic(expected = "a cleanup removes only obsolete offsets")]
fn a_needless_tombstone_is_found() {
    let partition = norn_protocol::PartitionIndex(0);
    let records = vec![Record::Offset { group: "g".into(), topic: "t".into(), partition, value: None }];
    let append = Action::Append { token: crate::group::AppendToken(0), records, transaction: None };
    after_step(Group::simple("g".into()), &[append], offsets::assert_cleanup);
}
