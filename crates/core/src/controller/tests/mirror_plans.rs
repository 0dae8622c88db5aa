//! The comparison of a source with this cluster, with the controller that executes its plan.

use std::collections::BTreeSet;

use norn_protocol::types::Offset;
use proptest::prelude::*;

use super::mirrors::{acl, formed};
use super::*;
use crate::Millis;
use crate::acl::{Acl, Permission};
use crate::metadata::{Mirror, MirrorOptions, Topic, TopicConfig};
use crate::mirror::acls;
use crate::mirror::defaults::Defaults;
use crate::mirror::definition::Selection;
use crate::mirror::incompatibility::Incompatibility;
use crate::mirror::plan::Plan;
use crate::mirror::status::{Copies, Report, describe};
use crate::mirror::topics::{Listed, Listing, SourceTopic, TopicChange, compare};
use crate::mirror::translation::SourceSettings;

const WEEK: &str = "604800000";

/// A name, a value, and whether the topic sets it itself.
type Entry = (&'static str, &'static str, bool);

/// A cluster with a mirror of all topics, and its source.
struct Move {
    cluster: Cluster,
    files: Vec<(NodeId, ConfigMap)>,
    listing: Listing,
    settings: BTreeMap<String, SourceSettings>,
}

fn mirror() -> Mirror {
    let options = MirrorOptions { topics: ".*".into(), ..MirrorOptions::default() };
    Mirror { options, ..super::mirrors::mirror() }
}

fn described(replicas: usize, entries: &[Entry]) -> SourceSettings {
    let all = [("cleanup.policy", "delete", false)].into_iter().chain(entries.iter().copied());
    SourceSettings::translate(replicas, all).unwrap()
}

fn names(incompatibilities: &[Incompatibility]) -> Vec<&str> {
    incompatibilities.iter().map(|incompatibility| incompatibility.name.as_str()).collect()
}

impl Move {
    fn to(brokers: i32) -> Move {
        let mut cluster = formed();
        for node in 2..=brokers {
            cluster.start(register(node, node as u128));
        }
        let creation = MirrorRequest::Create { mirror: Box::new(mirror()), replace: false };
        assert_eq!(cluster.ask(Request::ChangeMirrors(creation)), Response::Done);
        let files = (1..=brokers).map(|node| (NodeId(node), ConfigMap::new())).collect();
        Move { cluster, files, listing: Listing::new(), settings: BTreeMap::new() }
    }

    fn at_source(&mut self, name: &str, partitions: usize, settings: SourceSettings) {
        let topic =
            SourceTopic { id: plain(name).id, leaders: vec![(NodeId(1), LeaderEpoch(0)); partitions] };
        self.listing.insert(name.to_owned(), Listed::Found(topic));
        self.settings.insert(name.to_owned(), settings);
    }

    /// Creates the copy as feature level 6 stored it: with the default replication factor, and no origins of its settings.
    fn copy_without_origins(&mut self) {
        let id = plain("t").id;
        let configs = ConfigMap::new();
        let create =
            TopicChange::Create { name: "t".into(), id, source_id: id, partitions: 1, configs, at_ms: 0 };
        let step = MirrorStep::Topics(vec![create]);
        let request = MirrorRequest::Supervised { mirror: mirror().id, epoch: 0, step };
        assert_eq!(self.cluster.item(Request::ChangeMirrors(request)), Ok(()));
    }

    fn start_with(&mut self, broker: usize, name: &str, value: &str) {
        self.files[broker - 1].1.insert(name.to_owned(), value.to_owned());
    }

    fn set_here(&mut self, name: &str, value: &str) {
        assert_eq!(self.cluster.item(alter_topic("t", &[edit(name, ConfigOp::Set, Some(value))])), Ok(()));
    }

    fn defaults(&self) -> Defaults {
        Defaults::new(1, self.files.clone())
    }

    fn plan(&self) -> Plan {
        let image = self.cluster.image();
        let compared =
            compare(image, "old", &Selection::of("old", &mirror().options).unwrap(), &self.listing);
        let mut last = u128::from(self.cluster.index) << 8;
        let new_id = || {
            last += 1;
            id(last)
        };
        Plan::of(image, &self.defaults(), &compared, &self.listing, &self.settings, Millis(0), new_id)
    }

    fn round(&mut self) -> Plan {
        self.execute(self.plan())
    }

    fn warnings(&self, report: &Report) -> String {
        let mut mirror = mirror();
        mirror.options.groups = ".*".into();
        describe(self.cluster.image(), &mirror, report, &Copies::new()).warnings.concat()
    }

