//! The settings of tiered storage. The options of its store, `rsm.config.*`, are all treated as secrets.

use std::time::Duration;

use norn_env::objects::ObjectStore;

use super::error::{ConfigError, Warning};
use super::findings::invalid;
use super::secret::{HIDDEN, Secret, shown_name};
use super::typed::Config;
use super::values::Values;

pub(super) const OPTION_PREFIX: &str = "rsm.config.";
const URL: &str = "remote.log.storage.url";
const ENABLE: &str = "remote.log.storage.system.enable";
/// The setting that selects Kafka's plug-in for the object store.
const PLUG_IN: &str = "remote.log.storage.manager.class.name";

const DELETE_DELAY: Duration = Duration::from_secs(86_400);

/// The settings of tiered storage that are fixed at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TierSettings {
    /// `remote.log.storage.system.enable`.
    pub is_enabled: bool,
    pub url: String,
    /// Whether the store is the default one, within a data directory.
    pub is_default: bool,
    pub request_timeout: Duration,
    pub copy_interval: Duration,
    /// `remote.log.manager.task.interval.ms`.
    pub task_interval: Duration,
    pub cache_bytes: u64,
    pub copy_buffer_bytes: u64,
    /// At most `copy_buffer_bytes`.
    pub object_bytes: u64,
    pub chunk_bytes: u64,
    pub sweep_interval: Duration,
    pub deletion_grace: Duration,
    pub delete_delay: Duration,
    /// `remote.log.delete.unfenced.enable`.
    pub deletes_unfenced: bool,
    options: Vec<(String, Secret)>,
}

impl TierSettings {
    fn new(values: &Values) -> TierSettings {
        let number =
            |name: &str| values.number(name).expect("a validated number with a default").unsigned_abs();
        let in_first_dir = || {
            let dir = values.list("log.dirs").into_iter().next().unwrap_or_default();
            format!(
                "file:{}{}/.remote",
                if dir.starts_with('/') { "//" } else { "" },
                dir.trim_end_matches('/')
            )
        };
        let options = if has_bucket(values) {
            values
                .store_options
                .iter()
                .map(|(name, stated)| (name.clone(), Secret::new(&stated.value)))
                .collect()
        } else {
            vec![]
        };
        let copy_buffer_bytes = number("remote.log.copy.buffer.bytes");
        // The default store shares a disk with the logs, where a deletion is expected to free space.
        let default_delay = if stated_url(values).is_some() { DELETE_DELAY } else { Duration::ZERO };
        TierSettings {
            is_enabled: values.flag(ENABLE),
            url: stated_url(values).map_or_else(in_first_dir, str::to_owned),
            is_default: stated_url(values).is_none(),
            request_timeout: values.duration("remote.log.storage.timeout.ms"),
            copy_interval: values.duration("remote.log.copy.interval.ms"),
            task_interval: values.duration("remote.log.manager.task.interval.ms"),
            cache_bytes: number("remote.log.cache.bytes"),
            copy_buffer_bytes,
            object_bytes: number("internal.remote.log.object.bytes").min(copy_buffer_bytes),
            chunk_bytes: number("internal.remote.log.chunk.bytes"),
            sweep_interval: values.duration("internal.remote.log.sweep.interval.ms"),
            deletion_grace: values.duration("internal.remote.log.deletion.grace.ms"),
            delete_delay: values.optional_duration("remote.log.delete.delay.ms").unwrap_or(default_delay),
            deletes_unfenced: values.flag("remote.log.delete.unfenced.enable"),
            options,
        }
    }

    /// Returns a new client of the store. The client does no work until it is used.
    pub fn store(&self) -> ObjectStore {
        ObjectStore::new(&self.url, self.store_options())
    }

    /// Returns the settings `rsm.config.*` without that prefix. Their values are secrets.
    pub fn store_options(&self) -> Vec<(String, String)> {
        self.options.iter().map(|(name, secret)| (name.clone(), secret.expose().to_owned())).collect()
    }
}

