//! Tests of the order and the limits in which large Appends are sent.

use norn_core::{
    metadata::Image,
    replica::{Body, Message, OpenId},
    throttle::{MOVE_RATE, Rates, Throttle},
};
use norn_env::testing::run;
use norn_protocol::types::{LeaderEpoch, NodeId, PartitionId, PartitionIndex, TopicId};

use super::*;

const P: fn(i32) -> PartitionId = |index| PartitionId::new(TopicId::NONE, PartitionIndex(index));

fn message(partition: i32, attempt: u32) -> ToReplica {
    let id = OpenId { leader_epoch: LeaderEpoch(1), attempt };
    ToReplica {
        partition: P(partition),
        message: Message { id, body: Body::NotYet },
        records: None,
        pace: None,
    }
}

/// The window stays open, since the tests date each acknowledgement before its part.
fn with_open_window(dirs: usize) -> Backlogs {
    let mut backlogs = Backlogs::new(dirs, 1);
    backlogs.window.open_fully();
    backlogs
}

/// Sends parts until none may be sent. Returns the partitions in their order.
fn send(backlogs: &mut Backlogs, end: i64) -> Vec<i32> {
    let mut sent = vec![];
    while let Some(append) = backlogs.next() {
        sent.push(append.partition.index.0);
        assert!(backlogs.sent(append.partition, Offset(end), Some(append)).is_empty());
    }
    sent
}

#[test]
fn partitions_alternate_and_wait_for_acknowledgements() {
    run(|| async {
        let began = clock::now();
        let mut backlogs = with_open_window(1);
        for partition in [1, 2] {
            backlogs.sent(P(partition), Offset(1), Some(message(partition, 1)));
        }
        assert_eq!(send(&mut backlogs, 2), [1, 2].repeat(PARTS_MAX - 1));
        backlogs.acknowledged(P(2), Offset(1), began);
        assert_eq!(send(&mut backlogs, 3), [2]);
        backlogs.acknowledged(P(2), Offset(3), began);
        assert_eq!(send(&mut backlogs, 4), [2; PARTS_MAX]);
    });
}

#[test]
fn single_batches_do_not_keep_the_window_full() {
    run(|| async {
        let mut backlogs = Backlogs::new(1, 1);
        for partition in 1..=8 {
            backlogs.sent(P(partition), Offset(1), Some(message(partition, 1)));
        }
        assert!(backlogs.is_full());
        backlogs.acknowledged(P(1), Offset(1), clock::now());
        assert!(backlogs.can_send());
    });
}

#[test]
fn later_messages_of_the_partition_follow_its_append_and_others_pass() {
    run(|| async {
        let mut backlogs = with_open_window(1);
        backlogs.sent(P(1), Offset(1), Some(message(1, 1)));
        assert!(backlogs.add(message(1, 1)).is_none());
        assert!(backlogs.add(message(2, 1)).is_some());
        let append = backlogs.next().unwrap();
        assert_eq!(backlogs.sent(append.partition, Offset(2), None).len(), 1);
        assert!(backlogs.is_empty() && backlogs.unacknowledged == 0);
    });
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "production does not check this")]
#[should_panic = "a message waits only for records of its own exchange"]
fn a_new_exchange_behind_a_former_one_is_noticed() {
    run(|| async {
        let mut backlogs = with_open_window(1);
        backlogs.sent(P(1), Offset(1), Some(message(1, 1)));
        backlogs.backlog_of(P(1)).later.push_back(message(1, 2));
        backlogs.assert_at_rest();
    });
}

#[test]
fn paused_appends_wait_for_their_limits_and_go_on_without_any() {
    run(|| async {
        let file = [(MOVE_RATE.to_owned(), "1".to_owned())].into();
        let rates = Rates::between(&Image::default(), &file, NodeId(1), NodeId(2));
        let limits = rates.limits(Throttle { is_move: true, ..Throttle::default() });
        let mut backlogs = with_open_window(1);
        for partition in 1..=4 {
            backlogs.pause(message(partition, 1), limits);
        }
        assert!(backlogs.next().is_none() && backlogs.next_paused(|_| false).is_none());
        assert!(backlogs.add(message(2, 1)).is_none(), "later messages wait too");
        assert_eq!(backlogs.next_paused(|_| true).map(|(append, _)| append.partition), Some(P(1)));
        backlogs.review_paused(|append| match append.partition.index.0 {
            2 => Some(Limits::default()),
            3 => None,
            _ => Some(limits),
        });
        assert_eq!(backlogs.next().map(|append| append.partition), Some(P(2)));
        assert!(backlogs.has_paused() && backlogs.add(message(3, 1)).is_some());
        assert!(backlogs.add(message(4, 2)).is_some() && !backlogs.has_paused());
    });
}

#[test]
fn a_new_exchange_ends_the_backlog_of_the_one_before() {
    run(|| async {
        let mut backlogs = with_open_window(1);
        backlogs.sent(P(1), Offset(1), Some(message(1, 1)));
        assert!(backlogs.add(message(1, 1)).is_none());
        assert!(backlogs.add(message(1, 2)).is_some());
        assert!(backlogs.is_empty() && backlogs.next().is_none() && backlogs.unacknowledged == 0);
    });
}

#[test]
fn a_backlog_without_acknowledgements_ends() {
    run(|| async {
        let mut backlogs = with_open_window(1);
        backlogs.sent(P(1), Offset(1), Some(message(1, 1)));
        backlogs.end_abandoned(clock::now(), Duration::ZERO);
        backlogs.end_abandoned(clock::now() + ABANDONED_AFTER, ABANDONED_AFTER);
        assert!(!backlogs.is_empty());
        backlogs.end_abandoned(clock::now() + ABANDONED_AFTER, Duration::ZERO);
        assert!(backlogs.is_empty() && backlogs.unacknowledged == 0);
    });
}

#[test]
fn the_parts_of_a_past_epoch_or_a_deleted_partition_hold_up_no_other() {
    run(|| async {
        let began = clock::now();
        let mut backlogs = with_open_window(ALL_PARTS_MAX);
        let epoch_of = |id: PartitionId| (id.index.0 < 3).then_some(LeaderEpoch(id.index.0));
        backlogs.sent(P(1), Offset(1), Some(message(1, 1)));
        for outdated in [2, 3] {
            backlogs.sent(P(outdated), Offset(1), Some(message(outdated, 1)));
            backlogs.acknowledged(P(1), Offset(1), began);
            assert!(!backlogs.can_send());
            backlogs.end_before_epochs(7, epoch_of);
            assert_eq!(send(&mut backlogs, 1), [1]);
        }
    });
}

#[test]
fn all_partitions_together_have_a_limit() {
    run(|| async {
        let began = clock::now();
        let mut backlogs = with_open_window(1);
        for partition in 0..100 {
            let _ = backlogs.sent(P(partition), Offset(1), Some(message(partition, 1)));
        }
        assert!(backlogs.next().is_none());
        for partition in 0..100 {
            backlogs.acknowledged(P(partition), Offset(1), began);
        }
        assert_eq!(send(&mut backlogs, 2).len(), ALL_PARTS_MAX);
    });
}
