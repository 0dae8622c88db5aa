//! The effective settings of a consumer or share group: the group's own values, clamped to the broker's bounds, or else the
//! broker's defaults.

use std::time::Duration;

use super::config_def::{ConfigDef, ConfigError, ConfigMap};
use super::group_config_table::{
    CONSUMER_HEARTBEAT, CONSUMER_SESSION, DELIVERY_LIMIT, ISOLATION_LEVEL, LOCK_DURATION, OFFSET_RESET,
    RECORD_LOCKS, RENEWALS, SHARE_HEARTBEAT, SHARE_SESSION,
};
use super::image::Image;

/// The settings in effect for one group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupSettings {
    pub consumer_session_timeout: Duration,
    pub consumer_heartbeat_interval: Duration,
    pub share_session_timeout: Duration,
    pub share_heartbeat_interval: Duration,
    pub share_record_lock_duration: Duration,
    pub share_delivery_count_limit: i16,
    pub share_record_locks_max: usize,
    pub share_auto_offset_reset: OffsetReset,
    pub share_read_committed: bool,
}

impl Default for GroupSettings {
    fn default() -> GroupSettings {
        GroupDefaults::default().resolve(None)
    }
}

/// A broker's default for a setting of groups, and the bounds for a group's own value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounded {
    pub min: i32,
    pub default: i32,
    pub max: i32,
}

/// A broker's defaults and bounds for the settings of groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupDefaults {
    pub consumer_session_timeout_ms: Bounded,
    pub consumer_heartbeat_interval_ms: Bounded,
    pub share_session_timeout_ms: Bounded,
    pub share_heartbeat_interval_ms: Bounded,
    pub share_record_lock_duration_ms: Bounded,
    pub share_delivery_count_limit: Bounded,
    pub share_record_locks_max: Bounded,
}

impl Default for GroupDefaults {
    fn default() -> GroupDefaults {
        let session = Bounded { min: 45_000, default: 45_000, max: 60_000 };
        let heartbeat = Bounded { min: 5_000, default: 5_000, max: 15_000 };
        GroupDefaults {
            consumer_session_timeout_ms: session,
            consumer_heartbeat_interval_ms: heartbeat,
            share_session_timeout_ms: session,
            share_heartbeat_interval_ms: heartbeat,
            share_record_lock_duration_ms: Bounded { min: 15_000, default: 30_000, max: 60_000 },
            share_delivery_count_limit: Bounded { min: 2, default: 5, max: 10 },
            share_record_locks_max: Bounded { min: 100, default: 2_000, max: 4_000 },
        }
    }
}

impl GroupDefaults {
    /// The settings of the group with this id.
    pub fn of(&self, image: &Image, group: &str) -> GroupSettings {
        self.resolve(image.group_configs(group))
    }

    /// The settings of a group that has the values `own`. Another broker may have accepted them under other bounds, so they are
    /// clamped.
    pub fn resolve(&self, own: Option<&ConfigMap>) -> GroupSettings {
        let text = |def: &ConfigDef| own?.get(def.name).map(String::as_str);
        let [session, heartbeat, share_session, share_heartbeat, lock, deliveries, locks] = self.numbers(own);
        let millis = |number: i32| Duration::from_millis(number.unsigned_abs().into());
        // Members would otherwise be removed between their heartbeats.
        let interval = |ms: i32, session: i32| millis(if ms < session { ms } else { (session / 3).max(1) });
        GroupSettings {
            consumer_session_timeout: millis(session),
            consumer_heartbeat_interval: interval(heartbeat, session),
            share_session_timeout: millis(share_session),
            share_heartbeat_interval: interval(share_heartbeat, share_session),
            share_record_lock_duration: millis(lock),
            share_delivery_count_limit: i16::try_from(deliveries).unwrap_or(i16::MAX),
            share_record_locks_max: locks.unsigned_abs() as usize,
            share_auto_offset_reset: text(&OFFSET_RESET).and_then(OffsetReset::parse).unwrap_or_default(),
            share_read_committed: text(&ISOLATION_LEVEL) == Some("read_committed"),
        }
    }

