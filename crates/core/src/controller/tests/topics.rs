//! Creating, growing and deleting topics.

use super::*;

fn assignments(cluster: &Cluster, name: &str) -> Vec<Vec<NodeId>> {
    let topic = cluster.image().topic_by_name(name).unwrap();
    topic.partitions().map(|(_, partition)| partition.replicas.clone()).collect()
}

#[test]
fn what_a_request_leaves_open_is_the_controllers() {
    let mut cluster = Cluster::with_brokers(3);
    let created = cluster.create(plain("plain")).unwrap();
    let expected =
        CreatedTopic { id: plain("plain").id, partitions: 2, replication_factor: 1, configs: vec![] };
    assert_eq!(created, expected);
    assert_eq!(assignments(&cluster, "plain"), [nodes(&[1]), nodes(&[2])]);
}

#[test]
fn one_request_adds_no_more_partitions_to_all_its_topics_than_it_may_to_one() {
    let mut cluster = Cluster::with_brokers(1);
    let of = |name: &str, partitions| CreatableTopic { partitions, ..plain(name) };
    let response = cluster.ask(create_all(vec![of("a", 6_000), of("b", 4_000), of("c", 1)]));
    let Response::Topics(topics) = response else { panic!("{response:?}") };
    assert!(topics[0].is_ok() && topics[1].is_ok());
    let error = failed(ControllerError::TooManyPartitions { requested: 10_001 });
    assert_eq!(topics[2], Err(error));
    assert!(cluster.create(of("c", 1)).is_ok(), "another request may");
}

#[test]
fn bad_counts_are_rejected_with_kafkas_codes() {
    let mut cluster = Cluster::with_brokers(2);
    for partitions in [0, -2] {
        let requested = CreatableTopic { partitions, ..plain("t") };
        assert_eq!(code(cluster.create(requested)), ErrorCode::InvalidPartitions);
    }

    let requested = CreatableTopic { partitions: 10_001, ..plain("t") };
    assert_eq!(code(cluster.create(requested)), ErrorCode::PolicyViolation);
    for replication_factor in [0, -2, 3] {
        let requested = CreatableTopic { replication_factor, ..plain("t") };
        assert_eq!(code(cluster.create(requested)), ErrorCode::InvalidReplicationFactor);
    }

    let requested = CreatableTopic { replication_factor: 3, ..plain("t") };
    assert_eq!(
        cluster.create(requested).unwrap_err().message,
        "Unable to replicate the partition 3 time(s): The target replication factor of 3 cannot be \
         reached because only 2 broker(s) are registered."
    );
}

#[test]
fn bad_names_and_taken_names_are_rejected() {
    let mut cluster = Cluster::with_brokers(1);
    for name in ["", ".", "..", "with space", "ümlaut", &"x".repeat(250)] {
        assert_eq!(code(cluster.create(plain(name))), ErrorCode::InvalidTopicException);
    }
    assert_eq!(code(cluster.create(plain("__cluster_metadata"))), ErrorCode::InvalidRequest);
    cluster.create(plain("a.b")).unwrap();
    assert_eq!(code(cluster.create(plain("a.b"))), ErrorCode::TopicAlreadyExists);
    let collides = ControllerError::TopicCollides { name: "a_b".into(), other: "a.b".into() };
    assert_eq!(collides.code(), ErrorCode::InvalidTopicException);
    assert_eq!(cluster.create(plain("a_b")), Err(failed(collides)));
    assert!(cluster.create(plain("a-b")).is_ok());
}

