//! Bootstrap, registrations, fencing, producer ids.

use norn_protocol::types::ProducerId;

use super::*;

fn changed(leader: i32, partition: i32) -> Response {
    let leader_epoch = LeaderEpoch(leader);
    let partition_epoch = PartitionEpoch(partition);
    Response::PartitionChanged { leader_epoch, partition_epoch }
}

#[test]
fn a_cluster_is_formed_once() {
    let mut cluster = Cluster::with(settings());
    let form = |name: &str, feature_level| Request::FormCluster { cluster_id: name.into(), feature_level };
    let formed = Response::ClusterFormed { cluster_id: "first".into() };
    assert_eq!(cluster.ask(form("first", 3)), formed);
    assert_eq!(cluster.ask(form("second", 4)), formed);
    assert_eq!(cluster.image().cluster_id(), Some("first"));
    assert_eq!(cluster.image().feature_level().0, 3);
}

#[test]
fn a_restarted_broker_never_leads_in_an_epoch_of_its_former_life() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.assign("alone", 1, &[&[1]]).unwrap();
    cluster.assign("other", 2, &[&[2]]).unwrap();
    assert_eq!(cluster.led(1), (Some(1), 0, 0, vec![1]));
    let epoch = BrokerEpoch(3);
    assert_eq!(cluster.ask(register(1, 77)), Response::BrokerRegistered { epoch });
    assert_eq!(cluster.led(1), (None, 1, 1, vec![1]), "it is fenced until it asks to serve");
    cluster.ask(unfence(1, 3));
    assert_eq!(cluster.led(1), (Some(1), 2, 2, vec![1]));
    assert_eq!(cluster.led(2), (Some(2), 0, 0, vec![2]), "others are not touched");
}

#[test]
fn a_registration_that_is_sent_again_changes_nothing() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.assign("alone", 1, &[&[1]]).unwrap();
    for request in [register(1, 1), unfence(1, 1)] {
        let again = cluster.ask_for(None, request);
        assert_eq!((again.batches, again.confirm), (vec![], true));
    }
    assert_eq!(cluster.led(1), (Some(1), 0, 0, vec![1]));
}

#[test]
fn epochs_of_brokers_rise_over_all_of_them_and_under_every_controller() {
    let mut cluster = Cluster::with_brokers(2);
    for (node, epoch) in [(1, 3), (3, 4), (1, 5), (2, 6)] {
        assert_eq!(cluster.start(register(node, 70 + epoch as u128)), BrokerEpoch(epoch));
        cluster.elect();
    }
}

#[test]
fn a_build_that_does_not_support_the_feature_level_cannot_register() {
    let mut cluster = Cluster::at_level(FeatureLevel(3));
    let with = |min, max| {
        let features = FeatureRange { min, max };
        Request::RegisterBroker(Registration { features, ..registration(1, 1, &[]) })
    };
    let error = ControllerError::UnsupportedFeatureLevel { node: NodeId(1), level: 3 };
    for (min, max) in [(1, 2), (4, 5)] {
        assert_eq!(cluster.fail(with(min, max)), failed(error.clone()));
    }
    assert_eq!(cluster.start(with(3, 3)), BrokerEpoch(1));
}

#[test]
fn a_wiped_broker_is_in_sync_nowhere_but_where_it_is_the_last() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.assign("both", 1, &[&[1, 2]]).unwrap();
    cluster.assign("alone", 2, &[&[1]]).unwrap();
    cluster.assign("follows", 3, &[&[2, 1]]).unwrap();
    cluster.start(Request::RegisterBroker(registration(1, 7, &[999])));
    assert_eq!(cluster.led(1), (Some(2), 1, 1, vec![2]));
    assert_eq!(cluster.led(2), (None, 1, 1, vec![1]), "its records are gone, unless the directory returns");
    assert_eq!(cluster.led(3), (Some(2), 0, 1, vec![2]));
    cluster.start(register(1, 8));
    assert_eq!(cluster.led(2), (Some(1), 2, 2, vec![1]));
}

