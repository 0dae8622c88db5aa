//! Finds tiered offsets by timestamp and by leader epoch. The store is asked only if the metadata and the local log cannot answer.
//!
//! A search fails with KAFKA_STORAGE_ERROR at its deadline. Its loads continue, so the client's next attempt gets further.
//! Objects may be merged during a search, so it advances by offset and looks up each offset's location again.

use std::{ops::Range, sync::Arc};

use norn_core::tier::{Manifest, ObjectEntry};
use norn_env::{
    clock::{self, Instant},
    task,
};
use norn_log::{Decoding, TimestampedOffset, first_record_since, largest_timestamp_since};
use norn_protocol::{
    ErrorCode,
    batch::{Batch, BatchIter},
    types::{LeaderEpoch, Offset},
};

use super::{
    catalog::Catalog,
    log::{Located, OnMiss, RemoteLog, Stored, is_remote},
    state::State,
};
use crate::partition::ReadySet;

/// A lookup in the cache, which returns `None` while a load is under way.
type Find<T> = fn(&RemoteLog<'_>, &mut State, Offset, OnMiss<'_>) -> Result<Option<T>, ErrorCode>;

/// A summary, from a manifest or a footer, of the records from one offset up to `next`.
struct Summary {
    next: Offset,
    /// An upper bound on the records' timestamps.
    max_timestamp: i64,
    /// Whether one of the records has that timestamp. Otherwise it may be the timestamp of a deleted record, or of another
    /// cluster's record.
    is_exact: bool,
}

