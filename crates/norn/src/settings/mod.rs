//! Reads settings from a configuration file, `NORN_*` variables and `--set`. `norn_config` validates and combines
//! them.

pub mod kafka_opts;
mod kubernetes;
#[cfg(test)]
mod tests;
mod toml_file;

use std::ffi::OsString;
use std::path::Path;

use norn_config::file::{self, Entry, SyntaxError};
pub use norn_config::file::{SettingsError, providers};
use norn_config::{Layer, Source, property_of_env, shown_name};
use norn_env::text;
use providers::Surroundings;

/// The format of a configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Java's properties, like Kafka's `server.properties`.
    Properties,
    Toml,
}

impl Format {
    /// Detects the format by the file's extension, or else by its text: only TOML has `[table]` lines and quoted values.
    pub fn of(path: &str, text: &str) -> Format {
        match path.rsplit('.').next() {
            Some("toml") => return Format::Toml,
            Some("properties") => return Format::Properties,
            _ => {}
        }
        let is_toml = |line: &str| {
            let line = line.trim();
            let value = line.split_once('=').map(|(_, value)| value.trim());
            (line.starts_with('[') && line.ends_with(']'))
                || (!line.starts_with(['#', '!'])
                    && value.is_some_and(|value| value.starts_with(['"', '\''])))
        };
        // A line that continues a value may have quotes, as those of `sasl.jaas.config` do.
        let mut with_previous = text.lines().zip(std::iter::once("").chain(text.lines()));
        if with_previous.any(|(line, previous)| !previous.ends_with('\\') && is_toml(line)) {
            Format::Toml
        } else {
            Format::Properties
        }
    }
}

/// Returns the settings in a configuration file. `path` is only used for error messages and to detect the format.
pub fn from_file(path: &str, content: &[u8]) -> Result<Vec<Layer>, SettingsError> {
    file::layers(path, content, |text| match Format::of(path, text) {
        Format::Properties => file::parse_properties(text),
        Format::Toml => toml_file::parse(text),
    })
}

/// `NORN_*` variables that are not settings: options of the command line, and variables of tests.
const NOT_SETTINGS: [&str; 7] = [
    "NORN_LOG",
    "NORN_LOG_FORMAT",
    "NORN_CONFIG",
    "NORN_BOOTSTRAP_SERVER",
    "NORN_COMMAND_CONFIG",
    "NORN_DEV_HOST",
    "NORN_DEV_URL",
];
const TEST_PREFIX: &str = "NORN_TEST_";

/// Returns the settings in the environment, sorted by name. Empty variables are ignored.
pub fn from_environment(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Vec<Layer>, SettingsError> {
    let mut layers = Vec::new();
    for (var, value) in variables {
        let Ok(var) = var.into_string() else { continue };
        if value.is_empty() || !is_setting(&var) {
            continue;
        }
        let Some(key) = property_of_env(&var) else { continue };
        if kubernetes::is_service_variable(&var, &value.to_string_lossy()) {
            continue;
        }
        let Ok(value) = value.into_string() else { return Err(SettingsError::EnvNotUtf8 { var }) };
        layers.push(Layer::new(Source::Env { var }, key, value));
    }
    layers.sort_by(|a, b| a.key.cmp(&b.key));
    Ok(layers)
}

/// Returns all variables as text, without those that Kubernetes sets for Services.
pub(crate) fn own_variables(variables: impl Iterator<Item = (OsString, OsString)>) -> Vec<(String, String)> {
    let texts = variables
        .map(|(var, value)| (var.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()));
    texts.filter(|(var, value)| !kubernetes::is_service_variable(var, value)).collect()
}

fn is_setting(var: &str) -> bool {
    !NOT_SETTINGS.contains(&var) && !var.starts_with(TEST_PREFIX)
}

/// Returns the settings in `--set key=value` arguments.
pub fn from_arguments(sets: &[String]) -> Result<Vec<Layer>, SettingsError> {
    let layer = |arg: &String| {
        let (key, value) = arg.split_once('=').ok_or_else(|| SettingsError::Set { arg: shown_name(arg) })?;
        Ok(Layer::new(Source::Flag { arg: arg.clone() }, key.trim(), value))
    };
    sets.iter().map(layer).collect()
}

/// Replaces the `config.providers` placeholders in `layers` with values from files and environment variables.
pub fn resolve_placeholders(layers: Vec<Layer>) -> Result<Vec<Layer>, SettingsError> {
    Ok(providers::resolve(layers, &Machine)?)
}

struct Machine;

#[allow(clippy::disallowed_methods, reason = "the simulation passes its settings to the broker")]
impl Surroundings for Machine {
    fn file(&self, path: &Path) -> std::io::Result<String> {
        let bytes = std::fs::read(path)?;
        Ok(text::decode(&bytes)?)
    }

    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }
}