/// Broker 1 has directories 10 and 11, with a partition in each that only it has, and one in each that broker 2 has too.
fn with_two_directories() -> Cluster {
    let mut cluster = Cluster::with(settings());
    cluster.start(Request::RegisterBroker(registration(1, 1, &[10, 11])));
    cluster.start(register(2, 2));
    for (topic, replicas) in [(1, &[1][..]), (2, &[1]), (3, &[1, 2]), (4, &[1, 2])] {
        cluster.assign(&format!("t{topic}"), topic, &[replicas]).unwrap();
    }
    let directory = |topic| cluster.partition(topic, 0).directory_on(NodeId(1)).unwrap().as_u128();
    assert_eq!([1, 2, 3, 4].map(directory), [10, 11, 10, 11], "where the fewest are");
    cluster
}

#[test]
fn a_directory_that_is_missing_or_new_costs_exactly_its_own_replicas() {
    type Change = fn(&mut Cluster);
    let restarted: Change = |cluster| {
        cluster.start(Request::RegisterBroker(registration(1, 2, &[10, 12])));
    };
    let failed: Change = |cluster| {
        let _ = cluster.ask(set_directories(1, 1, &[10]));
    };
    for (change, epochs) in [(restarted, 2), (failed, 0)] {
        let mut cluster = with_two_directories();
        change(&mut cluster);
        assert_eq!(cluster.led(1), (Some(1), epochs, epochs, vec![1]));
        let (leader, _, _, isr) = cluster.led(2);
        assert_eq!((leader, isr), (None, vec![1]), "the last in sync stays, and leads nothing");
        assert_eq!(cluster.led(4).0, Some(2));
        assert_eq!(cluster.led(4).3, [2]);
        cluster.start(Request::RegisterBroker(registration(1, 3, &[10, 11])));
        assert_eq!(
            (cluster.led(2).0, cluster.led(2).3),
            (Some(1), vec![1]),
            "it is intact when the directory returns"
        );
    }
}

#[test]
fn a_replica_is_where_its_broker_says() {
    let mut cluster = with_two_directories();
    // Its operator has moved the logs out of directory 11, and taken that away.
    let Response::BrokerRegistered { epoch } =
        cluster.ask(Request::RegisterBroker(registration(1, 2, &[10])))
    else {
        panic!()
    };
    let moved = assign_directories(1, epoch.0, &[(2, 10), (9, 10), (1, 11)]);
    let Response::Items(items) = cluster.ask(moved) else { panic!() };
    let errors = [
        ControllerError::UnknownTopicId { id: id(9) },
        ControllerError::UnknownDirectory { node: NodeId(1), directory: Uuid::from_u128(11) },
    ];
    assert_eq!(items, [Ok(()), Err(failed(errors[0].clone())), Err(failed(errors[1].clone()))]);
    cluster.ask(unfence(1, epoch.0));
    assert_eq!((cluster.led(2).0, cluster.led(2).3), (Some(1), vec![1]));

    // The same while it serves: a new log did not fit where it was assigned.
    let mut cluster = with_two_directories();
    cluster.ask(set_directories(1, 1, &[10]));
    assert_eq!(cluster.led(2).0, None);
    cluster.ask(assign_directories(1, 1, &[(2, 10)]));
    assert_eq!(cluster.led(2).0, Some(1));
    let error = ControllerError::NotReplica { node: NodeId(2) };
    let Response::Items(items) = cluster.ask(assign_directories(2, 2, &[(1, 102)])) else { panic!() };
    assert_eq!(items, [Err(failed(error))]);
}

#[test]
fn a_fenced_broker_leads_nothing() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.assign("both", 1, &[&[1, 2]]).unwrap();
    cluster.assign("alone", 2, &[&[1]]).unwrap();
    cluster.fence(1);
    assert_eq!(cluster.led(1), (Some(2), 1, 1, vec![2]));
    assert_eq!(cluster.led(2), (None, 1, 1, vec![1]), "the last in sync stays in sync");
    cluster.assign("later", 3, &[&[1, 2]]).unwrap();
    assert_eq!(cluster.led(3), (Some(2), 0, 0, vec![2]));
    assert_eq!(cluster.ask(unfence(1, 1)), Response::Done);
    assert_eq!(cluster.led(1), (Some(2), 1, 1, vec![2]));
    assert_eq!(cluster.led(2), (Some(1), 2, 2, vec![1]));
}

