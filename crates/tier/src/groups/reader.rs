//! Reads the contents of an offset snapshot: the offsets of one coordinator, and the high watermarks of all tiered topics.

use std::sync::Arc;

use norn_coordinators::{
    coordinator::{CoordinatorHandle, await_response},
    share::start_offsets,
};
use norn_core::{
    group::{CommittedKey, Coordinator},
    metadata::{Image, Topic},
    tier::groups::{Ends, OffsetSnapshot, SNAPSHOT_BYTES_MAX, StoredOffset},
};
use norn_env::clock::{self, Duration};
use norn_partition::partition::readable_offsets;
use norn_protocol::{ErrorCode, PartitionId, TopicId};

use crate::TierContext;

/// The timeout of one request to a coordinator or to the leaders.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of offsets that a coordinator reads per step, which takes about a millisecond.
pub(super) const OFFSETS_AT_ONCE: usize = 1000;
const OFFSET_BYTES_MAX: u64 = SNAPSHOT_BYTES_MAX / 2;
const SHARE_OFFSETS_MAX: usize = 100_000;

/// The offsets of one coordinator. The snapshot's time and end offsets are not filled in yet.
#[derive(Default)]
pub(super) struct Reading {
    pub snapshot: OffsetSnapshot,
    bytes: u64,
}

impl Reading {
    /// Returns whether offsets were omitted because of the size limit.
    pub fn is_full(&self) -> bool {
        self.bytes > OFFSET_BYTES_MAX
    }

    fn add(&mut self, stored: StoredOffset) {
        self.bytes += stored.bytes();
        if self.is_full() {
            self.snapshot.is_partial = true;
        } else {
            self.snapshot.offsets.push(stored);
        }
    }
}

/// Reads the offsets in the tiered topics of `image`.
pub(super) async fn offsets(
    context: &TierContext,
    coordinator: CoordinatorHandle,
    image: &Arc<Image>,
) -> Result<Reading, ErrorCode> {
    let mut reading = Reading::default();
    let most = norn_env::limit!("offsets that are read at once for a snapshot", OFFSETS_AT_ONCE, 2..6);
    let mut after: Option<CommittedKey> = None;
    loop {
        let deadline = clock::now() + STEP_TIMEOUT;
        let image = image.clone();
        let read = move |state: &Coordinator| {
            let (part, last) = state.committed(after.as_ref(), most, &*image);
            let mut offsets = vec![];
            for committed in part.into_iter().filter(|committed| is_tiered(&image, committed.topic_id)) {
                let metadata = state.committed_metadata(&committed.key);
                offsets.push(StoredOffset::committed(committed, metadata));
            }
            (offsets, last)
        };
        let response = coordinator.query(deadline, read).await?;
        let (offsets, last) = await_response(response, deadline).await??;
        for stored in offsets {
            reading.add(stored);
        }
        if last.is_none() || reading.is_full() {
            break;
        }
        after = last;
    }

    let deadline = clock::now() + STEP_TIMEOUT;
    let (starts, is_complete) =
        start_offsets::read(vec![coordinator], &context.controller, SHARE_OFFSETS_MAX, deadline).await;
    reading.snapshot.is_partial |= !is_complete;
    for start in starts.into_iter().filter(|start| is_tiered(image, start.topic_id)) {
        reading.add(StoredOffset::of_share_group(start));
    }
    Ok(reading)
}

fn is_tiered(image: &Image, topic: TopicId) -> bool {
    image.topic(topic).is_some_and(|topic| topic.is_tiered())
}

/// Returns the remote log end offsets of all tiered topics.
pub(super) fn tiered_ends(image: &Image) -> Ends {
    let tiered = image.topics().filter(|topic| topic.is_tiered());
    tiered.map(|topic| (topic.id, topic.tiers().map(|(_, tier)| tier.end).collect())).collect()
}

/// Returns the high watermarks of the topics among `tiers` that are still tiered, and whether all leaders have answered. The
/// remote log end offset replaces a missing high watermark.
pub(super) async fn high_watermarks(context: &TierContext, image: &Image, tiers: &Ends) -> (Ends, bool) {
    let mut ends = tiered_ends(image);
    ends.retain(|topic, _| tiers.contains_key(topic));
    let mut led = vec![];
    for (id, offsets) in &mut ends {
        let topic: &Topic = image.topic(*id).expect("the end offsets were taken from this image");
        let (config, _) = context.settings_of(image, topic);
        if config.copies {
            let partitions = topic.partitions().filter(|(_, partition)| partition.leader.is_some());
            led.extend(partitions.map(|(index, _)| PartitionId::new(*id, index)));
        } else {
            offsets.clear();
        }
    }

    let readable = readable_offsets(&context.controller, &led, clock::now() + STEP_TIMEOUT).await;
    for (PartitionId { topic, index }, range) in &readable {
        if let Some(end) = ends.get_mut(topic).and_then(|offsets| offsets.get_mut(index.0 as usize)) {
            *end = range.end;
        }
    }
    (ends, readable.len() == led.len())
}
