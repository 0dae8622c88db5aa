//! Measures the lag of the groups that this broker coordinates: each partition's high watermark minus the committed offset, or
//! minus a share group's start offset. The high watermarks are requested from the leaders.

use std::{collections::BTreeMap, fmt, ops::Range, sync::Arc};

use futures::future::join;
use norn_coordinators::{
    coordinator::{CoordinatorHandle, Coordinators, await_response},
    share::start_offsets,
};
use norn_core::{
    group::{Committed, CommittedKey},
    metadata::Image,
};
use norn_env::{
    budget::Budget,
    clock::{self, Duration, Instant},
    sync::Mutex,
    task,
};
use norn_node::controller::Controller;
use norn_partition::partition::readable_offsets;
use norn_protocol::{
    ErrorCode,
    types::{Offset, PartitionId},
};
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};

use super::series::{Family, TopSeries, largest};

/// The timeout for each of the two steps: querying the coordinators, and then the leaders. Prometheus's default scrape timeout is
/// 10 s.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of offsets that a coordinator reads per query, which takes about a millisecond.
const OFFSETS_AT_ONCE: usize = 2000;
/// The maximum number of committed offsets, and of start offsets, per measurement. This bounds memory use and the size of
/// requests to leaders.
const OFFSETS_MAX: usize = 100_000;

/// Group ids are truncated to this length. Groups whose ids are then equal share a series.
const GROUP_CHARS_MAX: usize = 200;

const LAG: Family<2> = Family {
    name: "norn_consumer_lag_records",
    help: "Lag of a group that this broker coordinates: high watermarks minus committed offsets, or minus a share group's start offsets",
    kind: MetricType::Gauge,
    labels: ["group", "topic"],
};

pub(super) struct ConsumerLag {
    controller: Controller,
    groups: Arc<Coordinators>,
    series_max: usize,
    /// Permits one measurement at a time.
    measuring: Budget,
    latest: Mutex<GroupLags>,
}

/// The lag of the groups that this broker coordinates.
#[derive(Clone, Debug, Default)]
pub struct GroupLags {
    /// The lags, by group and topic.
    pub records: TopSeries<[String; 2]>,
    /// Whether the offsets of a coordinator, or the high watermark of a partition, are missing.
    pub is_partial: bool,
}

impl GroupLags {
    pub(super) fn encode(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        LAG.encode(encoder, &self.records, |labels| labels.clone())?;
        let help =
            "1 if the consumer lag omits partitions, since their leader or their coordinator did not answer";
        let gauge =
            encoder.encode_descriptor("norn_consumer_lag_incomplete", help, None, MetricType::Gauge)?;
        ConstGauge::new(i64::from(self.is_partial)).encode(gauge)
    }
}

impl ConsumerLag {
    pub fn new(controller: Controller, groups: Arc<Coordinators>, series_max: usize) -> ConsumerLag {
        let measuring = Budget::new("the measurement of consumer lag", 1);
        ConsumerLag { controller, groups, series_max, measuring, latest: Mutex::default() }
    }

    /// Measures the lags. If another measurement is under way, waits for that one instead.
    pub async fn measure(&self) {
        let Some(_permit) = self.measuring.try_acquire(1) else {
            let _ = clock::timeout_at(clock::now() + 2 * STEP_TIMEOUT, self.measuring.acquire(1)).await;
            return;
        };
        let image = self.controller.image();
        let deadline = clock::now() + STEP_TIMEOUT;
        let mut offsets = vec![];
        let mut is_partial = false;
        let commits = async {
            for coordinator in self.groups.all() {
                is_partial |= read_offsets(&coordinator, &image, &mut offsets, deadline).await != Ok(true);
            }
        };
        let starts = start_offsets::read(self.groups.all(), &self.controller, OFFSETS_MAX, deadline);
        let ((), (starts, has_all_starts)) = join(commits, starts).await;
        let first_start = offsets.len();
        offsets.extend(starts);
        is_partial |= !has_all_starts;

        let partitions: Vec<_> =
            offsets.iter().map(|offset| PartitionId::new(offset.topic_id, offset.key.partition)).collect();
        let readable = readable_offsets(&self.controller, &partitions, clock::now() + STEP_TIMEOUT).await;
        let lags = task::compute(offsets.len() > OFFSETS_AT_ONCE, || {
            is_partial |= partitions.iter().any(|id| !readable.contains_key(id));
            // Deleted records do not count as lag for a share group, although its start offset only advances with its next fetch.
            for (start, id) in offsets.iter_mut().zip(&partitions).skip(first_start) {
                start.offset = readable.get(id).map_or(start.offset, |log| log.start.max(start.offset));
            }
            GroupLags { records: largest(lags(&offsets, &readable), self.series_max), is_partial }
        });
        *self.latest.lock() = lags;
    }

    pub fn latest(&self) -> GroupLags {
        self.latest.lock().clone()
    }
}

/// Appends one coordinator's committed offsets to `offsets`. Returns whether all of them were read.
async fn read_offsets(
    coordinator: &CoordinatorHandle,
    image: &Arc<Image>,
    offsets: &mut Vec<Committed>,
    deadline: Instant,
) -> Result<bool, ErrorCode> {
    let most = norn_env::limit!("offsets that are read at once for the lag", OFFSETS_AT_ONCE, 2..6);
    let mut after: Option<CommittedKey> = None;
    while offsets.len() < OFFSETS_MAX {
        let image = image.clone();
        let query =
            coordinator.query(deadline, move |groups| groups.committed(after.as_ref(), most, &*image));
        let response = query.await?;
        let reply = await_response(response, deadline).await?;
        let (part, last) = reply?;
        offsets.extend(part);
        if last.is_none() {
            return Ok(true);
        }
        after = last;
    }
    Ok(false)
}

/// Returns the lag of each group in each topic.
fn lags(offsets: &[Committed], readable: &BTreeMap<PartitionId, Range<Offset>>) -> Vec<([String; 2], u64)> {
    let mut lags: BTreeMap<[String; 2], u64> = BTreeMap::new();
    for Committed { key, topic_id, offset } in offsets {
        let id = PartitionId::new(*topic_id, key.partition);
        let Some(Range { end, .. }) = readable.get(&id) else {
            continue;
        };
        let printable = |c: char| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c };
        let group: String = key.group.chars().take(GROUP_CHARS_MAX).map(printable).collect();
        let lag = lags.entry([group, key.topic.to_string()]).or_default();
        *lag = lag.saturating_add(u64::try_from(end.0.saturating_sub(offset.0)).unwrap_or(0));
    }
    lags.into_iter().collect()
}
