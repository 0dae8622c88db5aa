//! Which settings the variables of Kafka's images give.

use std::io;
use std::path::Path;

use super::*;
use crate::property_of_env;

fn read(path: &Path) -> io::Result<Vec<u8>> {
    match path.to_str().unwrap() {
        "/etc/kafka/secrets/pass" => Ok("\u{feff}s3cret\r\n".into()),
        path if path.starts_with("/opt/bitnami/kafka/config/certs/") => Ok("content".into()),
        _ => Err(io::ErrorKind::NotFound.into()),
    }
}

/// The configuration and what the reviews log, or the errors. Words in lower case are lines of a file, and the others are variables.
fn load(words: &str) -> Result<(Config, String), Vec<String>> {
    let mut layers = vec![];
    let mut variables = vec![];
    for (name, value) in words.split_whitespace().map(|word| word.split_once('=').unwrap()) {
        if name.starts_with(char::is_lowercase) {
            layers.push(Layer::new(Source::File { path: "file".into(), line: 1 }, name, value));
        } else {
            layers.extend(
                property_of_env(name).map(|key| Layer::new(Source::Env { var: name.into() }, key, value)),
            );
            variables.push((name.to_owned(), value.to_owned()));
        }
    }

    let layers = with_image_variables(layers, &variables, &read).map_err(|error| vec![error])?;
    let (config, _) = Config::from_layers(layers.clone()).map_err(|errors| vec![errors[0].to_string()])?;
    let mut log = review_overridden(&config, &layers)?;
    log.extend(review_variables(&config, &variables)?);
    Ok((config, log.join("\n")))
}

#[test]
fn variables_become_settings_without_a_warning() {
    let apache = "KAFKA_LISTENERS=SSL://:1 KAFKA_SSL_KEYSTORE_FILENAME=k.jks KAFKA_SSL_KEY_CREDENTIALS=pass";
    let bitnami = "KAFKA_CFG_LISTENERS=SSL://:1 KAFKA_CERTIFICATE_PASSWORD_FILE=/etc/kafka/secrets/pass";
    for (words, name, value) in [
        ("KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://kafka:29092", "listeners", Some("PLAINTEXT://:29092")),
        (
            "KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://a:1 listeners=PLAINTEXT://b:2",
            "listeners",
            Some("PLAINTEXT://b:2"),
        ),
        ("KAFKA_NUM_PARTITIONS=", "num.partitions", Some("1")),
        ("KAFKA_SSL_ENDPOINT_IDENTIFICATION_ALGORITHM=", "ssl.endpoint.identification.algorithm", Some("")),
        ("KAFKA_SSL_KEY_PASSWORD_FILE=/etc/kafka/secrets/pass", "ssl.key.password", Some("s3cret")),
        ("KAFKA_NODE_ID=1 CLUSTER_ID=a", "cluster.id", Some("a")),
        ("CLUSTER_ID=a", "cluster.id", None),
        ("KAFKA_INITIAL_CONTROLLERS=1@a:1:x,2@[::1]:2", "controller.quorum.voters", Some("1@a:1,2@[::1]:2")),
        (apache, "ssl.keystore.location", Some("/etc/kafka/secrets/k.jks")),
        (apache, "ssl.key.password", Some("s3cret")),
        (bitnami, "ssl.keystore.location", Some("/opt/bitnami/kafka/config/certs/kafka.keystore.jks")),
        (bitnami, "ssl.truststore.password", Some("s3cret")),
        (bitnami, "ssl.client.auth", Some("required")),
        ("KAFKA_CFG_LISTENERS=SASL_PLAINTEXT://:1", "sasl.bootstrap.user", None),
    ] {
        let (config, log) = load(words).expect(words);
        assert_eq!((config.values().value(name), log.as_str()), (value, ""), "{words}");
    }
}

