//! Changes of the settings of groups.

use super::*;
use crate::metadata::FeatureLevel;

pub(super) fn formed() -> Cluster {
    let level = FeatureLevel::LOWEST_SERVED;
    let mut cluster = Cluster::with(settings());
    cluster.ask(Request::FormCluster { cluster_id: "c".into(), feature_level: level.0 });
    let features = level.and_below();
    cluster.start(Request::RegisterBroker(Registration { features, ..registration(1, 1, &[]) }));
    cluster
}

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
    let mut cluster = formed();
    let bytes = cluster.image().bytes();
    assert_eq!(error(cluster.ask(set("g", "share.delivery.count.limit", " +3"))), None);
    assert_eq!(cluster.image().group_configs("g").unwrap()["share.delivery.count.limit"], "3");
    assert!(cluster.image().bytes() > bytes);
    assert_eq!(error(cluster.ask(alter(ConfigTarget::Group("g".into()), Wanted::Exactly(vec![])))), None);
    assert_eq!((cluster.image().configured_groups().len(), cluster.image().bytes()), (0, bytes));
}

#[test]
fn an_invalid_change_is_rejected() {
    let mut cluster = formed();
    for (name, value) in
        [("retention.ms", "1"), ("share.isolation.level", "some"), ("share.session.timeout.ms", "0")]
    {
        assert_eq!(error(cluster.ask(set("g", name, value))), Some(ErrorCode::InvalidConfig), "{name}");
    }
    let long = set(&"g".repeat(40_000), "share.delivery.count.limit", "3");
    assert_eq!(error(cluster.ask(long)), Some(ErrorCode::InvalidRequest));
    assert_eq!(cluster.image().configured_groups().len(), 0);
}