    /// Checks a change of a group's own settings. Values that stay are not checked, so that any change can correct them.
    pub(crate) fn check(&self, before: &ConfigMap, after: &ConfigMap) -> Result<(), ConfigError> {
        let is_changed = |def: &ConfigDef| before.get(def.name) != after.get(def.name);
        let new_value = |def: &ConfigDef| if is_changed(def) { after.get(def.name) } else { None };
        let invalid = |def: &ConfigDef, value: String, allowed: String| {
            Err(ConfigError::Value { name: def.name, value, allowed })
        };
        for (def, Bounded { min, max, .. }) in self.bounds() {
            let is_outside =
                |value: &&String| !value.parse().is_ok_and(|number: i32| (min..=max).contains(&number));
            if let Some(value) = new_value(def).filter(is_outside) {
                let (kind, name) = def.name.split_once('.').unwrap_or_default();
                let allowed = format!("{min} to {max} (group.{kind}.min.{name} and group.{kind}.max.{name})");
                return invalid(def, value.clone(), allowed);
            }
        }
        if let Some(value) = new_value(&OFFSET_RESET).filter(|value| OffsetReset::parse(value).is_none()) {
            let allowed = "earliest, latest, or by_duration:PnDTnHnMn.nS".to_owned();
            return invalid(&OFFSET_RESET, value.clone(), allowed);
        }

        let bounds = self.bounds();
        let numbers = self.numbers(Some(after));
        for (session, heartbeat) in [(0, 1), (2, 3)] {
            let of_session = bounds[session].0;
            let of_heartbeat = bounds[heartbeat].0;
            if (is_changed(of_session) || is_changed(of_heartbeat)) && numbers[heartbeat] >= numbers[session]
            {
                let allowed = format!("less than {} ({})", of_session.name, numbers[session]);
                return invalid(of_heartbeat, numbers[heartbeat].to_string(), allowed);
            }
        }
        Ok(())
    }

