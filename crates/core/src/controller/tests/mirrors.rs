//! Mirrors in the metadata, with the decisions of their supervisor against a source that changes.

use std::collections::BTreeSet;
use std::time::Instant;

use norn_protocol::types::Offset;
use proptest::prelude::*;

use super::*;
use crate::Millis;
use crate::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use crate::metadata::{Exclusions, FeatureLevel, ImageDelta, Mirror, MirrorOptions};
use crate::mirror::acls;
use crate::mirror::definition::{PRODUCER_ID_STEP, Selection};
use crate::mirror::epochs::raises;
use crate::mirror::progress::{Copied, Reading, Tracker};
use crate::mirror::topics::{
    Listed, Listing, SourceTopic, TopicChange, changes, compare, found, halt_reason, merge,
};

pub(super) fn mirror() -> Mirror {
    let options = MirrorOptions { topics: "t.*".into(), ..MirrorOptions::default() };
    Mirror {
        name: "old".into(),
        id: Uuid::from_u128(7),
        source_cluster: "there".into(),
        options,
        epoch: 0,
        was_promoted: false,
    }
}

pub(super) fn creation(mirror: Mirror) -> Request {
    Request::ChangeMirrors(MirrorRequest::Create { mirror: Box::new(mirror), replace: false })
}

fn supervised(step: MirrorStep) -> Request {
    Request::ChangeMirrors(MirrorRequest::Supervised { mirror: mirror().id, epoch: 0, step })
}

pub(super) fn formed() -> Cluster {
    let level = FeatureLevel::LOWEST_SERVED;
    let mut cluster = Cluster::with(settings());
    cluster.ask(Request::FormCluster { cluster_id: "here".to_owned(), feature_level: level.0 });
    cluster.start(register(1, 1));
    cluster
}

pub(super) fn compacted(tombstone_ms: u32) -> ConfigMap {
    [("cleanup.policy".into(), "compact".into()), ("delete.retention.ms".into(), tombstone_ms.to_string())]
        .into()
}

/// The mirror has the topic `t`, whose id is 1 in both clusters.
pub(super) fn mirroring() -> Cluster {
    let mut cluster = formed();
    assert_eq!(cluster.ask(creation(mirror())), Response::Done);
    add_topic(&mut cluster, "t", 1);
    cluster
}

fn add_topic(cluster: &mut Cluster, name: &str, number: u128) {
    let id = id(number);
    let configs = compacted(5000);
    let create =
        TopicChange::Create { name: name.into(), id, source_id: id, partitions: 1, configs, at_ms: 0 };
    let epoch = cluster.image().mirror("old").unwrap().epoch;
    let request =
        MirrorRequest::Supervised { mirror: mirror().id, epoch, step: MirrorStep::Topics(vec![create]) };
    assert_eq!(cluster.ask_for(None, Request::ChangeMirrors(request)).batches.len(), 1);
}

fn assert_restores(cluster: &Cluster) {
    assert_eq!(State::restore(cluster.state.snapshot(256)).unwrap(), cluster.state);
}

pub(super) fn acl(number: u8) -> Acl {
    Acl {
        principal: format!("User:{number}"),
        resource_type: ResourceType::Topic,
        pattern: PatternType::Literal,
        name: "t".to_owned(),
        host: "*".to_owned(),
        operation: Operation::Read,
        permission: if number < 2 { Permission::Deny } else { Permission::Allow },
    }
}

#[test]
fn a_mirror_needs_another_cluster_and_a_name_for_a_file() {
    let mut cluster = mirroring();
    assert!(cluster.image().next_producer_id().0 >= PRODUCER_ID_STEP);
    assert!(cluster.ask_for(None, creation(mirror())).batches.is_empty());
    for (wrong, code) in [
        (Mirror { source_cluster: "here".into(), ..mirror() }, ErrorCode::InvalidRequest),
        (Mirror { name: "../old".into(), ..mirror() }, ErrorCode::InvalidRequest),
        (Mirror { source_cluster: "third".into(), ..mirror() }, ErrorCode::DuplicateResource),
        (Mirror { options: MirrorOptions::default(), ..mirror() }, ErrorCode::DuplicateResource),
    ] {
        assert_eq!(cluster.fail(creation(wrong)).code, code);
    }
}

