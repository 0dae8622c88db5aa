//! Converts between offsets and file positions for readers that stop at an offset of their own, such as the last stable one.

use norn_protocol::types::Offset;

use super::{FilePosition, LogView};
use crate::error::ReadError;

impl LogView {
    /// The position of the batch that contains `offset`, which lies below the log end offset. If that batch is corrupt, this is the
    /// position of the corrupt range.
    pub async fn position_of(&self, offset: Offset) -> Result<FilePosition, ReadError> {
        let out_of_range = ReadError::OutOfRange { offset, start: self.start, end: self.end };
        let Some(segment) = self.segment_of(offset) else { return Err(out_of_range) };
        let limit = FilePosition { segment: segment.base(), byte: segment.size() };
        let max_bytes = 0;
        let byte = match self.locate(offset, max_bytes, limit).await {
            Ok(Some(range)) => range.pos,
            Ok(None) => return Err(ReadError::Truncated),
            Err(ReadError::Corrupt { position, .. }) => position,
            Err(error) => return Err(error),
        };
        Ok(FilePosition { byte, ..limit })
    }

    /// Returns an upper bound for the offsets before position `byte` in the segment that contains `offset`. It is at most one
    /// index interval too high.
    pub fn offset_above(&self, offset: Offset, byte: u64) -> Offset {
        self.segment_of(offset).map_or(self.end, |segment| segment.offset_above(byte))
    }
}
