//! A leader that is merely slow resigns only in favour of replicas that have all acknowledged records.

use proptest::prelude::*;

use super::super::ResignOutcome;
use super::handover::ahead;
use super::*;

const EPOCH: LeaderEpoch = LeaderEpoch(5);

/// A read blocks the records for node 2.
fn block(node: &mut Node) -> Vec<Action> {
    let mut actions = vec![];
    node.replica.step(Event::ReplicationStalled { follower: NodeId(2) }, node.now, &mut actions);
    actions
}

fn resign_to(successors: &[i32], is_drained: bool) -> Action {
    Action::ResignTo {
        epoch: EPOCH,
        successors: successors.iter().copied().map(NodeId).collect(),
        is_drained,
    }
}

fn respond(node: &mut Node, outcome: ResignOutcome) -> Vec<Action> {
    node.step(Event::ResignationAnswered { epoch: EPOCH, outcome })
}

/// Appends and flushes the records 10 to 19 of a request with `acks=1`.
fn produce(node: &mut Node) -> Vec<Action> {
    node.append(20);
    let deadline = node.at(60_000);
    node.step(Event::Await {
        slot: Slot(2),
        acks: Acks::Leader,
        first: Offset(10),
        last: Offset(19),
        deadline,
    });
    node.flush(20)
}

#[test]
fn a_resignation_names_only_the_members_that_have_all_acknowledged_records() {
    let mut node = ahead(sync(), &[1, 2, 3], &[1, 2, 3]);
    assert_eq!(block(&mut node), []);
    assert_eq!(node.acked(3, 5, 10), [resign_to(&[3], false)]);
}

#[test]
fn a_leader_without_such_a_member_stays_and_acknowledges_again() {
    let mut node = ahead(sync(), &[1, 2], &[1, 2]);
    assert_eq!(block(&mut node), []);
    assert_eq!(produce(&mut node), []);
    assert_eq!(node.replica.next_deadline(), Some(node.at(3_000)));
    node.now = node.at(3_000);
    assert_eq!(node.step(Event::Tick), [Action::ReportNoSuccessor, ok(2, 10)]);
}

#[test]
fn producers_wait_until_the_controller_has_rejected_the_resignation() {
    let mut node = ahead(sync(), &[1, 2, 3], &[1, 2, 3]);
    node.acked(3, 5, 10);
    assert_eq!(block(&mut node), [resign_to(&[3], false)]);
    assert_eq!(produce(&mut node), []);

    // The request is still valid in the next partition epoch.
    assert!(!node.step(partition(Some(1), 5, 1, &[1, 3], &[1, 2, 3])).contains(&ok(2, 10)));
    let late = Event::ResignationAnswered { epoch: LeaderEpoch(4), outcome: ResignOutcome::Rejected };
    assert_eq!(node.step(late), [], "the response is for an earlier leader epoch");
    assert!(respond(&mut node, ResignOutcome::Rejected).contains(&ok(2, 10)));
}

#[test]
fn an_older_controller_is_queried_after_the_other_members_have_left_the_isr() {
    for (min_insync_replicas, is_removed) in [(2, true), (3, false)] {
        let mut node = ahead(settings(FlushMode::Sync, min_insync_replicas), &[1, 2, 3], &[1, 2, 3]);
        node.acked(3, 5, 10);
        block(&mut node);
        assert_eq!(respond(&mut node, ResignOutcome::Unsupported), []);
        assert!(!node.replica.is_excluded_by_handover(NodeId(2)), "it may be only a moment behind");

        node.now = node.at(1_000);
        assert_eq!(node.step(Event::Tick), []);
        assert_eq!(node.replica.is_excluded_by_handover(NodeId(2)), is_removed);
        if is_removed {
            let actions = node.step(partition(Some(1), 5, 1, &[1, 3], &[1, 2, 3]));
            assert_eq!(actions, [hw(10), resign_to(&[3], true)]);
        }
    }
}

#[test]
fn a_leader_whose_writes_hang_does_not_wait_for_a_successor() {
    let mut node = ahead(sync(), &[1, 2], &[1, 2]);
    block(&mut node);
    node.step(Event::OperationStarted);
    node.now += sync().write_time_max;
    assert_eq!(node.step(Event::Tick), [Action::Resign { epoch: EPOCH, log: LogStatus::Online }]);
}

/// A leader whose reads fail can send only the records that it has kept in memory.
#[test]
fn records_count_as_unsent_while_the_session_of_a_member_opens() {
    let connected = |node| Event::Connected { node: NodeId(node), broker_epoch: BrokerEpoch(7) };
    let mut node = ahead(sync(), &[1, 2], &[1, 2, 3]);
    node.step(connected(3));
    assert_eq!(node.replica.unsent(), None, "node 3 is not in the ISR");

    node.step(connected(2));
    assert_eq!(node.replica.unsent(), Some(Offset(0)));
    node.acked(2, 5, 4);
    assert_eq!(node.replica.unsent(), Some(Offset(10)));

    node.step(connected(2));
    assert_eq!(node.replica.unsent(), Some(Offset(4)), "the next session may begin at the flushed offset");
    node.step(Event::Disconnected { node: NodeId(2) });
    assert_eq!(node.replica.unsent(), None);
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    /// Each step is a write, a blocked read, an acknowledgement of node 2 or 3, a new ISR, a rejection, or a second that passes.
    #[test]
    fn a_named_successor_has_each_acknowledged_record_until_the_request_is_rejected(
        steps in prop::collection::vec((0..7, 0..4i64), 0..60),
    ) {
        let mut node = Node::leading(sync(), &[1, 2, 3], &[1, 2, 3]);
        let mut end = 0;
        let mut acknowledged = 0;
        let mut ends = [0; 2];
        let mut named = vec![];
        for (number, (kind, count)) in (1..).zip(steps) {
            let actions = match kind {
                0 => {
                    end += 1;
                    let wait = Event::Await {
                        slot: Slot(end as u64),
                        acks: Acks::Leader,
                        first: Offset(end - 1),
                        last: Offset(end - 1),
                        deadline: node.at(600_000),
                    };
                    [node.append(end), node.step(wait), node.flush(end)].concat()
                }
                1 => block(&mut node),
                2 | 3 => {
                    let has = &mut ends[kind as usize - 2];
                    *has = end.min(*has + count);
                    node.acked(kind, 5, *has)
                }
                4 => node.step(partition(Some(1), 5, number, &[1, 2, 3], &[1, 2, 3])),
                5 => {
                    named.clear();
                    respond(&mut node, ResignOutcome::Rejected)
                }
                _ => {
                    node.now += Duration::from_secs(1);
                    node.step(Event::Tick)
                }
            };
            for action in actions {
                match action {
                    Action::Respond { result: Ok(first), .. } => acknowledged = first.0 + 1,
                    Action::ResignTo { successors, .. } => named = successors,
                    _ => {}
                }
            }
            prop_assert!(named.iter().all(|successor| ends[successor.0 as usize - 2] >= acknowledged));
        }
    }
}
