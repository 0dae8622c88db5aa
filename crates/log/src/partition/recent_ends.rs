//! The file positions at which the last appends have ended. The high watermark is usually one of them, so its position needs no read.

use std::collections::VecDeque;

use norn_protocol::types::Offset;

use super::FilePosition;

/// The number of appends whose end positions are remembered: the high watermark is a few syncs behind the log end
/// offset.
pub(super) const RECENT_ENDS_MAX: usize = 64;

/// End offsets with their positions, rising.
#[derive(Default)]
pub(super) struct RecentEnds(VecDeque<(Offset, FilePosition)>);

impl RecentEnds {
    pub fn push(&mut self, end: Offset, position: FilePosition) {
        if self.0.len() >= RECENT_ENDS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((end, position));
    }

    pub fn position_of(&self, offset: Offset) -> Option<FilePosition> {
        let (end, position) = self.since(offset).next()?;
        (end == offset).then_some(position)
    }

    /// The ends at or above `offset`.
    pub fn since(&self, offset: Offset) -> impl Iterator<Item = (Offset, FilePosition)> {
        // Callers ask for one of the last ends. A binary search would read memory that is cold.
        let before = self.0.iter().rposition(|(end, _)| *end < offset);
        self.0.range(before.map_or(0, |before| before + 1)..).copied()
    }

    pub fn last(&self) -> Option<Offset> {
        self.0.back().map(|(end, _)| *end)
    }

    /// Drops the ends above the new end of the log.
    pub fn truncate(&mut self, log_end: Offset) {
        self.0.retain(|(end, _)| *end <= log_end);
    }

    /// Drops the positions in segments that begin before `offset`.
    pub fn remove_segments_before(&mut self, offset: Offset) {
        self.0.retain(|(_, position)| position.segment >= offset);
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}
