//! The settings that a group may have, with Kafka's names (`GroupConfig`). A setting's synonym is the broker's default for it.

use super::config_def::{Allowed, ConfigDef, ConfigTable, ConfigType, Synonym};
use super::config_formats::ASSIGNMENT_INTERVAL;

/// A number whose default is the broker's setting of the same name with the prefix `group.`.
macro_rules! inherited {
    ($name:literal, $default:literal, $least:literal, $doc:literal) => {
        ConfigDef::new($name, ConfigType::Int, Some($default), $doc)
            .allowed(Allowed::AtLeast($least))
            .synonyms(&[Synonym { name: concat!("group.", $name), factor: 1 }])
    };
}

pub(super) const CONSUMER_SESSION: ConfigDef = inherited!(
    "consumer.session.timeout.ms",
    "45000",
    1,
    "Time without a heartbeat after which a member is removed from the group."
);
pub(super) const CONSUMER_HEARTBEAT: ConfigDef =
    inherited!("consumer.heartbeat.interval.ms", "5000", 1, "Interval between the heartbeats of a member.");
pub(super) const SHARE_SESSION: ConfigDef = inherited!(
    "share.session.timeout.ms",
    "45000",
    1,
    "Time without a heartbeat after which a member is removed from the group."
);
pub(super) const SHARE_HEARTBEAT: ConfigDef =
    inherited!("share.heartbeat.interval.ms", "5000", 1, "Interval between the heartbeats of a member.");
pub(super) const LOCK_DURATION: ConfigDef =
    inherited!("share.record.lock.duration.ms", "30000", 1, "How long a member has to acknowledge a record.");
pub(super) const DELIVERY_LIMIT: ConfigDef =
    inherited!("share.delivery.count.limit", "5", 2, "The maximum number of delivery attempts for a record.");
pub(super) const RECORD_LOCKS: ConfigDef = inherited!(
    "share.partition.max.record.locks",
    "2000",
    1,
    "The maximum number of in-flight records per partition."
);

pub(super) const OFFSET_RESET: ConfigDef = ConfigDef::new(
    "share.auto.offset.reset",
    ConfigType::String,
    Some("latest"),
    "Where the group starts in a new partition: earliest, latest, or by_duration:PnDTnHnMn.nS before the present.",
);

pub(super) const ISOLATION_LEVEL: ConfigDef = ConfigDef::new(
    "share.isolation.level",
    ConfigType::String,
    Some("read_uncommitted"),
    "With read_committed, members get no records of open or aborted transactions.",
)
.allowed(Allowed::OneOf(&["read_committed", "read_uncommitted"]));
pub(super) const RENEWALS: ConfigDef = ConfigDef::new(
    "share.renew.acknowledge.enable",
    ConfigType::Boolean,
    Some("true"),
    "Whether members may renew their locks.",
);

/// All settings of a group, sorted by name.
pub const GROUP_CONFIGS: ConfigTable = ConfigTable {
    what: "group",
    defs: &[
        inherited!("consumer.assignment.interval.ms", "1000", 0, "The minimum time between two assignments.")
            .format(&ASSIGNMENT_INTERVAL),
        CONSUMER_HEARTBEAT,
        CONSUMER_SESSION,
        inherited!("share.assignment.interval.ms", "1000", 0, "The minimum time between two assignments.")
            .format(&ASSIGNMENT_INTERVAL),
        OFFSET_RESET,
        DELIVERY_LIMIT,
        SHARE_HEARTBEAT,
        ISOLATION_LEVEL,
        RECORD_LOCKS,
        LOCK_DURATION,
        RENEWALS,
        SHARE_SESSION,
    ],
};
