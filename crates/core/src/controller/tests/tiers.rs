//! Tiered topics: their settings, and the commits of their leaders.

use norn_protocol::types::Offset;

use super::*;
use crate::metadata::{FeatureLevel, TIERED_SETTING, Tier};
use crate::tier::{FencingToken, ObjectId, TierChange, TierCommit};

fn set(cluster: &mut Cluster, settings: &[(&str, &str)]) -> Result<(), Failure> {
    let edits: Vec<_> =
        settings.iter().map(|(name, value)| edit(name, ConfigOp::Set, Some(*value))).collect();
    cluster.item(alter_topic("t", &edits))
}

/// One broker, which leads the tiered topic with id 1.
fn tiered() -> Cluster {
    let mut cluster = Cluster::with_one_broker(FeatureLevel::LOWEST_SERVED);
    cluster.assign("t", 1, &[&[1]]).unwrap();
    assert_eq!(
        code(set(&mut cluster, &[(TIERED_SETTING, "true")])),
        ErrorCode::InvalidConfig,
        "it has no store"
    );
    cluster.ask(Request::Tier(TierRequest::RegisterStore { id: Uuid::from_u128(5), replaces: None }));
    set(&mut cluster, &[(TIERED_SETTING, "true")]).unwrap();
    cluster
}

fn tier(cluster: &Cluster) -> Tier {
    cluster.image().topic(id(1)).unwrap().tier(PartitionIndex(0)).unwrap()
}

fn written(sequence: u64, epoch: i32, end: i64) -> Tier {
    Tier {
        end: Offset(end),
        manifest: Some(ObjectId { sequence, epoch: LeaderEpoch(epoch), nonce: 1 }),
        ..Tier::default()
    }
}

fn commit(cluster: &mut Cluster, epoch: i32, generation: u32, change: TierChange) -> Result<(), Failure> {
    let commit = TierCommit {
        topic: id(1),
        partition: PartitionIndex(0),
        leader_epoch: LeaderEpoch(epoch),
        generation,
        change,
    };
    cluster.item(Request::Tier(TierRequest::Commit(vec![commit])))
}

#[test]
fn a_manifest_needs_the_present_epoch_and_base_and_keeps_a_start_that_has_overtaken_it() {
    let mut cluster = tiered();
    let first = TierChange::Manifest { base: None, written: written(1, 0, 10) };
    assert_eq!(code(commit(&mut cluster, 1, 0, first)), ErrorCode::FencedLeaderEpoch);
    commit(&mut cluster, 0, 0, TierChange::Start(Offset(4))).unwrap();
    commit(&mut cluster, 0, 0, first).unwrap();
    assert_eq!(tier(&cluster), Tier { start: Offset(4), is_trimmed: true, ..written(1, 0, 10) });
    assert!(
        commit(&mut cluster, 0, 0, TierChange::Manifest { base: None, written: written(2, 0, 20) }).is_err()
    );
    let shorter = TierChange::Manifest { base: tier(&cluster).manifest, written: written(2, 0, 9) };
    assert!(commit(&mut cluster, 0, 0, shorter).is_err());
}

#[test]
fn switching_off_needs_consent_and_voids_commits_under_way() {
    let mut cluster = tiered();
    assert_eq!(code(set(&mut cluster, &[(TIERED_SETTING, "false")])), ErrorCode::InvalidConfig);
    set(&mut cluster, &[(TIERED_SETTING, "false"), ("remote.log.delete.on.disable", "true")]).unwrap();
    assert!(
        commit(&mut cluster, 0, 0, TierChange::Manifest { base: None, written: written(1, 0, 10) }).is_err()
    );
    assert!(cluster.image().topic(id(1)).unwrap().uses_store());
    let generation = tier(&cluster).generation;
    commit(&mut cluster, 0, generation, TierChange::Cleared).unwrap();
    assert!(!cluster.image().topic(id(1)).unwrap().uses_store());
}

#[test]
fn a_deleted_topic_is_remembered_until_it_is_purged() {
    let mut cluster = tiered();
    cluster.item(delete(1)).unwrap();
    assert_eq!(cluster.image().deleted_tiers().collect::<Vec<_>>(), [id(1)]);
    let is_replaced = |cluster: &mut Cluster| {
        let id = Uuid::from_u128(6);
        let replaces = Some(Uuid::from_u128(5));
        cluster.ask(Request::Tier(TierRequest::RegisterStore { id, replaces }));
        cluster.image().tier_store().unwrap().id == id
    };
    assert!(!is_replaced(&mut cluster));
    cluster.ask(Request::Tier(TierRequest::Purged(id(1))));
    assert!(is_replaced(&mut cluster));
    assert_eq!(cluster.image().deleted_tiers().count(), 0);
}

#[test]
fn old_metadata_commits_nothing_before_the_found_manifest_and_leads_above_its_epoch() {
    let mut cluster = tiered();
    cluster.ask(Request::Tier(TierRequest::Yield(FencingToken(7))));
    assert!(cluster.image().tier_store().unwrap().is_superseded);
    assert!(commit(&mut cluster, 0, 1, TierChange::Start(Offset(1))).is_err());
    commit(&mut cluster, 0, 1, TierChange::Found { newest: written(9, 5, 30), is_continued: true }).unwrap();
    assert_eq!(tier(&cluster), Tier { generation: 2, ..written(9, 5, 30) });
    assert_eq!(cluster.partition(1, 0).leader_epoch, LeaderEpoch(6));
}

