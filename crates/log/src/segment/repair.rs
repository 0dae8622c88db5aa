//! Finds the corrupt bytes of a segment, and replaces them by the batches that belong there.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::batch::BatchIter;
use norn_protocol::types::Offset;

use super::batch_scanner::{BatchScanner, CHUNK_LONG, Next};
use super::recovery_scan::CorruptRange;
use super::validation::Check;
use super::{Interval, Segment, entry};
use crate::epoch_cache::EpochCache;
use crate::error::ReadError;

impl Segment {
    /// The corrupt range that contains `offset`; `None` if its batch is valid. Verifies the bytes on disk, also those that
    /// this process has written or verified before.
    pub(crate) async fn corrupt_range(
        &self,
        offset: Offset,
        epochs: &Arc<EpochCache>,
    ) -> Result<Option<CorruptRange>, ReadError> {
        let Some(home) = self.home_interval(offset).await? else {
            return Ok(Some(self.corrupt_bytes(0..self.size(), self.base()..self.next_offset())));
        };
        let mut scanner = BatchScanner::new(self.file(), home.start, home.first, home.end, CHUNK_LONG);
        let found = self.seek(&mut scanner, home, offset, Check::CrcAndEpoch(epochs)).await?;
        Ok(found.err())
    }

    /// Moves the scanner behind the batch with `offset` in the interval `home`, over corrupt ones before it. Returns the batch's
    /// position, or the corrupt range that contains the offset.
    pub(super) async fn seek(
        &self,
        scanner: &mut BatchScanner<'_>,
        home: Interval,
        offset: Offset,
        check: Check<'_>,
    ) -> Result<Result<u64, CorruptRange>, ReadError> {
        let io = || ReadError::io(self.file().path());
        loop {
            match scanner.next(check).await.map_err(io())? {
                Next::Batch { position, header } if header.next_offset() > offset => return Ok(Ok(position)),
                Next::Batch { .. } => {}
                found => {
                    let position = scanner.position();
                    let first = scanner.expected_offset();
                    let resynced = found == Next::Corrupt && scanner.resync(home.next).await.map_err(io())?;
                    let (end, next) = if resynced {
                        (scanner.position(), scanner.expected_offset())
                    } else {
                        (home.end, home.next)
                    };
                    if offset < next || !resynced {
                        return Ok(Err(self.corrupt_bytes(position..end, first..next)));
                    }
                }
            }
        }
    }

    fn corrupt_bytes(&self, bytes: Range<u64>, offsets: Range<Offset>) -> CorruptRange {
        CorruptRange {
            file: self.file().path().to_owned(),
            position: bytes.start,
            end: bytes.end,
            first: offsets.start,
            next: offsets.end,
        }
    }

    /// Like [`Segment::replace`], for the active segment. Its file has a surplus byte until the batches are durable.
    ///
    /// After a kill, startup treats that byte as a torn tail, and so fsyncs the file. Unlike a marker file, the byte is a hole
    /// that needs no free space.
    pub(crate) async fn replace_in_active(
        &self,
        position: u64,
        batches: Bytes,
        first: Offset,
        max_ts: i64,
    ) -> io::Result<()> {
        let file = self.file();
        // A file that has lost its end must not get its whole size back, which would hide the loss from the next startup.
        let len = file.len().await?.max(position + batches.len() as u64);
        file.truncate(len + 1).await?;
        self.replace(position, batches, None, first, max_ts).await?;
        file.truncate(len).await?;
        file.sync_data().await
    }

    /// Writes valid batches in place of corrupt bytes, and makes them durable. `first` is their first offset, and `max_ts` their
    /// largest timestamp. A closed segment that has lost its end gets a new `size`.
    pub(crate) async fn replace(
        &self,
        position: u64,
        batches: Bytes,
        size: Option<u64>,
        first: Offset,
        max_ts: i64,
    ) -> io::Result<()> {
        // A mirrored log may have empty batches that did not come from the cleaner.
        let has_empty = BatchIter::new(&batches).map_while(Result::ok).any(|(header, _)| header.is_empty());
        self.file().write_at(position, vec![batches]).await?;
        if let Some(size) = size.filter(|size| *size < self.size()) {
            self.file().truncate(size).await?;
        }
        self.file().sync_data().await?;

        let mut guard = self.state();
        let state = &mut *guard;
        state.has_empty |= has_empty;
        if let Some(size) = size {
            state.size = size;
            // No index entry points to the records at the end if they were missing when the index was built.
            if let Some(index) = &mut state.index {
                let is_after_last =
                    index.entries.last().is_none_or(|last| u64::from(last.position) < position);
                if is_after_last {
                    index.entries.push(entry(self.base(), first, position, state.max_ts));
                }
            }
        }

        if let Some(index) = &mut state.index {
            for later in index.entries.iter_mut().filter(|entry| u64::from(entry.position) > position) {
                later.max_ts_before = later.max_ts_before.max(max_ts);
            }
        }
        state.max_ts = state.max_ts.max(max_ts);
        Ok(())
    }
}
