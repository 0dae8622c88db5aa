//! Elections on request, and unclean ones.

use super::*;

fn elect(election: Election, topic: u128) -> Request {
    let partitions = vec![PartitionId::new(id(topic), PartitionIndex(0))];
    Request::ElectLeaders { election, partitions, drained: None }
}

/// Requests an election for one partition.
fn elected(cluster: &mut Cluster, election: Election, topic: u128) -> Result<(), Failure> {
    let Response::Items(mut results) = cluster.ask(elect(election, topic)) else {
        panic!("not for each item")
    };
    results.pop().unwrap()
}

#[test]
fn the_first_replica_is_elected_if_it_is_in_sync() {
    let mut cluster = Cluster::with_brokers(3);
    cluster.assign("t", 1, &[&[1, 2, 3]]).unwrap();
    let not_needed = Err(failed(ControllerError::ElectionNotNeeded));
    assert_eq!(elected(&mut cluster, Election::Preferred, 1), not_needed);
    cluster.fence(1);
    assert_eq!(cluster.led(1), (Some(2), 1, 1, vec![2, 3]));

    let not_available = Err(failed(ControllerError::PreferredLeaderNotAvailable));
    assert_eq!(elected(&mut cluster, Election::Preferred, 1), not_available);
    cluster.ask(unfence(1, 1));
    assert_eq!(elected(&mut cluster, Election::Preferred, 1), not_available, "it is not in sync yet");
    cluster.ask(alter_isr(1, 1, 1, &[(1, 1), (2, 2), (3, 3)]));
    assert_eq!(elected(&mut cluster, Election::Preferred, 1), Ok(()));
    assert_eq!(cluster.led(1), (Some(1), 2, 3, vec![1, 2, 3]));
    assert_eq!(elected(&mut cluster, Election::Unclean, 1), not_needed, "it has a leader");
    let unknown = Err(failed(ControllerError::UnknownTopicId { id: id(9) }));
    assert_eq!(elected(&mut cluster, Election::Preferred, 9), unknown);
}

#[test]
fn an_unclean_election_takes_any_live_replica() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.assign("t", 1, &[&[1, 2]]).unwrap();
    cluster.ask(alter_isr(1, 0, 0, &[(1, 1)]));
    cluster.fence(1);
    assert_eq!(cluster.led(1), (None, 1, 2, vec![1]));
    assert_eq!(elected(&mut cluster, Election::Unclean, 1), Ok(()));
    assert_eq!(cluster.led(1), (Some(2), 2, 3, vec![2]));
    let partition = cluster.image().topic(id(1)).unwrap().partition(PartitionIndex(0)).unwrap().clone();
    assert_eq!((partition.last_unclean_epoch, partition.elr.len()), (LeaderEpoch(2), 0));
}

#[test]
fn a_topic_that_permits_it_is_led_by_a_replica_that_was_not_in_sync() {
    let mut cluster = Cluster::with_brokers(2);
    let configs = vec![("unclean.leader.election.enable".to_owned(), Some("true".to_owned()))];
    let permits = CreatableTopic { assignments: by_hand(&[&[1, 2]]), id: id(1), configs, ..plain("permits") };
    cluster.create(permits).unwrap();
    cluster.assign("refuses", 2, &[&[1, 2]]).unwrap();
    for topic in [1, 2] {
        cluster.ask(alter_isr(topic, 0, 0, &[(1, 1)]));
    }
    cluster.fence(1);
    tick(&mut cluster);
    assert_eq!((cluster.led(1).0, cluster.led(1).3), (Some(2), vec![2]));
    assert_eq!((cluster.led(2).0, cluster.led(2).3), (None, vec![1]));

    // Its setting changes later, while no broker comes or goes.
    let permit = edit("unclean.leader.election.enable", ConfigOp::Set, Some("true"));
    cluster.ask(alter_topic("refuses", &[permit]));
    for _ in 0..=1200 {
        tick(&mut cluster);
    }
    assert_eq!(cluster.led(2).0, Some(2));
}

/// Broker 1 returns with another data directory.
fn replace_disk(cluster: &mut Cluster) {
    cluster.start(Request::RegisterBroker(registration(1, 7, &[999])));
}

#[test]
fn an_unclean_election_begins_a_partition_anew_whose_only_disk_is_lost() {
    let mut cluster = Cluster::with_brokers(2);
    let configs = vec![("unclean.leader.election.enable".to_owned(), Some("true".to_owned()))];
    cluster
        .create(CreatableTopic { assignments: by_hand(&[&[1]]), id: id(1), configs, ..plain("permits") })
        .unwrap();
    cluster.assign("refuses", 2, &[&[1]]).unwrap();

    // The broker is back before the next tick.
    tick(&mut cluster);
    replace_disk(&mut cluster);
    tick(&mut cluster);
    assert_eq!((cluster.led(1).0, cluster.led(2).0), (Some(1), None));
    assert_eq!(code(elected(&mut cluster, Election::Preferred, 2)), ErrorCode::PreferredLeaderNotAvailable);
    assert_eq!(elected(&mut cluster, Election::Unclean, 2), Ok(()));
    for partition in [1, 2].map(|topic| cluster.partition(topic, 0)) {
        assert_eq!(
            (partition.leader, partition.last_unclean_epoch),
            (Some(NodeId(1)), partition.leader_epoch)
        );
        assert_eq!(partition.directories, [Uuid::nil()]);
    }
}

#[test]
fn a_replica_without_its_directory_is_elected_only_if_no_other_has_more() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.assign("behind", 1, &[&[1, 2]]).unwrap();
    cluster.assign("complete", 2, &[&[2, 1]]).unwrap();
    cluster.ask(alter_isr(1, 0, 0, &[(1, 1)]));
    replace_disk(&mut cluster);
    assert_eq!(elected(&mut cluster, Election::Unclean, 1), Ok(()));
    assert_eq!(cluster.led(1).0, Some(2));
    cluster.fence(2);
    assert_eq!(code(elected(&mut cluster, Election::Unclean, 2)), ErrorCode::EligibleLeadersNotAvailable);
}

/// Ticks once, while both brokers are heard.
fn tick(cluster: &mut Cluster) {
    for node in [1, 2] {
        let broker_epoch = BrokerEpoch(node.into());
        let node = NodeId(node);
        cluster.step(Event::Session { node, broker_epoch, event: SessionEvent::Heard });
    }
    let actions = cluster.step(Event::Tick);
    cluster.commit_all(actions);
}

#[test]
fn a_leader_that_has_not_handed_over_is_not_replaced_by_the_preferred_one() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.assign("t", 1, &[&[1, 2]]).unwrap();
    cluster.fence(1);
    cluster.ask(unfence(1, 1));
    cluster.ask(alter_isr(1, 1, 1, &[(1, 1), (2, 2)]));
    for _ in 0..1400 {
        tick(&mut cluster);
    }
    assert_eq!(cluster.led(1), (Some(2), 1, 2, vec![1, 2]));
}

#[test]
fn a_partition_whose_only_log_is_offline_gets_no_preferred_leader() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.assign("t", 1, &[&[1]]).unwrap();
    cluster.ask(resign(1, 1, 1, 0));
    let leaderless = cluster.led(1);
    assert_eq!(leaderless.0, None);
    let not_available = Err(failed(ControllerError::PreferredLeaderNotAvailable));
    assert_eq!(elected(&mut cluster, Election::Preferred, 1), not_available);
    assert_eq!(cluster.led(1), leaderless);
}
