//! A topic's settings of tiered storage (KIP-405, KIP-950), and the combinations that Kafka's `LogConfig` rejects.

use super::config_def::{ConfigError, ConfigMap};
use super::config_layers::ConfigLayers;
use super::topic_config::{Typed, unlimited};
use crate::tier::Retention;

/// The setting that makes a topic tiered. Brokers have no default for it.
pub const TIERED_SETTING: &str = "remote.storage.enable";

/// The value of a local retention limit that means "use the total retention limit".
const AS_TOTAL: i64 = -2;
/// The name of each local retention limit, with the name of the corresponding total limit.
const LIMITS: [(&str, &str); 2] =
    [("local.retention.ms", "retention.ms"), ("local.retention.bytes", "retention.bytes")];

/// Whether a topic with these stored settings is tiered.
pub(crate) fn is_tiered(configs: &ConfigMap) -> bool {
    configs.get(TIERED_SETTING).is_some_and(|value| value == "true")
}

/// The settings that control a tiered topic's leaders. The default value neither uploads nor deletes anything.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TierConfig {
    /// Whether new records are copied to the store.
    pub copies: bool,
    /// The retention on local disks, for records that the store has too.
    pub local: Retention,
}

impl TierConfig {
    /// Resolves the effective settings from these layers.
    pub fn resolve(layers: &ConfigLayers<'_>) -> Result<TierConfig, ConfigError> {
        let get = Typed { layers };
        let [ms, bytes] = LIMITS.map(|(local, total)| match get.long(local) {
            Ok(AS_TOTAL) => get.long(total),
            own => own,
        });
        Ok(TierConfig {
            copies: is_tiered(layers.topic) && !get.flag("remote.log.copy.disable")?,
            local: Retention { ms: unlimited(ms?), bytes: unlimited(bytes?) },
        })
    }
}

/// Checks a topic's new settings. The limits of a topic that is not tiered have no effect, and may be any.
pub(crate) fn check_change(was_tiered: bool, layers: &ConfigLayers<'_>) -> Result<(), ConfigError> {
    let get = Typed { layers };
    if !is_tiered(layers.topic) {
        if was_tiered && !get.flag("remote.log.delete.on.disable")? {
            let allowed = "true, unless remote.log.delete.on.disable=true, which deletes the records in the remote storage. To keep \
                           them and only stop copying, set remote.log.copy.disable=true";
            return Err(ConfigError::Value {
                name: TIERED_SETTING,
                value: "false".into(),
                allowed: allowed.into(),
            });
        }
        return Ok(());
    }
    for (name, total_name) in LIMITS {
        let local = get.long(name)?;
        let total = get.long(total_name)?;
        let allowed = match local {
            _ if local == AS_TOTAL || local == total => continue,
            _ if get.flag("remote.log.copy.disable")? => {
                format!("-2 or the value of {total_name}, {total}, while remote.log.copy.disable=true")
            }
            _ if total < 0 || (0..total).contains(&local) => continue,
            _ => format!("-2, or 0 to the value of {total_name}, {total}"),
        };
        return Err(ConfigError::Value { name, value: local.to_string(), allowed });
    }
    Ok(())
}
