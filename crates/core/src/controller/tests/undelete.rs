//! The restore of a deleted topic, and its race with the purge.

use super::*;
use crate::metadata::{FeatureLevel, TIERED_SETTING};

fn tiered(topic: u128) -> CreatableTopic {
    let configs = vec![(TIERED_SETTING.to_owned(), Some("true".to_owned()))];
    CreatableTopic { id: id(topic), configs, assignments: by_hand(&[&[1]]), ..plain("t") }
}

/// One broker, and the deleted topic with id 1.
fn deleted() -> Cluster {
    let mut cluster = Cluster::with(settings());
    let level = FeatureLevel::GUARDED_STORE;
    cluster.ask(Request::FormCluster { cluster_id: "c".into(), feature_level: level.0 });
    cluster.start(Request::RegisterBroker(Registration {
        features: level.and_below(),
        ..registration(1, 1, &[])
    }));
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