impl Config {
    pub fn tier(&self) -> TierSettings {
        TierSettings::new(&self.values)
    }
}

fn stated_url(values: &Values) -> Option<&str> {
    values.value(URL).filter(|url| !url.is_empty())
}

fn has_bucket(values: &Values) -> bool {
    stated_url(values).is_some_and(|url| !url.starts_with("file:") && !url.starts_with('/'))
}

pub(super) fn check(values: &Values, warnings: &mut Vec<Warning>, errors: &mut Vec<ConfigError>) {
    if let Some(Err(cause)) = stated_url(values).map(|_| TierSettings::new(values).store().check()) {
        errors.push(invalid(values, URL, format!("a usable store, but {cause}")));
    }
    // The plug-in's options name a store that outlives the node's disks. The default store does not.
    let names_plug_in =
        warnings.iter().any(|warning| matches!(warning, Warning::Ignored { name, .. } if name == PLUG_IN));
    if names_plug_in && values.flag(ENABLE) && stated_url(values).is_none() {
        let allowed = format!(
            "the object store, such as s3://BUCKET, because Norn does not run the plug-in of {PLUG_IN}; remove that setting to \
             keep tiered records in the first data directory"
        );
        errors.push(invalid(values, URL, allowed));
    }
    // A configuration file from Kafka may contain the options of its tiered storage plug-in, so unused options only cause a
    // warning.
    let unused =
        values.store_options.iter().filter(|(_, stated)| !has_bucket(values) && !stated.value.is_empty());
    warnings.extend(unused.map(|(name, stated)| Warning::Ignored {
        at: stated.source.clone(),
        name: shown_name(&format!("{OPTION_PREFIX}{name}")),
        value: HIDDEN.to_owned(),
        reason: format!("{URL} names no bucket"),
    }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Layer, Source};

    fn parsed(lines: &[(&str, &str)]) -> Result<(Config, Vec<Warning>), Vec<ConfigError>> {
        let source = Source::File { path: "f".into(), line: 1 };
        Config::from_layers(
            lines.iter().map(|(key, value)| Layer::new(source.clone(), *key, *value)).collect(),
        )
    }

    #[test]
    fn without_a_url_the_store_is_in_the_first_data_directory_and_options_have_no_effect() {
        let (config, warnings) = parsed(&[("log.dirs", "/a/,/b"), ("rsm.config.chunk.size", "4")]).unwrap();
        assert_eq!(config.tier().store().location(), "file:///a/.remote");
        assert!(
            warnings.iter().any(|warning| warning.to_string().contains("rsm.config.chunk.size")),
            "{warnings:?}"
        );
    }

    #[test]
    fn kafkas_plug_in_is_not_replaced_by_the_default_store() {
        let plug_in = [(ENABLE, "true"), (PLUG_IN, "io.aiven.kafka.tieredstorage.RemoteStorageManager")];
        let error = parsed(&plug_in).unwrap_err()[0].to_string();
        assert!(error.contains(URL) && error.contains(PLUG_IN), "{error}");
        assert!(parsed(&[plug_in[0], plug_in[1], (URL, "file:///mnt/shared")]).is_ok());
        assert!(parsed(&[(ENABLE, "false"), plug_in[1]]).is_ok());
    }

    #[test]
    fn options_reach_the_store_and_are_never_printed() {
        let mut lines = vec![
            ("rsm.config.endpoint", "https://127.0.0.1:1"),
            ("rsm.config.access_key_id", "Hunter1"),
            ("rsm.config.secret.access.key", "Hunter2"),
            (URL, "s3://norn/tier"),
        ];
        let (config, _) = parsed(&lines).unwrap();
        assert_eq!(config.tier().store().location(), "s3://norn/tier at https://127.0.0.1:1");
        assert!(!format!("{config:?} {:?}", config.tier()).contains("Hunter"));
        lines.push((URL, "s3://Hunter1:Hunter2@norn"));
        let error = parsed(&lines).unwrap_err()[0].to_string();
        assert!(error.contains("s3://BUCKET") && !error.contains("Hunter"), "{error}");
    }
}
