//! Changes of settings.

use super::*;

fn configs(cluster: &Cluster, name: &str) -> ConfigMap {
    cluster.image().topic_by_name(name).unwrap().configs.clone()
}

#[test]
fn lists_are_edited_by_entry_and_unchanged_settings_left_out() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.create(plain("plain")).unwrap();
    let append = edit("cleanup.policy", ConfigOp::Append, Some("compact"));
    assert_eq!(cluster.item(alter_topic("plain", &[append])), Ok(()));
    assert_eq!(configs(&cluster, "plain")["cleanup.policy"], "delete,compact", "the inherited entry stays");
    let edits = [
        edit("cleanup.policy", ConfigOp::Subtract, Some("delete")),
        edit("retention.ms", ConfigOp::Set, Some("5")),
        edit("segment.ms", ConfigOp::Delete, None),
    ];
    assert_eq!(cluster.item(alter_topic("plain", &edits)), Ok(()));
    assert_eq!(configs(&cluster, "plain")["cleanup.policy"], "compact");
    assert_eq!(configs(&cluster, "plain").len(), 2);
    let asking = cluster.ask_for(None, alter_topic("plain", &edits[1..]));
    assert_eq!((asking.response, asking.batches), (Response::Items(vec![Ok(())]), vec![]));
}

#[test]
fn an_edit_is_made_of_what_is_set_when_it_is_decided() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.create(plain("plain")).unwrap();
    let compact = edit("cleanup.policy", ConfigOp::Set, Some("compact"));
    let append = edit("cleanup.policy", ConfigOp::Append, Some("delete"));
    let first = cluster.request(None, alter_topic("plain", &[compact]));
    let second = cluster.request(None, alter_topic("plain", &[append]));
    for action in first.into_iter().chain(second) {
        let Action::Propose { entry, .. } = action else { panic!("{action:?}") };
        cluster.commit(&entry);
    }
    assert_eq!(configs(&cluster, "plain")["cleanup.policy"], "compact,delete");
}

#[test]
fn bad_edits_are_rejected_with_kafkas_codes() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.create(plain("plain")).unwrap();
    let mut rejected = |edits: &[ConfigEdit]| {
        let asking = cluster.ask_for(None, alter_topic("plain", edits));
        assert_eq!(asking.batches, []);
        let Response::Items(items) = asking.response else { panic!() };
        code(items.into_iter().next().unwrap())
    };
    let set = |name, value| edit(name, ConfigOp::Set, value);
    assert_eq!(rejected(&[set("nope", Some("1"))]), ErrorCode::InvalidConfig);
    assert_eq!(rejected(&[set("retention.ms", Some("-2"))]), ErrorCode::InvalidConfig);
    assert_eq!(rejected(&[set("retention.ms", None)]), ErrorCode::InvalidRequest);
    assert_eq!(rejected(&[edit("retention.ms", ConfigOp::Append, Some("1"))]), ErrorCode::InvalidConfig);

    let twice = [set("retention.ms", Some("1")), set("retention.ms", Some("2"))];
    assert_eq!(rejected(&twice), ErrorCode::InvalidRequest);
    let lags = [set("min.compaction.lag.ms", Some("9")), set("max.compaction.lag.ms", Some("8"))];
    assert_eq!(rejected(&lags), ErrorCode::InvalidConfig);
    let half = [set("retention.ms", Some("1")), set("nope", Some("1"))];
    assert_eq!(rejected(&half), ErrorCode::InvalidConfig, "all of a resource's entries or none");
    let unknown = cluster.item(alter_topic("other", &[]));
    assert_eq!(code(unknown), ErrorCode::UnknownTopicOrPartition);
}

#[test]
fn brokers_settings_change_only_where_they_may() {
    let mut cluster = Cluster::with_brokers(1);
    let mut alter = |node: Option<i32>, name, value| {
        let target = node.map_or(ConfigTarget::ClusterDefault, |node| ConfigTarget::Broker(NodeId(node)));
        let edits = vec![edit(name, ConfigOp::Set, Some(value))];
        cluster.item(alter(target, Wanted::Edited(edits))).map_err(|failure| failure.code)
    };
    assert_eq!(alter(Some(1), "each", "2"), Ok(()));
    assert_eq!(alter(None, "each", "3"), Ok(()));
    assert_eq!(alter(Some(1), "fixed", "2"), Err(ErrorCode::InvalidRequest));
    assert_eq!(alter(None, "fixed", "2"), Err(ErrorCode::InvalidRequest));
    assert_eq!(alter(Some(1), "each", "0"), Err(ErrorCode::InvalidConfig));
    assert_eq!(alter(Some(2), "each", "2"), Err(ErrorCode::BrokerIdNotRegistered));
    assert_eq!(cluster.image().broker_configs(NodeId(1)).unwrap()["each"], "2");
    assert_eq!(cluster.image().cluster_configs()["each"], "3");
}

#[test]
fn alter_configs_sets_exactly_what_it_names() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.create(plain("plain")).unwrap();
    let mut set = |wanted: &[(&str, &str)]| {
        let wanted = wanted.iter().map(|(n, v)| (n.to_string(), Some(v.to_string()))).collect();
        let request = alter(ConfigTarget::Topic("plain".to_owned()), Wanted::Exactly(wanted));
        assert_eq!(cluster.item(request), Ok(()));
        configs(&cluster, "plain")
    };
    set(&[("retention.ms", "1000"), ("segment.bytes", "1048576")]);
    let then = set(&[("retention.ms", " 2000 "), ("cleanup.policy", "compact")]);
    let expected = [("cleanup.policy", "compact"), ("retention.ms", "2000")];
    assert!(then.iter().map(|(n, v)| (n.as_str(), v.as_str())).eq(expected), "{then:?}");
    assert!(set(&[]).is_empty());
}
