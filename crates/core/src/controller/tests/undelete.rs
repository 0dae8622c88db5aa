//! The restore of a deleted topic, and its race with the purge.

use norn_protocol::types::Offset;

use super::*;
use crate::controller::ReachRequest;

fn tiered(topic: u128) -> CreatableTopic {
    CreatableTopic { id: id(topic), assignments: by_hand(&[&[1]]), ..tiered_topic("t") }
}

/// One broker, and the deleted topic with id 1.
fn deleted() -> Cluster {
    let mut cluster = Cluster::with_one_broker(FeatureLevel::HIGHEST);
    cluster.ask(Request::Tier(TierRequest::RegisterStore { id: Uuid::from_u128(5), replaces: None }));
    cluster.create(tiered(1)).unwrap();
    cluster.item(delete(1)).unwrap();
    cluster
}

fn restore() -> Request {
    Request::RestoreDeleted { topic: tiered(2), tiers: vec![], former: id(1), was_pending: true }
}

fn purge() -> Request {
    Request::Tier(TierRequest::Purge { topic: id(1), before_ms: 1 })
}

#[test]
fn one_entry_creates_the_topic_and_makes_a_later_purge_void() {
    let mut cluster = deleted();
    assert_eq!(cluster.ask_for(None, restore()).batches.len(), 1);
    cluster.ask(purge());
    assert!(cluster.image().topic(id(2)).is_some() && !cluster.image().is_deleted_tier(id(1)));
    assert_eq!(cluster.image().tier_purged_ms(id(1)), None);
}

#[test]
fn the_offsets_that_a_deletion_could_not_upload_are_kept_as_long_as_the_deleted_topic() {
    let mut cluster = deleted();
    cluster.create(tiered(3)).unwrap();
    let gone = PartitionId::new(id(1), PartitionIndex(0));
    let present = PartitionId::new(id(3), PartitionIndex(0));
    let partitions = vec![(gone, Offset(5)..Offset(9)), (present, Offset(5)..Offset(9))];
    cluster.ask(Request::Tier(TierRequest::Reach(ReachRequest::Unflushed { partitions })));
    assert_eq!(cluster.image().unflushed(gone), Some(Offset(5)..Offset(9)));
    assert_eq!(cluster.image().unflushed(present), None);
    assert_eq!(cluster.image().topic(id(3)).unwrap().tier(PartitionIndex(0)).unwrap().end, Offset::ZERO);

    cluster.ask(Request::Tier(TierRequest::Purged(id(1))));
    assert_eq!(cluster.image().unflushed(gone), None);
}

#[test]
fn no_topic_is_restored_during_or_after_its_purge() {
    let mut cluster = deleted();
    for request in [purge(), Request::Tier(TierRequest::Purged(id(1)))] {
        cluster.ask(request);
        cluster.ask(restore());
        assert!(cluster.image().topic(id(2)).is_none());
    }
}

#[test]
fn a_restore_that_finds_its_name_in_use_leaves_the_deletion_pending() {
    let mut cluster = deleted();
    cluster.create(tiered(3)).unwrap();
    cluster.ask(restore());
    assert!(cluster.image().topic(id(2)).is_none() && cluster.image().is_deleted_tier(id(1)));
}
