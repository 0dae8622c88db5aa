//! ACLs in the metadata, and the mode of the authorizers.

use super::*;
use crate::acl::{
    ACLS_MAX, Acl, Authorization, MODE_SETTING, Mode, Operation, PatternType, Permission, Policy, Principal,
    ResourceType,
};
use crate::metadata::{FeatureLevel, RetentionDefaults};

fn acl(name: &str) -> Acl {
    Acl {
        principal: format!("User:{name}"),
        resource_type: ResourceType::Topic,
        pattern: PatternType::Literal,
        name: name.to_owned(),
        host: "*".to_owned(),
        operation: Operation::Read,
        permission: Permission::Allow,
    }
}

fn at_level(level: FeatureLevel) -> Cluster {
    static WITH_MODE: ConfigTable = ConfigTable {
        what: "broker",
        defs: &[
            ConfigDef::new(MODE_SETTING, ConfigType::String, Some("enforce"), "").update(UpdateMode::Dynamic)
        ],
    };
    let mut cluster = Cluster::with(ControllerConfig { broker_configs: &WITH_MODE, ..settings() });
    cluster.ask(form(level));
    cluster
}

fn joining(node: i32, lacks_authorizer: bool) -> Request {
    let features = FeatureLevel::HIGHEST.and_below();
    Request::RegisterBroker(Registration {
        features,
        lacks_authorizer,
        ..registration(node, node as u128, &[])
    })
}

fn altering(target: ConfigTarget, wanted: Wanted) -> Request {
    Request::AlterConfigs { resources: vec![ResourceEdits { target, wanted }], validate_only: false }
}

fn enforcing(target: ConfigTarget) -> Request {
    altering(target, Wanted::Exactly(vec![(MODE_SETTING.to_owned(), Some("enforce".to_owned()))]))
}

/// The error of the request, or of each of its items.
fn codes(response: Response) -> Vec<Option<ErrorCode>> {
    match response {
        Response::Items(items) => {
            items.into_iter().map(|item| item.err().map(|failure| failure.code)).collect()
        }
        Response::Failed(failure) => vec![Some(failure.code)],
        _ => vec![None],
    }
}

#[test]
fn acls_are_a_set_that_a_snapshot_restores() {
    let mut cluster = at_level(FeatureLevel::LOWEST_SERVED);
    let empty = cluster.image().bytes();
    for _ in 0..2 {
        assert_eq!(
            cluster.ask(Request::CreateAcls { acls: vec![acl("a"), acl("b"), acl("a")] }),
            Response::Done
        );
    }
    assert_eq!(cluster.image().acls().len(), 2);
    assert_eq!(State::restore(cluster.state.snapshot(64)).unwrap(), cluster.state);

    let deleted = cluster.ask(Request::DeleteAcls { acls: vec![acl("a"), acl("c"), acl("b"), acl("a")] });
    assert_eq!(codes(deleted), [None, Some(ErrorCode::ResourceNotFound), None, None]);
    assert!(cluster.image().acls().is_empty());
    assert_eq!(cluster.image().bytes(), empty);
}

#[test]
fn a_request_beyond_the_bound_creates_nothing() {
    let mut state = at_level(FeatureLevel::LOWEST_SERVED).state;
    let records =
        (1..ACLS_MAX).map(|n| Record::Acl { acl: acl(&format!("{n:06}")), is_removed: false }).collect();
    state.apply(100, &Batch { records }).unwrap();
    let mut create =
        |acls| crate::controller::acls::create(&mut Draft::new(&mut state), acls).map_err(|e| e.code());
    assert_eq!(create(vec![acl("a"), acl("b")]), Err(ErrorCode::PolicyViolation));
    assert_eq!(create(vec![acl("b"), acl("000001")]), Ok(Response::Done));
    assert_eq!(state.image().acls().len(), ACLS_MAX);
}

#[test]
fn a_cluster_that_enforces_admits_no_broker_without_an_authorizer() {
    let mut cluster = at_level(FeatureLevel::LOWEST_SERVED);
    cluster.start(joining(1, true));
    assert_eq!(
        codes(cluster.ask(enforcing(ConfigTarget::Broker(NodeId(1))))),
        [Some(ErrorCode::InvalidRequest)]
    );
    assert_eq!(codes(cluster.ask(enforcing(ConfigTarget::ClusterDefault))), [None]);
    // A replacement of all settings that does not name the mode keeps it.
    assert_eq!(codes(cluster.ask(altering(ConfigTarget::ClusterDefault, Wanted::Exactly(vec![])))), [None]);
    assert_eq!(codes(cluster.ask(joining(2, true))), [Some(ErrorCode::InvalidRegistration)]);
    cluster.start(joining(2, false));
}

