//! The leader epochs of mirrored and promoted partitions, and those that a source reports.

use super::mirrors::{force, mirror, mirroring};
use super::*;
use crate::metadata::Record;
use crate::mirror::epochs::{Lineage, must_raise};
use crate::mirror::status::{Copies, Report, describe};
use crate::mirror::topics::{Listed, Listing, SourceTopic, merge};

#[test]
fn a_copy_in_the_last_epoch_range_adopts_no_lower_epoch() {
    assert!(!must_raise(LeaderEpoch(2_140_000_000), LeaderEpoch(5)));
}

#[test]
fn only_the_epoch_range_shows_a_promotion_after_the_mirror_is_deleted() {
    let mut cluster = mirroring();
    cluster.assign("local", 2, &[&[1]]).unwrap();
    cluster.ask(force(&cluster, 1));
    let deletion = Request::ChangeMirrors(MirrorRequest::Delete { name: mirror().name });
    assert_eq!(cluster.ask(deletion), Response::Done);

    let lineage = |id| Lineage::of(cluster.image().topic(id).unwrap(), PartitionIndex(0));
    assert!(lineage(id(1)).unwrap().copied(LeaderEpoch(7)).is_some());
    assert!(lineage(id(2)).is_none());
}

#[test]
fn a_listing_takes_no_leader_from_a_deleted_topic_with_the_same_name() {
    let listing = |topic, epoch| {
        let leaders = vec![(NodeId(epoch), LeaderEpoch(epoch))];
        Listing::from([("t".into(), Listed::Found(SourceTopic { id: id(topic), leaders }))])
    };
    let mut merged = listing(2, 1);
    merge(&mut merged, listing(1, 9));
    assert_eq!(merged, listing(2, 1));
}

#[test]
fn a_forced_promotion_warns_of_lost_records_only_after_an_unclean_election() {
    let mut cluster = mirroring();
    cluster.ask(force(&cluster, 1));
    let mut mirror = mirror();
    mirror.options.groups = ".*".into();
    let warns = |image: &Image| {
        let status = describe(image, &mirror, &Report::default(), &Copies::new());
        status.warnings.concat().contains("an unclean election")
    };
    assert!(!warns(cluster.image()));

    let partition = cluster.partition(1, 0);
    let leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
    let change = partition.change_to(Partition {
        leader_epoch,
        last_unclean_epoch: leader_epoch,
        ..partition.clone()
    });
    let election = Record::PartitionChange { topic: id(1), index: PartitionIndex(0), change };
    cluster.state.apply_record(&election).unwrap();
    assert!(warns(cluster.image()));
}
