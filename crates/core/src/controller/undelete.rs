//! Restores a deleted topic. Either its purge or its restore is committed first, and the other one then has no effect.

use norn_protocol::ErrorCode;
use norn_protocol::types::TopicId;

use super::draft::Draft;
use super::message::{Failure, Response};
use super::topics::{CreatableTopic, restore_topic};
use super::{ControllerConfig, tiers};
use crate::metadata::Tier;

/// Creates the topic, and cancels the deletion of `former` in the same entry.
pub(super) fn restore_deleted(
    config: &ControllerConfig,
    draft: &mut Draft<'_>,
    topic: &CreatableTopic,
    restored: &[Tier],
    former: TopicId,
    was_pending: bool,
) -> Response {
    let image = draft.image();
    // The end of a purge removes the id from the metadata.
    let has_ended = was_pending && !image.is_deleted_tier(former);
    if has_ended || image.tier_purged_ms(former).is_some() || image.topic(former).is_some() {
        let message =
            format!("topic {former} no longer awaits its deletion: `norn tier list` shows its state");
        return Response::Topics(vec![Err(Failure { code: ErrorCode::UnknownTopicId, message })]);
    }

    let cancellation = tiers::forgetting_records(image, former);
    let response = restore_topic(config, draft, topic, restored);
    if matches!(&response, Response::Topics(created) if created.iter().all(Result::is_ok)) {
        for record in &cancellation {
            draft.write_last(record);
        }
    }
    response
}
