//! Reviews the environment variables that look like settings, but that Norn does not read: those of Kafka's images (`KAFKA_*`, and
//! Bitnami's `KAFKA_CFG_*`), misspelt `NORN_*` ones, and Java's options in `KAFKA_OPTS`.
//!
//! One that asks for protection which the node lacks prevents the start. The others are named. No message has a value.

mod java;
mod protection;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::joined::is_for_security;
use super::source::{env_of_property, Source};
use super::typed::Config;
use super::unsupported::unsupported;
use super::values::nearest;
use super::{scoped, setting};
use protection::Node;

const JAVA_OPTIONS: &str = "KAFKA_OPTS";
const PREFIXES: [&str; 3] = ["KAFKA_CFG_", "KAFKA_", "NORN_"];

/// The names that only the scripts of Apache's, Confluent's and Bitnami's images know, and the settings that they stand for.
const OF_IMAGES: [(&str, &str); 5] = [
    ("client.users", "sasl.bootstrap.user"),
    ("ssl.keystore.filename", "ssl.keystore.location"),
    ("ssl.truststore.filename", "ssl.truststore.location"),
    ("tls.client.auth", "ssl.client.auth"),
    ("tls.truststore.file", "ssl.truststore.location"),
];

/// A name counts as that of a setting for security if it differs by at most so many characters.
const TYPOS_MAX: usize = 2;

/// Reviews the names and values of a process's `variables`. Returns a warning about those that are not read, or else the errors.
pub fn review_variables(
    config: &Config,
    variables: &[(String, String)],
) -> Result<Option<String>, Vec<String>> {
    let mut unread = BTreeMap::new();
    for (var, value) in variables.iter().filter(|(_, value)| !value.trim().is_empty()) {
        if let Some(name) = setting_of(var) {
            // Quotes remain in a value that comes from a file for `docker run`.
            unread.insert(var.escape_debug().to_string(), (name, value.trim().trim_matches(['"', '\''])));
        }
    }
    let node = Node::new(config, unread.values().map(|(name, value)| (name.as_str(), *value)).collect());
    let (mut errors, mut others) = (vec![], vec![]);
    for (var, (name, value)) in &unread {
        // The file that a misspelt `NORN_CONFIG` names may ask for anything.
        let is_lost_file = name == "config" && var.to_ascii_uppercase().contains("NORN_");
        if name == "opts" {
            errors.extend(java::errors(&node, var, value));
        } else if is_lost_file || !node.gives(name, value) {
            errors.push(format!(
                "{var} asks for protection that this node would lack, since Norn does not read it: {}",
                advice(config, name)
            ));
            continue;
        }
        others.push(var.as_str());
    }
    let from_options = Source::Env { var: JAVA_OPTIONS.to_owned() };
    if config.values().stated(super::sasl::JAAS_FILE).is_some_and(|stated| stated.source == from_options) {
        others.retain(|var| *var != JAVA_OPTIONS);
    }
    let warning = (!others.is_empty()).then(|| {
        format!(
            "Norn takes no settings from {}. For a setting among them, begin the variable's name with NORN_",
            others.join(", ")
        )
    });
    if errors.is_empty() {
        return Ok(warning);
    }
    errors.extend(warning);
    Err(errors)
}

/// The setting that a variable stands for, unless Norn reads the variable or it belongs to another program.
fn setting_of(var: &str) -> Option<String> {
    // A file of variables may begin with a byte order mark.
    let plain = var.trim_start_matches(|c: char| c == '\u{feff}' || c.is_whitespace()).to_ascii_uppercase();
    let rest = PREFIXES
        .iter()
        .find_map(|prefix| plain.strip_prefix(prefix))
        .filter(|_| !var.starts_with("NORN_"))?;
    // Kafka's images write an underscore as two, and a dash as three.
    let words = rest.trim().split(['_', '.', '-']).filter(|word| !word.is_empty());
    let name = Vec::from_iter(words).join(".").to_ascii_lowercase();
    if let Some((_, known)) = OF_IMAGES.iter().find(|(own, _)| *own == name) {
        return Some((*known).to_owned());
    }
    let is_meant = |known: &&str| {
        (is_for_security(known) || *known == "listeners")
            && strsim::damerau_levenshtein(known, &name) <= TYPOS_MAX
    };
    Some(nearest(&name).filter(is_meant).map_or_else(|| name.clone(), str::to_owned))
}

fn advice(config: &Config, name: &str) -> String {
    if let Some(unsupported) =
        scoped::endings(name).chain([name]).find_map(unsupported).filter(|_| setting(name).is_none())
    {
        return format!("{}; unset the variable to start without it", unsupported.reason);
    }
    let is_flag =
        config.values().stated(name).is_some_and(|stated| matches!(stated.source, Source::Flag { .. }));
    let flag =
        if is_flag { format!(" and remove --set {name}, which takes precedence") } else { String::new() };
    format!("set {}{flag}, or unset the variable to start without that protection", env_of_property(name))
}