#[test]
fn a_name_belongs_to_one_topic_until_that_is_deleted() {
    let mut cluster = Cluster::with_brokers(1);
    let twice = cluster.ask(create_all(vec![plain("a.b"), CreatableTopic { id: id(2), ..plain("a.b") }]));
    let Response::Topics(topics) = twice else { panic!("{twice:?}") };
    assert!(topics[0].is_ok());
    let exists = ControllerError::TopicExists { name: "a.b".into() };
    assert_eq!(topics[1], Err(failed(exists)), "twice in one request too");
    assert_eq!(cluster.item(Request::DeleteTopics { ids: vec![plain("a.b").id] }), Ok(()));
    cluster.create(CreatableTopic { id: id(2), ..plain("a_b") }).unwrap();
    assert_eq!(cluster.image().topic_by_name("a_b").unwrap().id, id(2));
    assert!(cluster.image().topic_by_name("a.b").is_none());
}

#[test]
fn only_a_topic_that_exists_is_deleted_and_only_once() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.assign("plain", 1, &[&[1]]).unwrap();
    let response = cluster.ask(Request::DeleteTopics { ids: vec![id(1), id(1), id(9)] });
    let unknown = |n| Err(failed(ControllerError::UnknownTopicId { id: id(n) }));
    assert_eq!(response, Response::Items(vec![Ok(()), unknown(1), unknown(9)]));
    assert_eq!(cluster.image().topics().count(), 0);
    assert_eq!(code(cluster.item(delete(1))), ErrorCode::UnknownTopicId);
}

#[test]
fn an_assignment_by_hand_is_taken_whole_or_not_at_all() {
    let mut cluster = Cluster::with_brokers(3);
    let by_hand = |pairs: &[(i32, &[i32])]| {
        let pair = |(index, ids): &(i32, &[i32])| (PartitionIndex(*index), nodes(ids));
        CreatableTopic { assignments: pairs.iter().map(pair).collect(), ..plain("t") }
    };
    let bad: [&[(i32, &[i32])]; 7] = [
        &[(1, &[1])],
        &[(0, &[1]), (0, &[2])],
        &[(0, &[1]), (2, &[1])],
        &[(0, &[])],
        &[(0, &[1, 1])],
        &[(0, &[1, 4])],
        &[(0, &[1, 2]), (1, &[1])],
    ];
    for pairs in bad {
        let failure = cluster.create(by_hand(pairs)).unwrap_err();
        assert_eq!(failure.code, ErrorCode::InvalidReplicaAssignment, "{failure}");
    }

    let requested = by_hand(&[(0, &[1])]);
    let counted = CreatableTopic { partitions: 1, ..requested.clone() };
    assert_eq!(code(cluster.create(counted)), ErrorCode::InvalidRequest);
    let counted = CreatableTopic { replication_factor: 1, ..requested };
    assert_eq!(code(cluster.create(counted)), ErrorCode::InvalidRequest);
    let created = cluster.create(by_hand(&[(1, &[3, 1]), (0, &[2, 3])])).unwrap();
    assert_eq!((created.partitions, created.replication_factor), (2, 2));
    assert_eq!(assignments(&cluster, "t"), [nodes(&[2, 3]), nodes(&[3, 1])]);
}

#[test]
fn a_new_topics_settings_are_checked() {
    let mut cluster = Cluster::with_brokers(1);
    let with = |name: &str, value: Option<&str>| {
        let configs = vec![(name.to_owned(), value.map(str::to_owned))];
        CreatableTopic { configs, ..plain("t") }
    };
    for (name, value) in [
        ("retention.ms", Some("soon")),
        ("retention.ms", None),
        ("retention.mss", Some("1000")),
        ("cleanup.policy", Some("shred")),
        ("remote.storage.enable", Some("true")),
        ("max.compaction.lag.ms", Some("0")),
    ] {
        assert_eq!(code(cluster.create(with(name, value))), ErrorCode::InvalidConfig, "{name}");
    }

    let failure = cluster.create(with("nope", Some("1"))).unwrap_err();
    assert_eq!(failure.message, "Unknown topic config name: nope");
    let created = cluster.create(with("retention.ms", Some(" 1000 "))).unwrap();
    assert_eq!(created.configs, [("retention.ms".to_owned(), "1000".to_owned())]);
    assert_eq!(cluster.image().topic_by_name("t").unwrap().configs["retention.ms"], "1000");
}

