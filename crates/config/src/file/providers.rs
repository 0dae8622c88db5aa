//! Replaces placeholders such as `${file:/run/secrets.properties:password}` in values, as Kafka's `config.providers` do
//! (KIP-421). This keeps secrets out of the configuration file.
//!
//! Kafka leaves a placeholder in place if its value is missing, which makes the placeholder the password. Here that is an error.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path};

use norn_core::metadata::list;
use regex_lite::Regex;

use super::properties;
use crate::{Layer, Source, check_not_joined, is_secret, setting};

const PROVIDERS: &str = "config.providers";
const PREFIX: &str = "config.providers.";
const PACKAGE: &str = "org.apache.kafka.common.config.provider.";
const CLASSES: &str = "FileConfigProvider, DirectoryConfigProvider or EnvVarConfigProvider";
/// The usual provider names. In a secret, a placeholder with one of these names is certainly not meant literally.
const USUAL_NAMES: [&str; 4] = ["file", "dir", "directory", "env"];

/// A provider or a placeholder that cannot be used. The message contains no value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{at}: {name}: {reason}")]
pub struct ProviderError {
    at: Source,
    name: String,
    reason: String,
}

fn error(layer: &Layer, reason: impl Into<String>) -> ProviderError {
    ProviderError { at: layer.source.clone(), name: layer.key.clone(), reason: reason.into() }
}

/// The source of the files and environment variables that providers read.
pub trait Surroundings {
    fn file(&self, path: &Path) -> io::Result<String>;
    fn variable(&self, name: &str) -> Option<String>;
}

enum Provider {
    /// Entries of properties files.
    File {
        allowed_paths: Vec<String>,
    },
    /// Whole files in a directory.
    Directory {
        allowed_paths: Vec<String>,
    },
    Environment {
        allowed_names: Option<Regex>,
    },
    /// Any other Java class. Strimzi lists its own providers in every file, so this is an error only if a placeholder uses the
    /// provider.
    Foreign,
}

/// Replaces the placeholders in `layers`, and removes the providers' own settings. Later layers take precedence.
pub fn resolve(layers: Vec<Layer>, surroundings: &dyn Surroundings) -> Result<Vec<Layer>, ProviderError> {
    for layer in layers.iter().filter(|layer| layer.key.starts_with(PROVIDERS)) {
        check_not_joined(&layer.key, &layer.value)
            .map_err(|allowed| error(layer, format!("must be {allowed}")))?;
    }

    let (own, mut layers): (Vec<Layer>, Vec<Layer>) =
        layers.into_iter().partition(|layer| layer.key.starts_with(PREFIX));
    let mut providers = BTreeMap::new();
    if let Some(names) = layers.iter().rfind(|layer| layer.key == PROVIDERS) {
        for name in list(&names.value) {
            providers.insert(name.to_owned(), Provider::named(name, names, &own)?);
        }
    }

    let mut resolver = Resolver { providers, surroundings, variables: BTreeSet::new() };
    for layer in &mut layers {
        layer.value = resolver.replace(layer).map_err(|reason| error(layer, reason))?;
    }

    // A variable that supplies a secret may begin with `NORN_` without being a setting.
    layers.retain(|layer| match &layer.source {
        Source::Env { var } => !resolver.variables.contains(var) || setting(&layer.key).is_some(),
        _ => true,
    });
    Ok(layers)
}

