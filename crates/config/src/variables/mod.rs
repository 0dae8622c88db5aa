//! The environment variables of Kafka's images: `KAFKA_*`, and Bitnami's `KAFKA_CFG_*`. `images` turns them into settings.
//!
//! This file reviews the variables that remain without effect: unknown and overridden ones, misspelt `NORN_*` ones, and Java's options in
//! `KAFKA_OPTS`. A variable that asks for protection which the node lacks prevents startup. A warning names the others.
//! No message shows a value.

mod bitnami;
mod escapes;
mod images;
#[cfg(test)]
mod images_tests;
mod java;
mod protection;
#[cfg(test)]
mod tests;
mod translation;
mod zookeeper;

use std::collections::BTreeMap;

use super::joined::is_for_security;
use super::source::{Layer, Source, env_of_property};
use super::typed::Config;
use super::unsupported::unsupported;
use super::values::nearest;
use super::{scoped, setting};
pub use images::with_image_variables;
use protection::Node;

const JAVA_OPTIONS: &str = "KAFKA_OPTS";
const PREFIXES: [&str; 3] = ["KAFKA_CFG_", "KAFKA_", "NORN_"];

/// The names that only the scripts of Apache's, Confluent's and Bitnami's images know, and the settings that they stand for.
const OF_IMAGES: [(&str, &str); 6] = [
    ("client.users.file", "sasl.bootstrap.user"),
    ("client.users", "sasl.bootstrap.user"),
    ("ssl.keystore.filename", "ssl.keystore.location"),
    ("ssl.truststore.filename", "ssl.truststore.location"),
    ("tls.client.auth", "ssl.client.auth"),
    ("tls.truststore.file", "ssl.truststore.location"),
];

/// The largest number of characters by which a name may differ from a security setting and still count as that setting.
const TYPOS_MAX: usize = 2;

/// Reviews the names and values of a process's `variables`. Returns a warning about those without effect, or else the errors.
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
    let mut errors = vec![];
    let mut others = vec![];
    for (var, (name, value)) in unread.iter().filter(|(var, (name, _))| !has_effect(config, var, name)) {
        // A misspelt `NORN_CONFIG` is an error, because the ignored file may contain any security setting.
        let is_lost_file = name == "config" && var.to_ascii_uppercase().contains("NORN_");
        if name == "opts" {
            errors.extend(java::errors(&node, var, value));
        } else if is_lost_file || !node.gives(name, value) {
            errors.push(format!(
                "{var} asks for protection that this node would lack, since the variable has no effect: {}",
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
            "Norn takes no settings from {}: it has no such setting, or another source overrides it",
            others.join(", ")
        )
    });
    if errors.is_empty() {
        return Ok(warning);
    }
    errors.extend(warning);
    Err(errors)
}

/// Returns a warning for each of the `variables` of Kafka's images whose backslashes can be read in two ways.
pub fn review_escapes(variables: &[(String, String)]) -> Vec<String> {
    variables
        .iter()
        .filter_map(|(var, value)| escapes::warning(var, &images::name_of(var)?, value.trim_ascii()))
        .collect()
}

/// Reviews the settings of a file, among the `layers`, that variables of Kafka's images override. Such a variable may be a leftover.
/// `NORN_LISTENERS` is reviewed too, because Norn's image sets it by default.
/// Returns a warning for each, or else the errors for lost protection.
pub fn review_overridden(config: &Config, layers: &[Layer]) -> Result<Vec<String>, Vec<String>> {
    let of_file = layers.iter().filter(|layer| matches!(layer.source, Source::File { .. }));
    let of_file: BTreeMap<_, _> = of_file.map(|layer| (layer.key.as_str(), layer)).collect();
    let node = Node::new(config, of_file.iter().map(|(name, layer)| (*name, layer.value.trim())).collect());
    let dotted = |name: &str| name.to_ascii_lowercase().replace(['_', '-'], ".");
    let mut warnings = vec![];
    let mut errors = vec![];
    for (name, used) in config.values().all_stated() {
        let is_listeners = name == "listeners" && matches!(used.source, Source::Env { .. });
        if !is_listeners && !used.source.is_of_image() {
            continue;
        }
        let is_overridden =
            |layer: &&&Layer| dotted(&layer.key) == dotted(name) && layer.value.trim() != used.value;
        let Some(Layer { source, key, value }) = of_file.values().find(is_overridden) else { continue };
        let fact = format!("{} overrides {key} of {source}", used.source);
        if value.trim().is_empty() || node.gives(key, value.trim()) {
            warnings.push(fact);
        } else {
            errors.push(format!(
                "{fact}, which asks for protection that this node would lack: remove one of the two"
            ));
        }
    }
    if errors.is_empty() { Ok(warnings) } else { Err(errors) }
}

