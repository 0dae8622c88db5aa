//! Planned leader changes elect no replica that may lack records which were acknowledged with `acks=1`.

use super::replication::{eligible, with_min_isr_of_two};
use super::*;
use crate::metadata::FeatureLevel;

fn resign_to(successors: &[i32]) -> Request {
    Request::ResignLeadership {
        topic: id(1),
        partition: PartitionIndex(0),
        node: NodeId(1),
        broker_epoch: BrokerEpoch(1),
        leader_epoch: LeaderEpoch(0),
        is_offline: false,
        successors: Some(nodes(successors)),
    }
}

fn elect(election: Election, drained: Option<i32>) -> Request {
    let drained = drained.map(|epoch| vec![LeaderEpoch(epoch)]);
    Request::ElectLeaders { election, partitions: vec![PartitionId::new(id(1), PartitionIndex(0))], drained }
}

/// Broker 1 has shut down as the last member of the ISR. Broker 3 is eligible and runs, and broker 2 runs too.
fn with_a_stopped_leader() -> Cluster {
    let mut cluster = with_min_isr_of_two();
    cluster.fence(2);
    cluster.fence(3);
    cluster.ask(end_shutdown(1, 1));
    cluster.start(register(2, 12));
    cluster.start(register(3, 13));
    assert_eq!((cluster.led(1).0, cluster.led(1).3, eligible(&cluster)), (None, vec![1], vec![3]));
    cluster
}

#[test]
fn only_a_named_successor_follows_a_leader_that_resigns() {
    let mut cluster = with_min_isr_of_two();
    assert_eq!(resign_to(&[3]).level(), FeatureLevel::SAFE_DEFAULTS);
    cluster.ask(resign_to(&[3]));
    assert_eq!((cluster.led(1).0, cluster.led(1).3), (Some(3), vec![2, 3]));
}

#[test]
fn a_leader_stays_if_no_named_successor_can_lead() {
    let mut cluster = with_min_isr_of_two();
    cluster.fence(3);
    for successors in [&[3][..], &[], &[1], &[7]] {
        assert_eq!(cluster.fail(resign_to(successors)), failed(ControllerError::NoSuccessor));
    }
}

#[test]
fn a_preferred_election_replaces_only_the_leader_that_was_drained() {
    let mut cluster = with_min_isr_of_two();
    cluster.ask(resign_to(&[3]));
    let (_, leader_epoch, partition_epoch, _) = cluster.led(1);
    cluster.ask(alter_isr(1, leader_epoch, partition_epoch, &[(1, 1), (2, 2), (3, 3)]));

    let stale = elect(Election::Preferred, Some(leader_epoch - 1));
    assert_eq!(stale.level(), FeatureLevel::SAFE_DEFAULTS);
    assert_eq!(code(cluster.item(stale)), ErrorCode::PreferredLeaderNotAvailable);
    assert_eq!(cluster.item(elect(Election::Preferred, Some(leader_epoch))), Ok(()));
    assert_eq!(cluster.led(1).0, Some(1));
}

#[test]
fn a_running_eligible_replica_does_not_follow_a_leader_that_shuts_down() {
    for is_fenced_first in [true, false] {
        let mut cluster = with_min_isr_of_two();
        cluster.ask(alter_isr(1, 0, 0, &[(1, 1)]));
        cluster.ask(if is_fenced_first { end_shutdown(1, 1) } else { shut_down(1, 1) });
        cluster.ask(register(1, 11));
        assert_eq!((cluster.led(1).0, eligible(&cluster)), (None, vec![2, 3]));
    }
}

#[test]
fn a_stopped_leader_leads_again_even_if_an_eligible_replica_starts_faster() {
    let mut cluster = with_a_stopped_leader();
    cluster.ask(register(1, 11));
    cluster.start(register(3, 23));
    assert_eq!(cluster.led(1).0, None);
    let epoch = cluster.image().broker(NodeId(1)).unwrap().epoch;
    cluster.ask(unfence(1, epoch.0));
    assert_eq!(cluster.led(1).0, Some(1));
}

#[test]
fn a_new_controller_keeps_waiting_for_a_stopped_leader() {
    let mut cluster = with_a_stopped_leader();
    cluster.elect();
    cluster.fence(1);
    assert_eq!(cluster.led(1).0, None);
}

#[test]
fn a_leader_that_fails_during_its_startup_is_still_awaited() {
    let mut cluster = with_a_stopped_leader();
    cluster.ask(register(1, 11));
    cluster.fence(1);
    assert_eq!(cluster.image().awaited_member(&cluster.partition(1, 0)), Some(NodeId(1)));
}