impl Provider {
    fn named(name: &str, names: &Layer, own: &[Layer]) -> Result<Provider, ProviderError> {
        let prefix = format!("{PREFIX}{name}.");
        let mut stated: BTreeMap<&str, &Layer> =
            own.iter().filter_map(|layer| Some((layer.key.strip_prefix(&prefix)?, layer))).collect();
        let class = stated
            .remove("class")
            .ok_or_else(|| error(names, format!("set {prefix}class to {PACKAGE}{CLASSES}")))?;
        let mut paths = || {
            let paths = stated.remove("param.allowed.paths").map(|layer| list(&layer.value));
            paths.into_iter().flatten().map(str::to_owned).collect()
        };
        let provider = match class.value.trim().strip_prefix(PACKAGE) {
            Some("FileConfigProvider") => Provider::File { allowed_paths: paths() },
            Some("DirectoryConfigProvider") => Provider::Directory { allowed_paths: paths() },
            Some("EnvVarConfigProvider") => {
                let compile = |layer: &Layer| {
                    Regex::new(&format!(r"\A(?:{})\z", layer.value.trim()))
                        .map_err(|cause| error(layer, format!("must be a regular expression: {cause}")))
                };
                let pattern = stated.remove("param.allowlist.pattern");
                Provider::Environment { allowed_names: pattern.map(compile).transpose()? }
            }
            _ => return Ok(Provider::Foreign),
        };
        match stated.into_values().next() {
            Some(unknown) => Err(error(unknown, "this provider has no such parameter")),
            None => Ok(provider),
        }
    }
}

struct Resolver<'a> {
    providers: BTreeMap<String, Provider>,
    surroundings: &'a dyn Surroundings,
    /// The environment variables that placeholders have named.
    variables: BTreeSet<String>,
}

