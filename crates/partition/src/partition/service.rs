//! Answers the calls of other nodes to the partitions of this broker.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use futures::future::join;
use norn_core::{
    Millis,
    cleaner::SegmentFacts,
    repair::{has_dirty_below, held_back_sends_dirty, leader_sends_dirty},
    replica::EpochEnd,
};
use norn_env::{
    clock::{self, Instant},
    task,
};
use norn_log::FilePosition;
use norn_node::{
    controller::Controller,
    rpc::{
        AwaitLeadersRequest, CallResult, Handler, ReadProducersRequest, ReadProducersResponse,
        ReadRecordsRequest, ReadRecordsResponse, topic_id,
    },
};
use norn_protocol::types::{LeaderEpoch, Offset, TopicId};
use tokio::sync::watch;
use tonic::Status;

use super::{
    LeaderQuestion, Partition, PartitionTable, View, cleanup::compaction::segment_facts,
    manager::readiness::wait_until_topics_led,
};
use crate::replication::{Records, read_batches};

/// Handles the calls from other nodes that need only this broker's partitions. Modules that depend on `partition`, such as
/// `handover`, implement their handlers on this type too.
pub struct PartitionService {
    pub controller: Controller,
    pub tables: watch::Receiver<Arc<PartitionTable>>,
}

impl PartitionService {
    /// The partitions that are open now.
    pub fn table(&self) -> Arc<PartitionTable> {
        self.tables.borrow().clone()
    }

    /// Waits until the partitions of these topics have the leaders that the current image names, on this broker and on others,
    /// or until the deadline.
    pub async fn wait_until_usable(&self, topics: &[TopicId], deadline: Instant) {
        let Self { controller, tables } = self;
        let led =
            wait_until_topics_led(controller.images(), controller.node(), tables.clone(), topics.to_vec());
        let local =
            task::wait(|| "this broker's partitions to lead".into(), clock::timeout_at(deadline, led));
        let _ = join(local, controller.await_leaders(topics, deadline)).await;
    }
}

impl Handler<AwaitLeadersRequest> for PartitionService {
    async fn handle(
        &self,
        request: AwaitLeadersRequest,
        deadline: Instant,
    ) -> CallResult<AwaitLeadersRequest> {
        let topics: Vec<_> = request.topics.iter().filter_map(|id| topic_id(id)).collect();
        let mut images = self.controller.images();
        let led = async {
            if images.wait_for(|image| image.applied() >= request.applied).await.is_ok() {
                wait_until_topics_led(images, self.controller.node(), self.tables.clone(), topics).await;
            }
        };
        let led = task::wait(|| "new partitions to lead".into(), clock::timeout_at(deadline, led)).await;
        led.map_err(|_| Status::deadline_exceeded("the partitions have not become leaders yet"))
    }
}

impl Handler<ReadProducersRequest> for PartitionService {
    async fn handle(
        &self,
        request: ReadProducersRequest,
        deadline: Instant,
    ) -> CallResult<ReadProducersRequest> {
        let topic = topic_id(&request.topic).ok_or_else(|| Status::invalid_argument("no topic id"))?;
        let not_led = |_| Status::unavailable("this broker is not the partition's leader");
        let partition = self.table().resolve(None, topic, request.partition).map_err(not_led)?;
        let question = |reply| LeaderQuestion::ProducersBefore { start: Offset(request.before), reply };
        let producers = partition.ask_leader(LeaderEpoch(request.leader_epoch), question, deadline).await;
        Ok(ReadProducersResponse { snapshot: producers.map_err(not_led)?.encode() })
    }
}

impl Handler<ReadRecordsRequest> for PartitionService {
    async fn handle(&self, request: ReadRecordsRequest, deadline: Instant) -> CallResult<ReadRecordsRequest> {
        let topic = topic_id(&request.topic).ok_or_else(|| Status::invalid_argument("no topic id"))?;
        let missing = || Status::unavailable("the replica is not open on this broker yet");
        let partition = self.table().resolve(None, topic, request.partition).map_err(|_| missing())?;
        let epoch = request.leader_epoch.map(LeaderEpoch);
        let everywhere = Offset(request.everywhere);
        let read = read(&partition, Offset(request.offset), epoch, Offset(request.cleaned), everywhere);
        let read = clock::timeout_at(deadline, read);
        let read = task::wait(|| "records for another replica".into(), read).await;
        let response =
            read.map_err(|_| Status::deadline_exceeded("the records could not be read in time"))?;
        response.ok_or_else(missing)
    }
}

