//! The settings of the group protocol, with Kafka's names and defaults.

use std::time::Duration;

use super::share::ShareConfig;
use crate::assignor::Assignor;
use crate::metadata::{GroupDefaults, MigrationPolicy};

/// Settings of one coordinator.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupConfig {
    /// `group.initial.rebalance.delay.ms`: how long the first members of an empty group wait for more.
    pub initial_rebalance_delay: Duration,
    /// `group.min.session.timeout.ms`
    pub session_timeout_ms_min: i32,
    /// `group.max.session.timeout.ms`
    pub session_timeout_ms_max: i32,
    /// `group.max.size`: the maximum number of members of one group. It also limits the ids assigned to members that have not
    /// joined yet, up to [`PENDING_MEMBERS_MAX`].
    pub members_max: usize,
    /// `offset.metadata.max.bytes`
    pub offset_metadata_len_max: usize,
    /// `offsets.retention.minutes`
    pub offsets_retention: Duration,
    /// `offsets.retention.check.interval.ms`
    pub retention_check_interval: Duration,
    /// `offsets.commit.timeout.ms`: how long a reply waits for its records to be committed.
    pub append_timeout: Duration,
    /// `max.message.bytes` of `__consumer_offsets`; see [`Coordinator::limit_batches`](super::Coordinator::limit_batches).
    pub batch_bytes_max: usize,
    pub cleanup: CleanupLimits,
    /// The settings that each group may override.
    pub defaults: GroupDefaults,
    pub consumer: ConsumerConfig,
    pub share: ShareConfig,
}

/// Settings of consumer groups.
#[derive(Clone, Debug, PartialEq)]
pub struct ConsumerConfig {
    /// `group.consumer.max.size`
    pub members_max: usize,
    /// `group.consumer.assignors`: the first is the default.
    pub assignors: Vec<Assignor>,
    /// `group.consumer.migration.policy`
    pub migration: MigrationPolicy,
}

impl Default for ConsumerConfig {
    fn default() -> ConsumerConfig {
        ConsumerConfig {
            members_max: i32::MAX as usize,
            assignors: vec![Assignor::Uniform, Assignor::Range],
            migration: MigrationPolicy::Bidirectional,
        }
    }
}

/// Limits of the removal of offsets and groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanupLimits {
    /// Offsets that one step examines, which takes about a millisecond.
    pub keys_per_step: usize,
    /// Bytes of tombstones in one batch: by default a quarter of the largest batch (`message.max.bytes`).
    pub batch_bytes: usize,
    /// Batches that may be pending at once.
    pub appends: usize,
}

impl Default for CleanupLimits {
    fn default() -> CleanupLimits {
        CleanupLimits { keys_per_step: 2048, batch_bytes: 256 << 10, appends: 8 }
    }
}

/// The maximum number of member ids that are assigned but not used yet. It bounds the memory for clients that never join, since
/// `group.max.size` has no limit by default.
pub const PENDING_MEMBERS_MAX: usize = 10_000;

/// A new member has no id for heartbeats while its first JoinGroup is pending. It is removed after this time, so that
/// clients that vanish do not fill a group (Kafka's `classicGroupNewMemberJoinTimeoutMs`).
pub const NEW_MEMBER_JOIN_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// The longest name of a group, member, client, topic or protocol that the formats of `__consumer_offsets` can store.
/// The length that a generated member id adds to a client id is subtracted.
pub const NAME_LEN_MAX: usize = i16::MAX as usize - 37;

/// The maximum size of the metadata that a member may send with its protocols. It is about the default `max.message.bytes`.
pub const METADATA_BYTES_MAX: usize = 1 << 20;

impl Default for GroupConfig {
    fn default() -> GroupConfig {
        GroupConfig {
            initial_rebalance_delay: Duration::from_secs(3),
            session_timeout_ms_min: 6_000,
            session_timeout_ms_max: 1_800_000,
            members_max: i32::MAX as usize,
            offset_metadata_len_max: 4096,
            offsets_retention: Duration::from_secs(7 * 24 * 60 * 60),
            retention_check_interval: Duration::from_secs(10 * 60),
            append_timeout: Duration::from_secs(5),
            batch_bytes_max: 1_048_588,
            cleanup: CleanupLimits::default(),
            defaults: GroupDefaults::default(),
            consumer: ConsumerConfig::default(),
            share: ShareConfig::default(),
        }
    }
}
