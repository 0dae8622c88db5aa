//! What a mirror excludes, accepts and remembers, and the decisions that depend on it.

use std::collections::BTreeSet;

use norn_protocol::types::Offset;
use proptest::prelude::*;

use super::mirrors::formed;
use super::*;
use crate::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use crate::metadata::{Exclusions, Mirror, MirrorOptions};
use crate::mirror::acceptance::{self, Unaccepted};
use crate::mirror::definition::{self, Selection};
use crate::mirror::incompatibility::{Incompatibilities, Incompatibility, IncompatibilityKind};
use crate::mirror::topics::TopicChange;
use crate::mirror::{acls, losses};

const MIRROR: Uuid = Uuid::from_u128(7);

fn options(topics: &str) -> MirrorOptions {
    MirrorOptions { topics: topics.into(), groups: ".*".into(), ..MirrorOptions::default() }
}

fn mirror() -> Box<Mirror> {
    Box::new(Mirror { id: MIRROR, options: options(".*"), ..super::mirrors::mirror() })
}

fn mirroring() -> Cluster {
    let mut cluster = formed();
    let creation = MirrorRequest::Create { mirror: mirror(), replace: false };
    assert_eq!(cluster.ask(Request::ChangeMirrors(creation)), Response::Done);
    cluster
}

fn notes(change: NoteChange) -> Request {
    Request::ChangeMirrors(MirrorRequest::Notes { mirror: MIRROR, change })
}

fn excluding(topics: &str, replace: bool) -> Request {
    let exclusions = Exclusions { topics: topics.into(), groups: "console-.*".into() };
    Request::ChangeMirrors(MirrorRequest::CreateExcluding { mirror: mirror(), exclusions, replace })
}

/// Creates the topic `t` with this id.
fn copy(cluster: &mut Cluster, number: u128) {
    let id = id(number);
    let configs = ConfigMap::new();
    let create =
        TopicChange::Create { name: "t".into(), id, source_id: id, partitions: 1, configs, at_ms: 0 };
    let epoch = cluster.image().mirror("old").unwrap().epoch;
    let request = MirrorRequest::Supervised { mirror: MIRROR, epoch, step: MirrorStep::Topics(vec![create]) };
    assert_eq!(cluster.item(Request::ChangeMirrors(request)), Ok(()));
}

fn force(cluster: &mut Cluster, number: u128) {
    let topics = vec![Promotion::of(cluster.image().topic(id(number)).unwrap(), vec![Offset(9)])];
    assert_eq!(cluster.ask(Request::ChangeMirrors(MirrorRequest::Force { topics })), Response::Done);
}

#[test]
fn the_default_exclusion_spares_existing_mirrors_and_named_topics() {
    let mut cluster = mirroring();
    let selects = |cluster: &Cluster, name: &str, pattern: &str| {
        let options = options(pattern);
        let exclusions = definition::exclusions(cluster.image(), name, None, None);
        Selection::of(name, &options).unwrap().excluding(&exclusions).unwrap().has_topic("__foo")
    };
    assert!(selects(&cluster, "old", ".*"));
    for pattern in [".*", ".*|a__b", ".*|__mine", "__mine.*|.+"] {
        assert!(!selects(&cluster, "new", pattern), "{pattern}");
    }
    for pattern in [".*|__foo", "__foos?", r"__f\w+", "__[ef]oo", "__(bar|foo)", "__f.o"] {
        assert!(selects(&cluster, "new", pattern), "{pattern}");
    }
    for pattern in ["__foo", "a|__.*", "(?:a|__foo)", r"\Q__foo\E", "^__foo$", "[_]{2}foo"] {
        assert!(selects(&cluster, "new", pattern), "{pattern}");
    }

    assert_eq!(cluster.fail(excluding("__.*", false)).code, ErrorCode::DuplicateResource);
    assert_eq!(cluster.fail(excluding("(", true)).code, ErrorCode::InvalidRequest);
    assert_eq!(cluster.ask(excluding("__.*", true)), Response::Done);
    assert_eq!(cluster.image().mirror("old").unwrap().epoch, 1, "the former supervisor is fenced");
    assert!(!selects(&cluster, "old", ".*") && selects(&cluster, "old", "__foo"));
}

#[test]
fn no_acl_follows_for_a_promoted_topic_that_is_deleted() {
    let source = BTreeSet::from([Acl {
        principal: "User:moved".to_owned(),
        resource_type: ResourceType::Topic,
        pattern: PatternType::Literal,
        name: "t".to_owned(),
        host: "*".to_owned(),
        operation: Operation::Write,
        permission: Permission::Deny,
    }]);
    let mut cluster = mirroring();
    copy(&mut cluster, 1);
    assert_eq!(acls::changes(cluster.image(), "old", &source).0.len(), 1);
    force(&mut cluster, 1);
    cluster.ask(delete(1));
    assert!(acls::changes(cluster.image(), "old", &source).0.is_empty());
}

#[test]
fn a_mistyped_word_accepts_nothing() {
    let cluster = mirroring();
    let present: Incompatibilities = [numbered(0)].into_iter().collect();
    for word in ["taken:t1", "taken", "t0", "token:*", "*", "taken:t*", ""] {
        let words = ["taken:t0".to_owned(), word.to_owned()];
        assert!(acceptance::resolve(cluster.image(), "old", &present, &words).is_err(), "{word}");
    }
}

#[test]
fn the_line_about_thousands_of_incompatibilities_is_short_and_its_example_is_one_word() {
    let all: Vec<_> = (0..3000)
        .map(|number| Incompatibility::new(IncompatibilityKind::Group, &format!("a'b {number}"), vec![], ""))
        .collect();
    let open = Unaccepted::of(&all.iter().collect::<Vec<_>>()).unwrap();
    assert!(open.to_string().contains("(3000 group)") && open.to_string().len() < 300, "{open}");
    assert_eq!(open.example(), r"'group:a'\''b 0'");
}

