//! Changes of the ISR.

use super::*;
use crate::metadata::FlushMode;

#[test]
fn an_isr_changes_only_as_its_leader_last_knew_it() {
    let mut cluster = Cluster::with_brokers(3);
    cluster.assign("t", 1, &[&[1, 2, 3]]).unwrap();
    let changed =
        Response::PartitionChanged { leader_epoch: LeaderEpoch(0), partition_epoch: PartitionEpoch(1) };
    assert_eq!(cluster.ask(alter_isr(1, 0, 0, &[(1, 1), (2, 2)])), changed);
    assert_eq!(cluster.led(1), (Some(1), 0, 1, vec![1, 2]));

    let stale = ControllerError::StalePartitionEpoch { current: PartitionEpoch(1) };
    let rejected = [
        (alter_isr(1, 0, 0, &[(1, 1)]), stale),
        (alter_isr(1, 1, 1, &[(1, 1)]), ControllerError::StaleLeaderEpoch { current: LeaderEpoch(0) }),
        (alter_isr(1, 0, 1, &[(1, 1), (3, 2)]), ControllerError::IneligibleReplica { node: NodeId(3) }),
        (alter_isr(1, 0, 1, &[(2, 2)]), ControllerError::InvalidIsr),
        (alter_isr(1, 0, 1, &[]), ControllerError::InvalidIsr),
        (alter_isr(1, 0, 1, &[(1, 1), (4, 4)]), ControllerError::InvalidIsr),
        (alter_isr(2, 0, 1, &[(1, 1)]), ControllerError::UnknownTopicId { id: id(2) }),
    ];
    for (request, error) in rejected {
        assert_eq!(cluster.fail(request), failed(error));
        assert_eq!(cluster.led(1), (Some(1), 0, 1, vec![1, 2]));
    }
    cluster.fence(3);

    let ineligible = ControllerError::IneligibleReplica { node: NodeId(3) };
    assert_eq!(cluster.fail(alter_isr(1, 0, 1, &[(1, 1), (3, 3)])), failed(ineligible.clone()));
    cluster.ask(unfence(3, 3));
    cluster.ask(set_directories(3, 3, &[999]));
    assert_eq!(cluster.fail(alter_isr(1, 0, 1, &[(1, 1), (3, 3)])), failed(ineligible.clone()));
    cluster.ask(set_directories(3, 3, &[103]));
    cluster.ask(alter_isr(1, 0, 1, &[(1, 1), (3, 3)]));
    cluster.ask(shut_down(3, 3));
    assert_eq!(cluster.led(1), (Some(1), 0, 3, vec![1]));
    assert_eq!(cluster.fail(alter_isr(1, 0, 3, &[(1, 1), (3, 3)])), failed(ineligible));
}

#[test]
fn a_batch_of_changes_is_one_entry_and_each_succeeds_or_fails_by_itself() {
    let mut cluster = Cluster::with_brokers(2);
    for (name, topic) in [("a", 1), ("b", 2), ("c", 3)] {
        cluster.assign(name, topic, &[&[1, 2]]).unwrap();
    }

    let shrink = |(topic, partition_epoch)| crate::controller::IsrChange {
        topic: id(topic),
        partition: PartitionIndex(0),
        leader_epoch: LeaderEpoch(0),
        partition_epoch: PartitionEpoch(partition_epoch),
        isr: vec![(NodeId(1), BrokerEpoch(1))],
    };
    let request = Request::AlterPartitions { changes: [(1, 0), (2, 7), (3, 0), (1, 0)].map(shrink).into() };

    let asking = cluster.ask_for(None, request);
    let Response::Items(items) = &asking.response else { panic!("{:?}", asking.response) };
    assert_eq!(items.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false, true, false]);
    assert_eq!(asking.batches.len(), 1);
    assert_eq!([1, 2, 3].map(|topic| cluster.led(topic).3), [vec![1], vec![1, 2], vec![1]]);
}

#[test]
fn a_partition_that_is_not_there_is_said_so() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.assign("t", 1, &[&[1]]).unwrap();
    let request = Request::AlterPartition {
        topic: id(1),
        partition: PartitionIndex(1),
        leader_epoch: LeaderEpoch(0),
        partition_epoch: PartitionEpoch(0),
        isr: vec![(NodeId(1), BrokerEpoch(1))],
    };
    let unknown = ControllerError::UnknownPartition { partition: PartitionIndex(1) };
    assert_eq!(cluster.fail(request), failed(unknown));
}

