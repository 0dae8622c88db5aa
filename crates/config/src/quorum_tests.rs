//! The ways to state the listener for other nodes.

use super::{Config, Layer, Quorum, Source};

const NAMED: &str = "1@one:9093,2@two:9093";

/// The quorum of node 1 on the machine `box`. `listeners` and `advertised` are those for controllers.
fn quorum(voters: &str, listeners: &str, advertised: &str, more: &[(&str, &str)]) -> Quorum {
    let listeners = format!("PLAINTEXT://h:1{listeners}");
    let advertised = format!("PLAINTEXT://h:1{advertised}");
    let settings = [
        ("controller.quorum.voters", voters),
        ("controller.listener.names", "c,other,ssl"),
        ("listeners", &listeners),
        ("advertised.listeners", &advertised),
    ];
    let layers = settings.iter().chain(more).map(|(name, value)| Layer::new(Source::Default, *name, *value));
    let (mut config, _) = Config::from_layers(layers.collect()).unwrap();
    config.set_host_name("box");
    config.quorum.unwrap()
}

#[test]
fn each_spelling_of_the_listener_advertises_an_address_that_other_nodes_reach() {
    // The voters, the listener and what is advertised for it; the bound and the advertised endpoint.
    let cases = [
        (NAMED, ",C://:9093", "", ":9093", "one:9093"),
        (NAMED, ",c://0.0.0.0:9093", "", "0.0.0.0:9093", "one:9093"),
        (NAMED, ",C://[::]:9093", "", "[::]:9093", "one:9093"),
        (NAMED, ",C://inside:9093", "", "inside:9093", "one:9093"),
        // A port that is mapped.
        (NAMED, ",C://0.0.0.0:7", "", "0.0.0.0:7", "one:9093"),
        (NAMED, ",C://10.0.0.1:7", "", "10.0.0.1:7", "one:9093"),
        (NAMED, ",C://:0", "", ":9093", "one:9093"),
        (NAMED, ",C://:9093", ",C://:9093", ":9093", "one:9093"),
        (NAMED, ",C://:9093", ",C://0.0.0.0:9093", ":9093", "one:9093"),
        (NAMED, ",C://:9093", ",C://outside:7", ":9093", "outside:7"),
        (NAMED, ",OTHER://:7,C://:9093", "", ":9093", "one:9093"),
        ("1@localhost:9093,2@localhost:9094", ",C://:9093", "", ":9093", "localhost:9093"),
        // The other nodes know this one by another name.
        ("1@localhost:9093,2@two:9093", ",C://:9093", "", ":9093", "box:9093"),
        ("1@localhost:9093", ",C://10.0.0.1:9093", "", "10.0.0.1:9093", "10.0.0.1:9093"),
        ("1@0.0.0.0:9093,2@two:9093", "", "", "0.0.0.0:9093", "box:9093"),
        // A broker that does not vote.
        ("2@two:9093", ",C://:7", "", ":7", "box:7"),
        ("2@two:9093", ",C://0.0.0.0:7", "", "0.0.0.0:7", "box:7"),
        ("2@two:9093", ",C://inside:0", "", "inside:0", "inside:0"),
    ];
    for (voters, listeners, advertised, bound, reached) in cases {
        let listener = quorum(voters, listeners, advertised, &[]).listener;
        let found = [listener.bind.to_string(), listener.advertised.to_string()];
        assert_eq!(found, [bound, reached], "{voters} {listeners} {advertised}");
    }
}

#[test]
fn each_way_to_ask_for_encryption_between_nodes_is_noticed() {
    let protocol = |listeners, map: &str| {
        let map = format!("PLAINTEXT:PLAINTEXT,{map}");
        quorum(NAMED, listeners, "", &[("listener.security.protocol.map", &map)]).unsupported_protocol
    };
    assert_eq!(protocol(",C://:9093", "c:ssl").as_deref(), Some("SSL"));
    assert_eq!(protocol("", "C:SASL_PLAINTEXT").as_deref(), Some("SASL_PLAINTEXT"));
    assert_eq!(quorum(NAMED, ",SSL://:9093", "", &[]).unsupported_protocol.as_deref(), Some("SSL"));
    assert_eq!(protocol(",C://:9093", "C:PLAINTEXT,OTHER:SSL"), None);
    assert_eq!(protocol(",C://:9093", "SSL:SSL"), None);
}