#[test]
fn adopted_records_need_level_9_and_stay_marked_until_the_tier_ends_before_them() {
    let commit = |tier: &Tier, change| TierCommit {
        topic: id(1),
        partition: PartitionIndex(0),
        leader_epoch: LeaderEpoch(0),
        generation: tier.generation,
        change,
    };
    let found = |newest| TierChange::Found { newest, is_continued: false };

    let own = written(1, 0, 5);
    let adoption = commit(&own, found(Tier { adopted_end: Offset(8), ..written(2, 0, 8) }));
    assert_eq!(Request::Tier(TierRequest::Commit(vec![adoption])).level(), FeatureLevel::SAFE_DEFAULTS);
    let adopted = own.committed(&adoption).unwrap();
    assert!(adopted.is_continued_by(Offset(8), Some(LeaderEpoch(1))), "the padding has a later epoch");

    let upload = TierChange::Manifest { base: adopted.manifest, written: written(3, 1, 12) };
    let extended = adopted.committed(&commit(&adopted, upload)).unwrap();
    assert_eq!(extended.adopted_end, Offset(8));
    assert!(!extended.is_continued_by(Offset(12), Some(LeaderEpoch(1))));

    let restarted = extended.committed(&commit(&extended, found(written(4, 1, 0)))).unwrap();
    assert_eq!(restarted.adopted_end, Offset::ZERO);
}

#[test]
fn only_in_a_copy_of_a_cluster_does_an_added_partition_look_into_the_store() {
    let adds_outdated = |cluster: &mut Cluster, total| {
        let topics = vec![PartitionsToCreate { name: "t".to_owned(), total, assignments: None }];
        cluster.item(Request::CreatePartitions { topics, validate_only: false }).unwrap();
        cluster.image().topic(id(1)).unwrap().tier(PartitionIndex(total - 1)).unwrap().is_outdated
    };
    let fencing_token = |present, next, takes_over| {
        Request::Tier(TierRequest::RaiseFencingToken {
            present: FencingToken(present),
            next: FencingToken(next),
            takes_over,
        })
    };
    let mut cluster = tiered();
    cluster.ask(fencing_token(0, 1, false));
    assert!(!adds_outdated(&mut cluster, 2));
    cluster.ask(Request::Tier(TierRequest::Yield(FencingToken(7))));
    assert!(adds_outdated(&mut cluster, 3));
    cluster.ask(fencing_token(1, 8, true));
    cluster.ask(fencing_token(8, 9, false));
    assert!(!cluster.image().tier_store().unwrap().is_superseded);
    assert!(adds_outdated(&mut cluster, 4));
}

#[test]
fn an_empty_folder_causes_no_election() {
    let mut cluster = tiered();
    cluster.ask(Request::Tier(TierRequest::Yield(FencingToken(7))));
    commit(&mut cluster, 0, 1, TierChange::Found { newest: Tier::default(), is_continued: true }).unwrap();
    assert!(!tier(&cluster).is_outdated);
    assert_eq!(cluster.partition(1, 0).leader_epoch, LeaderEpoch(0));
}

#[test]
fn only_a_tier_that_was_not_recovered_takes_a_later_local_start_for_a_deletion() {
    let first = written(9, 5, 30);
    assert!(first.was_deleted_by(Offset(31)));
    assert!(!first.was_deleted_by(Offset(30)));
    assert!(!first.outdated().was_deleted_by(Offset(31)));

    let second = Tier { generation: first.outdated().switched_off().generation, ..first };
    assert!(second.was_deleted_by(Offset(31)));
    assert!(!second.outdated().was_deleted_by(Offset(31)));
}

/// The tier after the only replica has committed its `first` manifest during a move, and has then asked for these ISRs.
fn tier_after_move(first: Tier, target: &[i32], isrs: &[&[i32]]) -> Tier {
    let mut cluster = tiered();
    let features = FeatureLevel::LOWEST_SERVED.and_below();
    let epoch = cluster.start(Request::RegisterBroker(Registration { features, ..registration(2, 2, &[]) }));
    let found = ReachRequest::Found { store: Uuid::from_u128(5), brokers: vec![(NodeId(2), epoch)] };
    cluster.ask(Request::Tier(TierRequest::Reach(found)));
    cluster.move_to(Some(target));
    commit(&mut cluster, 0, 0, TierChange::Manifest { base: None, written: first }).unwrap();

    for isr in isrs {
        assert!(cluster.set_isr(isr));
    }
    assert!(cluster.partition(1, 0).reassignment.is_none());
    tier(&cluster)
}

#[test]
fn a_gap_is_no_deletion_once_an_only_replica_has_got_a_second() {
    let first = written(1, 0, 10);
    let marked = tier_after_move(first, &[1, 2], &[&[1, 2]]);
    assert!(!marked.was_deleted_by(Offset(11)));
    assert_eq!(marked, Tier { generation: 1, ..first });
}

#[test]
fn a_move_changes_no_tier_that_is_empty_or_keeps_an_only_replica() {
    assert_eq!(tier_after_move(written(1, 0, 0), &[1, 2], &[&[1, 2]]), written(1, 0, 0));
    assert_eq!(tier_after_move(written(1, 0, 10), &[2], &[&[1, 2], &[2]]), written(1, 0, 10));
}
