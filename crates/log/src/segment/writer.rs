//! Appends to the active segment and its index file.

use std::io;
use std::sync::Arc;

use norn_env::clock;
use norn_env::disk::{Disk, Open};
use norn_protocol::batch::{Batch, BatchHeader};
use norn_protocol::types::Offset;

use super::index::{BLOCK_ENTRIES, encode_block, encode_seal};
use super::{LOG_SUFFIX, OFFSETS_MAX, SEGMENT_BYTES_MAX, Segment, path};

/// Appends to one segment. The log owns the writer; readers share the [`Segment`].
pub(crate) struct Writer {
    segment: Arc<Segment>,
    disk: Disk,
    /// Time of the segment's first batch: `segment.ms` counts from it.
    first_ts: Option<i64>,
    index_file: IndexFile,
}

/// The index file grows by complete blocks. It only saves work after a restart, so that a failure to write it does
/// not fail the log: the segment goes on without an index file.
enum IndexFile {
    /// The file holds `entries` index entries in blocks of `len` bytes.
    Kept {
        entries: usize,
        len: u64,
    },
    Abandoned,
}

impl Writer {
    /// Creates the segment with this base offset. The caller syncs the directory.
    pub async fn create(disk: &Disk, dir: &str, base: Offset, interval: u32) -> io::Result<Writer> {
        let file = disk.open_cached(&path(dir, base, LOG_SUFFIX), Open::CreateNew).await?;
        let segment = Arc::new(Segment::created(disk.clone(), file, base, interval));
        Ok(Writer::new(segment, disk))
    }

    /// Creates a writer that writes the segment's index file from its beginning.
    pub fn new(segment: Arc<Segment>, disk: &Disk) -> Writer {
        let first_ts = None;
        let index_entries = 0;
        let index_len = 0;
        Writer::resume(segment, disk, first_ts, index_entries, index_len)
    }

    /// Continues a segment whose index file has valid blocks of `len` bytes with `entries` entries.
    pub fn resume(
        segment: Arc<Segment>,
        disk: &Disk,
        first_ts: Option<i64>,
        entries: usize,
        len: u64,
    ) -> Writer {
        let index_file = IndexFile::Kept { entries, len };
        let first_ts = first_ts.map(|timestamp| segment.time_of_first(timestamp));
        Writer { segment, disk: disk.clone(), first_ts, index_file }
    }

    pub fn segment(&self) -> &Arc<Segment> {
        &self.segment
    }

    /// The number of batches, from the first on, that fit in the segment. An empty segment takes any one batch.
    /// `time` replaces the batches' own timestamps.
    pub fn count_fitting(&self, batches: &[(Batch, Offset)], time: Option<i64>, limits: &Limits) -> usize {
        let mut size = self.segment.size();
        let base = self.segment.base();
        let index_full = self.segment.index_len() >= limits.index_entries_max;
        let mut first_ts = self.first_ts;
        let fits = |(batch, offset): &&(Batch, Offset)| {
            let timestamp = time.unwrap_or(batch.header.max_timestamp);
            let timestamp = if timestamp < 0 { clock::wall_ms() } else { timestamp };
            let started = size > 0;
            size += batch.header.total_len() as u64;
            let last = offset.0 - base.0 + i64::from(batch.header.last_offset_delta);
            // An empty batch has no age.
            let first_ts =
                if batch.header.is_empty() { timestamp } else { *first_ts.get_or_insert(timestamp) };
            let is_due =
                size > limits.segment_bytes || timestamp.saturating_sub(first_ts) > limits.segment_ms;
            let full = size > SEGMENT_BYTES_MAX || last >= OFFSETS_MAX || index_full || is_due;
            !(started && full)
        };
        batches.iter().take_while(fits).count()
    }

    /// Makes the batches that were added at the end of the segment's file visible to readers. `headers` have their final offsets.
    pub async fn appended(&mut self, headers: &[BatchHeader]) {
        let entries = self.segment.publish(headers.iter().copied());
        if self.first_ts.is_none() {
            let first = headers.iter().find(|header| !header.is_empty());
            self.first_ts = first.map(|header| self.segment.time_of_first(header.max_timestamp));
        }
        if entries >= self.index_entries_kept() + BLOCK_ENTRIES {
            Box::pin(self.keep_index(false)).await;
        }
    }

    /// Closes the segment: completes its index file, so that the next startup need not scan the segment.
    pub async fn seal(&mut self) {
        self.keep_index(true).await;
    }

    fn index_entries_kept(&self) -> usize {
        match self.index_file {
            IndexFile::Kept { entries, .. } => entries,
            IndexFile::Abandoned => usize::MAX - BLOCK_ENTRIES,
        }
    }

    async fn keep_index(&mut self, seal: bool) {
        if let Err(error) = self.write_index(seal).await {
            tracing::warn!(segment = self.segment.file().path(), %error, "cannot write a segment's index file: the next startup scans the segment");
            self.index_file = IndexFile::Abandoned;
            // The file must not be taken for the index of batches that are written from now on. If it cannot be removed either,
            // its seal and offsets do not match the segment, and the next startup rebuilds it.
            let _ = self.disk.remove(&self.segment.index_path()).await;
        }
    }

    async fn write_index(&mut self, seal: bool) -> io::Result<()> {
        let IndexFile::Kept { entries, len } = &mut self.index_file else { return Ok(()) };
        let new = self.segment.entries_from(*entries);
        if new.is_empty() && (!seal || *entries == 0) {
            return Ok(());
        }

        // The index file is not kept open: blocks are megabytes of records apart.
        let file = self.disk.open_cached(&self.segment.index_path(), Open::Create).await?;
        let mut bytes = Vec::with_capacity(2);
        if !new.is_empty() {
            bytes.push(encode_block(&new, self.segment.has_empty_batches()));
        }

        let blocks_len: u64 = bytes.iter().map(|b| b.len() as u64).sum();
        if seal {
            bytes.push(encode_seal(&self.segment.seal()));
        }

        let total: u64 = bytes.iter().map(|b| b.len() as u64).sum();
        file.write_at(*len, bytes).await?;
        // An older seal, or blocks from before a truncation, may be longer.
        if seal {
            file.truncate(*len + total).await?;
        }
        *entries += new.len();
        *len += blocks_len;
        Ok(())
    }
}

/// The limits at which a segment is full.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub segment_bytes: u64,
    pub segment_ms: i64,
    pub index_entries_max: usize,
}
