//! One rule each.

use super::super::{Known, PartitionTotals};
use super::*;

#[test]
fn a_topic_has_the_partitions_and_settings_of_its_batch_from_the_same_index_on() {
    let mut log = Log::with_brokers(2);
    let setting = config(ConfigResource::Topic(id(1)), "retention.ms", Some("5"));
    log.apply([topic(1, "urd"), partition(1, 0, &[1, 2]), partition(1, 1, &[2]), setting]).unwrap();
    let image = log.image();
    assert_eq!(image.applied(), 3);
    let urd = image.topic_by_name("urd").unwrap();
    assert_eq!((urd.id, urd.partition_count(), urd.replication_factor()), (id(1), 2, 2));
    assert_eq!(urd.configs["retention.ms"], "5");
    assert_eq!(image.replicas_on(NodeId(2)), ReplicaCount { all: 2, preferred: 1 });
}

#[test]
fn a_change_of_a_partition_says_what_it_becomes() {
    let mut log = Log::with_brokers(3);
    log.apply([topic(1, "urd"), partition(1, 0, &[1, 2, 3])]).unwrap();
    let before = log.partition(1, 0).clone();
    log.apply([change(1, 0, Some(3), (4, 9), &[2, 3])]).unwrap();
    let expected = Partition {
        isr: [NodeId(2), NodeId(3)].into(),
        leader: Some(NodeId(3)),
        leader_epoch: LeaderEpoch(4),
        partition_epoch: PartitionEpoch(9),
        ..before
    };
    assert_eq!(log.partition(1, 0), &expected);
    log.apply([change(1, 0, None, (5, 10), &[])]).unwrap();
    assert_eq!(log.partition(1, 0).leader, None);
}

#[test]
fn the_partition_totals_follow_creations_elections_and_deletions() {
    let totals = |all, leaderless, imbalanced| PartitionTotals { all, leaderless, imbalanced };
    let mut log = Log::with_brokers(2);
    log.apply([topic(1, "urd"), partition(1, 0, &[1, 2]), partition(1, 1, &[2, 1])]).unwrap();
    assert_eq!(log.image().partition_totals(), totals(2, 0, 0));
    log.apply([change(1, 0, Some(2), (1, 1), &[2]), change(1, 1, None, (1, 1), &[])]).unwrap();
    assert_eq!(log.image().partition_totals(), totals(2, 1, 1));
    log.apply([change(1, 1, Some(2), (2, 2), &[2])]).unwrap();
    assert_eq!(log.image().partition_totals(), totals(2, 0, 1));
    log.apply([Record::RemoveTopic { id: id(1) }]).unwrap();
    assert_eq!(log.image().partition_totals(), totals(0, 0, 0));
}

#[test]
fn a_name_is_free_once_its_topic_is_removed() {
    let mut log = Log::with_brokers(1);
    log.apply([topic(1, "a.b"), partition(1, 0, &[1])]).unwrap();
    log.apply([Record::RemoveTopic { id: id(1) }]).unwrap();
    assert_eq!(log.image().topic_by_name("a.b"), None);
    assert_eq!(log.image().replicas_on(NodeId(1)), ReplicaCount::default());
    log.apply([topic(2, "a_b")]).unwrap();
    assert_eq!(log.image().topic_by_name("a_b").unwrap().id, id(2));
}

#[test]
fn fencing_concerns_the_registration_that_it_names() {
    let mut log = Log::with_brokers(1);
    let fence = |epoch, fenced| Record::BrokerRegistrationChange { node: NodeId(1), epoch, fenced };
    log.apply([fence(BrokerEpoch(1), true)]).unwrap();
    assert!(!log.image().is_alive(NodeId(1)));
    log.apply([broker(1, 2)]).unwrap();
    assert!(log.image().is_alive(NodeId(1)));
    assert!(log.apply([fence(BrokerEpoch(1), true)]).is_err());
}