impl RemoteLog<'_> {
    /// Returns the first tiered record with a timestamp of at least `timestamp`. If the result is `None`, the local log may
    /// have one.
    pub async fn offset_for_timestamp(
        &self,
        timestamp: i64,
        decoding: &Decoding,
        deadline: Instant,
    ) -> Result<Option<TimestampedOffset>, ErrorCode> {
        if !self.may_reach(timestamp) {
            return Ok(None);
        }
        let catalog = self.full_catalog(deadline).await?;
        let mut offset = self.view.log_start;
        for object in self.objects(&catalog.manifest) {
            if object.max_timestamp < timestamp {
                continue;
            }
            offset = offset.max(object.first);
            while offset < object.next.min(self.view.log.start) {
                let summary = self.summary(offset, deadline).await?;
                if summary.max_timestamp < timestamp {
                    offset = summary.next;
                    continue;
                }
                let (batches, next) = self.batches(offset, timestamp, deadline).await?;
                offset = next;
                for batch in batches {
                    let search = first_record_since(batch, timestamp, self.view.log_start, decoding);
                    let found =
                        clock::timeout_at(deadline, search).await.or(Err(ErrorCode::KafkaStorageError))?;
                    if found.is_some() {
                        return Ok(found);
                    }
                }
            }
        }
        Ok(None)
    }

    /// Returns the first record with the partition's largest timestamp, given the result for the `local` log.
    pub async fn max_timestamp(
        &self,
        local: Option<TimestampedOffset>,
        decoding: &Decoding,
        deadline: Instant,
    ) -> Result<Option<TimestampedOffset>, ErrorCode> {
        let start = self.view.log_start;
        let mut max = local.map_or(-1, |found| found.timestamp);
        if !self.may_reach(max) {
            return Ok(local);
        }

        // The largest timestamp of an object may be that of a record below the log start, or beyond the tier's end.
        let catalog = self.full_catalog(deadline).await?;
        let mut partial = vec![];
        for object in self.objects(&catalog.manifest) {
            if start < object.first && object.next <= catalog.manifest.end {
                max = max.max(object.max_timestamp);
            } else {
                partial.push(*object);
            }
        }
        for object in partial {
            if object.max_timestamp > max {
                let offsets = object.first.max(start)..object.next.min(self.view.log.start);
                max = self.max_timestamp_in(offsets, max, decoding, deadline).await?;
            }
        }
        Ok(self.offset_for_timestamp(max, decoding, deadline).await?.or(local))
    }

    /// The largest timestamp in the chunks with these offsets, or `max` if that is larger.
    async fn max_timestamp_in(
        &self,
        offsets: Range<Offset>,
        mut max: i64,
        decoding: &Decoding,
        deadline: Instant,
    ) -> Result<i64, ErrorCode> {
        let start = self.view.log_start;
        let mut offset = offsets.start;
        while offset < offsets.end {
            let summary = self.summary(offset, deadline).await?;
            if summary.is_exact || summary.max_timestamp <= max {
                max = max.max(summary.max_timestamp);
                offset = summary.next;
                continue;
            }
            let (batches, next) = self.batches(offset, max, deadline).await?;
            offset = next;
            for batch in batches {
                let largest = if batch.header.base_offset < start {
                    clock::timeout_at(deadline, largest_timestamp_since(batch, start, decoding)).await
                } else {
                    Ok(Some(batch.header.max_timestamp))
                };
                max = max.max(largest.or(Err(ErrorCode::KafkaStorageError))?.unwrap_or(-1));
            }
        }
        Ok(max)
    }

    /// Returns the leader epoch of the tiered record at the log start offset, if it is known without the store. Monitoring
    /// tools constantly query the start offsets of all partitions, and a store outage must not delay them.
    pub fn first_epoch(&self) -> Option<LeaderEpoch> {
        let start = self.view.log_start;
        match self.cache.with_state(|state| self.catalog(state, start, OnMiss::Nothing)) {
            Ok(Some(catalog)) => catalog.manifest.epoch_at(start),
            _ => Some(self.view.tier?.end_epoch).filter(|last| *last == LeaderEpoch(0)),
        }
    }

    /// Like `LogView::end_of_epoch`, but for a leader's whole partition, including the tiered records.
    pub async fn end_of_epoch(
        &self,
        epoch: LeaderEpoch,
        deadline: Instant,
    ) -> Result<(LeaderEpoch, Offset), ErrorCode> {
        let view = self.view;
        let local = &self.view.log;
        // The epochs before the local log's start do not describe adopted records.
        let first_known = local.epochs.entries().first().map_or(view.epoch, |first| first.epoch);
        let first_local = local.epochs.epoch_at(local.start).unwrap_or(first_known);
        let is_tiered = is_remote(view, view.log_start) && (LeaderEpoch(0)..first_local).contains(&epoch);
        let tier = match view.tier {
            Some(tier) if is_tiered => tier,
            _ => return Ok(local.end_of_epoch(epoch)),
        };
        if (LeaderEpoch(0)..=epoch).contains(&tier.end_epoch) {
            return Ok((tier.end_epoch, tier.end.max(local.start)));
        }
        let catalog = self.full_catalog(deadline).await?;
        let manifest = &catalog.manifest;
        let (up_to, later) =
            manifest.epochs.split_at(manifest.epochs.partition_point(|entry| entry.epoch <= epoch));
        let end = later.first().map_or(local.start, |next| next.start.max(view.log_start));
        Ok((up_to.last().map_or(epoch, |last| last.epoch), end))
    }

    /// Returns whether a record that only the store has may have a timestamp of at least `timestamp`.
    fn may_reach(&self, timestamp: i64) -> bool {
        let is_later =
            self.view.tier.is_some_and(|tier| self.view.log.start <= tier.end && tier.newest_ms < timestamp);
        is_remote(self.view, self.view.log_start) && !is_later
    }

    /// The objects with offsets that only the store has.
    fn objects<'m>(&self, manifest: &'m Manifest) -> &'m [ObjectEntry] {
        let kept = manifest.objects_from(self.view.log_start);
        &kept[..kept.partition_point(|object| object.first < self.view.log.start)]
    }

    /// Returns a catalog that reaches up to the local log start offset.
    async fn full_catalog(&self, deadline: Instant) -> Result<Arc<Catalog>, ErrorCode> {
        let find: Find<Arc<Catalog>> = |log, state, offset, on_miss| log.catalog(state, offset, on_miss);
        self.wait_for(find, self.view.log.start.plus(-1), deadline).await
    }

    async fn summary(&self, offset: Offset, deadline: Instant) -> Result<Summary, ErrorCode> {
        let summary = |stored: Range<Offset>, next: Offset, max_timestamp: i64| {
            let is_exact = self.view.log_start < offset && stored == (offset..next);
            Summary { next, max_timestamp, is_exact }
        };
        let find: Find<Located> = |log, state, offset, on_miss| log.locate(state, offset, on_miss);
        Ok(match self.wait_for(find, offset, deadline).await? {
            Located::Whole(place) => {
                summary(place.entry.first..place.entry.next, place.offsets.end, place.entry.max_timestamp)
            }
            Located::Chunk(object, index) => {
                let (chunk, _) = &object.chunks[index];
                summary(chunk.first..chunk.next, object.place.offsets_of(chunk).end, chunk.max_timestamp)
            }
            Located::LostUpTo(next) => Summary { next, max_timestamp: -1, is_exact: false },
        })
    }

    /// Returns the batches of one chunk, from `offset` onward, that reach the given timestamp, and the offset after that chunk.
    async fn batches(
        &self,
        offset: Offset,
        timestamp: i64,
        deadline: Instant,
    ) -> Result<(Vec<Batch>, Offset), ErrorCode> {
        let find: Find<Stored> = |log, state, offset, on_miss| log.stored(state, offset, on_miss);
        let records = match self.wait_for(find, offset, deadline).await? {
            Stored::Records(records) => records,
            Stored::LostUpTo(next) => return Ok((vec![], next)),
        };
        let all = BatchIter::new(&records.batches).map_while(Result::ok);
        let wanted = all.filter(|(header, _)| {
            !header.is_empty() && offset < header.next_offset() && header.max_timestamp >= timestamp
        });
        let batches =
            wanted.map(|(header, bytes)| Batch { header, bytes: records.batches.slice_ref(bytes) }).collect();
        Ok((batches, records.chunk.next))
    }

    /// Calls `find` after each load, until it has a result.
    async fn wait_for<T>(&self, find: Find<T>, offset: Offset, deadline: Instant) -> Result<T, ErrorCode> {
        let ready = Arc::new(ReadySet::default());
        loop {
            if let Some(value) =
                self.cache.with_state(|state| find(self, state, offset, OnMiss::Wake(&ready, 0)))?
            {
                return Ok(value);
            }
            let what =
                || format!("tiered offset {offset} of {}-{}", self.partition.topic(), self.partition.index());
            task::wait(what, clock::timeout_at(deadline, ready.changed()))
                .await
                .or(Err(ErrorCode::KafkaStorageError))?;
            ready.take();
        }
    }
}