#[test]
fn underscores_spell_listeners_and_mechanisms() {
    for scope in ["SASL__SSL_SCRAM___SHA___256", "SASL_SSL_SCRAM_SHA_256", "SASL_SSL_SCRAM-SHA-256"] {
        let (config, _) = load(&format!("KAFKA_LISTENER_NAME_{scope}_CONNECTIONS_MAX_REAUTH_MS=7")).unwrap();
        assert_eq!(
            config.values().of_mechanism("SASL_SSL", "SCRAM-SHA-256").value("connections.max.reauth.ms"),
            Some("7")
        );
    }
}

#[test]
fn the_higher_source_counts_and_the_other_is_named() {
    for (words, name, number, named) in [
        (
            "num.partitions=2 KAFKA_NUM_PARTITIONS=3",
            "num.partitions",
            3,
            "overrides num.partitions of file:1",
        ),
        ("KAFKA_CFG_NUM_PARTITIONS=2 KAFKA_NUM_PARTITIONS=3", "num.partitions", 2, "KAFKA_NUM_PARTITIONS"),
        (
            "NORN_LOG_RETENTION_MINUTES=1 KAFKA_LOG_RETENTION_MS=3",
            "log.retention.ms",
            60_000,
            "KAFKA_LOG_RETENTION_MS",
        ),
        (
            "log.retention.ms=-1 KAFKA_LOG_RETENTION_HOURS=1",
            "log.retention.ms",
            -1,
            "KAFKA_LOG_RETENTION_HOURS",
        ),
        ("NORN_NODE_ID=2 KAFKA_BROKER_ID=3", "node.id", 2, "KAFKA_BROKER_ID"),
        ("KAFKA_BROKER_ID=0 KAFKA_ZOOKEEPER_CONNECT=z:1", "node.id", 0, "KAFKA_ZOOKEEPER_CONNECT"),
    ] {
        let (config, log) = load(words).expect(words);
        assert!(config.values().number(name) == Some(number) && log.contains(named), "{words}: {log}");
    }
}

#[test]
fn what_cannot_work_prevents_the_start_without_showing_a_password() {
    for (words, advice) in [
        ("KAFKA_NUM_PARTITIONS=many", "KAFKA_NUM_PARTITIONS: num.partitions"),
        ("KAFKA_CLUSTER_ID=é", "letters, digits"),
        ("KAFKA_BROKER_ID=2 KAFKA_ZOOKEEPER_CONNECT=z:1", "KAFKA_CONTROLLER_QUORUM_VOTERS"),
        ("KAFKA_NODE_ID_COMMAND=hostname", "no shell commands"),
        ("KAFKA_SSL_KEY_CREDENTIALS=s3cret", "a file in /etc/kafka/secrets"),
        ("KAFKA_SSL_KEYSTORE_FILENAME=k", "nothing is encrypted"),
        ("KAFKA_CFG_LISTENERS=SSL://:1 KAFKA_CERTS_DIR=/none", "kafka.truststore.jks in /none"),
        ("KAFKA_TLS_PLAINTEXT_CLIENT_AUTH=required", "asks for protection"),
        ("KAFKA_CLIENT_USERS=a KAFKA_CLIENT_PASSWORDS=s3cret", "give a listener the protocol"),
        (
            "KAFKA_CFG_LISTENERS=SASL_PLAINTEXT://:1 KAFKA_CLIENT_USERS=a,b KAFKA_CLIENT_PASSWORDS=s3cret",
            "for each user",
        ),
        ("KAFKA_LISTENERS=SSL://:1 NORN_LISTENERS=PLAINTEXT://:1", "unset NORN_LISTENERS"),
        ("listeners=SASL_PLAINTEXT://:1 KAFKA_LISTENERS=PLAINTEXT://:1", "remove one of the two"),
    ] {
        let errors = load(words).map(|(_, log)| log).expect_err(words).join("\n");
        assert!(errors.contains(advice) && !errors.contains("s3cret"), "{words}: {errors}");
    }
}
