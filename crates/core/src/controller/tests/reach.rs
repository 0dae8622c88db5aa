//! Tiered partitions stay with the brokers that have found the store.

use super::reassignment::reassign;
use super::*;
use crate::metadata::StoreReach;
use crate::nodes::{Roster, Usage, blocked_removals, check_removal, next_steps};

const STORE: Uuid = Uuid::from_u128(5);
const ADVICE: &str = "remote.log.storage.url";

fn reach(request: ReachRequest) -> Request {
    Request::Tier(TierRequest::Reach(request))
}

fn found(cluster: &mut Cluster, node: i32) -> Asking {
    let node = NodeId(node);
    let brokers = vec![(node, cluster.image().broker(node).unwrap().epoch)];
    cluster.ask_for(None, reach(ReachRequest::Found { store: STORE, brokers }))
}

fn lacking(cluster: &mut Cluster, node: i32) {
    let node = NodeId(node);
    let broker_epoch = cluster.image().broker(node).unwrap().epoch;
    cluster.ask(reach(ReachRequest::Lacking { store: STORE, node, broker_epoch }));
}

/// Three brokers without reports, and the tiered topic 1 with one partition on these.
fn formed(replicas: &[i32]) -> Cluster {
    let mut cluster = Cluster::with_brokers(3);
    cluster.ask(form(FeatureLevel::LOWEST_SERVED));
    cluster.ask(Request::Tier(TierRequest::RegisterStore { id: STORE, replaces: None }));
    cluster
        .create(CreatableTopic { id: id(1), assignments: by_hand(&[replicas]), ..tiered_topic("t") })
        .unwrap();
    cluster
}

fn guarded(replicas: &[i32], with_store: &[i32]) -> Cluster {
    let mut cluster = formed(replicas);
    for node in with_store {
        found(&mut cluster, *node);
    }
    cluster
}

fn move_to(cluster: &mut Cluster, target: &[i32]) -> Result<(), Failure> {
    let may_change_factor = true;
    cluster.item(reassign(1, Some(target), may_change_factor))
}

fn remove(node: i32) -> Request {
    Request::ChangeNodes(NodeRequest::Remove { node: NodeId(node) })
}

#[test]
fn a_report_counts_only_for_its_store_its_process_and_its_disks() {
    let mut cluster = guarded(&[1], &[1, 2]);
    let node = NodeId(2);
    assert!(found(&mut cluster, 2).batches.is_empty(), "a repeated report writes nothing");

    let epoch = cluster.start(register(2, 20));
    cluster.ask(reach(ReachRequest::Found { store: STORE, brokers: vec![(node, BrokerEpoch(2))] }));
    cluster.ask(reach(ReachRequest::Found { store: Uuid::nil(), brokers: vec![(node, epoch)] }));
    assert_eq!(cluster.image().store_reach(node), StoreReach::Earlier);
    assert_eq!(State::restore(cluster.state.snapshot(1 << 20)).unwrap(), cluster.state);

    let _ = cluster.start(Request::RegisterBroker(registration(2, 21, &[999])));
    assert_eq!(cluster.image().store_reach(node), StoreReach::Unknown);
    assert!(cluster.image().reaches_store(node));

    cluster.item(delete(1)).unwrap();
    cluster.ask(Request::Tier(TierRequest::Purged(id(1))));
    cluster.ask(Request::Tier(TierRequest::RegisterStore { id: Uuid::from_u128(6), replaces: Some(STORE) }));
    assert_eq!(cluster.image().store_reach(NodeId(1)), StoreReach::Unknown);
}

#[test]
fn a_broker_that_has_never_found_the_store_gets_no_new_tiered_partition() {
    let mut cluster = guarded(&[1], &[1, 2]);
    cluster.create(CreatableTopic { partitions: 6, replication_factor: 2, ..tiered_topic("two") }).unwrap();
    cluster.item(grow("t", 6, None)).unwrap();
    assert_eq!(cluster.image().replicas_on(NodeId(3)).all, 0);

    let three = CreatableTopic { replication_factor: 3, ..tiered_topic("three") };
    let failure = cluster.create(three.clone()).unwrap_err();
    assert_eq!(failure.code, ErrorCode::InvalidReplicationFactor);
    assert!(failure.message.contains("broker(s) 3") && failure.message.contains(ADVICE), "{failure}");
    let manual = CreatableTopic { assignments: by_hand(&[&[1, 3]]), ..tiered_topic("manual") };
    assert_eq!(code(cluster.create(manual)), ErrorCode::InvalidReplicaAssignment);
    assert_eq!(code(cluster.item(grow("t", 7, Some(&[&[3]])))), ErrorCode::InvalidReplicaAssignment);
    cluster.assign("local", 2, &[&[3]]).unwrap();

    // A rolling restart does not keep topics from being created.
    found(&mut cluster, 3);
    cluster.ask(register(3, 30));
    cluster.create(three).unwrap();
}