#[test]
fn a_copy_takes_over_the_epoch_of_a_promoted_source_until_its_own_promotion() {
    let mut cluster = formed();
    assert_eq!(cluster.ask(creation(mirror())), Response::Done);
    add_topic(&mut cluster, "t", 1);
    let topic = cluster.image().topic(id(1)).unwrap().clone();
    let raise =
        |epoch| supervised(MirrorStep::RaiseEpochs(raises(&topic, &[(NodeId(1), LeaderEpoch(epoch))])));
    for (source, copy) in [(7, 0), (1_000_000_007, 1_000_000_007), (1_000_000_009, 1_000_000_007)] {
        assert_eq!(cluster.ask(raise(source)), Response::Done);
        assert_eq!(cluster.led(1).1, copy);
    }

    let topics = vec![Promotion::of(&topic, vec![Offset(9)])];
    cluster.ask(Request::ChangeMirrors(MirrorRequest::Force { topics }));
    cluster.ask(raise(1_500_000_000));
    assert_eq!(cluster.led(1).1, 1_010_000_000);
}

#[test]
fn a_new_supervisor_fences_the_former_one() {
    let mut cluster = mirroring();
    assert_eq!(cluster.fail(supervised(MirrorStep::Claim(NodeId(2)))).code, ErrorCode::FencedLeaderEpoch);
    assert_eq!(cluster.ask(supervised(MirrorStep::Claim(NodeId(1)))), Response::Done);
    assert_eq!(cluster.fail(supervised(MirrorStep::Topics(vec![]))).code, ErrorCode::FencedLeaderEpoch);
}

#[test]
fn a_promotion_is_one_batch_for_the_leaders_that_were_measured() {
    let mut cluster = mirroring();
    let promotion = |cluster: &Cluster| {
        supervised(MirrorStep::Promote(vec![Promotion::of(
            cluster.image().topic(id(1)).unwrap(),
            vec![Offset(9)],
        )]))
    };
    let deletion = Request::ChangeMirrors(MirrorRequest::Delete { name: "old".into() });
    let local = [grow("t", 2, None), alter_topic("t", &[edit("cleanup.policy", ConfigOp::Delete, None)])];
    for request in local.clone() {
        assert_eq!(code(cluster.item(request)), ErrorCode::PolicyViolation);
    }
    assert_eq!(cluster.fail(deletion.clone()).code, ErrorCode::PolicyViolation);
    let outdated = promotion(&cluster);
    cluster.start(register(1, 2));
    assert_eq!(cluster.fail(outdated).code, ErrorCode::FencedLeaderEpoch);

    let before = cluster.image().clone();
    let current = promotion(&cluster);
    assert_eq!(cluster.ask_for(None, current).batches.len(), 1);
    assert_eq!(cluster.led(1).1, 1_000_000_000);
    assert!(cluster.image().mirror("old").unwrap().was_promoted);
    assert!(ImageDelta::between(&before, cluster.image()).changed[0].configs);
    let halt = Request::ChangeMirrors(MirrorRequest::Halt { topic: id(1), reason: "late".into() });
    assert!(cluster.ask_for(None, halt).batches.is_empty());
    assert_restores(&cluster);
    for request in local {
        assert_eq!(cluster.item(request), Ok(()));
    }
    for (topics, was_promoted) in [("t.*", true), ("u.*", false)] {
        let options =
            MirrorOptions { topics: topics.into(), rate: Some(1 << 20), ..MirrorOptions::default() };
        let mirror = Box::new(Mirror { options, ..mirror() });
        cluster.ask(Request::ChangeMirrors(MirrorRequest::Create { mirror, replace: true }));
        assert_eq!(cluster.image().mirror("old").unwrap().was_promoted, was_promoted);
    }
    assert_eq!(cluster.ask(deletion), Response::Done);
    assert!(cluster.image().topic(id(1)).unwrap().origin().is_none());
    assert_restores(&cluster);
}

#[test]
fn no_acl_follows_once_only_promoted_topics_are_left() {
    let mut cluster = mirroring();
    add_topic(&mut cluster, "tt", 2);
    let promotion = Promotion::of(cluster.image().topic(id(1)).unwrap(), vec![Offset(9)]);
    cluster.ask(supervised(MirrorStep::Promote(vec![promotion])));
    let source = BTreeSet::from([Acl { resource_type: ResourceType::Group, ..acl(0) }]);
    let added = |cluster: &Cluster| acls::changes(cluster.image(), "old", &source).0.len();
    assert_eq!(added(&cluster), 1);
    cluster.ask(delete(2));
    assert_eq!(added(&cluster), 0);
}

