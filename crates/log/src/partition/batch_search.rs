//! Reads a segment for what a truncation needs: the batch boundary at an offset, and the first timestamp.

use norn_protocol::types::Offset;

use crate::error::LogError;
use crate::segment::Segment;
use crate::segment::batch_scanner::{BatchScanner, CHUNK_LONG, Next};
use crate::segment::index::floor_by_offset;
use crate::segment::validation::Check;

/// The end of a batch in a segment.
pub(super) struct BatchEnd {
    /// Position in the file.
    pub position: u64,
    /// Offset after the batch.
    pub offset: Offset,
    /// Largest timestamp of the segment up to here.
    pub max_ts: i64,
    /// Corrupt or missing records follow, up to this position. They hide the batch boundary that was requested.
    pub corrupt_until: Option<u64>,
}

impl BatchEnd {
    /// The file ends here. If that is before `offset`, the records between are missing.
    fn for_file(self, offset: Offset) -> BatchEnd {
        BatchEnd { corrupt_until: (self.offset < offset).then_some(self.position), ..self }
    }
}

/// The end of the last batch that has no records at or after `offset`.
pub(super) async fn batch_end_before(segment: &Segment, offset: Offset) -> Result<BatchEnd, LogError> {
    let file = segment.file();
    let io = || LogError::io("read", file.path());
    segment.load().await.map_err(io())?;
    let entries = segment.entries_from(0);
    let delta = u32::try_from(offset.0 - segment.base().0).unwrap_or(u32::MAX);
    let Some(entry) = floor_by_offset(&entries, delta).map(|at| entries[at]) else {
        let start = BatchEnd { position: 0, offset: segment.base(), max_ts: -1, corrupt_until: None };
        return Ok(start.for_file(offset));
    };
    let position = u64::from(entry.position);
    let first = segment.base().plus(i64::from(entry.delta));
    let mut end = BatchEnd { position, offset: first, max_ts: entry.max_ts_before, corrupt_until: None };
    let mut scanner = BatchScanner::new(file, position, first, segment.size(), CHUNK_LONG);
    loop {
        match scanner.next(Check::Crc).await.map_err(io())? {
            Next::Batch { header, .. } if header.next_offset() <= offset => {
                let max_ts = end.max_ts.max(header.records_max_timestamp());
                end = BatchEnd { position: scanner.position(), offset: header.next_offset(), max_ts, ..end };
            }
            // Corrupt bytes stay in the log if valid batches below `offset` follow them.
            Next::Corrupt if scanner.resync(offset).await.map_err(io())? => {}
            Next::Corrupt if end.offset < offset => {
                // They also stay if a batch at `offset` follows them: another replica has them.
                let mut after = BatchScanner::new(file, end.position, end.offset, segment.size(), CHUNK_LONG);
                let is_found = after.resync_with_open_end(offset, Offset(i64::MAX)).await.map_err(io())?;
                return Ok(if is_found && after.expected_offset() == offset {
                    BatchEnd { position: after.position(), offset, ..end }
                } else {
                    BatchEnd { corrupt_until: Some(after.position()), ..end }
                });
            }
            Next::End => return Ok(end.for_file(offset)),
            Next::Batch { .. } | Next::Corrupt => return Ok(end),
        }
    }
}

/// The timestamp of a segment's first batch, if that is valid and has records.
pub(super) async fn first_timestamp(segment: &Segment) -> std::io::Result<Option<i64>> {
    let chunk_len = norn_protocol::batch::HEADER_LEN;
    let mut scanner = BatchScanner::new(segment.file(), 0, segment.base(), segment.size(), chunk_len);
    match scanner.next(Check::Header).await? {
        Next::Batch { header, .. } => Ok((!header.is_empty()).then_some(header.max_timestamp)),
        Next::Corrupt | Next::End => Ok(None),
    }
}
