//! Uploads the newest records of a topic before its deletion, so that a restore can recover all of them.
//!
//! The leaders reject further records, and their copiers upload without waiting for a full object. The deletion waits only for a
//! limited time, since it must also free a disk while the store is down. The metadata then keeps the offsets that the store lacks.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use futures::future::join_all;
use norn_config::Config;
use norn_core::{
    controller::{ReachRequest, Request, TierRequest},
    metadata::{Image, TierConfig, Topic},
};
use norn_env::{
    clock::{self, Duration, Instant},
    task,
};
use norn_node::{
    controller::Controller,
    rpc::{CallResult, FlushTiersRequest, FlushTiersResponse, Handler, PartitionValue},
};
use norn_partition::partition::View;
use norn_protocol::types::{LeaderEpoch, NodeId, Offset, PartitionId, PartitionIndex, TopicId};
use tracing::warn;

use super::TierContext;

/// The longest time for which a deletion waits for uploads.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// How much longer the leaders keep rejecting records after the flush, so that no record arrives before the deletion is
/// committed.
const COMMIT_MARGIN: Duration = Duration::from_secs(5);
/// How often a leader checks the progress of a flush.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The backoff before retrying the partitions that did not answer, which may have a new leader by then.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The maximum number of partitions per request to the controller.
const RECORDED_AT_ONCE: usize = 1000;

/// The offsets that the store lacks after a flush. A range ends with [`Offset::NONE`] if no leader has answered.
pub struct Unflushed(BTreeMap<PartitionId, Range<Offset>>);

/// Flushes those of the topics that can be restored after their deletion. Takes at most half of the time until `deadline`.
/// Returns `None` if no topic needs a flush.
pub async fn flush_tiers(
    controller: &Controller,
    config: &Config,
    topics: &[TopicId],
    deadline: Instant,
) -> Option<Unflushed> {
    let mut pending = restorable_partitions(&controller.image(), topics);
    if pending.is_empty() || config.tier().delete_delay.is_zero() {
        return None;
    }

    let now = clock::now();
    let deadline = now + FLUSH_TIMEOUT.min(deadline.saturating_duration_since(now) / 2);
    let mut lacking = BTreeMap::new();
    loop {
        let mut calls = vec![];
        for (leader, partitions) in by_leader(&controller.image(), &pending) {
            calls.push(controller.calls().ask(leader, FlushTiersRequest { partitions }, deadline));
        }
        if calls.is_empty() {
            break;
        }

        for response in join_all(calls).await.into_iter().flatten() {
            for (partition, log_end) in response.partitions.iter().zip(response.log_ends) {
                let Some(id) = partition.id() else { continue };
                if pending.remove(&id) && partition.value < log_end {
                    lacking.insert(id, Offset(partition.value)..Offset(log_end));
                }
            }
        }
        if pending.is_empty() || clock::now() + RETRY_PAUSE >= deadline {
            break;
        }
        task::wait(|| "the leaders of a deleted topic".into(), clock::idle_for(RETRY_PAUSE)).await;
    }

    // Another request may have deleted a topic in the meantime. That request then knows the topic's offsets.
    let image = controller.image();
    for id in pending {
        if let Some(tier) = image.topic(id.topic).and_then(|topic| topic.tier(id.index)) {
            lacking.insert(id, tier.end..Offset::NONE);
        }
    }
    Some(Unflushed(lacking))
}

/// Returns the partitions to flush. A read-only clone has none: it uploads nothing, and its deletions do not change the store.
fn restorable_partitions(image: &Image, topics: &[TopicId]) -> BTreeSet<PartitionId> {
    let mut partitions = BTreeSet::new();
    let is_owner = image.tier_store().is_some_and(|store| !store.is_superseded);
    if !is_owner {
        return partitions;
    }
    for topic in topics.iter().filter_map(|id| image.topic(*id)) {
        if topic.is_tiered() {
            partitions.extend(topic.partitions().map(|(index, _)| PartitionId::new(topic.id, index)));
        }
    }
    partitions
}

/// Groups the partitions by leader. Omits those without a leader.
fn by_leader(image: &Image, partitions: &BTreeSet<PartitionId>) -> BTreeMap<NodeId, Vec<PartitionValue>> {
    let mut leaders: BTreeMap<NodeId, Vec<PartitionValue>> = BTreeMap::new();
    for &id in partitions {
        if let Some(leader) = image.partition(id).and_then(|partition| partition.leader) {
            leaders.entry(leader).or_default().push(PartitionValue::new(id, 0));
        }
    }
    leaders
}

