//! Finds the JAAS file in `KAFKA_OPTS`, the variable with which Kafka's scripts pass options to Java.

use std::path::Path;

use norn_config::jaas::{self, LoginModule};
use norn_config::{Layer, Source, sasl::JAAS_FILE};
use norn_env::{files, text};

use crate::output::warn;

const VARIABLE: &str = "KAFKA_OPTS";
const OPTION: &str = "-Djava.security.auth.login.config=";
/// Bitnami's image writes this file itself, from its variables or from [`MOUNTED_FOR_BITNAMI`]. Older images have the second path.
const WRITTEN_BY_BITNAMI: [&str; 2] =
    ["/opt/bitnami/kafka/config/kafka_jaas.conf", "/opt/bitnami/kafka/conf/kafka_jaas.conf"];
const MOUNTED_FOR_BITNAMI: &str = "/bitnami/kafka/config/kafka_jaas.conf";
const JAAS_CONFIG: &str = "sasl.jaas.config";
const CLIENT_SECTION: &str = "KafkaClient";

/// Returns a layer that sets the JAAS file from `KAFKA_OPTS`, if `layers` enable PLAIN and name no other JAAS file. Otherwise the
/// variable is ignored, because it is often set only for Kafka's tools.
pub fn jaas_file(layers: &[Layer]) -> Option<Layer> {
    let enables_plain = |layer: &Layer| {
        layer.key.ends_with("sasl.enabled.mechanisms") && layer.value.to_ascii_uppercase().contains("PLAIN")
    };
    if !layers.iter().any(enables_plain) || layers.iter().any(|layer| layer.key == JAAS_FILE) {
        return None;
    }
    Some(Layer::new(Source::Env { var: VARIABLE.to_owned() }, JAAS_FILE, stated_path()?))
}

/// Returns a layer with the login in the JAAS file's section `KafkaClient`, if a client's `layers` ask for SASL and have no login
/// module or user of their own. An unusable file is only a warning, since the login may need nothing from it.
pub async fn client_login(layers: &[Layer]) -> Option<Layer> {
    let asks_for_sasl =
        |layer: &Layer| layer.key == "security.protocol" && layer.value.to_ascii_uppercase().contains("SASL");
    let has_login = |layer: &Layer| layer.key == JAAS_CONFIG || layer.key == "sasl.username";
    if !layers.iter().any(asks_for_sasl) || layers.iter().any(has_login) {
        return None;
    }

    let path = stated_path()?;
    let sections = match files::read(Path::new(&path)).await {
        Ok(content) => jaas::parse_file(&text::decode_lossy(&content)).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    let sections = sections
        .inspect_err(|error| warn(&format!("{VARIABLE} names {path}, which is unusable: {error}")))
        .ok()?;
    let module = sections.get(CLIENT_SECTION)?.first()?;
    Some(Layer::new(Source::Env { var: VARIABLE.to_owned() }, JAAS_CONFIG, inline(module)))
}

/// Writes a login module as a value of `sasl.jaas.config`.
fn inline(module: &LoginModule) -> String {
    let quoted = |text: &str| {
        let escaped =
            text.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n").replace('\r', r"\r");
        format!("\"{escaped}\"")
    };
    let mut words = vec![module.class.clone(), "required".to_owned()];
    words.extend(module.options.iter().map(|(name, value)| format!("{name}={}", quoted(value.expose()))));
    words.join(" ") + ";"
}

fn stated_path() -> Option<String> {
    let options = std::env::var(VARIABLE).ok()?;
    let mut path = path_in(&options)?;
    if WRITTEN_BY_BITNAMI.contains(&path) || path == MOUNTED_FOR_BITNAMI {
        path = [path, MOUNTED_FOR_BITNAMI].into_iter().find(|path| may_exist(path))?;
    }
    Some(path.to_owned())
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
    fn a_login_module_keeps_its_options_when_it_is_written_inline() {
        let modules = jaas::parse_modules(r#"a.B required username=admin password='"\\;\n\r x';"#).unwrap();
        assert_eq!(jaas::parse_modules(&inline(&modules[0])), Ok(modules));
    }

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
