//! Checks that the history has exactly the topics with pending deletions. Only debug builds run these checks.

use norn_core::metadata::Image;
use norn_protocol::types::TopicId;

use super::History;

const CHECKED_TOPICS_MAX: usize = 16;

/// Checks a history whose image has just replaced `former`.
pub(super) fn check_history(history: &History, former: &Image) {
    let History { image, retired, purged } = history;
    let waits = |id: TopicId| {
        image.topic(id).map_or(image.is_deleted_tier(id), |topic| !topic.is_tiered() && topic.uses_store())
    };
    for topic in former.topics().take(CHECKED_TOPICS_MAX).filter(|topic| topic.is_tiered() && waits(topic.id))
    {
        assert!(retired.contains_key(&topic.id), "a tombstone will know the last log start: {}", topic.name);
    }
    for (id, topic) in retired.iter().take(CHECKED_TOPICS_MAX) {
        assert!(waits(*id), "a topic may be retained only while its objects await deletion: {id}");
        assert!(topic.is_tiered(), "a retained topic must still be marked as tiered: {id}");
    }
    for id in purged.keys().take(CHECKED_TOPICS_MAX) {
        assert!(image.topic(*id).is_some(), "a purge entry must be removed together with its topic: {id}");
    }
}
