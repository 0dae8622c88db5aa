//! Collects the data for a Fetch response, and decides when it is enough.
//!
//! Errors end the wait in the same cases as in Kafka:
//! - `KafkaApis.handleFetchRequest`: unknown partitions wait together with the others.
//! - `ReplicaManager.fetchMessages`: errors that the client must handle are returned at once.
//! - `DelayedFetch.tryComplete`: errors that arise during the wait are also returned at once.

use std::{collections::BTreeMap, pin::pin, sync::Arc};

use norn_core::replica::fetch_responds_at_once;
use norn_env::{clock, disk::File};
use norn_partition::partition::Partition;
use norn_protocol::{
    ErrorCode,
    fetch::{FetchedPartition, Part},
    types::{Offset, PartitionIndex},
};

use super::{
    ActiveSession, Limits, READS_TIMEOUT, access,
    gaps::READ_BYTES_MIN,
    hanging::{HangingDirs, is_local, unread},
    invariants,
    racks::send_back,
    read::{Space, copied_bytes, read, record_bytes},
    subscription::{PartitionKey, PartitionRequest, ReportedState, Subscription},
    tiered::Loads,
};
use crate::api::{
    Replicas, Yielder,
    common::partitions::{lookup::missing_here, new_leader::new_leader},
};

/// A response is complete once its records in memory reach this size. Records of compacted and tiered segments are in memory.
const COPIED_BYTES_MAX: u64 = 4 << 20;

/// The partitions of a response, by slot.
pub(super) type Partitions = BTreeMap<u32, (PartitionKey, FetchedPartition<File>)>;

/// The data that one Fetch has collected so far.
#[derive(Default)]
pub(super) struct Collector {
    pub partitions: Partitions,
    /// Bytes of records in `partitions`.
    pub bytes: u64,
    /// The part of `bytes` that is in memory.
    pub copied: u64,
    /// Number of `partitions` with an error.
    pub failed: usize,
    pub has_waited: bool,
    pub hanging: HangingDirs,
    pub loads: Loads,
    yielder: Yielder,
}

/// The result of one pass over the pending partitions.
#[derive(Default)]
struct Round {
    /// Whether earlier rounds have collected records, whose partitions this round may skip.
    is_partial: bool,
    /// The readable bytes of partitions that did not fit into this response.
    unread_bytes: u64,
    /// Whether an error or a preferred read replica must be reported immediately.
    must_respond: bool,
    /// Whether any error is new to the client.
    has_new_error: bool,
}

impl Collector {
    /// Reads the partitions that changed since the last round. Returns whether the response is ready to be sent.
    pub async fn collect(&mut self, replicas: &Replicas, active: &ActiveSession, limits: Limits) -> bool {
        let pending = active.session.lock().subscriptions.take_pending();
        let mut round = Round { is_partial: self.bytes > 0, ..Round::default() };
        for slot in self.loads.begin_round(pending) {
            self.yielder.tick().await;
            let current = active.session.lock().subscriptions.current(slot);
            if let Some(subscription) = current {
                self.collect_one(replicas, active, limits, slot, subscription, &mut round).await;
            }
        }

        let (count, available_bytes) = {
            let mut locked = active.session.lock();
            if round.is_partial {
                locked.subscriptions.start_after_collected();
            }
            (locked.subscriptions.len(), locked.subscriptions.available_bytes() + round.unread_bytes)
        };

        // If all partitions have errors, waiting cannot help. As in Kafka, the client then gets its new errors at once.
        let all_failed = self.failed > 0 && self.failed == count;
        // A request without partitions, such as one that closes its session, waits for nothing (`KafkaApis.handleFetchRequest`).
        let is_ready = count == 0
            || round.must_respond
            || (all_failed && round.has_new_error)
            || (available_bytes >= limits.min_bytes && !self.awaits_tier())
            || self.bytes >= limits.max_bytes
            || self.copied >= COPIED_BYTES_MAX;
        if cfg!(debug_assertions) {
            invariants::check_round(self, active, limits, round.is_partial, is_ready);
        }
        self.has_waited = true;
        is_ready
    }