#[test]
fn replicas_are_counted_where_they_are() {
    let mut log = Log::with_brokers(1);
    let count = |log: &Log| [101, 7].map(|n| log.image().replicas_in(Uuid::from_u128(n)));
    log.apply([topic(1, "urd"), partition(1, 0, &[1]), partition(1, 1, &[1])]).unwrap();
    assert_eq!(count(&log), [2, 0]);
    log.apply([in_directory(1, 0, 1, 7)]).unwrap();
    assert_eq!(count(&log), [1, 1]);
    assert_eq!(log.partition(1, 0).directory_on(NodeId(1)), Some(Uuid::from_u128(7)));
    log.apply([change(1, 0, None, (1, 1), &[1])]).unwrap();
    assert_eq!(
        log.partition(1, 0).directory_on(NodeId(1)),
        Some(Uuid::from_u128(7)),
        "a change moves no replica"
    );
    log.apply([Record::RemoveTopic { id: id(1) }]).unwrap();
    assert_eq!(count(&log), [0, 0]);
}

#[test]
fn settings_of_brokers_are_kept_by_node_and_for_all() {
    let mut log = Log::with_brokers(1);
    let own = ConfigResource::Broker(NodeId(1));
    let all = ConfigResource::ClusterDefault;
    log.apply([config(own, "message.max.bytes", Some("1")), config(all, "message.max.bytes", Some("2"))])
        .unwrap();
    assert_eq!(log.image().broker_configs(NodeId(1)).unwrap()["message.max.bytes"], "1");
    assert_eq!(log.image().cluster_configs()["message.max.bytes"], "2");
    log.apply([config(own, "message.max.bytes", None)]).unwrap();
    assert_eq!(log.image().broker_configs(NodeId(1)), None);
    assert_eq!(log.image().cluster_configs()["message.max.bytes"], "2");
}

#[test]
fn outcomes_are_kept_until_their_sender_has_them_and_through_a_snapshot() {
    let mut log = Log::with_brokers(1);
    for counter in 0..5 {
        log.apply([outcome(1, 1, counter, 0)]).unwrap();
    }
    log.apply([outcome(1, 1, 7, 3)]).unwrap();
    let restored = State::restore(log.state.snapshot(64)).unwrap();
    for state in [&log.state, &restored] {
        let window = state.window(NodeId(1), BrokerEpoch(1)).unwrap();
        assert_eq!(window.known(2), Known::Dropped);
        assert_eq!(window.known(3), Known::Outcome(Bytes::from("outcome 3")));
        assert_eq!(window.known(5), Known::New, "it may still arrive");
        assert_eq!(window.known(7), Known::Outcome(Bytes::from("outcome 7")));
        assert_eq!((window.kept_from(3), window.kept_from(5)), (3, 1));
        assert_eq!(state.window(NodeId(1), BrokerEpoch(2)), None);
    }
    log.apply([outcome(1, 1, 8, 2)]).unwrap();
    assert_eq!(
        log.state.window(NodeId(1), BrokerEpoch(1)).unwrap().known(2),
        Known::Dropped,
        "it never falls"
    );
    log.apply([broker(1, 2)]).unwrap();
    assert_eq!(log.state.window(NodeId(1), BrokerEpoch(1)), None, "a new incarnation counts anew");
}

#[test]
fn an_outcome_is_kept_whatever_its_sender_says_of_it_and_through_a_snapshot() {
    let mut log = Log::with_brokers(1);
    log.apply([outcome(1, 1, 3, 0)]).unwrap();
    log.apply([outcome(1, 1, 4, 9)]).unwrap();
    let restored = State::restore(log.state.snapshot(64)).unwrap();
    assert_eq!(restored, log.state);
    let window = restored.window(NodeId(1), BrokerEpoch(1)).unwrap();
    assert_eq!(window.known(3), Known::Dropped);
    assert_eq!(window.known(4), Known::Outcome(Bytes::from("outcome 4")));
}

