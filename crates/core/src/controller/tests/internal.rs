//! Internal topics.

use super::*;

const OFFSETS: &str = "__consumer_offsets";

fn create_compacted(name: &str, policy: &str) -> CreatableTopic {
    let configs = vec![("cleanup.policy".to_owned(), Some(policy.to_owned()))];
    CreatableTopic { configs, ..plain(name) }
}

fn set(topic: &str, name: &str, value: Option<&str>) -> Request {
    let op = if value.is_some() { ConfigOp::Set } else { ConfigOp::Delete };
    alter_topic(topic, &[edit(name, op, value)])
}

/// Changes that lose what a topic holds, the deletion last.
fn losing(name: &str) -> [Request; 5] {
    [
        grow(name, 3, None),
        set(name, "cleanup.policy", Some("delete")),
        set(name, "cleanup.policy", Some("compact,delete")),
        set(name, "cleanup.policy", None),
        Request::DeleteTopics { ids: vec![plain(name).id] },
    ]
}

fn both() -> Cluster {
    let mut cluster = Cluster::with_brokers(1);
    for name in [OFFSETS, "t"] {
        cluster.create(create_compacted(name, "compact")).unwrap();
    }
    cluster
}

fn is_protected(failure: &Failure) {
    assert_eq!(failure.code, ErrorCode::PolicyViolation);
    assert!(failure.message.contains("change.internal.topics.enable=true"), "{failure}");
}

#[test]
fn nothing_that_loses_what_an_internal_topic_holds_is_allowed() {
    let mut cluster = both();
    for request in losing(OFFSETS) {
        is_protected(&cluster.item(request).unwrap_err());
    }
    let keeping = [
        set(OFFSETS, "segment.bytes", Some("2000000")),
        set(OFFSETS, "cleanup.policy", Some("compact")),
        alter(
            ConfigTarget::Topic(OFFSETS.to_owned()),
            Wanted::Exactly(vec![("cleanup.policy".to_owned(), Some("compact".to_owned()))]),
        ),
    ];
    for request in keeping.into_iter().chain(losing("t")) {
        assert_eq!(cluster.item(request), Ok(()));
    }
}

#[test]
fn a_client_creates_an_internal_topic_only_so_that_its_records_stay() {
    let mut cluster = Cluster::with_brokers(1);
    is_protected(&cluster.create(create_compacted(OFFSETS, "delete")).unwrap_err());
    is_protected(&cluster.create(plain(OFFSETS)).unwrap_err());
    let topics = vec![create_compacted("__share_group_state", "delete")];
    let by_the_broker = Request::CreateTopics { topics, validate_only: false, protect_internal: false };
    let response = cluster.ask(by_the_broker);
    assert!(matches!(&response, Response::Topics(topics) if topics[0].is_ok()), "{response:?}");
    cluster.create(create_compacted(OFFSETS, "compact")).unwrap();
}

#[test]
fn a_setting_allows_everything() {
    let mut cluster = both();
    cluster.controller.config.change_internal_topics = true;
    for request in losing(OFFSETS) {
        assert_eq!(cluster.item(request), Ok(()));
    }
    cluster.create(create_compacted(OFFSETS, "delete")).unwrap();
}

#[test]
fn the_state_of_transactions_keeps_its_syncs_and_clean_elections() {
    let mut cluster = both();
    cluster.create(create_compacted("__transaction_state", "compact")).unwrap();
    for (name, value) in [("flush.mode", "async"), ("unclean.leader.election.enable", "true")] {
        is_protected(&cluster.item(set("__transaction_state", name, Some(value))).unwrap_err());
        assert_eq!(cluster.item(set(OFFSETS, name, Some(value))), Ok(()));
    }
}