pub(super) fn force(cluster: &Cluster, number: u128) -> Request {
    let topics = vec![Promotion::of(cluster.image().topic(id(number)).unwrap(), vec![Offset(9)])];
    Request::ChangeMirrors(MirrorRequest::Force { topics })
}

fn is_finished(cluster: &Cluster) -> bool {
    cluster.image().mirror("old").unwrap().was_promoted
}

#[test]
fn a_move_stays_finished_however_its_last_topic_ends() {
    let halt = Request::ChangeMirrors(MirrorRequest::Halt { topic: id(2), reason: "diverged".into() });
    let gone = supervised(MirrorStep::Topics(vec![TopicChange::Halt { id: id(2), reason: "gone".into() }]));
    for ending in [delete(2), halt, gone] {
        for is_promotion_first in [true, false] {
            let mut cluster = mirroring();
            add_topic(&mut cluster, "tt", 2);
            let mut requests = [ending.clone(), force(&cluster, 1)];
            if is_promotion_first {
                requests.reverse();
            }
            for request in requests {
                assert!(!is_finished(&cluster));
                assert_eq!(cluster.ask_for(None, request).batches.len(), 1);
            }

            add_topic(&mut cluster, "ttt", 3);
            cluster.ask(supervised(MirrorStep::Acls { added: vec![acl(0)], removed: vec![] }));
            assert!(is_finished(&cluster) && !cluster.image().acls().contains(&acl(0)));
            assert_restores(&cluster);
        }
    }
}

#[test]
fn a_standby_goes_on_without_topics() {
    let mut cluster = mirroring();
    cluster.ask(delete(1));
    assert!(!is_finished(&cluster));
}

#[test]
fn only_patterns_that_add_topics_begin_another_move() {
    let mut cluster = formed();
    let replace = |topics: &str, excluded: &str| {
        let options = MirrorOptions { topics: topics.into(), ..MirrorOptions::default() };
        let mirror = Box::new(Mirror { options, ..mirror() });
        let exclusions = Exclusions { topics: excluded.into(), groups: String::new() };
        Request::ChangeMirrors(MirrorRequest::CreateExcluding { mirror, exclusions, replace: true })
    };
    cluster.ask(replace(".*", "__.*"));
    add_topic(&mut cluster, "t", 1);
    cluster.ask(force(&cluster, 1));
    for (topics, excluded) in [
        (".*", "a"),
        (".*", "b|a"),
        ("t.*|u.*", "b|a"),
        ("t.*", "[ab]"),
        ("t|tt.*", "[ab]"),
        ("t|tt", "a"),
        ("t|tt", "tt"),
    ] {
        assert_eq!(cluster.ask(replace(topics, excluded)), Response::Done);
        assert!(is_finished(&cluster), "{topics} without {excluded}");
    }
    cluster.ask(replace("t|tt", "a"));
    assert!(!is_finished(&cluster));
}

#[test]
fn automatic_creation_leaves_the_selected_names_to_a_mirror_until_its_move_is_finished() {
    let mut cluster = mirroring();
    let creates = |cluster: &mut Cluster, name: &str, is_automatic: bool| {
        let topics = vec![CreatableTopic { replication_factor: 1, ..plain(name) }];
        cluster.ask(Request::CreateTopics { topics, validate_only: false, protect_internal: !is_automatic });
        cluster.image().topic_by_name(name).is_some()
    };
    assert!(!creates(&mut cluster, "t-new", true));
    assert!(creates(&mut cluster, "t-explicit", false));
    assert!(creates(&mut cluster, "other", true));
    cluster.ask(force(&cluster, 1));
    assert!(creates(&mut cluster, "t-new", true));

    // Only a wider pattern begins another migration, which reserves its names before it has a topic.
    for (topics, name, is_created) in [("t-.*", "t-later", true), ("t-.*|u.*", "u", false)] {
        let options = MirrorOptions { topics: topics.into(), ..MirrorOptions::default() };
        let mirror = Box::new(Mirror { options, ..mirror() });
        cluster.ask(Request::ChangeMirrors(MirrorRequest::Create { mirror, replace: true }));
        assert_eq!(creates(&mut cluster, name, true), is_created, "{name}");
    }
    add_topic(&mut cluster, "u", 2);
    cluster.ask(force(&cluster, 2));
    assert!(creates(&mut cluster, "u-later", true));
}