    /// Verifies the file ranges after a wait, and reads a partition again if its bytes have changed meanwhile. The client then gets
    /// the valid batches or an error, and the repair begins.
    pub async fn verify_again(&mut self, replicas: &Replicas, active: &ActiveSession, limits: Limits) {
        let mut changed = vec![];
        for (slot, (_, read)) in &self.partitions {
            let Some(Part::File { file, pos, len }) = read.records.first() else { continue };
            self.yielder.tick().await;
            let subscription = active.session.lock().subscriptions.slots().get(slot).cloned();
            let Some(subscription) = subscription else { continue };
            let verify = pin!(file.verify(*pos, *len));
            let verified = self.hanging.limit(replicas, limits, &subscription, verify).await;
            if !matches!(verified, Some(Ok(()))) {
                changed.push(*slot);
            }
        }

        let mut round = Round { is_partial: true, ..Round::default() };
        for slot in changed {
            let current = active.session.lock().subscriptions.current(slot);
            if let Some(subscription) = current {
                // Otherwise the read would skip the headers of the earlier range.
                self.remove(slot);
                self.collect_one(replicas, active, limits, slot, subscription, &mut round).await;
            }
        }
    }

    /// Returns whether the response has no records yet, and tiered records are being loaded.
    pub fn awaits_tier(&self) -> bool {
        self.loads.waiting > 0 && self.bytes == 0
    }

    async fn collect_one(
        &mut self,
        replicas: &Replicas,
        active: &ActiveSession,
        limits: Limits,
        slot: u32,
        subscription: Subscription,
        round: &mut Round,
    ) {
        let located_bytes =
            self.partitions.get(&slot).map_or(0, |(_, read)| record_bytes(read) - copied_bytes(read));
        let error_before = self.remove(slot);
        let bytes_left =
            if self.copied < COPIED_BYTES_MAX { limits.max_bytes.saturating_sub(self.bytes) } else { 0 };
        let space = Space {
            bytes: bytes_left,
            at_least_one_batch: self.bytes == 0 || (limits.batch_of_each && bytes_left > 0),
            may_exceed_memory: self.copied < READ_BYTES_MIN,
            located_bytes,
        };
        let request = subscription.request;
        let (read, available, is_redirect) =
            self.partition_response(replicas, active, limits, slot, &subscription, space).await;
        round.must_respond |= is_redirect;

        let read_bytes = record_bytes(&read);
        self.bytes += read_bytes;
        self.copied += copied_bytes(&read);
        if let Some(error) = read.error {
            self.failed += 1;
            // If the client has already received this error, an early response would only make it repeat its request immediately.
            let is_new = !subscription.has_reported(error);
            let arose_while_waiting = self.has_waited && error_before != Some(error);
            round.has_new_error |= is_new;
            round.must_respond |=
                is_new && (arose_while_waiting || (!self.has_waited && fetch_responds_at_once(error)));
        }
        {
            let mut locked = active.session.lock();
            if !round.is_partial && (read_bytes > 0 || read.error.is_some()) {
                locked.subscriptions.start_after(slot);
            }
            // The available bytes may be unlimited, which would overflow their sum.
            let counted = (read_bytes > 0).then_some(available.min(limits.min_bytes));
            locked.subscriptions.set_collected(slot, counted);
            if read_bytes == 0 && read.error.is_none() && request.offset < readable_end(&read, request) {
                // The partition has data, but it is still loading, or this response has no space for it.
                locked.subscriptions.add_pending(slot);
                if self.bytes > 0 {
                    round.unread_bytes += bytes_left.min(request.max_bytes);
                }
            }
        }

        // A full response contains each partition, an incremental one only those that have changed.
        let changed = subscription.reported != Some(reported_state(&read));
        if !active.incremental || changed || is_redirect || read_bytes > 0 || read.error.is_some() {
            self.partitions.insert(slot, (subscription.key, read));
        }
    }