#[test]
fn partitions_only_grow_and_are_added_once() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.create(CreatableTopic { replication_factor: 2, ..plain("plain") }).unwrap();
    assert_eq!(cluster.item(grow("plain", 4, None)), Ok(()));
    assert_eq!(assignments(&cluster, "plain").len(), 4);
    for total in [4, 2, 1, 0, -1] {
        assert_eq!(code(cluster.item(grow("plain", total, None))), ErrorCode::InvalidPartitions);
    }
    assert_eq!(code(cluster.item(grow("other", 4, None))), ErrorCode::UnknownTopicOrPartition);

    let uneven = [grow("plain", 6, Some(&[&[2, 1]])), grow("plain", 5, Some(&[&[2]]))];
    for request in uneven {
        assert_eq!(code(cluster.item(request)), ErrorCode::InvalidReplicaAssignment);
    }
    for replicas in [&[2, 2][..], &[2, 9]] {
        let request = grow("plain", 5, Some(&[replicas]));
        assert_eq!(code(cluster.item(request)), ErrorCode::InvalidReplicaAssignment);
    }
    assert_eq!(assignments(&cluster, "plain").len(), 4);
    assert_eq!(cluster.item(grow("plain", 5, Some(&[&[2, 1]]))), Ok(()));
    assert_eq!(assignments(&cluster, "plain")[4], nodes(&[2, 1]));
}

/// One broker, which can hold three replicas.
fn with_small_broker() -> Cluster {
    let mut cluster = Cluster::with(settings());
    cluster.start(Request::RegisterBroker(Registration { logs_max: Some(3), ..registration(1, 1, &[101]) }));
    cluster
}

#[test]
fn no_more_logs_are_created_than_their_broker_can_open() {
    let mut cluster = with_small_broker();
    cluster.start(register(2, 2));
    cluster.assign("there", 1, &[&[1], &[2], &[2]]).unwrap();
    let mut ask = |request| cluster.ask(request);
    let of = |name: &str, topic, assignments| CreatableTopic {
        id: id(topic),
        assignments: by_hand(assignments),
        ..plain(name)
    };
    let three = of("three", 2, &[&[1], &[1], &[1]]);
    let one = of("one", 3, &[&[1]]);
    let other = of("other", 4, &[&[2], &[2]]);
    let Response::Topics(topics) = ask(create_all(vec![three, one, other])) else { panic!() };
    let few = |logs, available| failed(ControllerError::TooManyReplicas { node: NodeId(1), logs, available });
    assert_eq!(topics[0], Err(few(3, 2)));
    assert!(topics[1].is_ok() && topics[2].is_ok());
    assert_eq!(ask(grow("one", 3, Some(&[&[1], &[1]]))), Response::Items(vec![Err(few(2, 1))]));
    assert_eq!(ask(grow("one", 2, Some(&[&[1]]))), Response::Items(vec![Ok(())]));
}

#[test]
fn a_request_assigns_only_so_many_partitions_that_no_broker_can_hold() {
    let mut cluster = with_small_broker();
    let wide = |number| CreatableTopic {
        id: id(number),
        partitions: 10_000,
        replication_factor: 1,
        ..plain(&format!("t{number}"))
    };
    let request = create_all((1..=11).map(wide).collect());
    let Response::Topics(topics) = cluster.ask(request) else { panic!() };
    let full = ControllerError::TooManyReplicas { node: NodeId(1), logs: 10_000, available: 3 };
    assert_eq!(
        topics[9..],
        [Err(failed(full)), Err(failed(ControllerError::TooManyPartitions { requested: 110_000 }))]
    );
}

#[test]
fn an_id_belongs_to_one_topic() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.assign("a", 1, &[&[1]]).unwrap();
    let error = cluster.assign("b", 1, &[&[1]]).unwrap_err();
    assert_eq!(error, failed(ControllerError::TopicIdExists { id: id(1) }));
}
