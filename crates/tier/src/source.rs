//! Reads the records of the next object from the leader's log. The upload waits for the repair of corrupt records, which are
//! listed as lost only if no replica has them.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use norn_core::{
    producer::{Aborted, AbortedTransaction},
    tier::{BuiltObject, EpochStart, ObjectBuilder, ObjectId},
};
use norn_env::clock::{self, Duration, Instant};
use norn_log::ReadError;
use norn_partition::partition::View;
use norn_protocol::{
    ErrorCode,
    batch::{BatchHeader, BatchIter, empty_batch},
    types::Offset,
};
use tracing::error;

use super::{
    error::TierError,
    led::{LedPartition, Snapshot, WHOLE_LOG, segments_from},
};

/// The bytes that are read and verified at once.
const READ_BYTES: u64 = 1 << 20;

/// Corrupt records count as lost once all replicas have been running this long without providing a copy. The partition asks
/// them several times in that period.
const LOST_AFTER: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Source {
    /// The corrupt offset that the upload is waiting for, and the time since which no replica has provided it.
    missing: Option<(Offset, Instant)>,
}

impl Source {
    /// Builds an object from a prefix of these stable offsets, or from all of them. It exceeds `bytes_max` by at most one
    /// batch.
    pub async fn read(
        &mut self,
        led: &LedPartition,
        now: &Snapshot,
        id: ObjectId,
        offsets: Range<Offset>,
        bytes_max: u64,
    ) -> Result<BuiltObject, TierError> {
        let first = offsets.start;
        let view = &*now.view;
        let mut builder = ObjectBuilder::new(first, led.context.settings.chunk_bytes);
        if first < view.log.start {
            return Ok(lost(led, view, id, first, view.log.start));
        }

        let (limit, aborted) = self.outcomes(led, now, first).await?;
        let limit = limit.min(offsets.end);
        let mut is_untimed = false;
        while builder.next() < limit && builder.bytes() < bytes_max {
            let batches = match read_below(view, builder.next(), limit, bytes_max - builder.bytes()).await {
                Ok(batches) => batches,
                // The read for the next object will hit the error again.
                Err(_) if !builder.is_empty() => break,
                Err(cause @ ReadError::Corrupt { first: corrupt, .. }) => {
                    now.partition.log_read_error(&cause);
                    self.await_repair(led, now, corrupt)?;
                    let range = view
                        .log
                        .corrupt_range(first)
                        .await?
                        .filter(|range| range.next > first)
                        .ok_or(cause)?;
                    let mut object = lost(led, view, id, first, range.next.min(limit));
                    norn_env::sometimes!("rare: lost offsets copied to the store");
                    // Without a timestamp the object would expire at once, and consumers would skip the offsets without an
                    // error.
                    object.entry.copied_ms = time_of_segment(view, object.entry.next.plus(-1));
                    return Ok(object);
                }
                Err(cause) => return Err(cause.into()),
            };
            is_untimed |= headers(&batches).any(|header| !header.is_empty() && header.max_timestamp < 0);
            builder.push(batches).map_err(|cause| TierError::Corrupt { name: led.name.clone(), cause })?;
            // Reads from the page cache never yield, so they would block producers on this thread.
            tokio::task::yield_now().await;
        }

        let mut object = builder.finish(id, &aborted);
        // An object of empty batches has no timestamp either. If it expired at once, consumers at its offsets would be reset.
        let is_empty = !is_untimed && object.entry.max_timestamp < 0;
        if is_empty {
            norn_env::sometimes!("rare: object without records gets its upload time");
        }
        if is_untimed || is_empty {
            object.entry.copied_ms = clock::wall_ms();
        }
        Ok(object)
    }

    /// Returns the offset up to which the outcomes of the transactions from `first` onward are final, and the aborted
    /// transactions.
    async fn outcomes(
        &mut self,
        led: &LedPartition,
        now: &Snapshot,
        first: Offset,
    ) -> Result<(Offset, Aborted), TierError> {
        let view = &*now.view;
        let unread = view.in_doubt.iter().find(|unread| first < unread.at).copied();
        let Some(unread) = unread.filter(|unread| unread.from <= first) else {
            return Ok((
                unread.map_or(view.last_stable, |unread| unread.from.min(view.last_stable)),
                view.aborted.clone(),
            ));
        };
        now.partition.report_corrupt(unread.at);
        self.await_repair(led, now, unread.at)?;
        error!(
            code = "tier-markers-lost",
            log = %led.name, offset = %unread.at,
            "transactions whose markers may be lost are uploaded to the remote storage as aborted"
        );
        Ok((unread.at.min(view.last_stable), with_unfinished(view, first, unread.at).await?))
    }

