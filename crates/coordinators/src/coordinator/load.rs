//! Loads a coordinator's state from its partition.
//!
//! A coordinator decides from its state in memory, so that state must include every record that can ever be
//! committed before the coordinator's own appends. Three races threaten this invariant:
//!
//! - An append of the previous coordinator may still be in the partition's queue. The leader epoch alone does
//!   not fence it, since a coordinator can be replaced within one epoch. So the new coordinator first
//!   announces its incarnation. The partition returns its log end, and rejects earlier coordinators from then
//!   on.
//! - The high watermark of a new leader may lag behind committed records, and records above it may still be
//!   lost. So the load waits until the high watermark has reached that log end, and then reads up to it.
//! - Compaction may run during the load, and remove the tombstone of a record that was already read. So all
//!   reads use one view of the log, which keeps the replaced segments readable. If a repair replaces a
//!   corrupt segment, the load starts over with a new view.
//!
//! A corrupt batch blocks the load while another replica may still repair it. After that, the state machine
//! decides whether the batch may be skipped.

use std::sync::Arc;

use bytes::Bytes;
use norn_env::{
    clock::{self, Duration},
    task,
};
use norn_log::ReadError;
use norn_node::observation::{CoordinatorObservation, Observation};
use norn_partition::partition::{CoordinatorIncarnation, Partition, ReadySet, View};
use norn_protocol::{
    ErrorCode,
    batch::{BatchIter, DECOMPRESSED_MAX, Records},
    types::{LeaderEpoch, Offset},
};
use tracing::{error, warn};

use super::machine::Machine;

/// Bytes of one read.
const READ_BYTES: u64 = 1 << 20;

/// Pause before corrupt records are read again, which another replica may have.
const REPAIR_PAUSE: Duration = Duration::from_millis(20);
/// Pause before corrupt records are read again, if no running replica has them.
const BLOCKED_PAUSE: Duration = Duration::from_secs(1);

/// How long the partition may take to respond to the announcement. Then another coordinator is started.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(30);

/// Announces the coordinator to its partition, and reads the log up to the log end in the response. The partition accepts no
/// append of an earlier coordinator after it. Reading starts when the high watermark has reached that log end, since records
/// above the high watermark may still be lost.
pub(super) async fn load<M: Machine>(
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    incarnation: CoordinatorIncarnation,
    new_loader: impl Fn() -> M::Loader + Sync,
) -> Result<M, ErrorCode> {
    let moved = Arc::new(ReadySet::default());
    partition.watch(&moved, 0);
    let end = announce(&partition, epoch, incarnation).await?;
    while view_in_epoch(&partition, epoch)?.high_watermark < end {
        let name =
            || format!("the high watermark of {}-{} to reach {end}", partition.topic(), partition.index());
        task::wait(name, moved.changed()).await;
        moved.take();
    }

    let new_loader = || {
        observe(&partition, || CoordinatorObservation::Loads(M::TOPIC));
        new_loader()
    };
    // One view for all reads: between two views, compaction could remove the tombstone of a record that was read.
    let mut view = view_in_epoch(&partition, epoch)?;
    let mut loader = new_loader();
    let mut offset = view.log_start;
    while offset < end {
        let next = read_some::<M>(&partition, &view, offset, end, &mut loader).await?;
        let newest = view_in_epoch(&partition, epoch)?;
        if next == offset && !Arc::ptr_eq(&view.log.segments, &newest.log.segments) {
            // A repair may have replaced the corrupt segment, which this view does not show.
            loader = new_loader();
            offset = newest.log_start;
            view = newest;
        } else {
            offset = next;
        }
    }
    Ok(M::finish_loading(loader))
}

fn observe(partition: &Partition, observation: impl FnOnce() -> CoordinatorObservation) {
    norn_env::observe!(Observation::Coordinator(partition.topic_id(), partition.index(), observation()));
}

async fn announce(
    partition: &Partition,
    epoch: LeaderEpoch,
    incarnation: CoordinatorIncarnation,
) -> Result<Offset, ErrorCode> {
    let deadline = clock::now() + ANNOUNCE_TIMEOUT;
    let announced = partition.announce(epoch, incarnation);
    let name = || format!("{}-{} to accept a new coordinator", partition.topic(), partition.index());
    match task::wait(name, clock::timeout_at(deadline, announced)).await {
        Ok(Ok(log_end)) => log_end,
        Ok(Err(_)) => Err(ErrorCode::NotLeaderOrFollower),
        Err(_) => Err(ErrorCode::RequestTimedOut),
    }
}