fn listed() -> impl Strategy<Value = Listed> {
    let topic = (1..3_u128, 1..4_usize).prop_map(|(n, count)| {
        Listed::Found(SourceTopic { id: id(n), leaders: vec![(NodeId(1), LeaderEpoch(0)); count] })
    });
    prop_oneof![6 => topic, 1 => Just(Listed::Missing), 1 => Just(Listed::Denied), 1 => Just(Listed::Unavailable)]
}

/// Each round has its second, the end at the source, and the end here. Rounds are due every 10 s, and tombstones stay for 5 s.
fn may_lack_tombstones(rounds: &[(i64, i64, i64)], error: Option<&str>) -> bool {
    #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
    let now = Instant::now();
    let cluster = mirroring();
    let topic = cluster.image().topic(id(1)).unwrap();
    let mut tracker = Tracker::with_interval(topic.origin().unwrap(), Duration::from_secs(10));
    for &(second, source, here) in rounds {
        let reading = Reading { ends: vec![Some(Offset(source))], ..Reading::default() };
        let copied = Copied { end: Offset(here), error: error.map(str::to_owned), ..Copied::default() };
        tracker.observe(topic, reading, &[Some(copied)], now, Millis(second * 1000));
    }
    let note = tracker.note(topic, Duration::ZERO, true);
    matches!(note, Some(TopicChange::CaughtUp { may_lack_tombstones: true, .. }))
}

#[test]
fn the_time_between_rounds_loses_no_tombstone() {
    let busy = [(0, 5, 0), (10, 9, 8), (20, 15, 14), (30, 20, 20)];
    assert!(!may_lack_tombstones(&busy, None));
    assert!(may_lack_tombstones(&busy, Some("no leader")));
    assert!(!may_lack_tombstones(&[(0, 5, 5), (900, 5, 5)], Some("no leader")));
    assert!(may_lack_tombstones(&[(0, 5, 5), (900, 6, 6)], None));
    assert!(may_lack_tombstones(&[(0, 9, 1), (10, 9, 3), (20, 9, 5), (30, 9, 7), (40, 9, 9)], None));
}

