//! Finds the records of a segment by their timestamps.

use std::ops::ControlFlow;

use norn_protocol::batch::{Batch, TimestampType, scan_records};
use norn_protocol::types::{LeaderEpoch, Offset};

use super::Segment;
use super::batch_scanner::{BatchScanner, CHUNK_SHORT, Next};
use super::index::floor_by_timestamp;
use super::validation::Check;
use crate::decoding::Decoding;
use crate::epoch_cache::EpochCache;
use crate::error::ReadError;

/// A record that a lookup by timestamp found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampedOffset {
    pub timestamp: i64,
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
}

impl Segment {
    /// The first record at or after `from` with a timestamp of at least `ts`. Fails at corrupt batches, unless
    /// `may_skip` accepts their first offset.
    pub(crate) async fn find_timestamp(
        &self,
        ts: i64,
        from: Offset,
        epochs: &EpochCache,
        decoding: &Decoding,
        may_skip: &(dyn Fn(Offset) -> bool + Sync),
    ) -> Result<Option<TimestampedOffset>, ReadError> {
        let io = || ReadError::io(self.file.path());
        let home = self.loaded_interval(|entries| floor_by_timestamp(entries, ts)).await?;
        let Some(home) = home else { return Ok(None) };
        let size = self.size();
        let next = self.next_offset();
        let mut scanner = BatchScanner::new(&self.file, home.start, home.first, size, CHUNK_SHORT);
        loop {
            match scanner.next(Check::CrcAndEpoch(epochs)).await.map_err(io())? {
                Next::Batch { position, header } => {
                    if header.max_timestamp < ts || header.last_offset() < from {
                        continue;
                    }
                    let bytes = scanner.batch(position, &header).await.map_err(io())?;
                    let hit = first_record_since(Batch { header, bytes }, ts, from, decoding).await;
                    if hit.is_some() {
                        return Ok(hit);
                    }
                }
                Next::End => return Ok(None),
                Next::Corrupt => {
                    let position = scanner.position();
                    let first = scanner.expected_offset().max(from);
                    let continues = scanner.resync(next).await.map_err(io())?;
                    let end = if continues { scanner.expected_offset() } else { next };
                    if first < end && !may_skip(first) {
                        return Err(self.corrupt(position, first, end));
                    }
                    if !continues {
                        return Ok(None);
                    }
                }
            }
        }
    }

    /// The largest timestamp of the records at or after `from`. Corrupt batches are skipped.
    pub(crate) async fn max_timestamp_since(
        &self,
        from: Offset,
        epochs: &EpochCache,
        decoding: &Decoding,
    ) -> Result<Option<i64>, ReadError> {
        let io = || ReadError::io(self.file.path());
        let size = self.size();
        let next = self.next_offset();
        let mut scanner = BatchScanner::new(&self.file, 0, self.base, size, CHUNK_SHORT);
        let mut max = None;
        loop {
            match scanner.next(Check::CrcAndEpoch(epochs)).await.map_err(io())? {
                Next::Batch { header, .. } if header.last_offset() < from || header.is_empty() => {}
                Next::Batch { header, .. } if header.base_offset >= from => {
                    max = max.max(Some(header.max_timestamp));
                }
                Next::Batch { position, header } => {
                    let bytes = scanner.batch(position, &header).await.map_err(io())?;
                    max = max.max(largest_timestamp_since(Batch { header, bytes }, from, decoding).await);
                }
                Next::End => return Ok(max),
                Next::Corrupt => {
                    if !scanner.resync(next).await.map_err(io())? {
                        return Ok(max);
                    }
                }
            }
        }
    }

    /// This segment's part of [`LogView::first_timestamp_from`](crate::LogView::first_timestamp_from).
    pub(crate) async fn first_timestamp_from(&self, offset: Offset) -> Result<Option<i64>, ReadError> {
        // The first batch needs no index, which may not be in memory.
        let home = if offset > self.base { self.home_interval(offset).await? } else { None };
        let (position, first) = home.map_or((0, self.base), |home| (home.start, home.first));
        let mut scanner = BatchScanner::new(&self.file, position, first, self.size(), CHUNK_SHORT);
        loop {
            match scanner.next(Check::Header).await.map_err(ReadError::io(self.file.path()))? {
                Next::Batch { header, .. } if header.is_empty() || header.last_offset() < offset => {}
                Next::Batch { header, .. } => return Ok(Some(self.time_of_first(header.max_timestamp))),
                Next::Corrupt | Next::End => return Ok(None),
            }
        }
    }
}

/// The largest timestamp of a batch's records at or after `from`.
pub async fn largest_timestamp_since(batch: Batch, from: Offset, decoding: &Decoding) -> Option<i64> {
    if batch.header.timestamp_type() == TimestampType::LogAppend {
        return Some(batch.header.max_timestamp);
    }
    let header = batch.header;
    let bytes = batch.bytes.clone();
    let search = move |limit| {
        let mut max = None;
        let scanned = scan_records(&header, &bytes, limit, |record| {
            if header.base_offset.plus(i64::from(record.offset_delta)) >= from {
                max = max.max(Some(record.timestamp));
            }
            ControlFlow::Continue(())
        });
        match scanned {
            Err(error) if error.is_over_limit() => None,
            _ => Some(max),
        }
    };
    decoding.run(&batch, search).await.flatten()
}

/// The first record of a batch at or after `from` with a timestamp of at least `ts`. The search ends at the first record that
/// cannot be decoded, which its producer must have sent malformed.
pub async fn first_record_since(
    batch: Batch,
    ts: i64,
    from: Offset,
    decoding: &Decoding,
) -> Option<TimestampedOffset> {
    let header = batch.header;
    let bytes = batch.bytes.clone();
    let search = move |limit| {
        let mut hit = None;
        let scanned = scan_records(&header, &bytes, limit, |record| {
            let timestamp = match header.timestamp_type() {
                TimestampType::LogAppend => header.max_timestamp,
                TimestampType::Creation => record.timestamp,
            };
            let offset = header.base_offset.plus(i64::from(record.offset_delta));
            if timestamp < ts || offset < from || offset > header.last_offset() {
                return ControlFlow::Continue(());
            }
            hit = Some(TimestampedOffset { timestamp, offset, leader_epoch: header.leader_epoch });
            ControlFlow::Break(())
        });
        match scanned {
            Err(error) if error.is_over_limit() => None,
            _ => Some(hit),
        }
    };
    decoding.run(&batch, search).await.flatten()
}
