//! Finds tiered offsets by timestamp and by leader epoch. The store is asked only if the metadata and the local log cannot answer.
//!
//! At its deadline a search fails with KAFKA_STORAGE_ERROR. Its loads go on, so the client's next attempt gets further.

use std::sync::Arc;

use norn_core::tier::{Chunk, Manifest, ObjectEntry};
use norn_env::{
    clock::{self, Instant},
    task,
};
use norn_log::{first_record_since, largest_timestamp_since, Decoding, TimestampedOffset};
use norn_protocol::{
    batch::{Batch, BatchIter},
    types::{LeaderEpoch, Offset},
    ErrorCode,
};

use super::{
    load::Value,
    log::{is_remote, OnMiss, RemoteLog},
    table::Kind,
};
use crate::partition::ReadySet;

impl RemoteLog<'_> {
    /// The first tiered record with a timestamp of at least `timestamp`. After `None`, the local log may have one.
    pub async fn offset_for_timestamp(
        &self,
        timestamp: i64,
        decoding: &Decoding,
        deadline: Instant,
    ) -> Result<Option<TimestampedOffset>, ErrorCode> {
        if !self.may_reach(timestamp) {
            return Ok(None);
        }
        let manifest = self.manifest(deadline).await?;
        for object in self.objects(&manifest) {
            if object.max_timestamp < timestamp {
                continue;
            }
            let mut chunks = self.chunks(object, deadline).await?;
            chunks.retain(|chunk| chunk.max_timestamp >= timestamp);
            for chunk in chunks {
                for batch in self.batches(chunk, timestamp, deadline).await? {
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

    /// The first record with the largest timestamp of the partition, given that of its `local` log.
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

        let manifest = self.manifest(deadline).await?;
        let Some((first, others)) = self.objects(&manifest).split_first() else { return Ok(local) };
        max = others.iter().map(|object| object.max_timestamp).fold(max, i64::max);

        // The largest timestamp of the first object may be that of a record below the log start.
        let chunks = if first.max_timestamp > max { self.chunks(first, deadline).await? } else { vec![] };
        if let Some((first, others)) = chunks.split_first() {
            max = others.iter().map(|chunk| chunk.max_timestamp).fold(max, i64::max);
            for batch in self.batches(*first, max, deadline).await? {
                let largest = if batch.header.base_offset < start {
                    clock::timeout_at(deadline, largest_timestamp_since(batch, start, decoding)).await
                } else {
                    Ok(Some(batch.header.max_timestamp))
                };
                max = max.max(largest.or(Err(ErrorCode::KafkaStorageError))?.unwrap_or(-1));
            }
        }
        Ok(self.offset_for_timestamp(max, decoding, deadline).await?.or(local))
    }

    /// The epoch of the tiered record at the log start, if it is known without the store. Monitors ask for the start of all partitions all the
    /// time, and a store that is down must not delay them.
    pub fn first_epoch(&self) -> Option<LeaderEpoch> {
        let start = self.view.log_start;
        match self.get(Kind::Manifest, start, OnMiss::Nothing) {
            Ok(Some(Value::Manifest(manifest))) => manifest.epoch_at(start),
            _ => Some(self.view.tier?.end_epoch).filter(|last| *last == LeaderEpoch(0)),
        }
    }

    /// As `LogView::end_of_epoch`, for the whole partition of a leader.
    pub async fn end_of_epoch(
        &self,
        epoch: LeaderEpoch,
        deadline: Instant,
    ) -> Result<(LeaderEpoch, Offset), ErrorCode> {
        let view = self.view;
        let local = &self.view.log;
        let first_local = local.epochs.entries().first().map_or(view.epoch, |first| first.epoch);
        let is_tiered = is_remote(view, view.log_start) && (LeaderEpoch(0)..first_local).contains(&epoch);
        let tier = match view.tier {
            Some(tier) if is_tiered => tier,
            _ => return Ok(local.end_of_epoch(epoch)),
        };
        if (LeaderEpoch(0)..=epoch).contains(&tier.end_epoch) {
            return Ok((tier.end_epoch, tier.end.max(local.start)));
        }
        let manifest = self.manifest(deadline).await?;
        let (up_to, later) =
            manifest.epochs.split_at(manifest.epochs.partition_point(|entry| entry.epoch <= epoch));
        let end = later.first().map_or(local.start, |next| next.start.max(view.log_start));
        Ok((up_to.last().map_or(epoch, |last| last.epoch), end))
    }

    /// Whether a record that only the store has may have a timestamp of at least this.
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

    /// A manifest that reaches the local start.
    async fn manifest(&self, deadline: Instant) -> Result<Arc<Manifest>, ErrorCode> {
        match self.wait_for(Kind::Manifest, self.view.log.start.plus(-1), deadline).await? {
            Value::Manifest(manifest) => Ok(manifest),
            _ => unreachable!("an entry has the kind of its key"),
        }
    }

    /// The chunks of an object that have offsets which only the store has.
    async fn chunks(&self, object: &ObjectEntry, deadline: Instant) -> Result<Vec<Chunk>, ErrorCode> {
        let start = self.view.log_start;
        let end = self.view.log.start;
        let Value::Footer(object) = self.wait_for(Kind::Footer, object.first.max(start), deadline).await?
        else {
            unreachable!("an entry has the kind of its key")
        };
        Ok(object
            .footer
            .chunks
            .iter()
            .filter(|chunk| start < chunk.next && chunk.first < end)
            .copied()
            .collect())
    }

    /// The batches of a chunk that end above the log start, and have a timestamp of at least this.
    async fn batches(
        &self,
        chunk: Chunk,
        timestamp: i64,
        deadline: Instant,
    ) -> Result<Vec<Batch>, ErrorCode> {
        let start = self.view.log_start;
        let Value::Chunk(records) = self.wait_for(Kind::Chunk, chunk.first.max(start), deadline).await?
        else {
            unreachable!("an entry has the kind of its key")
        };
        let all = BatchIter::new(&records.batches).map_while(Result::ok);
        let wanted = all.filter(|(header, _)| {
            !header.is_empty() && start < header.next_offset() && header.max_timestamp >= timestamp
        });
        Ok(wanted.map(|(header, bytes)| Batch { header, bytes: records.batches.slice_ref(bytes) }).collect())
    }

    async fn wait_for(&self, kind: Kind, offset: Offset, deadline: Instant) -> Result<Value, ErrorCode> {
        let ready = Arc::new(ReadySet::default());
        loop {
            if let Some(value) = self.get(kind, offset, OnMiss::Wake(&ready, 0))? {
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
