//! Finds the JAAS file in `KAFKA_OPTS`, the variable with which Kafka's scripts pass options to Java.

use std::path::Path;

use norn_config::{Layer, Source, sasl::JAAS_FILE};

const VARIABLE: &str = "KAFKA_OPTS";
const OPTION: &str = "-Djava.security.auth.login.config=";
/// Bitnami's image writes this file itself, from its variables or from [`MOUNTED_FOR_BITNAMI`]. Older images have the second path.
const WRITTEN_BY_BITNAMI: [&str; 2] =
    ["/opt/bitnami/kafka/config/kafka_jaas.conf", "/opt/bitnami/kafka/conf/kafka_jaas.conf"];
const MOUNTED_FOR_BITNAMI: &str = "/bitnami/kafka/config/kafka_jaas.conf";

/// Returns a layer that sets the JAAS file from `KAFKA_OPTS`, if `layers` enable PLAIN and name no other JAAS file. Otherwise the
/// variable is ignored, because it is often set only for Kafka's tools.
pub fn jaas_file(layers: &[Layer]) -> Option<Layer> {
    let enables_plain = |layer: &Layer| {
        layer.key.ends_with("sasl.enabled.mechanisms") && layer.value.to_ascii_uppercase().contains("PLAIN")
    };
    if !layers.iter().any(enables_plain) || layers.iter().any(|layer| layer.key == JAAS_FILE) {
        return None;
    }
    let options = std::env::var(VARIABLE).ok()?;
    let mut path = path_in(&options)?;
    if WRITTEN_BY_BITNAMI.contains(&path) || path == MOUNTED_FOR_BITNAMI {
        path = [path, MOUNTED_FOR_BITNAMI].into_iter().find(|path| may_exist(path))?;
    }
    Some(Layer::new(Source::Env { var: VARIABLE.to_owned() }, JAAS_FILE, path))
}

/// Returns whether the file may exist. A permission error counts as existing, so that startup reports the error.
#[allow(clippy::disallowed_methods, reason = "the simulation does not run this module")]
fn may_exist(path: &str) -> bool {
    Path::new(path).try_exists().unwrap_or(true)
}

/// Finds the file's path in Java's options. As in Java, the last option counts. The path may begin with a second `=`, and may be a URL.
fn path_in(options: &str) -> Option<&str> {
    let value = options.split_whitespace().rev().find_map(|option| option.strip_prefix(OPTION))?;
    let value = value.trim_start_matches('=').trim_matches(['"', '\'']);
    Some(value.strip_prefix("file://").or_else(|| value.strip_prefix("file:")).unwrap_or(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_option_names_the_file() {
        for value in ["/etc/jaas.conf", "=/etc/jaas.conf", "file:/etc/jaas.conf", "file:///etc/jaas.conf"] {
            assert_eq!(
                path_in(&format!("{OPTION}/old -Xmx1G {OPTION}{value} -Dx=y")),
                Some("/etc/jaas.conf")
            );
        }
        assert_eq!(path_in("-Xmx1G"), None);
    }
}