impl Resolver<'_> {
    /// Returns the value with each `${PROVIDER:KEY}` and `${PROVIDER:PATH:KEY}` replaced. Inserted text is not searched again.
    fn replace(&mut self, layer: &Layer) -> Result<String, String> {
        let mut out = String::new();
        let mut rest = layer.value.as_str();
        while let Some((before, after)) = rest.split_once("${") {
            out.push_str(before);
            let parts =
                after.split_once('}').and_then(|(inner, after)| Some((inner.split_once(':')?, after)));
            match parts {
                Some(((provider, reference), after)) if self.providers.contains_key(provider) => {
                    out.push_str(&self.look_up(provider, reference)?);
                    rest = after;
                }
                Some(((provider, _), _)) if USUAL_NAMES.contains(&provider) && is_secret(&layer.key) => {
                    return Err(format!(
                        "its placeholder needs {provider} in {PROVIDERS}, and {PREFIX}{provider}.class"
                    ));
                }
                _ => {
                    out.push_str("${");
                    rest = after;
                }
            }
        }
        Ok(out + rest)
    }

    fn look_up(&mut self, provider: &str, reference: &str) -> Result<String, String> {
        let (path, key) = reference.split_once(':').unwrap_or(("", reference));
        match &self.providers[provider] {
            Provider::Foreign => Err(format!(
                "its placeholder needs {PREFIX}{provider}.class, but Norn runs no Java classes; it has {PACKAGE}{CLASSES}"
            )),
            Provider::Environment { .. } if !path.is_empty() => Err(format!("use ${{{provider}:VARIABLE}}")),
            Provider::Environment { allowed_names } => {
                if allowed_names.as_ref().is_some_and(|allowed| !allowed.is_match(key)) {
                    return Err(format!("{key} does not match {PREFIX}{provider}.param.allowlist.pattern"));
                }
                self.variables.insert(key.to_owned());
                self.surroundings
                    .variable(key)
                    .ok_or_else(|| format!("the environment variable {key} is not set"))
            }
            _ if path.is_empty() => Err(format!("use ${{{provider}:PATH:KEY}}")),
            Provider::File { allowed_paths } => {
                let text = self.read(Path::new(path), allowed_paths)?;
                let entries = properties::parse(&text)
                    .map_err(|error| format!("{path}:{} has a malformed escape", error.line))?;
                let entry = entries.into_iter().rfind(|entry| entry.key == key);
                entry.map(|entry| entry.value).ok_or_else(|| format!("{path} has no entry {key}"))
            }
            Provider::Directory { .. } if key.contains('/') => {
                Err(format!("{key} is not the name of a file in {path}"))
            }
            Provider::Directory { allowed_paths } => {
                let text = self.read(&Path::new(path).join(key), allowed_paths)?;
                Ok(text.trim_end_matches(['\r', '\n']).to_owned())
            }
        }
    }

    fn read(&self, path: &Path, allowed_paths: &[String]) -> Result<String, String> {
        let is_direct = path.components().all(|component| component != Component::ParentDir);
        let is_allowed = is_direct && allowed_paths.iter().any(|allowed| path.starts_with(allowed));
        if !is_allowed && !allowed_paths.is_empty() {
            return Err(format!("{} is not within the provider's allowed.paths", path.display()));
        }
        let text = self
            .surroundings
            .file(path)
            .map_err(|error| format!("could not read {}: {error}", path.display()))?;
        Ok(text.trim_start_matches('\u{feff}').to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file;

    struct Fake;

    impl Surroundings for Fake {
        fn file(&self, path: &Path) -> io::Result<String> {
            match path.to_str() {
                Some("/s/a.properties") => Ok("\u{feff}store = s3cret\r\nother=${e:PASS}".to_owned()),
                Some("/s/key") => Ok("k3y\n".to_owned()),
                _ => Err(io::ErrorKind::NotFound.into()),
            }
        }

        fn variable(&self, name: &str) -> Option<String> {
            name.ends_with("PASS").then(|| "p4ss".to_owned())
        }
    }

    fn layers(lines: &str) -> Vec<Layer> {
        let text = format!(
            "config.providers=f, d,e\nconfig.providers.f.class={PACKAGE}FileConfigProvider\n\
             config.providers.d.class={PACKAGE}DirectoryConfigProvider\nconfig.providers.e.class={PACKAGE}EnvVarConfigProvider\n{lines}"
        );
        file::layers("s.properties", text.as_bytes(), properties::parse).unwrap()
    }

    #[test]
    fn placeholders_are_replaced_once() {
        for (value, resolved) in [
            ("${f:/s/a.properties:store}", "s3cret"),
            ("a=\"${d:/s:key}\" b=\"${e:PASS}\";", "a=\"k3y\" b=\"p4ss\";"),
            ("${f:/s/a.properties:other}", "${e:PASS}"),
            ("${x:y}${${e:PASS}${e", "${x:y}${p4ss${e"),
        ] {
            let layers = resolve(layers(&format!("ssl.key.password={value}")), &Fake).unwrap();
            let values: Vec<&str> = layers.iter().map(|layer| layer.value.as_str()).collect();
            assert_eq!(values, ["f, d,e", resolved]);
        }
    }

    #[test]
    fn a_variable_that_supplies_a_secret_is_no_setting() {
        let mut layers = layers("ssl.key.password=${e:NORN_PASS}");
        layers.push(Layer::new(Source::Env { var: "NORN_PASS".to_owned() }, "pass", "p4ss"));
        assert!(resolve(layers, &Fake).unwrap().iter().all(|layer| layer.key != "pass"));
    }

    #[test]
    fn a_placeholder_without_a_value_is_an_error() {
        for (lines, reason) in [
            ("a=${f:/s/a.properties:nothing}", "s.properties:5: a: /s/a.properties has no entry nothing"),
            ("a=${f:/s/b:store}", "could not read /s/b"),
            ("a=${f:store}", "use ${f:PATH:KEY}"),
            ("a=${e:OTHER}", "OTHER is not set"),
            ("a=${d:/t:../s/key}", "not the name of a file"),
            ("ssl.key.password=${env:PASS}", "needs env in config.providers"),
            ("config.providers=g", "set config.providers.g.class"),
            ("config.providers.f.class=com.example.Vault\na=${f:b:c}", "no Java classes"),
            ("config.providers.f.param.colour=blue", "no such parameter"),
            ("config.providers.d.param.allowed.paths=/t\na=${d:/s:key}", "allowed.paths"),
            ("config.providers.d.param.allowed.paths=/t\na=${d:/t/../s:key}", "allowed.paths"),
            ("config.providers.e.param.allowlist.pattern=P\na=${e:PASS}", "allowlist.pattern"),
        ] {
            let error = resolve(layers(lines), &Fake).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
