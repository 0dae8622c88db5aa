use std::collections::BTreeMap;
use std::time::Duration;

use norn_core::metadata::{ConfigDef, ConfigLayers, ConfigMap, ConfigSource, FlushMode, TOPIC_CONFIGS};
use proptest::prelude::*;

use super::unsupported::names::UNSUPPORTED;
use super::values::nearest;
use super::*;

fn file(text: &str) -> Vec<Layer> {
    let line = |(at, line): (usize, &str)| {
        let (key, value) = line.split_once('=')?;
        Some(Layer::new(Source::File { path: "server.properties".into(), line: at + 1 }, key.trim(), value))
    };
    text.lines().enumerate().filter_map(line).collect()
}

fn flag(key: &str, value: &str) -> Layer {
    Layer::new(Source::Flag { arg: format!("{key}={value}") }, key, value)
}

fn env(key: &str, value: &str) -> Layer {
    Layer::new(Source::Env { var: env_of_property(key) }, key, value)
}

fn config(layers: Vec<Layer>) -> Config {
    Config::from_layers(layers).unwrap_or_else(|errors| panic!("{errors:?}")).0
}

fn warnings(text: &str) -> Vec<String> {
    let (_, warnings) = Config::from_layers(file(text)).unwrap_or_else(|errors| panic!("{errors:?}"));
    warnings.iter().map(ToString::to_string).collect()
}

fn errors(layers: Vec<Layer>) -> Vec<String> {
    match Config::from_layers(layers) {
        Ok((config, _)) => panic!("accepted: {config:?}"),
        Err(errors) => errors.iter().map(ToString::to_string).collect(),
    }
}

#[track_caller]
fn one_error(text: &str, message: &str) {
    assert_eq!(errors(file(text)), [message]);
}

#[test]
fn without_settings_one_node_listens_on_localhost() {
    let config = Config::default();
    assert_eq!(config.node_id, 1);
    assert_eq!(config.listeners.len(), 1);
    assert_eq!(config.listeners[0].bind.to_string(), "127.0.0.1:9092");
    assert_eq!(config.listeners[0].advertised, config.listeners[0].bind);
    assert_eq!(config.http_port, Some(9644));
    assert_eq!(config.storage.log_dirs, [std::path::PathBuf::from("./norn-data")]);
    assert_eq!(config.storage.flush_mode, FlushMode::Sync);
    assert_eq!(config.offsets.topic_replication_factor, 1);
    assert_eq!(config.offsets.retention, Duration::from_secs(7 * 24 * 3600));
    assert_eq!(config.network.queued_max_request_bytes, None);
}

#[test]
fn flags_override_the_environment_which_overrides_files_in_any_order() {
    let file = || file("num.partitions=1").remove(0);
    let all = [flag("num.partitions", "3"), env("num.partitions", "2"), file()];
    assert_eq!(config(all.to_vec()).topics.num_partitions, 3);
    assert_eq!(config(vec![env("num.partitions", "2"), file()]).topics.num_partitions, 2);
    assert_eq!(
        config(vec![flag("num.partitions", "4"), flag("num.partitions", "5")]).topics.num_partitions,
        5
    );
}

#[test]
fn every_default_is_valid() {
    for setting in settings() {
        if let Some(default) = setting.default {
            assert_eq!(setting.check(default), Ok(()));
        }
        assert!(setting.doc.ends_with('.') && setting.doc.len() > 10, "{}", setting.name);
        for synonym in setting.synonyms {
            assert!(super::table::setting(synonym.name).is_some(), "{synonym:?}");
        }
    }
}

/// Returns the defaults of topic settings, with the names and units of topics: `log.retention.hours=1` becomes
/// `retention.ms=3600000`.
fn topic_defaults(config: &Config) -> BTreeMap<String, String> {
    let none = ConfigMap::new();
    let file = config.values().effective();
    let layers = ConfigLayers { topic: &none, broker: &none, cluster: &none, file: &file };
    let inherited = |def: &ConfigDef| Some((def.name.to_owned(), layers.value(def)?.value));
    TOPIC_CONFIGS.defs.iter().filter_map(inherited).collect()
}

#[test]
fn topics_inherit_kafkas_defaults_from_known_settings() {
    let inherited = topic_defaults(&Config::default());
    for def in TOPIC_CONFIGS.defs {
        assert_eq!(inherited.get(def.name).map(String::as_str), def.default, "{}", def.name);
        let known = |name: &str| {
            super::table::setting(name).is_some() || super::unsupported::unsupported(name).is_some()
        };
        assert!(def.synonyms.iter().all(|synonym| known(synonym.name)), "{}", def.name);
    }
}

