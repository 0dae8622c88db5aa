//! No setting is accepted and then ignored, if that changes what clients see or who is admitted.

use super::*;

fn parse(name: &str, value: &str) -> Result<Vec<Warning>, Vec<ConfigError>> {
    let source = Source::File { path: "server.properties".into(), line: 1 };
    Config::from_layers(vec![Layer::new(source, name, value)]).map(|(_, warnings)| warnings)
}

#[test]
fn a_value_that_clients_would_miss_is_an_error_and_what_norn_does_anyway_is_not() {
    for (name, refused, accepted) in [
        ("client.quota.callback.class", "com.example.Quotas", ""),
        ("cordoned.log.dirs", "/data", ""),
        ("group.consumer.assignment.interval.ms", "5000", "0"),
        ("group.consumer.assignors", "range,com.example.Own", "range"),
        ("group.consumer.migration.policy", "never", "disabled"),
        ("group.share.assignment.interval.ms", "5000", "1000"),
        (
            "group.share.assignors",
            "com.example.Own",
            "org.apache.kafka.coordinator.group.assignor.SimpleAssignor",
        ),
        ("group.share.max.size", "many", "10"),
        ("log.cleanup.policy", ",", "compact, delete"),
        ("log.local.retention.ms", "1h", "3600000"),
        ("max.connections.per.ip.overrides", "10.0.0.0/8:5", "10.0.0.1:5"),
        ("replica.selector.class", "com.example.Nearest", "org.apache.kafka.common.replica.LeaderSelector"),
        ("transaction.partition.verification.enable", "false", "TRUE"),
        ("transaction.two.phase.commit.enable", "true", "false"),
    ] {
        let errors = parse(name, refused).expect_err(name);
        assert!(errors.len() == 1 && errors[0].to_string().contains(name), "{errors:?}");
        assert!(parse(name, accepted).expect(name).is_empty(), "{name}");
    }
}
