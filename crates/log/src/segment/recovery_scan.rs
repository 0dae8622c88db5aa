//! Scans a segment whose index is missing or corrupt, or that was being written when the process died.
//!
//! An interrupted write and a corrupt batch look the same, but need opposite treatment. Truncating at the
//! first invalid batch would turn one flipped bit into the loss of all later records. Keeping an interrupted
//! write would leave a hole that no replica may be able to fill. The recorded flushed offset tells the two
//! apart:
//!
//! - Below it, every batch was once durable. An invalid batch is corrupt, and is reported and skipped.
//!   Invariant: the scan never ends the log below the flushed offset.
//! - At or above it, the first invalid batch is where the crash interrupted a write, and the log ends there.
//!   Valid batches may follow, since a disk can persist pages in any order. They are dropped too, so that
//!   offsets have no gaps.
//!
//! Above the flushed offset each CRC is checked. The CRC does not cover the leader epoch, so a batch also
//! counts as torn if its epoch has zeros in place of bytes of the recorded epoch.
//!
//! Below the flushed offset only headers are checked. A flipped bit in a header shows when the next batch is
//! not where that header says. The scan then goes back and verifies both by their CRCs.

use std::io;

use norn_env::disk::File;
use norn_protocol::batch::{BatchHeader, HEADER_LEN};
use norn_protocol::types::Offset;

use super::batch_scanner::{BatchScanner, CHUNK_LONG, Next};
use super::entry;
use super::index::Entry;
use super::validation::{Check, is_torn_epoch};
use crate::epoch_cache::EpochCache;

/// Offsets below the flushed offset whose records are corrupt on this disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptRange {
    /// The segment's file, below the disk's root.
    pub file: String,
    /// Position in the file at which the corrupt bytes begin.
    pub position: u64,
    /// Position after them.
    pub end: u64,
    /// The first offset that cannot be read.
    pub first: Offset,
    /// The next offset that can be read.
    pub next: Offset,
}

/// What is known of the segment before the scan.
pub(crate) struct KnownState<'a> {
    /// Index entries that are valid. The scan begins at the last.
    pub entries: Vec<Entry>,
    /// Records below this offset were durable.
    pub flushed: Offset,
    /// Base offset of the next segment, which all offsets of this one lie below; `i64::MAX` if there is none.
    pub bound: Offset,
    /// The epochs that the batches were written with; empty if they are unknown.
    pub epochs: &'a EpochCache,
}

/// The segment as the scan found it.
#[derive(Debug)]
pub(crate) struct ScanResult {
    pub entries: Vec<Entry>,
    /// End of the last valid batch. The file may be longer.
    pub size: u64,
    /// Offset after the last record, readable or lost.
    pub next: Offset,
    pub max_ts: i64,
    /// The scan has found a batch without records.
    pub has_empty: bool,
    /// The scan has verified the CRCs of all batches from this position on.
    pub verified_from: u64,
    pub corrupt: Vec<CorruptRange>,
    /// Durable records at the end are missing. Nothing may be appended to the segment, since that would hide the loss.
    pub lost_tail: bool,
    /// Bytes that the scan read.
    pub scanned: u64,
}

/// A batch of which the scan has checked only the header.
struct Unverified {
    position: u64,
    offset: Offset,
    max_ts_before: i64,
}

struct RecoveryScan<'a> {
    scanner: BatchScanner<'a>,
    file: &'a File,
    base: Offset,
    /// Length of the file.
    len: u64,
    flushed: Offset,
    bound: Offset,
    epochs: &'a EpochCache,
    /// Bytes between two index entries.
    interval: u32,
    result: ScanResult,
    /// The next batch gets an index entry, however close the last one is.
    needs_entry: bool,
    /// The last batch, if only its header was checked. A flipped bit in a header shows only where the next batch is not
    /// the expected one: then the scan returns to this batch and verifies it, and the one that it led to.
    unverified: Option<Unverified>,
    /// Batches that begin before this position are verified by their CRC, although they were durable.
    verify_to: u64,
}

/// Scans a segment from its last known index entry to its end.
pub(crate) async fn recovery_scan(
    file: &File,
    base: Offset,
    len: u64,
    known: KnownState<'_>,
    interval: u32,
) -> io::Result<ScanResult> {
    let KnownState { mut entries, flushed, bound, epochs } = known;
    let (from, first, max_ts) = match entries.pop() {
        Some(e) => (u64::from(e.position), base.plus(i64::from(e.delta)), e.max_ts_before),
        None => (0, base, -1),
    };
    let result = ScanResult {
        entries,
        size: from,
        next: first,
        max_ts,
        has_empty: false,
        verified_from: u64::MAX,
        corrupt: Vec::new(),
        lost_tail: false,
        scanned: 0,
    };
    let scanner = BatchScanner::new(file, from, first, len, CHUNK_LONG);
    let mut scan = RecoveryScan {
        scanner,
        file,
        base,
        len,
        flushed,
        bound,
        epochs,
        interval,
        result,
        needs_entry: true,
        unverified: None,
        verify_to: 0,
    };
    let mut has_ended = false;
    while !has_ended {
        has_ended = scan.advance().await?;
    }

    let mut result = scan.result;
    result.scanned = result.size - from;
    result.verified_from = result.verified_from.min(result.size);
    Ok(result)
}

