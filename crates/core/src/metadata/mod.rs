//! The cluster's metadata, which all nodes agree on: records, and the image that results from them.
//!
//! The quorum replicates encoded [`Batch`]es of [`Record`]s; each node applies them in order to its [`State`], which holds the
//! [`Image`] that is published and the window that makes retries safe. Records state facts: what they say was decided by the
//! [`controller`](crate::controller), against an image that contains all batches before.

mod apply;
mod broker;
mod config_def;
mod config_formats;
mod config_layers;
mod configs;
mod copied_settings;
mod delta;
mod group_config;
mod group_config_table;
mod image;
mod level;
mod mirror_notes;
mod mirrors;
mod node_changes;
mod partition;
mod partition_summary;
mod placement;
mod reach;
mod reassignment;
mod record;
mod registrations;
mod request_window;
mod retention_defaults;
mod size;
mod snapshot;
mod state;
mod sync_intervals;
#[cfg(test)]
mod tests;
mod tier_config;
mod tiers;
mod topic_config;
mod topic_config_table;
mod topics;
mod users;

pub use apply::ApplyError;
pub use broker::{Broker, Endpoint, FeatureRange};
pub use config_def::{
    Allowed, ConfigDef, ConfigError, ConfigMap, ConfigTable, ConfigType, Synonym, UpdateMode, list,
    mentions_secret,
};
pub use config_formats::{CLEANUP_POLICY, Format};
pub use config_layers::{ConfigLayers, ConfigSource, SetAt};
pub use copied_settings::CopiedSettings;
pub use delta::{ImageDelta, TopicDelta};
pub use group_config::{
    Bounded, GroupDefaults, GroupSettings, MigrationPolicy, OffsetReset, may_renew_locks,
};
pub use group_config_table::GROUP_CONFIGS;
pub use image::Image;
pub use level::{FeatureLevel, LevelTooLow};
pub(crate) use mirror_notes::NOTE_BYTES;
pub use mirror_notes::{Exclusions, NoteKind};
pub use mirrors::{Mirror, MirrorOptions, MirrorRecord, MirrorStage, Mirrored};
pub use node_changes::{Balance, Departure, NodeChanges};
pub(crate) use partition::KNOWN_MEMBER;
pub use partition::{Partition, PartitionChange, PartitionEpoch};
pub use partition_summary::{PartitionTotals, ReplicaCount};
pub use placement::WantedPlacement;
pub use reach::{ReachReport, StoreReach};
pub use reassignment::{MoveWait, Reassignment};
pub(crate) use record::put_record;
pub use record::{Batch, ConfigResource, Record, RecordError, RequestId};
pub(crate) use request_window::Known;
pub use retention_defaults::RetentionDefaults;
pub(crate) use size::{
    group as size_of_group, new_topic as size_of_topic, partition_of as size_of_partition,
    quota as size_of_quota, setting as size_of_setting,
};
pub use snapshot::{Chunks, Restore, RestoreError};
pub use state::State;
pub use sync_intervals::unkept as unkept_sync_interval;
pub(crate) use sync_intervals::{
    bears_on_them as bears_on_sync_intervals, check_change as check_sync_intervals,
};
pub use tier_config::{TIERED_SETTING, TierConfig};
pub(crate) use tier_config::{check_change as check_tier_change, is_tiered};
pub use tiers::{Tier, TierOwner, TierStore};
pub use topic_config::{CleanupPolicy, FlushMode, TimestampSource, TopicConfig};
pub use topic_config_table::TOPIC_CONFIGS;
pub use topics::{Topic, is_internal};
pub use users::{CredentialId, ScramCredential, ScramMechanism, Users};