#[test]
fn a_stated_session_timeout_is_the_default_and_the_limit_for_silence() {
    let seconds = |text: &str| config(file(text)).sessions.silence_timeout.as_secs();
    assert_eq!(seconds(""), 2);
    assert_eq!(seconds("broker.silence.timeout.ms=5000"), 5);
    assert_eq!(seconds("broker.session.timeout.ms=30000"), 30);
    assert_eq!(seconds("broker.session.timeout.ms=4000\nbroker.silence.timeout.ms=5000"), 4);
}

#[test]
fn each_setting_of_kafka_is_in_one_table() {
    let mut count: BTreeMap<&str, usize> = BTreeMap::new();
    let unsupported = UNSUPPORTED.iter().flat_map(|group| group.names.iter().map(|(name, ..)| *name));
    for name in settings().filter(|setting| !setting.hidden).map(|setting| setting.name).chain(unsupported) {
        *count.entry(name).or_default() += 1;
    }
    assert!(count.values().all(|count| *count == 1), "{count:?}");
    // KafkaConfig.configDef of Kafka 4.3.0 has 360 settings. Two more belong to its authorizer, three are quotas that can
    // only be set dynamically (QuotaConfig), and 42 exist only in Norn.
    assert_eq!(count.len(), 360 + 2 + 3 + 42);
}

#[test]
fn an_unknown_name_is_an_error_that_suggests_a_similar_one() {
    one_error(
        "\nnum.partitons=3",
        "server.properties:2: unknown setting num.partitons; did you mean num.partitions?",
    );
    one_error(
        "log_retention_hours=3",
        "server.properties:1: unknown setting log_retention_hours; did you mean log.retention.hours?",
    );
    one_error("colour=blue", "server.properties:1: unknown setting colour");
    assert_eq!(
        errors(vec![env("flsh.mode", "sync")]),
        ["NORN_FLSH_MODE: unknown setting flsh.mode; did you mean NORN_FLUSH_MODE?"]
    );
}

#[test]
fn the_error_for_a_removed_setting_contains_the_reason() {
    assert_eq!(
        errors(vec![flag("zookeeper.connect", "zk:2181")]),
        ["--set: zookeeper.connect was removed in Kafka 4: Kafka no longer uses ZooKeeper"]
    );
}

#[test]
fn the_error_for_a_topics_setting_contains_the_brokers_setting() {
    one_error(
        "retention.ms=5",
        "server.properties:1: retention.ms is a setting of topics; the default for all topics is log.retention.ms",
    );
}

#[test]
fn the_error_for_an_invalid_value_contains_the_allowed_ones() {
    let cases = [
        ("num.partitions", "many", "must be an integer, 1 or more"),
        ("num.partitions", "0", "must be an integer, 1 or more"),
        ("auto.create.topics.enable", "yes", "must be true or false"),
        ("flush.mode", "maybe", "must be one of sync, async"),
        ("log.cleanup.policy", "delete,shrink", "must be a list of delete, compact"),
        ("log.retention.bytes", "-2", "must be an integer, -1 or more"),
        ("http.port", "65536", "must be an integer, -1 to 65535"),
        ("log.dirs", " , ", "must be a list of different directories, at least one"),
    ];
    for (name, value, message) in cases {
        let found = errors(vec![flag(name, value)]);
        assert_eq!(found, [format!("--set: {name} = {:?}: {message}", value.trim())]);
    }
}

#[test]
fn all_errors_are_reported_at_once() {
    assert_eq!(errors(file("a.b.c=1\nnum.partitions=0\nlisteners=9092")).len(), 3);
}

#[test]
fn unsupported_settings_for_security_are_errors() {
    for name in ["authorizer.class.name", "security.providers", "ssl.keystore.location"] {
        let found = errors(vec![flag(name, "x")]);
        assert!(found.len() == 1 && found[0].contains("not supported"), "{found:?}");
    }
}

#[test]
fn an_unsupported_setting_with_kafkas_default_causes_no_warning() {
    assert_eq!(
        warnings(
            "group.coordinator.threads=4\nsecurity.inter.broker.protocol=PLAINTEXT\nauthorizer.class.name=\n\
             group.coordinator.rebalance.protocols=consumer, classic, streams\nssl.client.auth=none"
        ),
        [""; 0]
    );
    assert_eq!(
        warnings("group.coordinator.threads=8"),
        [
            "server.properties:1: group.coordinator.threads = \"8\" has no effect: Norn runs all tasks on one pool of num.network.threads"
        ]
    );
}