    fn execute(&mut self, mut plan: Plan) -> Plan {
        let mut rehearsed = plan.clone();
        rehearsed.rehearse(&settings(), self.cluster.image(), "old");

        let step = MirrorStep::Updates(plan.updates.iter().map(|(_, update)| update.clone()).collect());
        let request = MirrorRequest::Supervised { mirror: mirror().id, epoch: 0, step };
        let response = self.cluster.ask(Request::ChangeMirrors(request));
        let Response::Items(results) = response else { panic!("{response:?}") };
        plan.conclude(results);
        assert_eq!(plan, rehearsed, "a dry run finds what a round finds");
        plan
    }

    fn copy(&self) -> &Topic {
        self.cluster.image().topic_by_name("t").unwrap()
    }

    fn own(&self, name: &str) -> Option<&str> {
        self.copy().configs.get(name).map(String::as_str)
    }

    fn promote(&mut self) {
        let topics = vec![Promotion::of(self.copy(), vec![Offset(0)])];
        assert_eq!(self.cluster.ask(Request::ChangeMirrors(MirrorRequest::Force { topics })), Response::Done);
    }

    fn inherit(&mut self, defaults: Defaults) {
        let request = MirrorRequest::Inherit { topics: vec![self.copy().id], defaults };
        assert_eq!(self.cluster.ask(Request::ChangeMirrors(request)), Response::Done);
    }

    /// The settings of the copy on each broker.
    fn effective(&self) -> Vec<TopicConfig> {
        let layers = |file| ConfigLayers {
            topic: &self.copy().configs,
            broker: &NO_CONFIGS,
            cluster: &NO_CONFIGS,
            file,
        };
        self.files.iter().map(|(_, file)| TopicConfig::resolve(&layers(file)).unwrap()).collect()
    }

    fn assert_restores(&self) {
        assert_eq!(State::restore(self.cluster.state.snapshot(256)).unwrap(), self.cluster.state);
    }
}

#[test]
fn a_delayed_creation_brings_no_promoted_topic_back() {
    let mut moving = Move::to(1);
    moving.at_source("t", 1, described(1, &[]));
    let delayed = moving.plan();
    moving.round();
    moving.promote();
    let deletion = delete(moving.copy().id.0.as_u128());
    moving.cluster.ask(deletion);
    assert!(moving.execute(delayed).incompatibilities.is_empty());
    assert!(moving.cluster.image().topic_by_name("t").is_none());
}

#[test]
fn a_repeated_growth_is_no_incompatibility_and_a_rejected_one_names_the_way_out() {
    let mut moving = Move::to(1);
    moving.at_source("t", 1, described(1, &[]));
    moving.round();
    moving.at_source("t", 2, described(1, &[]));
    let repeated = moving.plan();
    moving.round();
    assert!(moving.execute(repeated).incompatibilities.is_empty());

    moving.at_source("t", 20_000, described(1, &[("message.format.version", "0.10.2-IV0", true)]));
    let incompatibilities = moving.round().incompatibilities;
    assert_eq!(names(&incompatibilities), ["format:t", "rejected:t:partitions"]);
    assert!(
        incompatibilities
            .iter()
            .all(|incompatibility| incompatibility.text.contains("this topic alone with --force"))
    );
}

#[test]
fn a_topic_that_is_forced_alone_is_a_warning_about_groups() {
    let mut moving = Move::to(1);
    moving.at_source("t", 1, described(1, &[]));
    moving.at_source("jobs", 1, described(1, &[]));
    moving.round();
    assert_eq!(moving.warnings(&Report::default()), "");
    moving.promote();
    assert!(moving.warnings(&Report::default()).contains("since the forced promotion of t,"));
}

#[test]
fn a_failover_after_an_unclean_election_warns_unless_all_is_copied_again() {
    let mut moving = Move::to(2);
    moving.at_source("t", 1, described(2, &[("min.insync.replicas", "1", true)]));
    moving.round();
    moving.set_here("unclean.leader.election.enable", "true");
    let topic = moving.copy().id;
    let leader = moving.copy().partition(PartitionIndex(0)).unwrap().leader.unwrap().0;
    let follower = 3 - leader;
    moving.cluster.fence(follower);
    moving.cluster.start(register(follower, 9));
    moving.cluster.fence(leader);
    let actions = moving.cluster.step(Event::Tick);
    moving.cluster.commit_all(actions);
    moving.promote();

    let ending_at =
        |end| Report { source_ends: [(topic, vec![Some(Offset(end))])].into(), ..Report::default() };
    assert_eq!(moving.warnings(&ending_at(0)), "");
    for report in [ending_at(5), Report::default()] {
        assert!(moving.warnings(&report).contains("may have removed records of t-0"));
    }
}

