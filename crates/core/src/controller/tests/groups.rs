//! Changes of the settings of groups.

use super::*;

fn set(group: &str, name: &str, value: &str) -> Request {
    alter(ConfigTarget::Group(group.into()), Wanted::Edited(vec![edit(name, ConfigOp::Set, Some(value))]))
}

fn error(response: Response) -> Option<ErrorCode> {
    match response {
        Response::Items(items) => items[0].as_ref().err().map(|failure| failure.code),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_group_without_settings_leaves_nothing_in_the_image() {
    let mut cluster = Cluster::with_one_broker(FeatureLevel::LOWEST_SERVED);
    let bytes = cluster.image().bytes();
    assert_eq!(error(cluster.ask(set("g", "share.delivery.count.limit", " +3"))), None);
    assert_eq!(cluster.image().group_configs("g").unwrap()["share.delivery.count.limit"], "3");
    assert!(cluster.image().bytes() > bytes);
    assert_eq!(error(cluster.ask(alter(ConfigTarget::Group("g".into()), Wanted::Exactly(vec![])))), None);
    assert_eq!((cluster.image().configured_groups().len(), cluster.image().bytes()), (0, bytes));
}

#[test]
fn an_invalid_change_is_rejected() {
    let mut cluster = Cluster::with_one_broker(FeatureLevel::LOWEST_SERVED);
    for (name, value) in
        [("retention.ms", "1"), ("share.isolation.level", "some"), ("share.session.timeout.ms", "0")]
    {
        assert_eq!(error(cluster.ask(set("g", name, value))), Some(ErrorCode::InvalidConfig), "{name}");
    }
    let long = set(&"g".repeat(40_000), "share.delivery.count.limit", "3");
    assert_eq!(error(cluster.ask(long)), Some(ErrorCode::InvalidRequest));
    assert_eq!(cluster.image().configured_groups().len(), 0);
}