impl RecoveryScan<'_> {
    /// Scans one batch, or past one corrupt range. Returns whether the log ends here.
    async fn advance(&mut self) -> io::Result<bool> {
        let position = self.scanner.position();
        let expected = self.scanner.expected_offset();
        let verifies = expected >= self.flushed || position < self.verify_to;
        let (check, ceiling) =
            if verifies { (Check::Crc, self.bound) } else { (Check::Header, self.flushed.min(self.bound)) };
        match self.scanner.next_below(ceiling, check).await? {
            // The CRC of this batch confirms its position, so the batch before it needs no second look.
            Next::Batch { header, .. } if expected >= self.flushed && self.has_torn_epoch(&header) => {
                norn_env::sometimes!("rare: batch with a torn leader epoch truncated");
                self.result.next = expected;
                return Ok(true);
            }
            Next::Batch { header, .. } => self.add(position, &header, verifies),
            Next::Corrupt | Next::End if !verifies || self.unverified.is_some() => {
                self.verify_again(position)
            }
            Next::Corrupt | Next::End if expected >= self.flushed.min(self.bound) => {
                self.result.next = expected;
                return Ok(true);
            }
            found => return self.skip_corrupt(found, position, expected).await,
        }
        Ok(false)
    }

    fn has_torn_epoch(&self, header: &BatchHeader) -> bool {
        self.epochs
            .epoch_at(header.base_offset)
            .is_some_and(|epoch| is_torn_epoch(header.leader_epoch, epoch))
    }

    /// Reports the corrupt range that begins at `position`. Returns whether the log ends with it.
    async fn skip_corrupt(&mut self, found: Next, position: u64, first: Offset) -> io::Result<bool> {
        let durable = self.flushed.min(self.bound);
        let resynced =
            found == Next::Corrupt && self.scanner.resync_with_open_end(durable, self.bound).await?;
        // A valid batch above the flushed offset follows an unflushed batch that the crash has destroyed. The log ends before
        // that gap.
        let continues = resynced && self.scanner.expected_offset() <= durable;
        let next = if continues { self.scanner.expected_offset() } else { durable };
        let file = self.file.path().to_owned();
        let end = self.scanner.position();
        self.result.corrupt.push(CorruptRange { file, position, end, first, next });
        if continues {
            if self.result.entries.is_empty() {
                // Each offset of the segment has an entry before it, so that a search for it begins somewhere.
                self.result.entries.push(entry(self.base, first, position, self.result.max_ts));
            }
            self.needs_entry = true;
        } else {
            self.result.next = next;
            // The corrupt bytes stay in the segment, so that reads of their offsets report them.
            self.result.size = if resynced { end } else { self.len };
            self.result.lost_tail = true;
        }
        Ok(!continues)
    }

    fn add(&mut self, position: u64, header: &BatchHeader, is_verified: bool) {
        let offset = header.base_offset;
        let max_ts_before = self.result.max_ts;
        // A corrupt count in an unverified header must not give the index of an older directory a form that Norn 0.2 cannot read.
        self.result.has_empty |= header.is_empty() && header.total_len() == HEADER_LEN;
        self.unverified = (!is_verified).then_some(Unverified { position, offset, max_ts_before });
        if offset >= self.flushed && self.result.verified_from == u64::MAX {
            self.result.verified_from = position;
            self.needs_entry = true;
        }

        let is_far = |last: &Entry| position - u64::from(last.position) >= u64::from(self.interval);
        if self.needs_entry || self.result.entries.last().is_none_or(is_far) {
            self.result.entries.push(entry(self.base, offset, position, max_ts_before));
            self.needs_entry = false;
        }
        self.result.max_ts = max_ts_before.max(header.records_max_timestamp());
        self.result.size = self.scanner.position();
    }

    /// Returns to the last batch whose header alone was checked, and verifies all up to `position` by CRC.
    fn verify_again(&mut self, position: u64) {
        self.verify_to = position + 1;
        let Some(Unverified { position, offset, max_ts_before }) = self.unverified.take() else { return };
        self.scanner.rewind(position, offset);
        self.result.size = position;
        self.result.max_ts = max_ts_before;
        let had_entry = self.result.entries.pop_if(|e| u64::from(e.position) == position).is_some();
        self.needs_entry |= had_entry;
    }
}