#[test]
fn each_selected_topic_is_copied_or_named() {
    let mut moving = Move::to(1);
    for name in ["local", "a_b"] {
        moving.cluster.create(plain(name)).unwrap();
    }
    for name in ["local", "Local", "a.b", "c.d", "c_d"] {
        moving.at_source(name, 1, described(1, &[]));
    }
    moving.at_source("huge", PARTITIONS_MAX + 1, described(1, &[]));
    let lags = [("min.compaction.lag.ms", "9", true), ("max.compaction.lag.ms", "1", true)];
    moving.at_source("lags", 1, described(1, &lags));

    let plan = moving.round();
    assert_eq!(plan.new, ["Local", "c.d"]);
    assert!(plan.warnings()[0].starts_with("topic Local: another topic's name differs only in case"));
    assert_eq!(
        names(&plan.incompatibilities),
        ["taken:a.b", "taken:local", "rejected:c_d", "rejected:huge", "rejected:lags"]
    );
    assert!(plan.errors.is_empty());
}

#[test]
fn a_promoted_topic_that_is_deleted_is_neither_copied_again_nor_taken() {
    let mut moving = Move::to(1);
    moving.at_source("t", 1, described(1, &[]));
    moving.round();
    moving.promote();
    let ids = vec![moving.copy().id];
    assert_eq!(moving.cluster.item(Request::DeleteTopics { ids }), Ok(()));
    assert_eq!(moving.plan(), Plan::default());
    moving.cluster.create(plain("t")).unwrap();
    assert_eq!(moving.plan(), Plan::default());
}

#[test]
fn a_copy_gets_the_replicas_of_its_source_while_a_broker_is_down() {
    let mut moving = Move::to(3);
    moving.cluster.fence(3);
    moving.at_source("t", 1, described(3, &[("min.insync.replicas", "2", false)]));
    assert!(moving.round().incompatibilities.is_empty());
    assert_eq!(moving.copy().replication_factor(), 3);
    assert_eq!(moving.own("min.insync.replicas"), Some("2"));

    moving.set_here("min.insync.replicas", "1");
    assert_eq!(names(&moving.round().incompatibilities), ["setting:t:min.insync.replicas"]);
    assert_eq!(moving.own("min.insync.replicas"), Some("1"));
}

#[test]
fn weaker_defaults_of_any_broker_differ_until_the_topic_overrides_them() {
    let mut moving = Move::to(2);
    moving.start_with(2, "unclean.leader.election.enable", "true");
    moving.start_with(2, "flush.mode", "async");
    moving.at_source("t", 1, described(1, &[("flush.messages", "1", true)]));
    assert_eq!(
        names(&moving.round().incompatibilities),
        ["setting:t:unclean.leader.election.enable", "setting:t:flush.mode"]
    );
    moving.set_here("unclean.leader.election.enable", "false");
    moving.set_here("flush.mode", "sync");
    assert!(moving.round().incompatibilities.is_empty());
}

#[test]
fn a_setting_changes_only_if_all_brokers_agree_and_one_of_the_operator_stays() {
    let mut moving = Move::to(1);
    let former = described(1, &[("segment.ms", "1000", true)]);
    moving.at_source("t", 1, former.clone());
    moving.round();
    moving.set_here("segment.bytes", "2000000");

    let next = described(1, &[("cleanup.policy", "compact", true)]);
    let mut disputed = next.clone();
    disputed.compare_with(Some(&former));
    moving.at_source("t", 1, disputed);
    assert!(moving.plan().updates.is_empty());
    assert_eq!(moving.plan().disputed, ["t"]);

    moving.at_source("t", 1, next);
    assert!(
        moving.round().warnings()[0].starts_with("topic t: segment.bytes is set here, but not at the source")
    );
    let own = ["cleanup.policy", "segment.ms", "segment.bytes"].map(|name| moving.own(name));
    assert_eq!(own, [Some("compact"), None, Some("2000000")]);
}