#[test]
fn merged_listings_have_the_latest_leaders_and_all_partitions_in_either_order() {
    let led_in = |epochs: &[i32]| {
        let leaders = epochs.iter().map(|epoch| (NodeId(*epoch), LeaderEpoch(*epoch))).collect();
        Listed::Found(SourceTopic { id: id(1), leaders })
    };
    let one = Listing::from([("t".into(), led_in(&[1, 4])), ("u".into(), Listed::Unavailable)]);
    let other = Listing::from([
        ("t".into(), led_in(&[2, 3, 0])),
        ("u".into(), led_in(&[0])),
        ("v".into(), led_in(&[0])),
    ]);
    let mut newest = other.clone();
    newest.insert("t".into(), led_in(&[2, 4, 0]));
    for (mut listing, said) in [(one.clone(), other.clone()), (other, one)] {
        merge(&mut listing, said);
        assert_eq!(listing, newest);
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(48))]

    #[test]
    fn a_topic_follows_only_its_original_and_never_shrinks(
        rounds in prop::collection::vec((listed(), prop::option::of(1..4_u32)), 1..8),
    ) {
        let mut cluster = mirroring();
        let selection = Selection::of("old", &mirror().options).unwrap();
        cluster.create(plain("taken")).unwrap();
        for (listed, setting) in rounds {
            let listing: Listing = ["t", "t2", "taken", "other"].map(|name| (name.to_owned(), listed.clone())).into();
            let before = cluster.image().clone();
            let configs = setting.map(compacted);
            let planned = |image: &Image| -> Vec<TopicChange> {
                let compared = compare(image, "old", &selection, &listing);
                let of = |name: &String| {
                    changes(image, name, found(&listing, name).unwrap(), configs.as_ref(), (Millis(0), || id(2)))
                };
                compared.new.iter().chain(&compared.continued).flat_map(of).collect()
            };
            cluster.ask(supervised(MirrorStep::Topics(planned(&before))));
            let after = cluster.image();
            prop_assert!(planned(after).is_empty(), "one round is enough");
            prop_assert!(after.topic_by_name("other").is_none());
            prop_assert_eq!(before.topic_by_name("taken"), after.topic_by_name("taken"));
            prop_assert!(after.topic(id(2)).is_none_or(|new| new.configs.contains_key("cleanup.policy")));

            let old = before.topic(id(1)).unwrap();
            let new = after.topic(id(1)).unwrap();
            let original = found(&listing, "t").filter(|source| source.id == id(1));
            let is_gone = original.is_none() && matches!(listed, Listed::Found(_) | Listed::Missing);
            prop_assert_eq!(halt_reason(&listing, old).is_some(), is_gone);
            let count = original.map_or(0, |source| source.leaders.len());
            prop_assert_eq!(new.partitions().len(), old.partitions().len().max(count));
            prop_assert_eq!(&new.configs, original.and(configs.as_ref()).unwrap_or(&old.configs));
        }
        assert_restores(&cluster);
    }

    #[test]
    fn the_acls_are_those_of_the_source_and_the_local_ones(
        rounds in prop::collection::vec((prop::collection::btree_set(0..5_u8, 0..4), prop::option::of(0..5_u8)), 1..8),
    ) {
        let mut cluster = mirroring();
        let mut local = BTreeSet::new();
        for (source, created) in rounds {
            local.extend(created);
            cluster.ask(Request::CreateAcls { acls: created.into_iter().map(acl).collect() });
            let removed = (0..5).filter(|number| !source.contains(number)).map(acl).collect();
            cluster.ask(supervised(MirrorStep::Acls { added: source.iter().copied().map(acl).collect(), removed }));
            let present: Vec<_> = cluster.image().acls().iter().map(|acl| Acl::clone(acl)).collect();
            prop_assert_eq!(present, source.union(&local).copied().map(acl).collect::<Vec<_>>());
            assert_restores(&cluster);
        }
    }

    /// A round takes a second. In each the source may grow, and the mirror may copy all or be unreachable.
    #[test]
    fn a_topic_is_ready_exactly_when_it_has_all_of_a_quiet_source(
        rounds in prop::collection::vec((prop::bool::weighted(0.3), prop::option::of(any::<bool>())), 1..30),
    ) {
        #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
        let start = Instant::now();
        let cluster = mirroring();
        let topic = cluster.image().topic(id(1)).unwrap();
        let mut tracker = Tracker::new(topic.origin().unwrap());
        let mut source = 0;
        let mut here = 0;
        let mut ends = vec![0];
        for (second, (grows, copies)) in (1_u64..).zip(rounds) {
            source += i64::from(grows);
            ends.push(source);
            here = if copies == Some(true) { source } else { here };
            let report = Copied { end: Offset(here), since_fetch: Some(Duration::ZERO), ..Copied::default() };
            let copied = [copies.map(|_| report)];
            let now = start + Duration::from_secs(second);
            let reading = Reading { ends: vec![Some(Offset(source))], ..Reading::default() };
            let before = tracker.caught_up_at();
            let wall = Millis(second as i64 * 1000);
            tracker.observe(topic, reading, &copied, now, wall);

            let has_all = copies.is_some() && here == source;
            let is_quiet = ends[1..].ends_with(&[source; 3]);
            prop_assert_eq!(tracker.final_ends(&copied, now, Duration::from_secs(2)).is_ok(), has_all && is_quiet);
            prop_assert!(ends[tracker.caught_up_at().0 as usize / 1000] <= here);
            prop_assert_eq!(tracker.caught_up_at() == wall, has_all);
            if has_all && wall.since(before) > 5000 && ends[before.0 as usize / 1000] < source {
                prop_assert!(tracker.note(topic, Duration::from_secs(3600), true).is_some(), "a tombstone may be gone");
                let is_held = matches!(
                    tracker.note(topic, Duration::from_secs(3600), false),
                    Some(TopicChange::CaughtUp { at_ms, .. }) if at_ms == topic.origin().unwrap().caught_up_at.0
                );
                prop_assert!(is_held, "a round with errors warns too, but keeps the time");
            }
        }
    }
}