#[test]
fn a_move_neither_adds_a_broker_without_the_store_nor_drops_the_last_with_it() {
    let mut cluster = guarded(&[1, 2], &[1, 2]);
    assert!(move_to(&mut cluster, &[1, 3]).unwrap_err().message.contains(ADVICE));
    let _ = cluster.start(register(2, 20));
    assert_eq!(code(move_to(&mut cluster, &[2])), ErrorCode::InvalidReplicaAssignment, "its URL may differ");
    lacking(&mut cluster, 2);
    assert_eq!(code(move_to(&mut cluster, &[2])), ErrorCode::InvalidReplicaAssignment);
    move_to(&mut cluster, &[1]).unwrap();
}

#[test]
fn a_move_is_cancelled_when_its_whole_target_has_lost_the_store() {
    let mut cluster = guarded(&[1], &[1, 2, 3]);
    move_to(&mut cluster, &[2, 3]).unwrap();
    lacking(&mut cluster, 2);
    assert_eq!(cluster.partition(1, 0).target(), nodes(&[2, 3]));
    lacking(&mut cluster, 3);
    assert_eq!(cluster.partition(1, 0).replicas, nodes(&[1]));
}

#[test]
fn each_failover_of_a_tiered_partition_prefers_a_broker_with_the_store() {
    for failure in
        [shut_down(1, 1), register(1, 10), resign(1, 1, 1, 0), lost(1, 1, 1), set_directories(1, 1, &[])]
    {
        let mut cluster = guarded(&[1, 2, 3], &[1, 3]);
        lacking(&mut cluster, 2);
        cluster.ask(failure.clone());
        assert_eq!(cluster.led(1).0, Some(3), "{failure:?}");
    }
}

#[test]
fn a_broker_without_the_store_leads_local_partitions_and_those_without_another_replica() {
    let mut cluster = guarded(&[1, 2, 3], &[1, 3]);
    cluster.assign("local", 2, &[&[1, 2, 3]]).unwrap();
    lacking(&mut cluster, 2);
    cluster.fence(1);
    assert_eq!((cluster.led(1).0, cluster.led(2).0), (Some(3), Some(2)));
    cluster.fence(3);
    assert_eq!(cluster.led(1).0, Some(2));
}

#[test]
fn a_leader_without_the_store_hands_over_and_is_not_preferred_until_it_has_found_the_store() {
    let mut cluster = guarded(&[1, 2, 3], &[1, 2, 3]);
    let partition = PartitionId::new(id(1), PartitionIndex(0));
    let hand_over = |epoch| {
        let partitions = vec![(partition, PartitionEpoch(epoch))];
        reach(ReachRequest::HandOver { partitions, successors: nodes(&[3]) })
    };
    cluster.ask(hand_over(0));
    assert_eq!(cluster.led(1).0, Some(1), "the leader has the store");
    lacking(&mut cluster, 1);
    cluster.ask(hand_over(1));
    assert_eq!(cluster.led(1).0, Some(1), "another ISR was drained");
    cluster.ask(hand_over(0));
    assert_eq!(cluster.led(1), (Some(3), 1, 1, vec![1, 2, 3]));

    let preferred =
        Request::ElectLeaders { election: Election::Preferred, partitions: vec![partition], drained: None };
    assert_eq!(code(cluster.item(preferred.clone())), ErrorCode::PreferredLeaderNotAvailable);
    found(&mut cluster, 1);
    cluster.item(preferred).unwrap();
}

#[test]
fn the_only_broker_with_the_store_stays_even_without_replicas() {
    let mut cluster = guarded(&[2], &[1]);
    assert!(cluster.fail(remove(1)).message.contains(ADVICE));
    let unregister = Request::ChangeNodes(NodeRequest::RemoveEmpty { node: NodeId(1) });
    assert!(cluster.fail(unregister).message.contains(ADVICE));
    assert_eq!(cluster.ask(remove(3)), Response::Done);

    cluster.item(delete(1)).unwrap();
    assert_eq!(cluster.ask(remove(1)), Response::Done);
}

#[test]
fn a_removal_needs_enough_brokers_with_the_store_for_its_replicas() {
    let mut cluster = guarded(&[1, 2], &[1, 2]);
    let check = |image: &Image| check_removal(image, &Roster::default(), &Usage::default(), NodeId(1));
    let refusal = check(cluster.image()).unwrap_err().to_string();
    assert!(refusal.contains("t-0") && refusal.contains("broker(s) 3"), "{refusal}");
    found(&mut cluster, 3);
    check(cluster.image()).unwrap();
}

#[test]
fn a_removal_waits_while_the_other_brokers_lack_the_store() {
    let mut cluster = guarded(&[2], &[1, 2]);
    let node = NodeId(1);
    let roster = Roster::default();
    let stop = Request::ChangeNodes(NodeRequest::Stop { node });
    cluster.ask(remove(1));
    lacking(&mut cluster, 2);
    assert!(next_steps(cluster.image(), &roster).is_empty());
    assert!(blocked_removals(cluster.image(), &roster, &Usage::default())[&node].contains(ADVICE));
    assert_eq!(cluster.fail(stop.clone()).code, ErrorCode::PolicyViolation);

    found(&mut cluster, 2);
    cluster.ask(stop);
    cluster.ask(end_shutdown(1, 1));
    cluster.ask(Request::ChangeNodes(NodeRequest::Unregister { node }));
    assert_eq!(
        cluster.image().store_reach(node),
        StoreReach::Unknown,
        "a later node with its id inherits nothing"
    );
}
