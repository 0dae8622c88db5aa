//! Owner epochs, and the deletions that only the owner of the store may decide.

use super::*;
use crate::metadata::{FeatureLevel, TIERED_SETTING, Tier};
use crate::tier::{FencingToken, OwnerEpoch};

/// One broker, and the tiered topics `t1` to `t3` with the ids 1 to 3.
fn tiered() -> Cluster {
    let mut cluster = Cluster::with_one_broker(FeatureLevel::LOWEST_SERVED);
    assert!(writes(&mut cluster, TierRequest::RegisterStore { id: Uuid::from_u128(5), replaces: None }));
    for topic in 1..=3 {
        let tiered = tiered_topic(&format!("t{topic}"));
        cluster.create(CreatableTopic { id: id(topic), assignments: by_hand(&[&[1]]), ..tiered }).unwrap();
    }
    cluster
}

/// That cluster in its first owner epoch.
fn owner() -> Cluster {
    let mut cluster = tiered();
    assert!(writes(&mut cluster, acquire(0, epoch(1), false)));
    cluster
}

fn writes(cluster: &mut Cluster, request: TierRequest) -> bool {
    let asking = cluster.ask_for(None, Request::Tier(request));
    assert_eq!(asking.response, Response::Done);
    !asking.batches.is_empty()
}

fn epoch(number: u64) -> OwnerEpoch {
    OwnerEpoch::new(number, number)
}

fn acquire(present: u64, next: OwnerEpoch, takes_over: bool) -> TierRequest {
    TierRequest::Acquire {
        present: epoch(present),
        next,
        fencing_token: FencingToken(next.number),
        takes_over,
    }
}

fn purge(topic: u128, before_ms: i64) -> TierRequest {
    TierRequest::Purge { topic: id(topic), before_ms }
}

fn switch_off(topic: &str) -> Request {
    let off = [
        edit(TIERED_SETTING, ConfigOp::Set, Some("false")),
        edit("remote.log.delete.on.disable", ConfigOp::Set, Some("true")),
    ];
    alter_topic(topic, &off)
}

fn tier(cluster: &Cluster, topic: u128) -> Tier {
    cluster.image().topic(id(topic)).unwrap().tier(PartitionIndex(0)).unwrap()
}

#[test]
fn a_request_that_was_decided_on_other_metadata_does_nothing() {
    let mut cluster = owner();
    let same_number = acquire(1, OwnerEpoch::new(1, 9), false);
    let raise =
        TierRequest::RaiseFencingToken { present: FencingToken(0), next: FencingToken(9), takes_over: false };
    for stale in [
        acquire(0, epoch(2), false),
        acquire(1, epoch(2), true),
        same_number,
        raise,
        TierRequest::Resign(epoch(0)),
    ] {
        assert!(!writes(&mut cluster, stale));
    }
    assert!(writes(&mut cluster, TierRequest::Resign(epoch(1))));
    for stale in
        [TierRequest::Resign(epoch(1)), acquire(1, epoch(2), false), purge(1, 1), TierRequest::Deleted(id(9))]
    {
        assert!(!writes(&mut cluster, stale));
    }
}

#[test]
fn the_epoch_after_a_restart_keeps_tiers_deletions_and_a_higher_fencing_token() {
    let mut cluster = owner();
    cluster.item(delete(2)).unwrap();
    assert!(writes(
        &mut cluster,
        TierRequest::RaiseFencingToken { present: FencingToken(1), next: FencingToken(9), takes_over: false }
    ));
    let store = cluster.image().tier_store();
    assert!(writes(&mut cluster, acquire(1, epoch(2), false)));
    assert_eq!(cluster.image().tier_owner().epoch, epoch(2));
    assert_eq!(cluster.image().tier_store(), store);
    assert!(cluster.image().is_deleted_tier(id(2)) && !tier(&cluster, 1).is_outdated);
}