#[test]
fn only_the_present_incarnation_can_ask_to_serve_or_to_shut_down() {
    let mut cluster = Cluster::with_brokers(1);
    let unknown = ControllerError::UnknownBroker { node: NodeId(9) };
    let stale = ControllerError::StaleBrokerEpoch { node: NodeId(1), current: BrokerEpoch(1) };
    for request in [unfence, shut_down] {
        assert_eq!(cluster.fail(request(9, 1)), failed(unknown.clone()));
        assert_eq!(cluster.fail(request(1, 2)), failed(stale.clone()));
    }
}

#[test]
fn a_leader_need_not_propose_a_broker_that_shuts_down_for_the_isr() {
    let mut cluster = Cluster::with_brokers(2);
    let joiner = [(NodeId(1), BrokerEpoch(1))];
    assert!(cluster.image().are_joiners_active(&joiner));
    cluster.ask(shut_down(1, 1));
    assert!(!cluster.image().are_joiners_active(&joiner));
}

#[test]
fn a_broker_that_shuts_down_hands_over_what_others_can_lead_and_serves_the_rest() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.assign("both", 1, &[&[1, 2]]).unwrap();
    cluster.assign("alone", 2, &[&[1]]).unwrap();
    cluster.assign("follows", 3, &[&[2, 1]]).unwrap();
    assert_eq!(cluster.ask(shut_down(1, 1)), Response::Done);
    assert_eq!(cluster.led(1), (Some(2), 1, 1, vec![2]));
    assert_eq!(cluster.led(2), (Some(1), 0, 0, vec![1]), "nobody else has it");
    assert_eq!(cluster.led(3), (Some(2), 0, 1, vec![2]));
    assert_eq!(cluster.ask_for(None, shut_down(1, 1)).batches, [], "once is enough");

    // The other one goes too: what it leads alone stays with it.
    cluster.ask(shut_down(2, 2));
    assert_eq!(cluster.led(1), (Some(2), 1, 1, vec![2]));
    assert_eq!(
        cluster.create(CreatableTopic { replication_factor: 1, ..plain("new") }).unwrap_err().code,
        ErrorCode::InvalidReplicationFactor
    );
    cluster.fence(1);
    assert_eq!(cluster.led(2), (None, 1, 1, vec![1]));

    let error = ControllerError::ShuttingDown { node: NodeId(1) };
    assert_eq!(cluster.fail(unfence(1, 1)), failed(error), "never in this incarnation");
    cluster.start(register(1, 7));
    assert_eq!(cluster.led(2), (Some(1), 2, 2, vec![1]));
}

#[test]
fn a_leader_that_gains_followers_during_its_shutdown_hands_over_when_it_ends() {
    let mut cluster = Cluster::with_brokers(4);
    cluster.fence(4);
    cluster.assign("joined", 1, &[&[1, 2, 3]]).unwrap();
    cluster.ask(alter_isr(1, 0, 0, &[(1, -1)]));
    cluster.ask(shut_down(1, 1));
    cluster.ask(alter_isr(1, 0, 1, &[(1, -1), (2, 2), (3, 3)]));

    // Another broker's registration concerns only its own replicas.
    cluster.ask(register(4, 7));
    assert_eq!(cluster.led(1), (Some(1), 0, 2, vec![1, 2, 3]));
    cluster.ask(end_shutdown(1, 1));
    assert_eq!(cluster.led(1), (Some(2), 1, 3, vec![2, 3]));
}

#[test]
fn a_broker_that_has_shut_down_is_fenced_at_once() {
    type End = fn(&mut Cluster);
    let asks: End = |cluster| assert_eq!(cluster.ask(end_shutdown(1, 1)), Response::Done);
    let disconnects: End = |cluster| {
        let node = NodeId(1);
        let broker_epoch = BrokerEpoch(1);
        let event = SessionEvent::StreamEnded;
        let actions = cluster.step(Event::Session { node, broker_epoch, event });
        assert!(cluster.commit_all(actions).is_empty(), "it is not dialed");
    };
    for end in [asks, disconnects] {
        let mut cluster = Cluster::with_brokers(2);
        cluster.assign("alone", 1, &[&[1]]).unwrap();
        cluster.ask(shut_down(1, 1));
        assert!(cluster.image().is_alive(NodeId(1)));
        end(&mut cluster);
        assert!(!cluster.image().is_alive(NodeId(1)));
        assert_eq!(cluster.led(1), (None, 1, 1, vec![1]));
        assert_eq!(cluster.fail(unfence(1, 1)), failed(ControllerError::ShuttingDown { node: NodeId(1) }));
        cluster.start(register(1, 7));
        assert_eq!(cluster.fail(end_shutdown(1, 1)).code, ErrorCode::StaleBrokerEpoch, "a late copy");
        assert_eq!(cluster.led(1).0, Some(1));
    }
}