#[test]
fn a_record_that_the_image_contradicts_is_named_with_its_index() {
    let fence = Record::BrokerRegistrationChange { node: NodeId(1), epoch: BrokerEpoch(9), fenced: true };
    let Record::Partition { topic: moved, index, partition: same_epoch } = partition(1, 0, &[2]) else {
        unreachable!()
    };
    let reassignment = Record::PartitionReplicas { topic: moved, index, partition: same_epoch };
    let contradictions = [
        (broker(1, 1), "the broker epoch does not increase"),
        (fence, "the broker is not registered in this epoch"),
        (shutdown(1, 9), "the broker is not registered in this epoch"),
        (directories(2, 1, &[]), "the broker is not registered in this epoch"),
        (in_directory(1, 1, 1, 5), "there is no such partition"),
        (in_directory(1, 0, 2, 5), "there is no such replica"),
        (topic(1, "other"), "two topics have the same name"),
        (topic(2, "a.b"), "two topics have the same name"),
        (topic(2, "a_b"), "two topics have the same name"),
        (partition(2, 0, &[1]), "there is no such topic"),
        (partition(1, 0, &[1]), "it is not the topic's next partition"),
        (partition(1, 2, &[1]), "it is not the topic's next partition"),
        (change(1, 1, None, (1, 1), &[]), "there is no such partition"),
        (change(2, 0, None, (1, 1), &[]), "there is no such partition"),
        (change(1, 0, None, (1, 0), &[]), "the partition epoch does not increase"),
        (reassignment, "the partition epoch does not increase"),
        (Record::RemoveTopic { id: id(2) }, "there is no such topic"),
        (config(ConfigResource::Topic(id(2)), "x", None), "a setting of a topic that does not exist"),
        (producer_ids(9), "producer ids are allocated twice"),
        (outcome(1, 2, 0, 0), "its sender is not registered"),
        (outcome(2, 1, 0, 0), "its sender is not registered"),
        (outcome(1, 1, 4, 0), "the result of this request was already dropped"),
    ];
    for (record, reason) in contradictions {
        let mut log = Log::with_brokers(1);
        log.apply([topic(1, "a.b"), partition(1, 0, &[1]), producer_ids(10), outcome(1, 1, 5, 5)]).unwrap();
        let error = ApplyError { record: record.name(), index: 3, reason };
        assert_eq!(log.apply([record]), Err(error));
    }
    let error = ApplyError { record: "TopicRecord", index: 7, reason: "two topics have the same name" };
    assert_eq!(
        error.to_string(),
        "TopicRecord at metadata index 7 contradicts the image: two topics have the same name"
    );
}

#[test]
fn each_record_makes_another_digest() {
    let mut log = Log::with_brokers(1);
    log.apply([topic(1, "urd"), partition(1, 0, &[1])]).unwrap();
    let records = [
        topic(2, "verdandi"),
        partition(1, 1, &[1]),
        change(1, 0, None, (1, 1), &[1]),
        config(ConfigResource::Topic(id(1)), "retention.ms", Some("5")),
        config(ConfigResource::ClusterDefault, "retention.ms", Some("5")),
        producer_ids(5),
        outcome(1, 1, 0, 0),
        broker(1, 2),
        shutdown(1, 1),
        directories(1, 1, &[7]),
        in_directory(1, 0, 1, 7),
        Record::RemoveTopic { id: id(1) },
        Record::NoOp,
    ];
    let count = records.len();
    let digests = records.map(|record| {
        let mut state = log.state.clone();
        state.apply(3, &Batch { records: vec![record] }).unwrap();
        assert_eq!(State::restore(state.snapshot(64)).unwrap().digest(), state.digest());
        state.digest()
    });
    assert_eq!(BTreeSet::from(digests).len(), count);
}

#[test]
#[should_panic(expected = "a batch is applied once")]
fn an_index_is_applied_once() {
    let mut state = State::new();
    let batch = Batch { records: vec![broker(1, 1)] };
    state.apply(4, &batch).unwrap();
    let _ = state.apply(4, &batch);
}
