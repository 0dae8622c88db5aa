//! How decisions are divided into entries of the metadata log.

use norn_test_size::Size;

use super::invariants::check_image;
use super::*;

#[test]
fn a_thousand_topics_are_one_batch() {
    let mut cluster = Cluster::with_brokers(3);
    let topic = |n| CreatableTopic { partitions: 3, replication_factor: 3, ..plain(&format!("t{n}")) };
    let asking = cluster.ask_for(header(1, 1, 0, 0), create_all((0..1_000).map(topic).collect()));
    assert_eq!(asking.batches.len(), 1);
    assert_eq!(asking.batches[0].records.len(), 1_000 * 4 + 1);
    let Response::Topics(topics) = asking.response else { panic!() };
    assert!(topics.iter().all(Result::is_ok));
    assert_eq!(cluster.image().topics().count(), 1_000);
    check_image(cluster.image());
}

/// The partitions of [`large`]. At each size, a change of all of them takes several batches.
fn partition_count() -> usize {
    match Size::current() {
        Size::Small => 8_000,
        Size::Medium | Size::Full => 20_000,
    }
}

/// Broker 1 leads many partitions, which broker 2 has too.
fn large() -> Cluster {
    let mut cluster = Cluster::with_brokers(2);
    let replicas = vec![&[1, 2][..]; partition_count() / 2];
    for topic in 1..=2 {
        cluster.assign(&format!("t{topic}"), topic, &replicas).unwrap();
    }
    cluster
}

/// Commits what a request leads to, checks the image after each batch, and gives how many there were.
fn commit_each(cluster: &mut Cluster, request: Request) -> usize {
    let actions = cluster.request(None, request);
    assert!(!actions.is_empty());
    let count = actions.len();
    for (number, action) in (1..).zip(actions) {
        let Action::Propose { batch, entry, .. } = action else { panic!("{action:?}") };
        assert!(entry.len() < 300 << 10, "{}", entry.len());
        cluster.commit(&entry);
        check_image(cluster.image());
        let responses = cluster.step(Event::Committed { batch });
        assert_eq!(responses.len(), usize::from(number == count), "the answer comes after the last batch");
    }
    count
}

#[test]
fn a_registration_elects_in_several_batches_and_is_answered_after_the_last() {
    let mut cluster = large();
    let before = cluster.image().clone();
    let count = commit_each(&mut cluster, register(1, 7));
    assert!(count > 1, "{count}");
    assert_eq!(cluster.image().broker(NodeId(1)).unwrap().epoch, BrokerEpoch(3));
    for topic in cluster.image().topics() {
        for (index, partition) in topic.partitions() {
            let old = before.topic(topic.id).unwrap().partition(index).unwrap();
            assert_eq!(partition.leader, Some(NodeId(2)));
            assert_eq!(partition.leader_epoch.0, old.leader_epoch.0 + 1);
        }
    }
}

#[test]
fn a_broker_that_serves_leads_in_several_batches_and_is_answered_after_the_last() {
    let mut cluster = large();
    cluster.ask(shut_down(2, 2));
    cluster.ask(register(1, 7));
    assert!(commit_each(&mut cluster, unfence(1, 3)) > 1);
    let partitions = cluster.image().topics().flat_map(|topic| topic.partitions());
    let led = partitions.filter(|(_, partition)| partition.leader == Some(NodeId(1))).count();
    assert_eq!(led, partition_count());
}

/// What is left of a decision whose first batch is committed when its controller is deposed.
fn interrupt(cluster: &mut Cluster, actions: &[Action]) {
    let [Action::Propose { entry, .. }, Action::Propose { .. }, ..] = actions else {
        panic!("{} actions", actions.len())
    };
    cluster.commit(entry);
    cluster.elect();
}

#[test]
fn a_broker_whose_request_to_serve_was_interrupted_asks_again() {
    let mut cluster = large();
    cluster.ask(shut_down(2, 2));
    cluster.ask(register(1, 7));
    let actions = cluster.request(None, unfence(1, 3));
    interrupt(&mut cluster, &actions);
    assert!(cluster.image().broker(NodeId(1)).unwrap().fenced);
    cluster.ask(unfence(1, 3));
    let partitions = cluster.image().topics().flat_map(|topic| topic.partitions());
    let led = partitions.filter(|(_, partition)| partition.leader == Some(NodeId(1))).count();
    assert_eq!(led, partition_count());
}

#[test]
fn a_registration_that_was_interrupted_is_finished_by_the_next_controller() {
    let mut cluster = large();
    let actions = cluster.request(None, register(1, 7));
    interrupt(&mut cluster, &actions);
    assert_eq!(cluster.ask(register(1, 7)), Response::BrokerRegistered { epoch: BrokerEpoch(3) });
    let partitions = cluster.image().topics().flat_map(|topic| topic.partitions());
    let stale = partitions.filter(|(_, partition)| partition.leader_epoch == LeaderEpoch(0)).count();
    assert_eq!(stale, 0, "partitions that the new incarnation leads in an epoch of the one before");
}