#[test]
fn a_changed_setting_without_effect_causes_a_warning() {
    assert_eq!(warnings("log.preallocate=false"), [""; 0]);
    assert_eq!(
        warnings("log.preallocate=true"),
        ["server.properties:1: log.preallocate = \"true\": has no effect, Norn never preallocates segments"]
    );
}

#[test]
fn kafkas_configuration_file_for_one_node_is_valid() {
    let text = "
process.roles=broker,controller
node.id=1
controller.quorum.bootstrap.servers=localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT
num.network.threads=3
num.io.threads=8
socket.send.buffer.bytes=102400
socket.receive.buffer.bytes=102400
socket.request.max.bytes=104857600
log.dirs=/tmp/kraft-combined-logs
num.partitions=1
num.recovery.threads.per.data.dir=1
offsets.topic.replication.factor=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
log.retention.hours=168
log.segment.bytes=1073741824
log.retention.check.interval.ms=300000
";
    let config = config(file(text));
    assert_eq!(config.listeners.len(), 1);
    assert_eq!(config.listeners[0].bind.socket_addr(), Some("0.0.0.0:9092".parse().unwrap()));
    assert_eq!(config.listeners[0].advertised.to_string(), "localhost:9092");
    assert_eq!(config.storage.log_dirs, [std::path::PathBuf::from("/tmp/kraft-combined-logs")]);

    let warnings = warnings(text);
    assert!(config.quorum.unwrap().voters.into_keys().eq([1]), "other nodes may join it");
    assert_eq!(warnings, [""; 0]);
}

#[test]
fn listeners_follow_kafkas_rules() {
    let malformed = "must be NAME://host:port, such as PLAINTEXT://127.0.0.1:9092, several separated by commas, each \
                     name and each port once";
    for value in
        ["127.0.0.1:9092", "PLAINTEXT://h", "PLAINTEXT://h:99999", "A://h:1,A://h:2", "A://h:1,B://h:1"]
    {
        let found = errors(vec![flag("listeners", value)]);
        assert_eq!(found, [format!("--set: listeners = {value:?}: {malformed}")]);
    }
    one_error(
        "listeners=SSL://h:1",
        "built-in: ssl.keystore.location = \"\": must be set, since listener SSL uses SSL",
    );
    one_error(
        "listeners=OUT://h:1",
        "server.properties:1: listeners = \"OUT://h:1\": must be a list of names in listener.security.protocol.map; add \
         OUT:PLAINTEXT to that setting, or name the listener PLAINTEXT",
    );
    one_error(
        "listeners=PLAINTEXT://0.0.0.0:9092",
        "server.properties:1: listeners = \"PLAINTEXT://0.0.0.0:9092\": must be an address that clients can connect \
         to, which 0.0.0.0 and [::] are not; set advertised.listeners=PLAINTEXT://HOST:9092",
    );
    one_error(
        "advertised.listeners=OUT://h:1",
        "server.properties:1: advertised.listeners = \"OUT://h:1\": must be a list of names in listeners, which does not \
         contain OUT",
    );
}

#[test]
fn each_listener_has_its_own_advertised_endpoint() {
    let config = config(file(
        "listeners=IN://[::1]:0,OUT://0.0.0.0:9094\nadvertised.listeners=out://kafka.example:443\n\
         listener.security.protocol.map=IN:PLAINTEXT,OUT:plaintext",
    ));
    let advertised: Vec<String> =
        config.listeners.iter().map(|listener| listener.advertised.to_string()).collect();
    assert_eq!(advertised, ["[::1]:0", "kafka.example:443"]);
    assert_eq!(config.listeners[0].bind.socket_addr(), Some("[::1]:0".parse().unwrap()));
}

#[test]
fn a_listener_on_all_interfaces_advertises_the_machines_name() {
    let mut config = config(file("listeners=PLAINTEXT://:9092"));
    config.set_host_name("box");
    assert_eq!(config.listeners[0].advertised.to_string(), "box:9092");
    assert_eq!(config.listeners[0].bind.host, "");
}