/// The configuration of node 1 on the machine `box`, with a bootstrap server.
fn with_servers(servers: &str, settings: &str) -> Result<Config, String> {
    let settings = settings.split_whitespace().filter_map(|setting| setting.split_once('='));
    let settings = settings.chain([("controller.quorum.bootstrap.servers", servers)]);
    let layers = settings.map(|(name, value)| Layer::new(Source::Default, name, value));
    let (mut config, _) = Config::from_layers(layers.collect()).map_err(|errors| errors[0].to_string())?;
    config.set_host_name("box");
    Ok(config)
}

#[test]
fn a_node_bootstraps_only_if_the_bootstrap_servers_are_its_own_listener() {
    let cases = [
        ("localhost:9093", ":9093", true),
        ("CONTROLLER://127.0.0.1:9093", "localhost:9093", true),
        ("BOX:9093", ":9093", true),
        ("[::1]:9093", "[::1]:9093", true),
        ("other:9093", ":9093", false),
        ("localhost:9094", ":9093", false),
        ("127.0.0.1:9093", "127.0.0.2:9093", false),
        ("localhost:9093,other:9093", ":9093", false),
    ];
    for (servers, own, bootstraps) in cases {
        let listeners = format!("listeners=PLAINTEXT://h:1,CONTROLLER://{own}");
        let quorum = with_servers(servers, &listeners).unwrap().quorum.unwrap();
        let found = (quorum.voters.contains_key(&1), quorum.bootstrap_servers.is_empty());
        assert_eq!(found, (bootstraps, bootstraps), "{servers} {own}");
    }
    for servers in ["host", "1@host:9093", "host:0"] {
        assert!(with_servers(servers, "").unwrap_err().contains("a list of host:port"), "{servers}");
    }
}

#[test]
fn kafkas_files_give_a_controller_and_a_broker_that_share_no_port() {
    let controller = "process.roles=controller listeners=CONTROLLER://:9093 advertised.listeners=CONTROLLER://localhost:9093";
    let controller = with_servers("localhost:9093", controller).unwrap();
    let broker =
        with_servers("localhost:9093", "process.roles=broker listeners=PLAINTEXT://localhost:9092").unwrap();
    assert!(!controller.is_broker() && broker.is_broker() && controller.http_port != broker.http_port);
    assert!(controller.quorum.unwrap().voters.contains_key(&1));

    let quorum = broker.quorum.unwrap();
    assert!(quorum.voters.is_empty() && quorum.takes_any_port);
    assert_eq!(quorum.listener.advertised.to_string(), "localhost:0");

    // The file for a single node, with other listeners.
    let single = with_servers("localhost:9093", "process.roles=broker,controller listeners=PLAINTEXT://:0");
    assert_eq!(single.unwrap().quorum, None);
    let error =
        with_servers("other:9093", "process.roles=controller listeners=PLAINTEXT://:9092").unwrap_err();
    assert!(error.contains("remove PLAINTEXT, or add that role"), "{error}");
}

#[test]
fn a_broker_opens_its_port_for_nodes_beside_its_listener_for_brokers() {
    let map = "listener.security.protocol.map=OUT:SASL_PLAINTEXT,IN:PLAINTEXT,OTHER:PLAINTEXT";
    for settings in [
        "listeners=SASL_PLAINTEXT://public:1,PLAINTEXT://private:2".to_owned(),
        format!("listeners=OUT://public:1,IN://private:2 {map}"),
        format!("listeners=OTHER://public:1,IN://private:2 inter.broker.listener.name=IN {map}"),
    ] {
        let all = format!("process.roles=broker sasl.enabled.mechanisms=SCRAM-SHA-512 {settings}");
        let listener = with_servers("other:9093", &all).unwrap().quorum.unwrap().listener;
        assert_eq!([listener.bind.host, listener.advertised.host], ["private"; 2], "{settings}");
    }
}

#[test]
fn a_newcomer_takes_the_defaults_of_its_cluster_below_its_own_values() {
    let mut config = with_servers("other:9093", "default.replication.factor=2").unwrap();
    config.set_initial_voters(5);
    let topics = &config.topics;
    let offsets = &config.offsets;
    let found =
        (topics.default_replication_factor, topics.min_insync_replicas, offsets.topic_replication_factor);
    assert_eq!(found, (2, 2, 3));
    assert_eq!(config.values().value("min.insync.replicas"), Some("2"));
}