/// Reads the committed batches from `offset` on, for a replica on another broker (the caller) that has lost
/// them. Above the high watermark, the caller's `epoch` at `offset` decides: see [`read_uncommitted`].
///
/// The response has no batches if this replica lacks them too. `None` means that this replica has not reached
/// `offset` or cannot read it yet, and the caller asks again.
///
/// # Compacted logs
///
/// Each replica compacts its own log, and the caller has cleaned up to `cleaned`. If this replica has cleaned
/// less (`is_less_cleaned`), it may still have a record whose tombstone the caller has already applied.
/// Copying that record into the caller's cleaned range could bring a deleted key back. By default, this
/// replica therefore cleans up to `cleaned` first, and answers `is_cleaning` meanwhile.
///
/// Always waiting for the cleaner would be simpler, but in three cases the wait can be long or endless:
///
/// 1. Compaction is paused during this log's own repair, which may in turn be waiting for the caller.
/// 2. `min.compaction.lag.ms` protects a segment that the caller has already cleaned, perhaps with a faster
///    clock.
/// 3. This replica leads, and the pass would end above the last stable offset. That offset may not advance
///    until the caller is repaired and back in the ISR, so the partition would deadlock.
///
/// `is_held_back` covers the first two cases, and `leader_sends_dirty` the third. This replica then sends its
/// uncleaned records (`sends_dirty`), and the caller cleans them again.
///
/// Invariant: records are sent uncleaned only if no replica can have removed a tombstone or a marker that
/// applies to them (`held_back_sends_dirty` and `leader_sends_dirty` both check that). The caller then still
/// has every tombstone that it needs. Tombstones expire only below the offset that all replicas have cleaned,
/// which the caller knows as `everywhere`.
async fn read(
    partition: &Partition,
    offset: Offset,
    epoch: Option<LeaderEpoch>,
    cleaned: Offset,
    everywhere: Offset,
) -> Option<ReadRecordsResponse> {
    let view = partition.view();
    if view.high_watermark <= offset {
        return read_uncommitted(partition, &view, offset, epoch?).await;
    }

    let sparse_end = view.compaction.cleaned.sparse_end.0;
    let first_base = view.log.segments.first()?.base();
    let is_less_cleaned = has_dirty_below(cleaned, view.compaction.cleaned, first_base);
    if !is_less_cleaned && view.compaction.cleaned.offset < cleaned {
        norn_env::sometimes!("rare: source of a repair has deleted what it had to compact");
    }
    let response = |batches| ReadRecordsResponse {
        batches,
        is_cleaning: false,
        sparse_end,
        is_less_cleaned,
        is_deleted: false,
    };

    let bases = view.log.segments.iter().map(|segment| segment.base());
    let is_leader = view.epoch != LeaderEpoch::NONE;
    let is_held_back = view.compaction.is_paused || (is_less_cleaned && waits_for_lag(&view, cleaned));
    let sends_dirty = (is_held_back && held_back_sends_dirty(offset, view.compaction.cleaned, everywhere))
        || (is_leader
            && leader_sends_dirty(offset, cleaned, view.compaction.cleaned, bases, view.last_stable));
    if view.compaction.rules.is_some() && is_less_cleaned && sends_dirty {
        norn_env::sometimes!("rare: dirty records sent for a repair");
        if !is_leader && offset < view.compaction.cleaned.offset {
            norn_env::sometimes!("rare: follower sends partly compacted records for a repair");
        }
    }
    if view.compaction.rules.is_some() && is_less_cleaned && !sends_dirty {
        norn_env::sometimes!("repair waits until its source is compacted");
        partition.want_cleaned(cleaned);
        let is_cleaning = !view.compaction.is_paused && !view.is_offline();
        return is_cleaning.then(|| ReadRecordsResponse { is_cleaning, ..response(Bytes::new()) });
    }

    if !view.is_position_exact {
        norn_env::sometimes!("rare: repair reads before the high watermark is located");
    }
    let limit = match view.committed_limit(offset).await {
        Ok(limit) => limit,
        Err(cause) => {
            partition.log_read_error(&cause);
            return None;
        }
    };
    let records = Records { log: view.stored_log(), limit, chunks: Default::default() };
    let prev = EpochEnd { epoch: LeaderEpoch::NONE, end: offset };
    // The current view decides, since the records may be deleted during the read.
    let without_batches = || {
        let is_deleted = is_leader && offset < partition.view().stored_start;
        ReadRecordsResponse { is_deleted, ..response(Bytes::new()) }
    };
    match read_batches(&records, prev).await {
        Ok(Some((batches, _))) => Some(response(batches)),
        // The log had the records, and was truncated meanwhile.
        Ok(None) if offset >= view.stored_start => None,
        Ok(None) => Some(without_batches()),
        Err(cause) => {
            partition.log_read_error(&cause);
            Some(without_batches())
        }
    }
}