#[test]
fn a_fence_that_was_interrupted_is_finished_by_the_next_controller() {
    let mut cluster = large();
    let actions = cluster.silence(1);
    interrupt(&mut cluster, &actions);
    let partitions = cluster.image().topics().flat_map(|topic| topic.partitions());
    let led = partitions.filter(|(_, partition)| partition.leader == Some(NodeId(1))).count();
    assert_eq!(led, 0, "partitions that a fenced broker leads");
}

#[test]
fn what_names_too_many_items_leaves_nothing_written() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.assign("t", 1, &[&[1]]).unwrap();
    let count = ITEMS_MAX + 1;
    let resource = |_| ResourceEdits { target: ConfigTarget::ClusterDefault, wanted: Wanted::Edited(vec![]) };
    let requests = [
        create_all((0..count).map(|n| plain(&format!("t{n}"))).collect()),
        Request::DeleteTopics { ids: (0..count as u128).map(id).collect() },
        Request::AlterConfigs { resources: (0..count).map(resource).collect(), validate_only: false },
    ];
    for request in requests {
        let error = ControllerError::TooManyItems { items: count };
        assert_eq!(cluster.fail(request), failed(error));
    }
    assert_eq!(cluster.image().topics().count(), 1);
}

#[test]
fn an_item_that_makes_the_batch_too_large_is_rejected_and_leaves_nothing_written() {
    let mut cluster = Cluster::with_brokers(1);
    let name = "follower.replication.throttled.replicas";
    let value = vec!["1:1"; 7_000].join(",");
    let topic = |n| CreatableTopic {
        configs: vec![(name.to_owned(), Some(value.clone()))],
        ..plain(&format!("t{n}"))
    };
    let asking = cluster.ask_for(header(1, 1, 0, 0), create_all((0..200).map(topic).collect()));
    assert_eq!(asking.batches.len(), 1);

    let Response::Topics(topics) = &asking.response else { panic!() };
    let created = topics.iter().take_while(|topic| topic.is_ok()).count();
    assert!((100..200).contains(&created), "{created}: {:?}", topics[created]);
    let error = failed(ControllerError::BatchTooLarge);
    assert!(topics[created..].iter().all(|topic| topic.as_ref() == Err(&error)));
    assert_eq!(cluster.image().topics().count(), created);
    assert_eq!(cluster.create(topic(199)).map(|topic| topic.partitions), Ok(2), "in another request it fits");
}

#[test]
fn validate_only_writes_nothing_and_sees_earlier_items_of_its_own_request() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.create(plain("there")).unwrap();
    let before = cluster.state.clone();
    let topics = vec![plain("t"), CreatableTopic { id: id(2), ..plain("t") }, plain("there")];
    let request = Request::CreateTopics { topics, validate_only: true, protect_internal: true };
    let asking = cluster.ask_for(header(1, 1, 0, 0), request);
    let Response::Topics(topics) = asking.response else { panic!() };
    let exists = |name: &str| Err(failed(ControllerError::TopicExists { name: name.to_owned() }));
    assert!(topics[0].is_ok());
    assert_eq!(topics[1..], [exists("t"), exists("there")]);

    let grown = |total| PartitionsToCreate { name: "there".to_owned(), total, assignments: None };
    let request = Request::CreatePartitions { topics: vec![grown(4), grown(4)], validate_only: true };
    let Response::Items(items) = cluster.ask(request) else { panic!() };
    assert!(items[0].is_ok());
    let no_increase = ControllerError::NoIncrease { name: "there".to_owned(), current: 4, requested: 4 };
    assert_eq!(items[1], Err(failed(no_increase)));

    let wanted = Wanted::Edited(vec![edit("retention.ms", ConfigOp::Set, Some("5"))]);
    let resources = vec![ResourceEdits { target: ConfigTarget::Topic("there".to_owned()), wanted }];
    let request = Request::AlterConfigs { resources, validate_only: true };
    assert_eq!(cluster.ask(request), Response::Items(vec![Ok(())]));
    assert_eq!((&asking.batches[..], asking.confirm), (&[][..], true));
    assert_eq!(cluster.state, before);
    assert!(cluster.create(plain("t")).is_ok(), "the speculative image has none of it either");
}

#[test]
fn a_wiped_broker_is_in_sync_nowhere_though_its_registration_was_interrupted() {
    let mut cluster = large();
    let wiped = || Request::RegisterBroker(registration(1, 7, &[999]));
    let actions = cluster.request(None, wiped());
    interrupt(&mut cluster, &actions);
    cluster.start(wiped());
    let partitions = cluster.image().topics().flat_map(|topic| topic.partitions());
    assert_eq!(partitions.filter(|(_, partition)| partition.isr.contains(&NodeId(1))).count(), 0);
}