    /// Fails as long as the corrupt records at `offset` may still be repaired.
    fn await_repair(&mut self, led: &LedPartition, now: &Snapshot, offset: Offset) -> Result<(), TierError> {
        let all_run = now.topic.partition(led.index).is_some_and(|partition| {
            partition.replicas.iter().all(|node| now.image.serves(partition, *node))
        });
        let is_missing = all_run && now.view.corrupt_code(offset) == ErrorCode::CorruptMessage;
        let known = self.missing.filter(|(known, _)| *known == offset);
        self.missing = is_missing.then(|| known.unwrap_or((offset, clock::now())));
        match self.missing {
            Some((_, since)) if since + LOST_AFTER <= clock::now() => Ok(()),
            _ => Err(TierError::AwaitsRepair(offset)),
        }
    }
}

/// Builds an object without records for lost offsets, so that uploads can continue. Its readers get the same error as readers
/// of the local log.
fn lost(led: &LedPartition, view: &View, id: ObjectId, first: Offset, next: Offset) -> BuiltObject {
    let mut builder = ObjectBuilder::new(first, led.context.settings.chunk_bytes);
    builder.skip_lost(next);
    let begun = view.log.epochs.entries().iter().filter(|entry| (first..next).contains(&entry.start));
    let epochs = begun.map(|entry| EpochStart { epoch: entry.epoch, start: entry.start }).collect();
    BuiltObject { epochs, ..builder.finish(id, &Aborted::default()) }
}

/// Returns the time of the newest record in the segment that contains `offset`, or the current time if that is unknown.
fn time_of_segment(view: &View, offset: Offset) -> i64 {
    let newest = segments_from(&view.log, offset).first().map(|segment| segment.newest_ms);
    newest.filter(|ms| *ms > 0).unwrap_or_else(clock::wall_ms)
}

/// Returns at least one verified batch, starting at `offset`. All returned batches begin below `limit`.
async fn read_below(view: &View, offset: Offset, limit: Offset, bytes_max: u64) -> Result<Bytes, ReadError> {
    let read = view.log.read_verified(offset, bytes_max.min(READ_BYTES), WHOLE_LOG).await?;
    let batches = read.ok_or(ReadError::Truncated)?;
    // Replicas compact their logs to different empty batches, so one may span the end of an object that is being repaired.
    let spans_limit = |header: &BatchHeader| header.is_empty() && header.next_offset() > limit;
    if let Some(header) = headers(&batches).next().filter(spans_limit) {
        return Ok(empty_batch(header.base_offset, limit, header.leader_epoch).bytes);
    }
    let len: usize = headers(&batches)
        .take_while(|header| header.base_offset < limit && !spans_limit(header))
        .map(|header| header.total_len())
        .sum();
    Ok(batches.slice(..len))
}

fn headers(batches: &[u8]) -> impl Iterator<Item = BatchHeader> {
    BatchIter::new(batches).map_while(Result::ok).map(|(header, _)| header)
}

/// Returns the aborted transactions in `first..corrupt`, and those without a marker in that range, which may have been aborted
/// too.
async fn with_unfinished(view: &View, first: Offset, corrupt: Offset) -> Result<Aborted, ReadError> {
    let mut open = BTreeMap::new();
    let mut offset = first;
    while offset < corrupt {
        let batches = match read_below(view, offset, corrupt, READ_BYTES).await {
            Err(ReadError::Corrupt { .. }) => break,
            read => read?,
        };
        for header in headers(&batches) {
            let producer_id = header.producer_id;
            let marker = header.last_offset();
            offset = header.next_offset();
            if header.is_control() {
                open.remove(&producer_id);
            } else if header.is_transactional() {
                // The transaction's last record is used in place of the marker.
                let begun = AbortedTransaction {
                    producer_id,
                    first: header.base_offset,
                    marker,
                    last_stable: Offset::ZERO,
                };
                open.entry(producer_id).or_insert(begun).marker = marker;
            }
        }
    }

    let all = view.aborted.overlapping(first, corrupt).chain(open.values());
    let by_marker: BTreeMap<_, _> = all
        .map(|aborted| (aborted.marker, AbortedTransaction { last_stable: Offset::ZERO, ..*aborted }))
        .collect();
    let mut aborted = Aborted::default();
    for transaction in by_marker.into_values() {
        aborted.add(transaction);
    }
    Ok(aborted)
}