/// The partition's current view, if this broker still leads it in `epoch`.
fn view_in_epoch(partition: &Partition, epoch: LeaderEpoch) -> Result<Arc<View>, ErrorCode> {
    let view = partition.view();
    match view.unavailable {
        None if view.epoch == epoch => Ok(view),
        None => Err(ErrorCode::NotLeaderOrFollower),
        Some(error) => Err(error),
    }
}

/// Reads and applies some records. Returns the next offset. Corrupt batches that no replica has are skipped if the core allows it:
/// the state in them is lost, and all other state remains available.
async fn read_some<M: Machine>(
    partition: &Partition,
    view: &View,
    offset: Offset,
    end: Offset,
    loader: &mut M::Loader,
) -> Result<Offset, ErrorCode> {
    let limit = view.committed_limit(offset).await.map_err(|cause| storage_error::<M>(&cause))?;
    let bytes = match view.log.read_verified(offset, READ_BYTES, limit).await {
        Ok(Some(bytes)) => bytes,
        Ok(None) => return Ok(end),
        Err(ReadError::OutOfRange { start, .. }) if offset < start => return Ok(start),
        Err(ReadError::Corrupt { .. }) => return pass_corrupt::<M>(partition, view, offset, loader).await,
        Err(ReadError::Truncated) => return Err(ErrorCode::NotLeaderOrFollower),
        Err(cause) => return Err(storage_error::<M>(&cause)),
    };
    let mut next = offset;
    for (header, batch) in BatchIter::new(&bytes).map_while(Result::ok) {
        let records = Records::of(Bytes::copy_from_slice(batch), DECOMPRESSED_MAX);
        for record in records.map_err(|cause| storage_error::<M>(&cause))? {
            let record = record.map_err(|cause| storage_error::<M>(&cause))?;
            if record.offset < offset {
                continue;
            }
            observe(partition, || CoordinatorObservation::Reads((header, record.clone())));
            if let Err(cause) = M::apply(loader, &header, &record) {
                if !M::may_skip(loader, &cause) {
                    return Ok(read_later(partition, record.offset, BLOCKED_PAUSE).await);
                }
                warn!(offset = %record.offset, "skipped a record of {} metadata that cannot be decoded: {cause}", M::KIND);
            }
        }
        next = header.next_offset();
    }
    Ok(next.max(Offset(offset.0 + 1)))
}

/// Handles corrupt records at `offset`: waits a little while another replica may have them, else skips them. Returns the next
/// offset.
async fn pass_corrupt<M: Machine>(
    partition: &Partition,
    view: &View,
    offset: Offset,
    loader: &mut M::Loader,
) -> Result<Offset, ErrorCode> {
    let found = view.log.corrupt_range(offset).await.map_err(|cause| storage_error::<M>(&cause))?;
    // If no corrupt range is found, the records were repaired in the meantime.
    if let Some(range) = found {
        let first = range.first;
        let next = range.next;
        let cause = ReadError::from(range);
        partition.log_read_error(&cause);
        if partition.view().corrupt_code(first) == ErrorCode::CorruptMessage {
            if !M::may_skip(loader, &cause) {
                return Ok(read_later(partition, offset, BLOCKED_PAUSE).await);
            }
            M::skip_lost_records(loader, &cause);
            return Ok(next);
        }
    }
    Ok(read_later(partition, offset, REPAIR_PAUSE).await)
}

async fn read_later(partition: &Partition, offset: Offset, pause: Duration) -> Offset {
    let name = || format!("corrupt records of {}-{} to be replaced", partition.topic(), partition.index());
    task::wait(name, clock::sleep(pause)).await;
    offset
}

fn storage_error<M: Machine>(cause: &dyn std::fmt::Display) -> ErrorCode {
    error!(
        code = "coordinator-load-failed",
        topic = M::TOPIC,
        "could not read {0} metadata, the {0}s of this partition have no coordinator: {cause}",
        M::KIND
    );
    ErrorCode::KafkaStorageError
}
