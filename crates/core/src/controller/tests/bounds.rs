//! Bounds on what the image holds.

use super::super::bounds;
use super::super::configs::ConfigChange;
use super::*;
use crate::metadata::ConfigResource;

fn set(bytes: usize) -> Request {
    alter_topic(
        "t",
        &[edit(
            "follower.replication.throttled.replicas",
            ConfigOp::Set,
            Some(&format!("0:{}", "1".repeat(bytes - 2))),
        )],
    )
}

#[test]
fn a_value_that_is_too_long_is_rejected_with_kafkas_words() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.create(plain("t")).unwrap();
    let long = "1".repeat(CONFIG_VALUE_BYTES_MAX + 1);
    let words =
        "The configuration value cannot be added because it exceeds the maximum value size of 32767 bytes.";
    let image = cluster.image().clone();
    let configs = |value: &str| vec![("x".to_owned(), value.to_owned())];
    let check = |value: &str| bounds::check_topic(&image, "u", &[], &configs(value));
    assert_eq!(check(&long[1..]), Ok(()));
    assert_eq!(check(&long), Err(ControllerError::ConfigValueTooLong));

    let change = |value: &str| ConfigChange { name: "x".into(), value: Some(value.into()) };
    let check = |value: &str| bounds::check_configs(&image, &ConfigMap::new(), &[change(value)]);
    assert_eq!(check(&long[1..]), Ok(()));
    let error = check(&long).unwrap_err();
    assert_eq!((error.code(), error.to_string().as_str()), (ErrorCode::InvalidConfig, words));
}

#[test]
fn texts_of_a_registration_are_bounded() {
    let mut cluster = Cluster::with(settings());
    let of = |host: usize, rack: usize, directories: u128| {
        let endpoints = BTreeMap::from([("X".to_owned(), Endpoint { host: "h".repeat(host), port: 1 })]);
        let directories: Vec<u128> = (0..directories).collect();
        let registration = registration(1, 1, &directories);
        Request::RegisterBroker(Registration { endpoints, rack: Some("r".repeat(rack)), ..registration })
    };
    for (host, rack, directories) in [(256, 0, 1), (1, 250, 1), (1, 1, 1_025)] {
        let failure = cluster.fail(of(host, rack, directories));
        assert_eq!(failure.code, ErrorCode::InvalidRequest, "{failure}");
    }
    assert_eq!(cluster.ask(of(255, 249, 1_024)), Response::BrokerRegistered { epoch: BrokerEpoch(1) });
}

#[test]
fn the_id_of_a_cluster_is_bounded() {
    let mut cluster = Cluster::with(settings());
    let form = |bytes: usize| Request::FormCluster { cluster_id: "c".repeat(bytes), feature_level: 1 };
    assert_eq!(cluster.fail(form(250)).code, ErrorCode::InvalidRequest);
    assert_eq!(cluster.ask(form(249)), Response::ClusterFormed { cluster_id: "c".repeat(249) });
}

#[test]
fn a_full_image_takes_only_what_makes_it_smaller() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.create(plain("t")).unwrap();
    let resource = ConfigResource::ClusterDefault;
    let setting =
        |n: usize, value: String| Record::Config { resource, name: format!("x{n}"), value: Some(value) };
    for n in 0..5 {
        cluster.state.apply_record(&setting(n, "1".repeat(30 << 20))).unwrap();
    }
    assert!(cluster.image().bytes() > IMAGE_BYTES_MAX);
    cluster.elect();

    let failure = cluster.create(plain("u")).unwrap_err();
    assert_eq!(failure.code, ErrorCode::PolicyViolation);
    assert!(failure.message.contains("134217728 bytes"), "{failure}");
    assert_eq!(code(cluster.item(set(10))), ErrorCode::PolicyViolation);
    assert_eq!(code(cluster.item(grow("t", 3, None))), ErrorCode::PolicyViolation);
    for n in 0..5 {
        let change = ConfigChange { name: format!("x{n}"), value: Some(String::new()) };
        let present = cluster.image().cluster_configs().clone();
        assert_eq!(bounds::check_configs(cluster.image(), &present, &[change]), Ok(()));
        cluster.state.apply_record(&setting(n, String::new())).unwrap();
    }
    cluster.elect();
    assert!(cluster.create(plain("u")).is_ok());
}

#[test]
fn the_image_grows_only_as_far_as_the_smallest_node_has_memory() {
    let mut cluster = Cluster::with(settings());
    for (node, logs_max) in [(1, 1_000_000), (2, 10_000)] {
        let registration =
            Registration { logs_max: Some(logs_max), ..registration(node, 1, &[node as u128]) };
        cluster.ask(Request::RegisterBroker(registration));
    }
    let free = 3_200_000 - cluster.image().bytes();
    assert_eq!(bounds::check_image(cluster.image(), free), Ok(()));

    let error = bounds::check_image(cluster.image(), free + 1).unwrap_err();
    assert_eq!(error.code(), ErrorCode::PolicyViolation);
    assert!(error.to_string().contains("node 2 has memory for only 3200000 bytes"), "{error}");
    assert_eq!(bounds::check_replicas(cluster.image(), 1 << 20), Ok(()));
}
