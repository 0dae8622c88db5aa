//! Protects internal topics. They hold state of all clients, such as committed offsets, and a client that deletes or grows one,
//! or lets its records expire, destroys that state. Unlike Kafka, Norn rejects such requests unless a setting allows them.

use super::error::ControllerError;
use crate::metadata::{ConfigLayers, ConfigMap, FlushMode, Topic, TopicConfig, is_internal};
use crate::share_state::SHARE_STATE_TOPIC;
use crate::txn::TRANSACTION_STATE_TOPIC;

/// The broker's setting that allows such changes.
pub const INTERNAL_TOPICS_SETTING: &str = "change.internal.topics.enable";

/// Rejects the deletion of an internal topic.
pub fn protect_from_deletion(topic: &Topic) -> Result<(), ControllerError> {
    protect(topic, "it cannot be deleted")
}

/// Rejects more partitions of an internal topic.
pub(super) fn protect_from_growth(topic: &Topic) -> Result<(), ControllerError> {
    protect(
        topic,
        "its partitions cannot change: each group and transactional id is mapped to a partition by its hash",
    )
}

/// Rejects settings that let an internal topic's records expire, or that risk losing transaction or share group records. `layers`
/// are the brokers' settings.
pub(super) fn protect_from_expiry(
    name: &str,
    own: &ConfigMap,
    layers: &ConfigLayers<'_>,
) -> Result<(), ControllerError> {
    let Ok(config) = TopicConfig::resolve(&ConfigLayers { topic: own, ..*layers }) else { return Ok(()) };
    let may_lose = config.flush_mode != FlushMode::Sync || config.unclean_leader_election;
    let what = if is_internal(name) && config.cleanup_policy.delete {
        "its records cannot expire: cleanup.policy must be compact"
    } else if matches!(name, TRANSACTION_STATE_TOPIC | SHARE_STATE_TOPIC) && may_lose {
        "it cannot lose records: flush.mode must be sync, and unclean.leader.election.enable false"
    } else {
        return Ok(());
    };
    Err(ControllerError::InternalTopic { name: name.to_owned(), what })
}

fn protect(topic: &Topic, what: &'static str) -> Result<(), ControllerError> {
    if topic.is_internal() {
        Err(ControllerError::InternalTopic { name: topic.name.to_string(), what })
    } else {
        Ok(())
    }
}