impl Unflushed {
    /// Stores the offsets in the metadata. The controller ignores those of a topic whose deletion has failed.
    pub async fn record(self, controller: &Controller, deadline: Instant) {
        let partitions: Vec<_> = self.0.into_iter().collect();
        let Some((PartitionId { topic: topic_id, .. }, _)) = partitions.first() else { return };
        warn!(
            %topic_id,
            partitions = partitions.len(),
            "the newest records could not be uploaded before their topic was deleted, so a restore may \
             lack them"
        );

        for some in partitions.chunks(RECORDED_AT_ONCE) {
            let request = ReachRequest::Unflushed { partitions: some.to_vec() };
            if let Err(error) = controller.request(Request::Tier(TierRequest::Reach(request)), deadline).await
            {
                warn!(
                    "a restore may fail to report the records that could not be uploaded before their \
                     topic was deleted: {error}"
                );
                return;
            }
        }
    }
}

impl Handler<FlushTiersRequest> for TierContext {
    async fn handle(&self, request: FlushTiersRequest, deadline: Instant) -> CallResult<FlushTiersRequest> {
        let partitions: Vec<_> = request.partitions.iter().filter_map(PartitionValue::id).collect();
        let now = clock::now();
        let allowed = FLUSH_TIMEOUT.min(deadline.saturating_duration_since(now));
        self.shared_status
            .tier
            .begin_flush(partitions.iter().map(|id| id.topic), now + allowed + COMMIT_MARGIN);
        self.flush_began.notify_waiters();

        // The rest of the time is for the response.
        let ends_at = now + allowed * 4 / 5;
        loop {
            // The first pause lets writes in progress reach the partitions' views.
            task::wait(|| "the last uploads of a deleted topic".into(), clock::idle_for(POLL_INTERVAL)).await;
            let is_done = partitions.iter().all(|id| progress(self, *id).is_none_or(|found| found.is_done));
            if is_done || clock::now() + POLL_INTERVAL >= ends_at {
                break;
            }
        }

        let mut response = FlushTiersResponse::default();
        for id in partitions {
            if let Some(Progress { lacking, .. }) = progress(self, id) {
                response.partitions.push(PartitionValue::new(id, lacking.start.0));
                response.log_ends.push(lacking.end.0);
            }
        }
        Ok(response)
    }
}

struct Progress {
    /// The offsets that only the disks have.
    lacking: Range<Offset>,
    /// Whether further waiting would upload no more records.
    is_done: bool,
}

/// Returns the progress of a partition's flush, or `None` unless this broker leads the partition.
fn progress(context: &TierContext, id: PartitionId) -> Option<Progress> {
    let view = context.partitions.table().get(id).ok()?.view();
    let image = context.controller.image();
    let topic = image.topic(id.topic)?;
    let (config, _) = context.settings_of(&image, topic);
    progress_in(&view, topic, id.index, config)
}

fn progress_in(view: &View, topic: &Topic, index: PartitionIndex, config: TierConfig) -> Option<Progress> {
    if view.epoch == LeaderEpoch::NONE || topic.partition(index)?.leader_epoch != view.epoch {
        return None;
    }

    let tier = topic.tier(index)?;
    let first = tier.end.max(view.log_start);
    // The records after the start of an open transaction are never uploaded. Without a manifest, a restore would not find the
    // partition.
    let is_committed = view.high_watermark >= view.log_end && !view.is_stable_lowered;
    let is_uploaded = is_committed && first >= view.last_stable && tier.manifest.is_some();
    Some(Progress { lacking: first..view.log_end, is_done: is_uploaded || !config.copies })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{INDEX, TOPIC, empty_view, image_of, led_topic};

    #[test]
    fn a_deposed_leader_does_not_report_which_offsets_the_store_lacks() {
        norn_env::testing::run(|| async {
            let mut view = empty_view().await;
            view.epoch = LeaderEpoch(1);
            view.log_end = Offset(10);
            for (committed, expected) in [(1, Some(Offset(0)..Offset(10))), (2, None)] {
                let image = image_of(led_topic("t", LeaderEpoch(committed)));
                let progress = progress_in(&view, image.topic(TOPIC).unwrap(), INDEX, TierConfig::default());
                assert_eq!(progress.map(|progress| progress.lacking), expected, "epoch {committed}");
            }
        });
    }
}