#[test]
fn a_change_is_decided_on_those_that_are_in_flight() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.assign("t", 1, &[&[1, 2]]).unwrap();
    let first = cluster.request(None, alter_isr(1, 0, 0, &[(1, 1)]));
    let [Action::Propose { batch, entry, .. }] = &first[..] else { panic!("{first:?}") };
    assert_eq!(cluster.led(1).2, 0, "not committed yet");
    let stale = cluster.request(None, alter_isr(1, 0, 0, &[(1, 1), (2, 2)]));
    assert!(stale.is_empty(), "its answer waits for what it was decided on");
    cluster.commit(entry);

    let responses = cluster.step(Event::Committed { batch: *batch });
    let [Action::Respond { confirm: false, .. }, Action::Respond { response, confirm: true, .. }] =
        &responses[..]
    else {
        panic!("{responses:?}")
    };
    let error = ControllerError::StalePartitionEpoch { current: PartitionEpoch(1) };
    assert_eq!(response, &Response::Failed(failed(error)));
}

/// Three replicas, of which two have to be in sync.
pub(super) fn with_min_isr_of_two() -> Cluster {
    let mut cluster = Cluster::with_brokers(3);
    let configs = vec![("min.insync.replicas".to_owned(), Some("2".to_owned()))];
    let topic = CreatableTopic { assignments: by_hand(&[&[1, 2, 3]]), id: id(1), configs, ..plain("t") };
    cluster.create(topic).unwrap();
    cluster
}

pub(super) fn eligible(cluster: &Cluster) -> Vec<i32> {
    eligible_of(cluster, 1)
}

fn eligible_of(cluster: &Cluster, topic: u128) -> Vec<i32> {
    cluster.partition(topic, 0).elr.iter().map(|node| node.0).collect()
}

#[test]
fn a_replica_that_left_too_small_an_isr_can_be_elected() {
    let mut cluster = with_min_isr_of_two();
    cluster.fence(1);
    assert!(eligible(&cluster).is_empty(), "the others may have committed more since");
    cluster.fence(2);
    assert_eq!(eligible(&cluster), [2]);
    cluster.fence(3);
    cluster.ask(unfence(1, 1));
    assert_eq!((cluster.led(1).0, cluster.led(1).3), (None, vec![3]));
    cluster.ask(unfence(2, 2));
    assert_eq!((cluster.led(1).0, cluster.led(1).3), (Some(2), vec![2]));
    assert_eq!(eligible(&cluster), [3]);

    let (_, leader_epoch, partition_epoch, _) = cluster.led(1);
    cluster.ask(alter_isr(1, leader_epoch, partition_epoch, &[(2, -1), (1, 1)]));
    assert!(eligible(&cluster).is_empty(), "two are in sync");
}

#[test]
fn nobody_stays_eligible_where_it_may_lack_committed_records() {
    let shrunk = || {
        let mut cluster = with_min_isr_of_two();
        cluster.ask(alter_isr(1, 0, 0, &[(1, -1)]));
        assert_eq!(eligible(&cluster), [2, 3]);
        cluster
    };
    let mut lowered = shrunk();
    let one = edit("min.insync.replicas", ConfigOp::Set, Some("1"));
    assert_eq!(lowered.item(alter_topic("t", &[one])), Ok(()));
    assert!(eligible(&lowered).is_empty());
    let mut wiped = shrunk();
    wiped.ask(Request::RegisterBroker(registration(3, 77, &[777])));
    assert_eq!(eligible(&wiped), [2]);
}

/// A registration of a broker that has this minimum in its own settings.
fn register_with(node: i32, incarnation: u128, min_insync_replicas: u32) -> Request {
    let registration = registration(node, incarnation, &[100 + node as u128]);
    Request::RegisterBroker(Registration { min_insync_replicas, ..registration })
}

/// Three replicas of a topic without settings, on brokers that each want two in sync.
fn with_min_isr_of_brokers() -> Cluster {
    let mut cluster = Cluster::with(settings());
    for node in 1..=3 {
        let _ = cluster.start(register_with(node, node as u128, 2));
    }
    cluster.assign("t", 1, &[&[1, 2, 3]]).unwrap();
    cluster
}

