//! Raising the feature level.

use super::*;
use crate::metadata::FeatureLevel;

fn register_with(node: i32, incarnation: u128, max: u16) -> Request {
    let features = FeatureLevel(max).and_below();
    Request::RegisterBroker(Registration { features, ..registration(node, incarnation, &[]) })
}

/// A cluster at level 1, whose nodes from 1 on support these levels.
fn with_builds(highest: &[u16]) -> Cluster {
    let mut cluster = Cluster::at_level(FeatureLevel(1));
    for (node, max) in (1..).zip(highest) {
        cluster.start(register_with(node, node as u128, *max));
    }
    cluster
}

fn to(level: u16, exempt: &[i32]) -> Upgrade {
    let voters = nodes(&[1, 2, 3]).into_iter().collect();
    let exempt = nodes(exempt).into_iter().collect();
    Upgrade { level, voters, exempt, validate_only: false }
}

fn assert_rejected(cluster: &mut Cluster, upgrade: Upgrade, error: UpgradeError) {
    assert_eq!(cluster.fail(Request::Upgrade(upgrade)), failed(error.into()));
    assert_eq!(cluster.image().feature_level(), FeatureLevel::FIRST);
}

#[test]
fn the_level_rises_only_on_request_and_never_falls() {
    let mut cluster = with_builds(&[2, 2, 3]);
    assert_rejected(&mut cluster, to(3, &[]), UpgradeError::OldBuild { node: NodeId(1), min: 1, max: 2 });
    let dry_run = Upgrade { validate_only: true, ..to(2, &[]) };
    for (upgrade, level) in [(dry_run, 1), (to(2, &[]), 2), (to(2, &[]), 2), (to(1, &[]), 2)] {
        assert_eq!(cluster.ask(Request::Upgrade(upgrade)), Response::Done);
        assert_eq!(cluster.image().feature_level(), FeatureLevel(level));
    }
}

#[test]
fn only_a_dead_node_is_exempted_and_its_old_build_never_returns() {
    let mut cluster = with_builds(&[2, 2, 1]);
    let node = NodeId(3);
    assert_rejected(&mut cluster, to(2, &[3]), UpgradeError::ExemptIsAlive { node });
    cluster.fence(3);
    assert_rejected(&mut cluster, to(2, &[]), UpgradeError::Down { node });
    assert_rejected(&mut cluster, to(2, &[3, 4]), UpgradeError::ExemptIsUnknown { node: NodeId(4) });
    assert_eq!(cluster.ask(Request::Upgrade(to(2, &[3]))), Response::Done);
    let error = ControllerError::UnsupportedFeatureLevel { node, level: 2 };
    assert_eq!(cluster.fail(register_with(3, 30, 1)), failed(error));
}

#[test]
fn a_voter_that_has_never_registered_needs_an_exemption() {
    let mut cluster = with_builds(&[2, 2]);
    assert_rejected(&mut cluster, to(2, &[]), UpgradeError::Down { node: NodeId(3) });
    assert_eq!(cluster.ask(Request::Upgrade(to(2, &[3]))), Response::Done);
}

#[test]
fn before_the_upgrade_brokers_come_and_go_but_other_changes_name_the_command() {
    let mut cluster = with_builds(&[9, 9, 9]);
    assert_eq!(cluster.ask(shut_down(3, 3)), Response::Done);
    let creation = || create_all(vec![CreatableTopic { id: id(1), ..plain("t") }]);
    let removal = Request::ChangeNodes(NodeRequest::Remove { node: NodeId(3) });
    let setting = alter(ConfigTarget::ClusterDefault, Wanted::Exactly(vec![]));
    for request in [creation(), removal, setting, Request::CreateAcls { acls: vec![] }] {
        let failure = cluster.fail(request);
        assert_eq!(failure.code, ErrorCode::UnsupportedVersion);
        assert!(failure.message.contains("needs feature level 8, and the cluster is at level 1"));
        assert!(failure.message.contains("`norn cluster upgrade`"));
    }

    assert_eq!(cluster.ask(Request::Upgrade(to(8, &[]))), Response::Done);
    cluster.ask(creation());
    assert!(cluster.image().topic_by_name("t").is_some());
}