/// Reads the batches from `offset` on, which is not below the high watermark, if the first one has the caller's `epoch`.
///
/// A leader epoch and an offset identify a batch, whether or not it is committed. Waiting for the commit could deadlock, because
/// the high watermark may need the caller back in the ISR. The caller would then truncate its log to copy it again, and might
/// discard the only copy of later records that the leader has lost.
async fn read_uncommitted(
    partition: &Partition,
    view: &View,
    offset: Offset,
    epoch: LeaderEpoch,
) -> Option<ReadRecordsResponse> {
    let sparse_end = view.compaction.cleaned.sparse_end;
    let is_original = sparse_end <= offset && offset < view.log.end;
    if !is_original || view.log.epochs.epoch_at(offset) != Some(epoch) {
        return None;
    }

    let active = view.log.segments.last()?;
    let limit = FilePosition { segment: active.base(), byte: active.size() };
    let records = Records { log: view.log.clone(), limit, chunks: Default::default() };
    let prev = EpochEnd { epoch: LeaderEpoch::NONE, end: offset };
    let batches = match read_batches(&records, prev).await {
        Ok(Some((batches, _))) => batches,
        Ok(None) => return None,
        Err(cause) => {
            partition.log_read_error(&cause);
            return None;
        }
    };
    norn_env::sometimes!("rare: uncommitted records sent for a repair");
    Some(ReadRecordsResponse {
        batches,
        is_cleaning: false,
        sparse_end: sparse_end.0,
        is_less_cleaned: false,
        is_deleted: false,
    })
}

/// Whether `min.compaction.lag.ms` keeps this log from being cleaned up to `wanted`. Another replica may have cleaned that far
/// with a faster clock, with different segment boundaries, or before the setting was raised.
fn waits_for_lag(view: &View, wanted: Offset) -> bool {
    let Some(rules) = view.compaction.rules else { return false };
    let dirty = view.compaction.cleaned.offset..wanted;
    let now = Millis(clock::wall_ms());
    view.log
        .segments
        .iter()
        .any(|segment| delays_pass(&segment_facts(segment), &dirty, rules.min_lag_ms, now))
}

fn delays_pass(segment: &SegmentFacts, dirty: &Range<Offset>, min_lag_ms: i64, now: Millis) -> bool {
    let is_needed = dirty.start < segment.next && segment.base < dirty.end;
    is_needed && !segment.is_old_enough(min_lag_ms, now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_young_segment_with_wanted_dirty_records_delays_a_pass() {
        let segment =
            SegmentFacts { base: Offset(10), next: Offset(20), bytes: 100, max_timestamp: Millis(1_000) };
        let delays = |dirty: Range<i64>, min_lag_ms, now| {
            delays_pass(&segment, &(Offset(dirty.start)..Offset(dirty.end)), min_lag_ms, Millis(now))
        };
        assert!(delays(0..11, 50, 1_049));
        assert!(!delays(0..11, 50, 1_050));
        assert!(!delays(0..10, 50, 1_049));
        assert!(!delays(20..30, 50, 1_049));

        // The clock is behind the records' timestamps.
        assert!(delays(0..20, 50, 0));
        assert!(!delays(0..20, 0, 0));
    }
}