/// Two kinds of incompatibilities for each of the topics `t0` and `t1`, and one of the whole mirror.
fn numbered(number: u8) -> Incompatibility {
    let topic = format!("t{}", number % 2);
    match number {
        0 | 1 => Incompatibility::of_topic(IncompatibilityKind::Taken, &topic, ""),
        2 | 3 => Incompatibility::of_topic(IncompatibilityKind::Replicas, &topic, ""),
        _ => Incompatibility::new(IncompatibilityKind::Acls, "all", vec![], ""),
    }
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Halt,
    Force,
    Delete,
    Recopy,
    Skip,
    Accept,
    Replace,
}

fn change() -> impl Strategy<Value = Change> {
    use Change::{Accept, Delete, Force, Halt, Recopy, Replace, Skip};
    prop::sample::select(vec![Halt, Force, Delete, Recopy, Skip, Accept, Replace])
}

proptest! {
    #![proptest_config(norn_test_size::config(48))]

    /// In each round the source has some incompatibilities, the supervisor may fail to look, and the operator may accept a kind.
    #[test]
    fn a_promotion_passes_exactly_if_each_last_seen_incompatibility_of_its_topics_is_accepted(
        rounds in prop::collection::vec(
            (prop::option::of(prop::collection::btree_set(0..5_u8, 0..4)), prop::option::of(0..5_u8)),
            1..10,
        ),
    ) {
        let mut cluster = mirroring();
        let mut known = Incompatibilities::default();
        let mut seen = BTreeSet::new();
        let mut accepted = BTreeSet::new();
        for (found, like) in rounds {
            let mut present: Incompatibilities = found.iter().flatten().copied().map(numbered).collect();
            present.carry_over(&known, |_| found.is_some());
            known = present.bounded(cluster.image(), "old");
            seen = found.unwrap_or(seen);

            if let Some(like) = like {
                let words = [format!("{}:*", numbered(like).kind())];
                let names = acceptance::resolve(cluster.image(), "old", &known, &words).unwrap();
                cluster.ask(notes(NoteChange::Accept(names.into_iter().collect())));
                accepted.extend(seen.iter().copied().filter(|number| number / 2 == like / 2));
            }

            let image = cluster.image();
            let passes = |topics: &[String]| {
                acceptance::check_promotion(image, "old", &known, &BTreeSet::new(), topics).is_ok()
            };
            let open: Vec<u8> = seen.difference(&accepted).copied().collect();
            prop_assert_eq!(passes(&[]), open.is_empty());
            prop_assert_eq!(passes(&["t0".to_owned()]), open.iter().all(|number| matches!(number, 1 | 3)));
            prop_assert_eq!(acceptance::check_deletion(image, "old", &known).is_ok(), open.is_empty());
            prop_assert_eq!(acceptance::problem(image, "old", &known).is_none(), open.is_empty());
        }
    }

    #[test]
    fn a_promotion_outlasts_its_topic_and_a_loss_does_not(changes in prop::collection::vec(change(), 1..16)) {
        let mut cluster = mirroring();
        let mut number = 0;
        let mut exists = false;
        let mut is_promoted = false;
        let mut has_skipped = false;
        let mut is_accepted = false;
        for (index, change) in changes.into_iter().enumerate() {
            if !exists && !is_promoted {
                number += 1;
                copy(&mut cluster, number);
                exists = true;
            }
            match change {
                Change::Recopy => {
                    let response = cluster.ask(notes(NoteChange::Recopy(vec!["t".into()])));
                    prop_assert_eq!(response == Response::Done, !exists);
                    is_promoted &= exists;
                }
                Change::Replace => {
                    prop_assert_eq!(cluster.ask(excluding(&index.to_string(), true)), Response::Done);
                }
                _ if !exists => {}
                Change::Halt => {
                    let halt = MirrorRequest::Halt { topic: id(number), reason: "gone".into() };
                    cluster.ask(Request::ChangeMirrors(halt));
                }
                Change::Force => {
                    force(&mut cluster, number);
                    is_promoted = true;
                }
                Change::Delete => {
                    cluster.ask(delete(number));
                    exists = false;
                    has_skipped = false;
                    is_accepted = false;
                }
                Change::Skip => {
                    cluster.ask(notes(NoteChange::Skipped(vec![id(number)])));
                    has_skipped = true;
                }
                Change::Accept => {
                    cluster.ask(notes(NoteChange::Accept(vec!["records:t:skipped".into()])));
                    is_accepted = true;
                }
            }

            let image = cluster.image();
            let lost: Incompatibilities = losses::incompatibilities(image, "old", &BTreeSet::new()).into_iter().collect();
            let is_open = has_skipped && !is_accepted && !is_promoted;
            prop_assert_eq!(acceptance::open(image, "old", &lost).len(), usize::from(is_open));
            prop_assert_eq!(image.mirror_has_promoted("old", "t"), is_promoted);
            prop_assert_eq!(image.promoted_by_mirror("old").len(), usize::from(is_promoted));
            prop_assert_eq!(&State::restore(cluster.state.snapshot(256)).unwrap(), &cluster.state);
        }

        cluster.ask(delete(number));
        let deletion = MirrorRequest::Delete { name: "old".into() };
        prop_assert_eq!(cluster.ask(Request::ChangeMirrors(deletion)), Response::Done);
        prop_assert!(!cluster.image().mirror_has_promoted("old", "t"));
        prop_assert_eq!(&State::restore(cluster.state.snapshot(256)).unwrap(), &cluster.state);
    }
}