#[test]
fn a_voter_listens_where_the_others_connect() {
    assert_eq!(config(file("node.id=7")).quorum, None);
    assert!(config(file("node.id=7\ncontroller.quorum.voters=7@h:9093")).quorum.is_some());
    let quorum = |text: &str| config(file(text)).quorum.unwrap();
    let by_name = quorum("node.id=7\ncontroller.quorum.voters=7@h:9093,8@[::1]:9094").listener;
    assert_eq!((by_name.bind.to_string(), by_name.advertised.to_string()), (":9093".into(), "h:9093".into()));
    let by_ip = quorum("node.id=8\ncontroller.quorum.voters=7@h:9093,8@[::1]:9094");
    assert_eq!(by_ip.listener.bind.to_string(), "[::1]:9094");
    assert_eq!(by_ip.voters.keys().copied().collect::<Vec<_>>(), [7, 8]);

    let others = "controller.quorum.voters=7@h:9093,8@i:9094\nnode.id=9";
    let listeners = "listeners=PLAINTEXT://1.2.3.4:9092,C://1.2.3.4:9095\ncontroller.listener.names=c";
    assert_eq!(quorum(&format!("{others}\n{listeners}")).listener.advertised.port, 9095);
    let found = errors(file(others));
    assert!(found[0].contains("none of them is this node, whose node.id is 9"), "{found:?}");
    let found = errors(file("controller.quorum.voters=1@h:9093,1@i:9094"));
    assert!(found[0].contains("1 is in it twice"), "{found:?}");
}

#[test]
fn clusters_replicate_by_default() {
    let three = config(file("controller.quorum.voters=1@h:1,2@h:2,3@h:3"));
    assert_eq!((three.topics.default_replication_factor, three.offsets.topic_replication_factor), (3, 3));
    assert_eq!(three.values().value("min.insync.replicas"), Some("2"));
    let two = config(file("controller.quorum.voters=1@h:1,2@h:2"));
    assert_eq!((two.topics.default_replication_factor, two.offsets.topic_replication_factor), (2, 2));
    assert_eq!(two.values().value("min.insync.replicas"), Some("1"));
    let stated = "controller.quorum.voters=1@h:1,2@h:2,3@h:3\ndefault.replication.factor=2";
    assert_eq!(config(file(stated)).topics.default_replication_factor, 2);
}

#[test]
fn the_ids_and_roles_of_a_node_agree() {
    assert_eq!(config(file("broker.id=4")).node_id, 4);
    one_error(
        "node.id=2\nbroker.id=1",
        "server.properties:2: broker.id = \"1\": contradicts node.id = 2 (server.properties:1): both are the id of this node",
    );
    let found = errors(file("process.roles=controller"));
    assert!(found[0].contains("no broker could reach this controller"), "{found:?}");
}

#[test]
fn sync_satisfies_intervals_between_syncs_and_async_contradicts_them() {
    let found = warnings("log.flush.interval.messages=1");
    assert!(found.len() == 1 && found[0].contains("before it is acknowledged"), "{found:?}");
    one_error(
        "log.flush.interval.ms=1000\nflush.mode=async",
        "server.properties:1: log.flush.interval.ms = \"1000\": contradicts flush.mode = async \
         (server.properties:2): flush.mode=async never syncs; remove one of the two",
    );
}

#[test]
fn more_replicas_than_one_node_has_cause_a_warning() {
    let found = warnings("min.insync.replicas=2");
    assert!(found.len() == 1 && found[0].contains("acks=all waits for one"), "{found:?}");
    let found = warnings("default.replication.factor=3");
    assert!(found.len() == 1 && found[0].contains("cannot be created"), "{found:?}");
}

#[test]
fn a_higher_layer_takes_precedence_and_within_it_the_finer_unit() {
    let retention = |layers| topic_defaults(&config(layers))["retention.ms"].clone();
    assert_eq!(retention(vec![]), "604800000");
    assert_eq!(retention(file("log.retention.hours=2")), "7200000");
    assert_eq!(retention(file("log.retention.ms=5\nlog.retention.hours=2")), "5");
    let mut layers = file("log.retention.ms=5");
    layers.push(flag("log.retention.minutes", "1"));
    assert_eq!(retention(layers), "60000");
    assert_eq!(retention(file("log.retention.hours=-1")), "-1");
}

#[test]
fn with_two_values_in_a_file_the_later_is_used_with_a_warning() {
    let text = "num.partitions=1\nnum.partitions=2";
    assert_eq!(
        warnings(text),
        [
            "server.properties:2: num.partitions was already set at server.properties:1; the later value is used"
        ]
    );
    assert_eq!(config(file(text)).topics.num_partitions, 2);
}