    /// Returns the numeric settings with their bounds. Each session timeout is followed by its heartbeat interval.
    fn bounds(&self) -> [(&'static ConfigDef, Bounded); 7] {
        [
            (&CONSUMER_SESSION, self.consumer_session_timeout_ms),
            (&CONSUMER_HEARTBEAT, self.consumer_heartbeat_interval_ms),
            (&SHARE_SESSION, self.share_session_timeout_ms),
            (&SHARE_HEARTBEAT, self.share_heartbeat_interval_ms),
            (&LOCK_DURATION, self.share_record_lock_duration_ms),
            (&DELIVERY_LIMIT, self.share_delivery_count_limit),
            (&RECORD_LOCKS, self.share_record_locks_max),
        ]
    }

    /// The effective values, in the order of [`Self::bounds`].
    fn numbers(&self, own: Option<&ConfigMap>) -> [i32; 7] {
        self.bounds().map(|(def, Bounded { min, default, max })| {
            let value = own.and_then(|own| own.get(def.name)?.parse::<i32>().ok());
            value.map_or(default, |value| value.max(min).min(max))
        })
    }
}

/// Whether the members of a share group may renew their locks.
pub fn may_renew_locks(image: &Image, group: &str) -> bool {
    let own = image.group_configs(group).and_then(|own| own.get(RENEWALS.name));
    own.is_none_or(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// Where a share group starts in a partition for which it has no state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum OffsetReset {
    Earliest,
    #[default]
    Latest,
    /// The group starts at the first record that is not older than this.
    ByDuration(Duration),
}

impl OffsetReset {
    /// Reads a value of `share.auto.offset.reset`.
    pub fn parse(text: &str) -> Option<OffsetReset> {
        match text {
            "earliest" => Some(OffsetReset::Earliest),
            "latest" => Some(OffsetReset::Latest),
            _ => iso_duration(text.strip_prefix("by_duration:")?).map(OffsetReset::ByDuration),
        }
    }
}

/// Reads `PnDTnHnMn.nS` (ISO 8601), in which each part may be missing, but not all. Its milliseconds fit into a timestamp.
fn iso_duration(text: &str) -> Option<Duration> {
    let text = text.to_ascii_uppercase();
    let parts = text.strip_prefix('P').filter(|parts| !parts.is_empty() && !parts.ends_with('T'))?;
    let (date, time) = parts.split_once('T').unwrap_or((parts, ""));
    let mut total = 0.0;
    for (mut rest, units) in
        [(date, &[('D', 86_400.0)][..]), (time, &[('H', 3_600.0), ('M', 60.0), ('S', 1.0)])]
    {
        for &(unit, seconds) in units {
            let Some((number, after)) = rest.split_once(unit) else { continue };
            if !number.bytes().all(|byte| byte.is_ascii_digit() || (byte == b'.' && unit == 'S')) {
                return None;
            }
            total += number.parse::<f64>().ok()? * seconds;
            rest = after;
        }
        if !rest.is_empty() {
            return None;
        }
    }
    Duration::try_from_secs_f64(total).ok().filter(|duration| i64::try_from(duration.as_millis()).is_ok())
}

/// In which directions a group with members may change its protocol (`group.consumer.migration.policy`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, strum::EnumString)]
#[strum(ascii_case_insensitive)]
pub enum MigrationPolicy {
    #[default]
    Bidirectional,
    /// A group may change from the classic protocol to the consumer protocol.
    Upgrade,
    Downgrade,
    Disabled,
}

impl MigrationPolicy {
    /// The policy with this name, in any case.
    pub fn named(name: &str) -> Option<MigrationPolicy> {
        name.parse().ok()
    }

    pub fn allows_upgrade(self) -> bool {
        matches!(self, MigrationPolicy::Bidirectional | MigrationPolicy::Upgrade)
    }

    pub fn allows_downgrade(self) -> bool {
        matches!(self, MigrationPolicy::Bidirectional | MigrationPolicy::Downgrade)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> ConfigMap {
        pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
    }

    #[test]
    fn own_values_apply_within_the_bounds_of_the_broker() {
        let own = map(&[
            ("consumer.session.timeout.ms", "50000"),
            ("share.delivery.count.limit", "99"),
            ("share.auto.offset.reset", "earliest"),
            ("share.isolation.level", "read_committed"),
        ]);
        let expected = GroupSettings {
            consumer_session_timeout: Duration::from_secs(50),
            share_delivery_count_limit: 10,
            share_auto_offset_reset: OffsetReset::Earliest,
            share_read_committed: true,
            ..GroupSettings::default()
        };
        assert_eq!(GroupDefaults::default().resolve(Some(&own)), expected);
        for (def, bounded) in GroupDefaults::default().bounds() {
            assert_eq!(def.default, Some(bounded.default.to_string().as_str()));
        }
    }

    #[test]
    fn heartbeats_always_come_within_the_session_timeout() {
        let session = Bounded { min: 1, default: 45_000, max: 60_000 };
        let defaults = GroupDefaults { share_session_timeout_ms: session, ..GroupDefaults::default() };
        let own = map(&[("share.session.timeout.ms", "3000")]);
        assert_eq!(defaults.resolve(Some(&own)).share_heartbeat_interval, Duration::from_secs(1));
        let error = defaults.check(&map(&[]), &own).unwrap_err().to_string();
        assert!(error.ends_with("less than share.session.timeout.ms (3000)"), "{error}");
    }

    #[test]
    fn only_a_changed_value_must_be_within_the_bounds() {
        let defaults = GroupDefaults::default();
        let own = map(&[("consumer.session.timeout.ms", "1")]);
        let error = defaults.check(&map(&[]), &own).unwrap_err().to_string();
        assert!(error.contains("45000 to 60000 (group.consumer.min.session.timeout.ms and"), "{error}");
        assert_eq!(defaults.check(&own, &own), Ok(()));
        assert!(defaults.check(&own, &map(&[("share.auto.offset.reset", "none")])).is_err());
    }

    #[test]
    fn a_duration_is_read_as_iso_8601() {
        let millis = |text| iso_duration(text).map(|duration| duration.as_millis());
        assert_eq!(["P1D", "pt1h30m", "P1DT0.5S"].map(millis), [86_400_000, 5_400_000, 86_400_500].map(Some));
        for bad in
            ["", "P", "PT", "P1DT", "P1H", "PT1M1H", "PT-1S", "PT1.5H", "PTS", "1D", "P999999999999999D"]
        {
            assert_eq!(millis(bad), None, "{bad}");
        }
    }
}
