//! How far a group is behind in one partition. The metrics, the commands and the status page all use this measure.

use std::ops::Range;

use norn_protocol::types::Offset;

/// How far a group has read a partition.
#[derive(Clone, Copy, Debug)]
pub enum Position {
    Committed(Offset),
    /// Members subscribe to the partition, but have committed no offset.
    NoCommit,
    /// The start offset of a share group.
    ShareStart(Offset),
}

/// The part of a partition that a group has not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// The offset from which the lag counts.
    pub from: Offset,
    pub lag: u64,
    /// The offsets that were deleted before the group read them.
    pub lost: u64,
}

impl Position {
    /// Measures the backlog in a partition whose `log` reaches from the log start offset to the high watermark.
    pub fn backlog(self, log: &Range<Offset>) -> Backlog {
        let (from, lost) = match self {
            // As in Kafka's tools, the lag includes deleted records.
            Position::Committed(offset) => (offset, distance(offset, log.start)),
            // The members may be anywhere. A consumer that hangs before its first commit must not look up to date.
            Position::NoCommit => (log.start, 0),
            // Deleted records do not count as lag for a share group, although its start offset only advances with its next fetch.
            Position::ShareStart(offset) => (offset.max(log.start), distance(offset, log.start)),
        };
        Backlog { from, lag: distance(from, log.end), lost }
    }
}

fn distance(from: Offset, to: Offset) -> u64 {
    u64::try_from(to.0.saturating_sub(from.0)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_and_lost_records_follow_from_the_position() {
        let cases = [
            (Position::Committed(Offset(110)), 110, 20, 0),
            (Position::Committed(Offset(140)), 140, 0, 0),
            (Position::Committed(Offset(60)), 60, 70, 40),
            (Position::NoCommit, 100, 30, 0),
            (Position::ShareStart(Offset(110)), 110, 20, 0),
            (Position::ShareStart(Offset(60)), 100, 30, 40),
        ];
        for (position, from, lag, lost) in cases {
            let backlog = position.backlog(&(Offset(100)..Offset(130)));
            assert_eq!(backlog, Backlog { from: Offset(from), lag, lost }, "{position:?}");
        }
    }
}