#[test]
fn described_settings_have_their_source_synonyms_and_dynamic_values() {
    let config = config(file("log.retention.hours=2\nnum.partitions=4"));
    let overrides = Overrides {
        cluster: BTreeMap::from([("log.retention.ms".into(), "9".into())]),
        broker: BTreeMap::new(),
    };
    let all = describe(&config, &overrides, 3);
    let find = |name: &str| all.iter().find(|one| one.name == name).unwrap();
    let retention = find("log.retention.ms");
    assert_eq!(retention.value.as_deref(), Some("9"));
    assert_eq!(retention.source, ConfigSource::DynamicDefaultBroker);
    assert!(!retention.read_only);

    let order: Vec<_> = retention.synonyms.iter().map(|one| (one.name, one.source)).collect();
    assert_eq!(
        order,
        [
            ("log.retention.ms", ConfigSource::DynamicDefaultBroker),
            ("log.retention.hours", ConfigSource::StaticBroker),
            ("log.retention.hours", ConfigSource::Default),
        ]
    );
    assert_eq!(find("num.partitions").source, ConfigSource::StaticBroker);
    assert!(find("num.partitions").read_only);
    assert_eq!(find("default.replication.factor").value.as_deref(), Some("1"));
    let changes = overrides.cluster.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    assert_eq!(topic_defaults(&config.overridden(changes))["retention.ms"], "9");
}

#[test]
fn the_described_settings_are_those_of_kafka_with_norns_values() {
    let found = |text: &str, name: &str| {
        let all = describe(&config(file(text)), &Overrides::default(), 3);
        let one = all.into_iter().find(|one| one.name == name).unwrap();
        (one.value, one.source, one.read_only, one.synonyms.first().map(|set| set.value.clone()))
    };
    let fixed = ConfigSource::Default;
    let stated = ConfigSource::StaticBroker;
    let is = |value: &str, source| (Some(value.to_owned()), source, true, Some(value.to_owned()));
    assert_eq!(found("", "transaction.max.timeout.ms"), is("900000", fixed));
    assert_eq!(found("", "socket.send.buffer.bytes"), is("-1", fixed));
    assert_eq!(found("", "group.coordinator.threads"), is("3", fixed));
    assert_eq!(found("num.network.threads=8", "num.replica.fetchers"), is("4", fixed));
    assert_eq!(found("num.io.threads=5", "num.io.threads"), is("5", stated));
    assert_eq!(found("", "ssl.keystore.location"), (None, fixed, true, None));
    assert_eq!(found("node.id=7", "broker.id"), is("7", stated));
    assert_eq!(found("", "broker.id"), is("1", fixed));
    assert_eq!(found("", "advertised.listeners"), is("PLAINTEXT://127.0.0.1:9092", fixed));

    let stated_both = "listeners=PLAINTEXT://0.0.0.0:1\nadvertised.listeners=PLAINTEXT://a.example:2";
    assert_eq!(found(stated_both, "advertised.listeners"), is("PLAINTEXT://a.example:2", stated));
    let all = describe(&Config::default(), &Overrides::default(), 3);
    // Kafka 4.3.0 describes 340 settings of a broker. Norn describes 49 more, 42 of which exist only in Norn.
    assert_eq!(all.len(), 340 + 49, "{:?}", all.iter().map(|one| one.name).collect::<Vec<_>>());
    assert!(all.array_windows().all(|[one, next]| one.name < next.name));
}

#[test]
fn each_setting_has_an_environment_variable() {
    assert_eq!(property_of_env("NORN_LOG_RETENTION_MS").as_deref(), Some("log.retention.ms"));
    assert_eq!(property_of_env("NORN_"), None);
    assert_eq!(property_of_env("PATH"), None);
    for setting in settings() {
        assert_eq!(property_of_env(&env_of_property(setting.name)).as_deref(), Some(setting.name));
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn no_input_causes_a_panic(
        stated in proptest::collection::vec((0usize..80, "[ -~]{0,24}|-?[0-9]{1,20}|[A-Z]{1,3}://[a-z0-9.:]{0,12}"), 0..8),
        key in "[a-zA-Z._-]{0,40}",
    ) {
        let mut layers: Vec<Layer> = stated.into_iter().filter_map(|(index, value)| {
            settings().nth(index).map(|setting| flag(setting.name, &value))
        }).collect();
        layers.push(flag(&key, "1"));
        let _ = Config::from_layers(layers.clone());
        layers.pop();
        if let Ok((config, _)) = Config::from_layers(layers) {
            describe(&config, &Overrides::default(), 3);
            topic_defaults(&config);
        }
        let _ = nearest(&key);
    }

    #[test]
    fn no_number_within_the_bounds_causes_a_panic(index in 0usize..80, number: i64) {
        let setting = settings().nth(index).filter(|setting| setting.check(&number.to_string()).is_ok());
        if let Some(setting) = setting {
            let _ = Config::from_layers(vec![flag(setting.name, &number.to_string())]);
        }
    }
}
