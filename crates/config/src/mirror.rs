//! The typed settings of mirrors.

use std::path::PathBuf;
use std::time::Duration;

use super::typed::Config;

/// The `mirror.*` settings of a broker.
#[derive(Clone, Debug)]
pub struct MirrorSettings {
    pub config_dir: Option<PathBuf>,
    pub sync_interval: Duration,
    pub buffer_bytes: u64,
}

impl Config {
    pub fn mirror(&self) -> MirrorSettings {
        let number =
            |name: &str| self.values.number(name).expect("a validated setting with a default").unsigned_abs();
        MirrorSettings {
            config_dir: self
                .values
                .value("mirror.config.dir")
                .filter(|dir| !dir.is_empty())
                .map(PathBuf::from),
            sync_interval: self.values.duration("mirror.sync.interval.ms"),
            buffer_bytes: number("mirror.buffer.bytes"),
        }
    }
}