/// The registration of a broker's `incarnation` with this mode, or without an authorizer.
fn with_mode(node: i32, incarnation: u128, mode: Option<Mode>) -> Registration {
    let policy = Policy { super_users: ["a", "b"].map(Principal::user).into(), allow_if_no_acl: true };
    Registration {
        features: FeatureLevel::HIGHEST.and_below(),
        lacks_authorizer: mode.is_none(),
        authorization: Some(Box::new(Authorization { mode, policy, is_secured: false })),
        ..registration(node, incarnation, &[])
    }
}

#[test]
fn a_broker_needs_an_authorizer_once_another_may_enforce_acls() {
    use FeatureLevel as Level;
    for (level, mode, has_acls, is_new, is_refused) in [
        (Level::SAFE_DEFAULTS, Some(Mode::Enforce), true, true, true),
        (Level::SAFE_DEFAULTS, Some(Mode::Enforce), true, false, true),
        (Level::SAFE_DEFAULTS, Some(Mode::Enforce), false, true, false),
        (Level::SAFE_DEFAULTS, Some(Mode::Audit), true, true, false),
        (Level::SAFE_DEFAULTS, None, true, true, false),
        (Level::SAFEGUARDS, Some(Mode::Enforce), true, true, true),
        (Level::SAFEGUARDS, None, true, false, false),
    ] {
        let mut cluster = at_level(level);
        cluster.start(Request::RegisterBroker(with_mode(1, 1, mode).at_level(level)));
        if has_acls {
            assert_eq!(cluster.ask(Request::CreateAcls { acls: vec![acl("a")] }), Response::Done);
        }
        assert_eq!(State::restore(cluster.state.snapshot(64)).unwrap(), cluster.state);

        let requested = with_mode(if is_new { 2 } else { 1 }, 2, None).at_level(level);
        assert_eq!(requested.authorization.is_some(), level == Level::SAFE_DEFAULTS);
        let checked = crate::controller::acls::check_registration(cluster.state.image(), &requested);
        assert_eq!(checked.is_err(), is_refused, "level {level}, {mode:?}, {has_acls}, {is_new}");
    }
}

#[test]
fn a_broker_adds_its_settings_to_its_registration_once_the_level_allows() {
    let mut cluster = at_level(FeatureLevel::SAFEGUARDS);
    let requested = with_mode(1, 1, Some(Mode::Enforce));
    cluster.start(Request::RegisterBroker(requested.at_level(FeatureLevel::SAFEGUARDS)));
    assert!(!cluster.state.image().has_secured_broker());
    assert_eq!(cluster.ask(Request::CreateAcls { acls: vec![acl("a")] }), Response::Done);
    assert!(cluster.state.image().has_secured_broker());

    let node = requested.node;
    let epoch = cluster.state.image().broker(node).unwrap().epoch;
    let retention = RetentionDefaults::of_file(&Default::default(), std::time::Duration::from_secs(1));
    let complete = Registration { retention: Some(Box::new(retention)), ..requested };
    let report = |epoch| complete.clone().completion(epoch).unwrap();
    assert_eq!(report(epoch).level(), FeatureLevel::SAFE_DEFAULTS);
    assert!(matches!(cluster.ask(report(epoch)), Response::Failed(_)));

    let upgrade = crate::controller::Upgrade {
        level: FeatureLevel::SAFE_DEFAULTS.0,
        voters: [node].into(),
        exempt: [].into(),
        validate_only: false,
    };
    assert_eq!(cluster.ask(Request::Upgrade(upgrade)), Response::Done);
    let stale = report(BrokerEpoch(epoch.0 + 1));
    assert_eq!(codes(cluster.ask(stale)), [Some(ErrorCode::StaleBrokerEpoch)]);
    assert!(!cluster.state.image().authorizer_agreement().is_enforcing());

    for _retry in 0..2 {
        assert_eq!(cluster.ask(report(epoch)), Response::Done);
        assert!(cluster.state.image().authorizer_agreement().is_enforcing());
        assert!(!cluster.state.image().has_secured_broker());
        assert_eq!(RetentionDefaults::agreed(cluster.state.image()), Some(retention));
    }
    assert_eq!(State::restore(cluster.state.snapshot(64)).unwrap(), cluster.state);
}
