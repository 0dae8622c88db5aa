//! The ways to state the listener for other nodes.

use super::{Config, Layer, Quorum, Source};

const NAMED: &str = "1@one:9093,2@two:9093";

/// The quorum of node 1 on the machine `box`. `listeners` and `advertised` are those for controllers.
fn quorum(voters: &str, listeners: &str, advertised: &str, more: &[(&str, &str)]) -> Quorum {
    let (listeners, advertised) =
        (format!("PLAINTEXT://h:1{listeners}"), format!("PLAINTEXT://h:1{advertised}"));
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