#[test]
fn a_take_over_outdates_all_tiers_again_and_forgets_deleted_topics() {
    let mut cluster = owner();
    cluster.item(delete(2)).unwrap();
    assert!(writes(&mut cluster, purge(2, 1)));
    cluster.item(switch_off("t3")).unwrap();
    assert!(writes(&mut cluster, TierRequest::Resign(epoch(1))));
    let resigned = tier(&cluster, 1);
    assert!(resigned.is_outdated && cluster.image().tier_store().unwrap().is_superseded);

    assert!(writes(&mut cluster, acquire(1, epoch(2), true)));
    let image = cluster.image();
    let store = image.tier_store().unwrap();
    assert!(store.is_inherited && !store.is_superseded && image.tier_owner().has_yielded);
    assert!(!image.is_deleted_tier(id(2)) && image.tier_purged_ms(id(2)).is_none());
    assert_eq!(tier(&cluster, 1), resigned.outdated());
    assert!(tier(&cluster, 3).is_outdated);
}

#[test]
fn a_take_over_may_use_the_number_of_its_last_epoch_again() {
    let mut cluster = owner();
    assert!(writes(&mut cluster, TierRequest::Resign(epoch(1))));
    assert!(!writes(&mut cluster, acquire(1, epoch(0), true)));
    assert!(writes(&mut cluster, acquire(1, OwnerEpoch::new(1, 9), true)));
}

#[test]
fn the_time_of_a_purge_only_rises_and_does_not_cover_the_later_deletion_of_its_topic() {
    let mut cluster = owner();
    assert!(writes(&mut cluster, purge(1, 5)));
    assert!(!writes(&mut cluster, purge(1, 4)));
    assert_eq!(cluster.image().tier_purged_ms(id(1)), Some(5));
    cluster.item(delete(1)).unwrap();
    assert_eq!(cluster.image().tier_purged_ms(id(1)), None);
}

#[test]
fn a_deletion_is_resumed_only_for_an_unknown_topic_and_leaves_nothing_behind() {
    let mut cluster = owner();
    assert!(!writes(&mut cluster, TierRequest::Deleted(id(1))));
    assert!(!writes(&mut cluster, purge(9, 1)));
    for request in [TierRequest::Deleted(id(9)), purge(9, 1), TierRequest::Purged(id(9))] {
        assert!(writes(&mut cluster, request));
    }
    assert_eq!(cluster.image().deleted_tiers().chain(cluster.image().purged_tiers()).count(), 0);
}

#[test]
fn a_deletion_or_a_switch_off_that_overtakes_a_purge_keeps_its_delay() {
    let mut cluster = owner();
    cluster.item(delete(2)).unwrap();
    cluster.item(switch_off("t3")).unwrap();
    for (topic, is_purged) in [(1, true), (2, false), (3, false)] {
        let request = TierRequest::PurgeWithin { topic: id(topic), before_ms: 1, is_tiered: true };
        assert_eq!(writes(&mut cluster, request), is_purged, "topic {topic}");
    }
}

#[test]
fn a_recovered_cluster_switches_tiering_off_only_after_its_take_over() {
    let mut cluster = owner();
    cluster.item(switch_off("t2")).unwrap();
    // This request writes the same records as a recovery.
    assert!(writes(&mut cluster, TierRequest::Yield(FencingToken(7))));
    let recovered = tier(&cluster, 1);

    let consent = [edit("remote.log.delete.on.disable", ConfigOp::Set, Some("true"))];
    for topic in ["t1", "t2"] {
        cluster.item(alter_topic(topic, &consent)).unwrap();
    }
    let unset = alter_topic("t1", &[edit(TIERED_SETTING, ConfigOp::Delete, None)]);
    for request in [switch_off("t1"), unset] {
        let failure = cluster.item(request).unwrap_err();
        assert_eq!(failure.code, ErrorCode::InvalidConfig);
        assert!(failure.message.contains("recovered cluster"), "{failure:?}");
    }
    assert_eq!(tier(&cluster, 1), recovered);

    assert!(writes(&mut cluster, acquire(1, epoch(2), true)));
    cluster.item(switch_off("t1")).unwrap();
    assert!(tier(&cluster, 1).is_switched_off());
    assert!(!tier(&cluster, 1).is_outdated, "no leader adopts the old manifest");
}

#[test]
fn a_clone_switches_tiering_off_at_once() {
    let mut cluster = owner();
    assert!(writes(&mut cluster, TierRequest::Resign(epoch(1))));
    cluster.item(switch_off("t1")).unwrap();
    assert!(tier(&cluster, 1).is_switched_off());
}
