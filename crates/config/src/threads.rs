//! Determines a node's thread counts: from Kafka's thread settings if they are set, and otherwise from the number of cores.

use norn_env::{disk::DiskThreads, task};

use super::{typed::Config, values::Values};

/// The maximum number of replication connections from one broker to another. A broker accepts no more.
pub const REPLICATION_CONNECTIONS_MAX: usize = 16;

const NETWORK: &str = "num.network.threads";
const IO: &str = "num.io.threads";
const FETCHERS: &str = "num.replica.fetchers";
const RECOVERY: &str = "num.recovery.threads.per.data.dir";
const BACKGROUND: &str = "background.threads";

/// Kafka's defaults. Tools set these values dynamically without intending a change.
const KAFKA_DEFAULTS: [(&str, &str); 5] =
    [(NETWORK, "3"), (IO, "8"), (FETCHERS, "1"), (RECOVERY, "2"), (BACKGROUND, "10")];

/// The memory for in-flight records grows by its default size for each this many workers, up to [`SCALE_MAX`] times the default.
const WORKERS_PER_SCALE: usize = 4;
const SCALE_MAX: usize = 8;

/// The numbers of a node's threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Threads {
    /// `num.network.threads`: the threads that run all tasks.
    pub workers: usize,
    /// `num.replica.fetchers`: the number of replication connections to each other broker.
    pub replication_connections: usize,
    /// `num.io.threads`, `num.recovery.threads.per.data.dir` and `background.threads`.
    pub disk: DiskThreads,
}

impl Threads {
    fn new(values: &Values, cores: usize) -> Threads {
        let stated = |name| values.number(name).map(|count| count as usize);
        let workers = stated(NETWORK).unwrap_or(cores.div_ceil(2));
        let least = DiskThreads::default();
        Threads {
            workers,
            replication_connections: stated(FETCHERS)
                .unwrap_or((workers / 2).clamp(2, REPLICATION_CONNECTIONS_MAX / 2))
                .min(REPLICATION_CONNECTIONS_MAX),
            disk: DiskThreads {
                io: stated(IO).unwrap_or((cores / 2).max(least.io)),
                recovery: stated(RECOVERY).unwrap_or(cores / 4).max(least.recovery),
                background: stated(BACKGROUND).unwrap_or((cores / 4).max(least.background)),
            },
        }
    }

    /// Returns the factor by which the default limits on in-flight records are multiplied, to keep all workers busy.
    pub fn scale(&self) -> usize {
        (self.workers / WORKERS_PER_SCALE).clamp(1, SCALE_MAX)
    }

    /// Returns the number in effect for one of the settings.
    pub(super) fn by_name(&self, name: &str) -> Option<usize> {
        match name {
            NETWORK => Some(self.workers),
            IO => Some(self.disk.io),
            FETCHERS => Some(self.replication_connections),
            RECOVERY => Some(self.disk.recovery),
            BACKGROUND => Some(self.disk.background),
            _ => None,
        }
    }
}

impl Config {
    /// Returns the threads of a node with these settings on this machine.
    pub fn threads(&self) -> Threads {
        Threads::new(self.values(), task::cores())
    }
}

/// Like `unsupported::check_value`, for a dynamic change to a thread setting.
pub(super) fn check_change(name: &str, value: &str) -> Option<Result<(), &'static str>> {
    let (_, default) = KAFKA_DEFAULTS.iter().find(|(known, _)| *known == name)?;
    let reason = "Norn sizes its threads when it starts; change the node's own settings, and restart it";
    Some(if value.trim() == *default { Ok(()) } else { Err(reason) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Layer, Source, Warning};

    fn config(settings: &[(&str, &str)]) -> (Config, Vec<Warning>) {
        let layer = |(key, value): &(&str, &str)| Layer {
            key: (*key).to_owned(),
            value: (*value).to_owned(),
            source: Source::Default,
        };
        Config::from_layers(settings.iter().map(layer).collect()).unwrap()
    }

    fn counts(settings: &[(&str, &str)], cores: usize) -> ([usize; 5], usize) {
        let threads = Threads::new(config(settings).0.values(), cores);
        (KAFKA_DEFAULTS.map(|(name, _)| threads.by_name(name).unwrap()), threads.scale())
    }

    #[test]
    fn threads_follow_the_cores_unless_they_are_stated() {
        assert_eq!(counts(&[], 1), ([1, 8, 2, 4, 8], 1));
        assert_eq!(counts(&[], 16), ([8, 8, 4, 4, 8], 2));
        assert_eq!(counts(&[], 128), ([64, 64, 8, 32, 32], SCALE_MAX));
        assert_eq!(counts(&KAFKA_DEFAULTS, 128), ([3, 8, 1, 4, 10], 1));
        assert_eq!(
            counts(&[(FETCHERS, "100"), (RECOVERY, "12")], 2),
            ([1, 8, REPLICATION_CONNECTIONS_MAX, 12, 8], 1)
        );
    }

    #[test]
    fn an_invalid_number_of_threads_is_ignored_with_a_warning() {
        for (name, _) in KAFKA_DEFAULTS {
            for value in ["0", "-1", "many", "100000"] {
                let (config, warnings) = config(&[(name, value)]);
                assert_eq!(config.threads(), Config::default().threads());
                assert!(matches!(warnings[..], [Warning::Ignored { .. }]), "{warnings:?}");
            }
        }
    }
}