#[test]
fn the_shutdown_of_an_earlier_build_fences_nobody() {
    let sent = r#"{"BeginShutdown":{"node":1,"broker_epoch":1}}"#;
    let request: Request = serde_json::from_str(sent).unwrap();
    assert!(matches!(request, Request::BeginShutdown { fence: false, .. }));
}

#[test]
fn a_leader_that_resigns_is_followed_by_one_in_sync_or_by_none() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.assign("both", 1, &[&[1, 2]]).unwrap();
    cluster.assign("alone", 2, &[&[1]]).unwrap();
    assert_eq!(cluster.ask(resign(1, 1, 1, 0)), changed(1, 1));
    assert_eq!(cluster.led(1), (Some(2), 1, 1, vec![2]));
    assert_eq!(cluster.ask(resign(2, 1, 1, 0)), changed(1, 1));
    assert_eq!(cluster.led(2), (None, 1, 1, vec![1]));
    let stale = ControllerError::StaleLeaderEpoch { current: LeaderEpoch(1) };
    assert_eq!(cluster.fail(resign(2, 1, 1, 0)), failed(stale), "once is enough");
    cluster.start(register(1, 7));
    assert_eq!(cluster.led(2), (Some(1), 2, 2, vec![1]), "its next life leads again");
}

#[test]
fn a_leader_whose_disk_hangs_keeps_the_lead_if_nobody_else_can_take_it() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.assign("both", 1, &[&[1, 2]]).unwrap();
    let hangs = |node, broker_epoch, leader_epoch| {
        let mut request = resign(1, node, broker_epoch, leader_epoch);
        if let Request::ResignLeadership { is_offline, .. } = &mut request {
            *is_offline = false;
        }
        request
    };
    assert_eq!(cluster.ask(hangs(1, 1, 0)), changed(1, 1));
    assert_eq!(cluster.led(1), (Some(2), 1, 1, vec![2]));
    assert_eq!(cluster.fail(hangs(2, 2, 1)), failed(ControllerError::NoSuccessor));
    assert_eq!(cluster.led(1), (Some(2), 1, 1, vec![2]));
}

#[test]
fn a_replica_that_is_back_leads_in_a_new_epoch_if_nobody_does() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.assign("alone", 1, &[&[1]]).unwrap();
    assert_eq!(cluster.ask(online(1, 1, 1)), Response::Done, "it leads");
    cluster.ask(resign(1, 1, 1, 0));
    assert_eq!(cluster.ask(online(1, 2, 2)), Response::Done, "it has no replica");
    assert_eq!(cluster.led(1), (None, 1, 1, vec![1]));
    let stale = ControllerError::StaleBrokerEpoch { node: NodeId(1), current: BrokerEpoch(1) };
    assert_eq!(cluster.fail(online(1, 1, 0)), failed(stale));
    assert_eq!(cluster.ask(online(1, 1, 1)), changed(2, 2));
    assert_eq!(cluster.led(1), (Some(1), 2, 2, vec![1]));
    assert_eq!(cluster.ask(online(1, 1, 1)), Response::Done, "once is enough");
}

#[test]
fn no_producer_id_is_given_out_twice() {
    let mut cluster = Cluster::with_brokers(2);
    let ids = |first, count| Response::ProducerIds { first: ProducerId(first), count };
    assert_eq!(cluster.ask(allocate(1, 1, 1000)), ids(0, 1000));
    assert_eq!(cluster.ask(allocate(2, 2, 500)), ids(1000, 500));
    let stale = ControllerError::StaleBrokerEpoch { node: NodeId(2), current: BrokerEpoch(2) };
    assert_eq!(cluster.fail(allocate(2, 1, 1)), failed(stale));
    for count in [0, -1] {
        assert_eq!(cluster.fail(allocate(1, 1, count)), failed(ControllerError::ProducerIdsExhausted));
    }
    assert_eq!(cluster.image().next_producer_id(), ProducerId(1500));
}