#[test]
fn a_partition_serves_again_after_all_brokers_have_ended_and_one_never_returns() {
    for last in 1..=3 {
        let mut cluster = with_min_isr_of_brokers();
        let back: Vec<i32> = (1..=3).filter(|node| *node != last).collect();
        for node in &back {
            cluster.start(register_with(*node, 10 + *node as u128, 2));
        }
        cluster.fence(last);
        assert_eq!(cluster.led(1).0, Some(back[1]), "the ISR was large enough until its broker returned");
    }
}

#[test]
fn nobody_stays_eligible_when_a_broker_begins_to_want_fewer_in_sync() {
    let mut cluster = with_min_isr_of_brokers();
    cluster.ask(alter_isr(1, 0, 0, &[(1, -1)]));
    assert_eq!(eligible(&cluster), [2, 3]);
    cluster.start(register_with(4, 4, 2));
    assert_eq!(eligible(&cluster), [2, 3]);
    cluster.start(register_with(5, 5, 1));
    assert!(eligible(&cluster).is_empty());
}

/// A registration after a loss of power, by a broker with this `flush.mode` in its own settings.
fn register_after_power_loss(node: i32, incarnation: u128, own: FlushMode) -> Request {
    let registration = registration(node, incarnation, &[100 + node as u128]);
    Request::RegisterBroker(Registration { lost_unsynced: Some(own), ..registration })
}

#[test]
fn nobody_stays_eligible_who_may_have_lost_records_with_the_power() {
    for (own, topic, expected) in [
        (FlushMode::Async, None, [2].as_slice()),
        (FlushMode::Async, Some("sync"), &[2, 3]),
        (FlushMode::Sync, Some("async"), &[2]),
        (FlushMode::Sync, None, &[2, 3]),
    ] {
        let mut cluster = with_min_isr_of_two();
        let flush_mode = edit("flush.mode", topic.map_or(ConfigOp::Delete, |_| ConfigOp::Set), topic);
        assert_eq!(cluster.item(alter_topic("t", &[flush_mode])), Ok(()));
        cluster.ask(alter_isr(1, 0, 0, &[(1, -1)]));
        cluster.ask(register_after_power_loss(3, 77, own));
        assert_eq!(eligible(&cluster), expected, "{own:?}, the topic's own: {topic:?}");
    }
}

#[test]
fn a_topic_with_a_flush_interval_loses_nothing_with_the_power() {
    let mut cluster = with_min_isr_of_two();
    assert_eq!(cluster.item(alter_topic("t", &[edit("flush.messages", ConfigOp::Set, Some("1"))])), Ok(()));
    cluster.ask(alter_isr(1, 0, 0, &[(1, -1)]));
    cluster.ask(register_after_power_loss(3, 77, FlushMode::Async));
    assert_eq!(eligible(&cluster), [2, 3]);

    assert_eq!(cluster.item(alter_topic("t", &[edit("flush.messages", ConfigOp::Delete, None)])), Ok(()));
    assert!(eligible(&cluster).is_empty());
}

#[test]
fn the_last_replica_leads_again_although_it_may_have_lost_records_with_the_power() {
    let mut cluster = with_min_isr_of_brokers();
    for node in 1..=3 {
        cluster.fence(node);
    }
    let before = cluster.partition(1, 0).leader_epoch;
    for node in 1..=3 {
        assert_eq!(cluster.partition(1, 0).last_unclean_epoch, LeaderEpoch::NONE);
        cluster.start(register_after_power_loss(node, 10 + node as u128, FlushMode::Async));
    }
    assert_eq!(cluster.led(1).0, Some(3), "nobody can have more records than it");
    assert!(cluster.partition(1, 0).last_unclean_epoch > before);
}

/// Partition 0 of topics 1 and 2 is on brokers 1 and 2, of which two have to be in sync. Broker 1 has topic 1 in directory 10
/// and topic 2 in directory 11; it has left both ISRs and is eligible.
fn with_an_eligible_replica_in_each_directory() -> Cluster {
    let mut cluster = Cluster::with(settings());
    cluster.start(Request::RegisterBroker(registration(1, 1, &[10, 11])));
    cluster.start(register(2, 2));
    for topic in [1, 2] {
        let configs = vec![("min.insync.replicas".to_owned(), Some("2".to_owned()))];
        let assignments = by_hand(&[&[1, 2]]);
        cluster
            .create(CreatableTopic { assignments, id: id(topic), configs, ..plain(&format!("t{topic}")) })
            .unwrap();
    }
    cluster.fence(1);
    for (topic, directory) in [(1, 10), (2, 11)] {
        assert_eq!(eligible_of(&cluster, topic), [1]);
        assert_eq!(cluster.partition(topic, 0).directory_on(NodeId(1)), Some(Uuid::from_u128(directory)));
    }
    cluster
}