/// Broker 1 leads alone, and brokers 2 and 3 are eligible and run. A new controller has not heard broker 1 yet.
fn with_an_unheard_leader() -> Cluster {
    let mut cluster = with_min_isr_of_two();
    cluster.ask(alter_isr(1, 0, 0, &[(1, 1)]));
    cluster.elect();
    cluster
}

#[test]
fn a_leader_that_the_controller_has_never_heard_may_have_shut_down_and_is_awaited() {
    let mut cluster = with_an_unheard_leader();
    cluster.fence(1);
    cluster.start(register(2, 12));
    assert_eq!(cluster.image().awaited_member(&cluster.partition(1, 0)), Some(NodeId(1)));
    cluster.start(register(1, 11));
    assert_eq!(cluster.led(1).0, Some(1));
}

#[test]
fn a_leader_that_returns_before_its_session_ends_leads_again() {
    let mut cluster = with_an_unheard_leader();
    cluster.start(register(1, 11));
    assert_eq!((cluster.led(1).0, eligible(&cluster)), (Some(1), vec![2, 3]));
}

#[test]
fn an_eligible_replica_follows_a_leader_that_the_controller_hears_and_then_loses() {
    let hello = SessionEvent::Hello { incarnation: Uuid::from_u128(1) };
    for event in [SessionEvent::Heard, SessionEvent::Runs, hello] {
        let mut cluster = with_an_unheard_leader();
        cluster.step(Event::Session { node: NodeId(1), broker_epoch: BrokerEpoch(1), event });
        cluster.fence(1);
        assert_eq!(cluster.led(1).0, Some(2), "{event:?}");
    }
}

#[test]
fn a_replica_that_was_in_sync_when_all_nodes_failed_does_not_wait() {
    for is_fenced_first in [true, false] {
        let mut cluster = with_min_isr_of_two();
        cluster.elect();
        cluster.ask(register(2, 12));
        cluster.ask(register(3, 13));
        assert_eq!((cluster.led(1).3, eligible(&cluster)), (vec![1], vec![3]));

        if is_fenced_first {
            cluster.fence(1);
        }
        let epoch = cluster.image().broker(NodeId(3)).unwrap().epoch;
        cluster.ask(unfence(3, epoch.0));
        cluster.fence(1);
        assert_eq!(cluster.led(1).0, Some(3));
    }
}

#[test]
fn a_last_member_that_cannot_open_its_log_is_awaited() {
    let mut cluster = with_a_stopped_leader();
    let broker_epoch = cluster.start(register(1, 11));
    cluster.ask(Request::ResignLeadership {
        topic: id(1),
        partition: PartitionIndex(0),
        node: NodeId(1),
        broker_epoch,
        leader_epoch: cluster.partition(1, 0).leader_epoch,
        is_offline: true,
        successors: Some(vec![]),
    });
    cluster.start(register(3, 23));
    assert_eq!(cluster.image().awaited_member(&cluster.partition(1, 0)), Some(NodeId(1)));
    cluster.ask(online(1, 1, broker_epoch.0));
    assert_eq!(cluster.led(1).0, Some(1));
}

#[test]
fn the_wait_ends_once_the_stopped_leader_cannot_provide_its_records() {
    let endings: [fn(&mut Cluster, i64); 3] = [
        |cluster, epoch| drop(cluster.ask(lost(1, 1, epoch))),
        |cluster, epoch| drop(cluster.ask(set_directories(1, epoch, &[999]))),
        |cluster, _| drop(cluster.ask(Request::RegisterBroker(registration(1, 21, &[999])))),
    ];
    for (number, end) in endings.into_iter().enumerate() {
        let mut cluster = with_a_stopped_leader();
        cluster.ask(register(1, 11));
        let epoch = cluster.image().broker(NodeId(1)).unwrap().epoch;
        end(&mut cluster, epoch.0);
        assert_eq!(cluster.led(1).0, Some(3), "ending {number}");
    }
}

#[test]
fn an_unclean_election_does_not_wait_and_prefers_the_eligible_replica() {
    let mut cluster = with_a_stopped_leader();
    assert_eq!(cluster.item(elect(Election::Unclean, None)), Ok(()));
    assert_eq!(cluster.led(1).0, Some(3));
    assert_eq!(cluster.partition(1, 0).last_unclean_epoch, LeaderEpoch::NONE);
}