/// Returns whether the configuration has a value from the variable, which stands for the setting `name`.
fn has_effect(config: &Config, var: &str, name: &str) -> bool {
    let source = Source::Env { var: var.to_owned() };
    let values = config.values();
    // Provider settings are applied and removed before the configuration is built, so they are not among its values.
    let is_of_provider = source.is_of_image() && name.starts_with("config.providers.");
    let yields_to_synonym = values.stated(name).is_some() && !values.effective().contains_key(name);
    is_of_provider
        || (var != JAVA_OPTIONS
            && !yields_to_synonym
            && values.all_stated().any(|(_, used)| used.source == source))
}

/// Returns the setting that a variable stands for, unless it is a correctly spelt `NORN_*` variable or belongs to another
/// program.
fn setting_of(var: &str) -> Option<String> {
    if var.starts_with("NORN_") {
        return None;
    }

    // A file of variables may begin with a byte order mark.
    let plain = var.trim_start_matches(|c: char| c == '\u{feff}' || c.is_whitespace()).to_ascii_uppercase();
    let rest = PREFIXES.iter().find_map(|prefix| plain.strip_prefix(prefix))?;
    // Kafka's images write an underscore as two, and a dash as three.
    let words = rest.trim().split(['_', '.', '-']).filter(|word| !word.is_empty());
    let name = words.collect::<Vec<_>>().join(".").to_ascii_lowercase();
    if let Some((_, known)) = OF_IMAGES.iter().find(|(own, _)| *own == name) {
        return Some((*known).to_owned());
    }
    if let Some(listener) = name.strip_circumfix("tls.", ".client.auth") {
        return Some(format!("listener.name.{listener}.ssl.client.auth"));
    }

    // Do not treat `ssl.` as a misspelling of `sasl.`. Ignoring such a name is safe, because the listener's protocol determines
    // whether clients must authenticate.
    let is_other_family = |known: &str| name.starts_with("ssl.") && known.starts_with("sasl.");
    let is_meant = |known: &&str| {
        (is_for_security(known) || *known == "listeners")
            && !is_other_family(known)
            && strsim::damerau_levenshtein(known, &name) <= TYPOS_MAX
    };
    Some(nearest(&name).filter(is_meant).map_or_else(|| name.clone(), str::to_owned))
}

fn advice(config: &Config, name: &str) -> String {
    if setting(name).is_none()
        && let Some(unsupported) = scoped::endings(name).chain([name]).find_map(unsupported)
    {
        return format!("{}; unset the variable to start without it", unsupported.reason);
    }
    if name == super::sasl::FIRST_USER {
        return "give a listener the protocol SASL_SSL or SASL_PLAINTEXT, or unset the variable to start without logins".to_owned();
    }
    if let Some(other @ Source::Env { .. }) = config.values().stated(name).map(|stated| &stated.source) {
        return format!("change or unset {other}, which takes precedence");
    }

    let is_flag =
        config.values().stated(name).is_some_and(|stated| matches!(stated.source, Source::Flag { .. }));
    let flag =
        if is_flag { format!(" and remove --set {name}, which takes precedence") } else { String::new() };
    format!("set {}{flag}, or unset the variable to start without that protection", env_of_property(name))
}
