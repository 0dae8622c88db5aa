//! Properties of configuration files.

use norn::settings::from_file;
use norn_config::{Config, review_variables, with_image_variables};
use norn_core::throttle::ThrottledReplicas;
use norn_protocol::types::{NodeId, PartitionIndex};

/// Any file is either a valid configuration or gives error messages of one line, each with the name of the file.
/// Any text is a list of throttled replicas, and another entry at its end is listed.
pub fn config_file(input: &[u8]) {
    let listed = ThrottledReplicas::parse(&format!("{},3:4", String::from_utf8_lossy(input)));
    assert!(listed.contains(PartitionIndex(3), NodeId(4)));
    image_variables(input);
    initial_topics(input);
    for path in ["server.properties", "norn.toml", "norn.conf"] {
        let layers = match from_file(path, input) {
            Ok(layers) => layers,
            Err(error) => {
                check_message(&error.to_string(), path);
                continue;
            }
        };
        if let Err(errors) = Config::from_layers(layers) {
            assert!(!errors.is_empty(), "a refusal has a reason");
        }
    }
}

/// The input as the value of `create.topics`.
fn initial_topics(input: &[u8]) {
    match norn::topic::initial::parse_list(&String::from_utf8_lossy(input)) {
        Ok(topics) => {
            for topic in topics {
                assert!(norn_protocol::topic::validate(&topic.name).is_ok());
                assert!(topic.partitions.is_none_or(|count| count > 0));
                assert!(topic.replicas.is_none_or(|count| count > 0));
            }
        }
        Err(error) => assert!(!error.to_string().contains(char::is_control), "{error:?}"),
    }
}

/// The same lines as the variables of Kafka's images, where each file has the input as its content.
fn image_variables(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let variable = |(name, value): (&str, &str)| {
        (format!("KAFKA_{}", name.trim().to_uppercase().replace('.', "_")), value.to_owned())
    };
    let variables: Vec<_> = text.lines().filter_map(|line| line.split_once('=')).map(variable).collect();
    let layers = with_image_variables(vec![], &variables, &|_| Ok(input.to_vec()));
    if let Ok(Ok((config, _))) = layers.map(Config::from_layers) {
        for error in review_variables(&config, &variables).err().unwrap_or_default() {
            assert!(error.contains("KAFKA_"), "a message names its variable: {error}");
        }
    }
}

fn check_message(message: &str, path: &str) {
    assert!(message.contains(path), "a message names its file: {message}");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::config_file;
    use crate::nearly::nearly;

    fn file() -> impl Strategy<Value = Vec<u8>> {
        const NAMES: &[&str] = &[
            "listeners",
            "advertised.listeners",
            "log.dirs",
            "log.retention.ms",
            "log.segment.bytes",
            "node.id",
            "process.roles",
            "num.partitions",
            "flush.mode",
            "ssl.keystore.location",
            "no.such.setting",
        ];
        const VALUES: &[&str] = &[
            "PLAINTEXT://:9092",
            "PLAINTEXT://[::1]:0,B://x:1",
            "a,b",
            "-1",
            "9223372036854775807",
            "1",
            "sync",
            "\"text\"",
            "[1, 2]",
            "true",
            "",
        ];
        const SEPARATORS: &[&str] = &[" = ", "=", ":", " ", "\\\n"];

        let line =
            (prop::sample::select(NAMES), prop::sample::select(SEPARATORS), prop::sample::select(VALUES));
        let line = line.prop_map(|(name, separator, value)| format!("{name}{separator}{value}\n"));
        prop::collection::vec(line, 0..8).prop_map(|lines| lines.concat().into_bytes())
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_file_is_a_configuration_or_gives_errors(
            random in prop::collection::vec(any::<u8>(), 0..200),
            nearly_right in nearly(file()),
        ) {
            config_file(&random);
            config_file(&nearly_right);
        }
    }
}
