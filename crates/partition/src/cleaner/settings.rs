//! The broker's `log.cleaner.*` settings, which may change while it runs.

use norn_config::BROKER_CONFIGS;
use norn_core::metadata::ConfigLayers;
use norn_env::clock::Duration;

/// The minimum interval between checks of all logs. A shorter one would only keep a CPU core busy.
const BACKOFF_MIN: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Settings {
    pub is_enabled: bool,
    pub backoff: Duration,
    /// `log.cleaner.dedupe.buffer.size`
    pub map_bytes: usize,
    pub load_factor: f64,
    pub io_bytes: usize,
    /// The limit on the I/O of all passes, if there is one.
    pub bytes_per_s: Option<u64>,
}

impl Settings {
    /// Reads the settings. A value that only another version accepts is replaced by the default.
    pub fn resolve(layers: &ConfigLayers<'_>) -> Settings {
        let def = |name| BROKER_CONFIGS.get(name).expect("the config table defines the cleaner's settings");
        let number = |name| {
            let valid = layers.set_at(def(name)).find_map(|set| def(name).number(&set.value).ok());
            valid.expect("the default is valid").unsigned_abs()
        };
        let fraction = |name| {
            let valid = layers.set_at(def(name)).find_map(|set| def(name).fraction(&set.value).ok());
            valid.expect("the default is valid")
        };
        let size = |name| usize::try_from(number(name)).unwrap_or(usize::MAX);

        // The conversion saturates.
        let rate = fraction("log.cleaner.io.max.bytes.per.second") as u64;
        let backoff_ms = number("log.cleaner.backoff.ms").min(u32::MAX.into());
        Settings {
            is_enabled: number("log.cleaner.enable") != 0,
            backoff: Duration::from_millis(backoff_ms).max(BACKOFF_MIN),
            map_bytes: size("log.cleaner.dedupe.buffer.size"),
            load_factor: fraction("log.cleaner.io.buffer.load.factor"),
            io_bytes: size("log.cleaner.io.buffer.size"),
            bytes_per_s: (rate < u64::MAX).then_some(rate),
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_core::metadata::ConfigMap;

    use super::*;

    #[test]
    fn a_dynamic_value_overrides_that_of_the_start_and_the_default_has_no_limit() {
        let rate = |value: &str| {
            ConfigMap::from([("log.cleaner.io.max.bytes.per.second".to_owned(), value.to_owned())])
        };
        let none = ConfigMap::new();
        let resolve = |cluster: &ConfigMap, file: &ConfigMap| {
            Settings::resolve(&ConfigLayers { topic: &none, broker: &none, cluster, file })
        };
        let defaults = resolve(&none, &none);
        assert_eq!((defaults.is_enabled, defaults.bytes_per_s, defaults.map_bytes), (true, None, 128 << 20));
        assert_eq!(resolve(&rate("1e6"), &rate("5")).bytes_per_s, Some(1_000_000));
        assert_eq!(resolve(&rate("fast"), &rate("5")).bytes_per_s, Some(5));
    }
}