    /// Returns the result for one partition, its available bytes, and whether the result redirects the client to a follower.
    async fn partition_response(
        &mut self,
        replicas: &Replicas,
        active: &ActiveSession,
        limits: Limits,
        slot: u32,
        subscription: &Subscription,
        space: Space,
    ) -> (FetchedPartition<File>, u64, bool) {
        match access::check(&active.access, replicas, subscription).await {
            Ok(true) => active.session.lock().subscriptions.set_granted(slot, active.access.rules()),
            Ok(false) => {}
            Err(error) => {
                return (FetchedPartition::failed(PartitionIndex(subscription.key.index), error), 0, false);
            }
        }

        let redirect = active.rack.as_ref().and_then(|rack| rack.redirect(replicas, subscription));
        let is_redirect = redirect.is_some();
        self.loads.slot = slot;
        let (mut read, available) = match redirect {
            Some(redirect) => (redirect, 0),
            None => self.read(replicas, limits, subscription, space).await,
        };
        if active.rack.is_some() {
            send_back(&mut read, replicas, subscription);
        }
        (read, available, is_redirect)
    }

    /// Reads one partition like [`read_partition`], unless its disk hangs.
    async fn read(
        &mut self,
        replicas: &Replicas,
        limits: Limits,
        subscription: &Subscription,
        space: Space,
    ) -> (FetchedPartition<File>, u64) {
        let Subscription { key, request, partition, .. } = subscription;
        let began = clock::now();
        let read = pin!(read_partition(replicas, partition, key, *request, space, &mut self.loads));
        if let Some(read) = self.hanging.limit(replicas, limits, subscription, read).await {
            return read;
        }

        // A read that began late has only lacked the time that others took.
        let has_hung = clock::now() - began >= READS_TIMEOUT / 2;
        match partition {
            Ok(partition) if has_hung && is_local(subscription) => partition.report_hanging_read(),
            _ => {}
        }
        (unread(replicas, subscription), 0)
    }

    /// Removes the result of an earlier round. Returns its error.
    fn remove(&mut self, slot: u32) -> Option<ErrorCode> {
        let (_, earlier) = self.partitions.remove(&slot)?;
        self.bytes -= record_bytes(&earlier);
        self.copied -= copied_bytes(&earlier);
        self.failed -= usize::from(earlier.error.is_some());
        earlier.error
    }
}

/// The offset up to which the client may read, according to its response.
fn readable_end(read: &FetchedPartition<File>, request: PartitionRequest) -> Offset {
    if request.reads_committed { read.last_stable_offset } else { read.high_watermark }
}

/// The part of a response that the session compares with the next one.
pub(super) fn reported_state(read: &FetchedPartition<File>) -> ReportedState {
    ReportedState {
        error: read.error,
        high_watermark: read.high_watermark,
        last_stable: read.last_stable_offset,
        log_start: read.log_start,
    }
}

/// Reads one partition. Also returns how many bytes it has for the client in total.
async fn read_partition(
    replicas: &Replicas,
    partition: &Result<Arc<Partition>, ErrorCode>,
    key: &PartitionKey,
    request: PartitionRequest,
    space: Space,
    loads: &mut Loads,
) -> (FetchedPartition<File>, u64) {
    match partition {
        Ok(partition) => {
            let view = partition.view();
            let is_deleted = || replicas.controller.image().topic(partition.topic_id()).is_none();
            if view.unavailable.is_some() && is_deleted() {
                // The partition has been closed, and the table still contains it for a moment.
                let error = ErrorCode::UnknownTopicOrPartition;
                return (FetchedPartition::failed(PartitionIndex(key.index), error), 0);
            }
            read(replicas, partition, &view, key, request, space, loads).await
        }
        Err(error) => {
            let name = key.name.as_deref();
            let index = PartitionIndex(key.index);
            let controller = &replicas.controller;
            let error = missing_here(&controller.image(), controller.node(), *error, name, key.id, key.index);
            let current_leader = new_leader(replicas, error, name, key.id, index);
            (FetchedPartition { current_leader, ..FetchedPartition::failed(index, error) }, 0)
        }
    }
}