#[test]
fn only_a_promoted_topic_inherits_and_only_if_all_defaults_are_known() {
    let mut moving = Move::to(2);
    moving.at_source("t", 1, described(1, &[("retention.ms", WEEK, false), ("retention.bytes", "-1", true)]));
    moving.round();
    moving.inherit(moving.defaults());
    moving.promote();
    moving.inherit(Defaults::new(1, moving.files[..1].to_vec()));
    assert_eq!(moving.own("retention.ms"), Some(WEEK));
    moving.inherit(moving.defaults());
    assert_eq!(moving.own("retention.ms"), None);
    assert_eq!(moving.own("retention.bytes"), Some("-1"));
}

#[test]
fn acls_differ_unless_each_broker_enforces_each_of_them() {
    let mut moving = Move::to(2);
    let incompatibilities = |moving: &Move, principal: &str, unknown: usize| {
        let acl = Acl { principal: principal.to_owned(), permission: Permission::Deny, ..acl(0) };
        acls::incompatibilities(moving.cluster.image(), &moving.defaults(), &BTreeSet::from([acl]), unknown)
    };
    for broker in 1..=2 {
        assert_eq!(names(&incompatibilities(&moving, "User:a", 0)), ["acls:authorizer"]);
        moving.start_with(broker, "authorizer.class.name", "StandardAuthorizer");
    }
    assert!(incompatibilities(&moving, "User:a", 0).is_empty());
    assert_eq!(names(&incompatibilities(&moving, "RedpandaRole:a", 1)), ["acls:unknown", "acls:unmatched"]);
    moving.start_with(2, "allow.everyone.if.no.acl.found", "true");
    assert_eq!(names(&incompatibilities(&moving, "User:a", 0)), ["acls:allow.everyone.if.no.acl.found"]);
    moving.start_with(2, "authorizer.mode", "audit");
    assert_eq!(names(&incompatibilities(&moving, "User:a", 0)), ["acls:authorizer"]);
}

fn entries() -> impl Strategy<Value = Vec<Entry>> {
    let values = prop::sample::select(vec![
        ("cleanup.policy", "compact"),
        ("retention.ms", WEEK),
        ("retention.ms", "3600000"),
        ("delete.retention.ms", "-1"),
        ("segment.ms", "1000"),
        ("segment.ms", "-1"),
        ("min.insync.replicas", "2"),
        ("min.insync.replicas", "3"),
        ("message.timestamp.difference.max.ms", "5"),
    ]);
    prop::collection::vec(
        (values, any::<bool>()).prop_map(|((name, value), is_own)| (name, value, is_own)),
        0..6,
    )
}

proptest! {
    #![proptest_config(norn_test_size::config(64))]

    #[test]
    fn one_round_is_enough_and_its_incompatibilities_were_foreseen(
        has_old_copy in any::<bool>(),
        brokers in 1..4_i32,
        replicas in 1..4_usize,
        history in prop::collection::vec((1..4_usize, entries()), 1..5),
    ) {
        let mut moving = Move::to(brokers);
        if has_old_copy {
            moving.copy_without_origins();
        }
        for (partitions, entries) in history {
            moving.at_source("t", partitions, described(replicas, &entries));
            let foreseen = moving.round().incompatibilities;
            let next = moving.plan();
            prop_assert!(next.updates.is_empty());
            prop_assert_eq!(foreseen.is_empty(), moving.copy().replication_factor() >= replicas);
            prop_assert_eq!(foreseen, next.incompatibilities);
        }
        moving.assert_restores();
        moving.promote();
        moving.cluster.ask(Request::ChangeMirrors(MirrorRequest::Delete { name: "old".into() }));
        moving.assert_restores();
    }

    #[test]
    fn the_settings_of_a_copy_depend_on_no_history_and_no_default(
        history in prop::collection::vec(entries(), 0..4),
        last in entries(),
        changed in prop::sample::select(vec![("log.retention.hours", "1"), ("log.cleanup.policy", "compact")]),
        changed_brokers in 0..4_usize,
    ) {
        let mut fresh = Move::to(3);
        fresh.at_source("t", 1, described(3, &last));
        fresh.round();
        let mut moving = Move::to(3);
        for entries in history.iter().chain([&last]) {
            moving.at_source("t", 1, described(3, entries));
            moving.round();
        }
        prop_assert_eq!(&moving.copy().configs, &fresh.copy().configs);
        prop_assert_eq!(moving.copy().copied_settings(), fresh.copy().copied_settings());

        for broker in 1..=changed_brokers {
            moving.start_with(broker, changed.0, changed.1);
        }
        prop_assert_eq!(moving.effective(), fresh.effective());
        moving.promote();
        moving.inherit(moving.defaults());
        prop_assert_eq!(moving.effective(), fresh.effective());
        moving.assert_restores();
    }
}