#[test]
fn a_replica_whose_directory_is_gone_is_eligible_no_more() {
    let mut cluster = with_an_eligible_replica_in_each_directory();
    let epoch = cluster.start(Request::RegisterBroker(registration(1, 7, &[10, 12])));
    assert_eq!(eligible_of(&cluster, 1), [1]);
    assert!(eligible_of(&cluster, 2).is_empty());
    // Its broker creates an empty log in another directory. That one is not to lead.
    cluster.ask(assign_directories(1, epoch.0, &[(2, 12)]));
    cluster.fence(2);
    assert_eq!((cluster.led(1).0, cluster.led(1).3), (Some(1), vec![1]));
    assert_eq!((cluster.led(2).0, cluster.led(2).3), (None, vec![2]));
}

#[test]
fn the_last_in_sync_gives_way_to_an_eligible_replica_if_its_directory_is_gone() {
    let mut cluster = with_an_eligible_replica_in_each_directory();
    cluster.fence(2);
    assert_eq!((cluster.led(1).0, cluster.led(1).3), (None, vec![2]));
    cluster.start(Request::RegisterBroker(registration(2, 7, &[777])));
    assert_eq!((cluster.led(1).0, cluster.led(1).3), (None, vec![1]));
    assert!(eligible_of(&cluster, 1).is_empty());
    cluster.start(Request::RegisterBroker(registration(1, 8, &[10, 11])));
    assert_eq!((cluster.led(1).0, cluster.led(1).3), (Some(1), vec![1]));
}

#[test]
fn a_partition_whose_logs_are_all_offline_has_no_leader_until_one_is_open_again() {
    let mut cluster = with_min_isr_of_two();
    cluster.fence(3);
    cluster.ask(resign(1, 1, 1, 0));
    let (leader, leader_epoch, ..) = cluster.led(1);
    assert_eq!((leader, eligible(&cluster)), (Some(2), vec![1]));
    cluster.ask(resign(1, 2, 2, leader_epoch));
    assert_eq!((cluster.led(1).0, cluster.led(1).3), (None, vec![2]), "broker 1 has resigned already");

    let before = cluster.led(1);
    cluster.ask(unfence(3, 3));
    assert_eq!(cluster.led(1), before, "broker 3 has not been in sync to the end");
    cluster.ask(online(1, 1, 1));
    assert_eq!((cluster.led(1).0, cluster.led(1).3, eligible(&cluster)), (Some(1), vec![1], vec![2]));

    // The next life of a broker opens all its logs.
    let leader_epoch = cluster.led(1).1;
    cluster.ask(resign(1, 1, 1, leader_epoch));
    assert_eq!(cluster.led(1).0, None);
    cluster.start(register(2, 7));
    assert_eq!(cluster.led(1).0, Some(2));
}

#[test]
fn a_replica_that_has_lost_records_gives_way_unless_no_other_has_them() {
    let mut cluster = with_min_isr_of_two();
    for node in [3, 2, 1] {
        cluster.fence(node);
    }
    assert_eq!((cluster.led(1).3, eligible(&cluster)), (vec![1], vec![2]));
    cluster.ask(lost(1, 1, 1));
    cluster.ask(unfence(1, 1));
    assert_eq!((cluster.led(1).0, cluster.led(1).3, eligible(&cluster)), (None, vec![2], vec![]));
    assert_eq!(cluster.ask(lost(1, 2, 2)), Response::Done);
    assert_eq!(cluster.led(1).3, [2]);
}

#[test]
fn a_leader_that_has_lost_records_is_replaced() {
    let mut cluster = with_min_isr_of_two();
    cluster.ask(lost(1, 1, 1));
    assert_eq!((cluster.led(1).0, cluster.led(1).3), (Some(2), vec![2, 3]));
    cluster.ask(lost(1, 3, 3));
    assert_eq!((cluster.led(1).3, eligible(&cluster)), (vec![2], vec![]));
}
