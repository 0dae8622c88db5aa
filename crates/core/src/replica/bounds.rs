//! Decides which offsets of a partition can be read, from the bounds that its task publishes.

use norn_protocol::ErrorCode;
use norn_protocol::types::{LeaderEpoch, Offset};

/// Log start, high watermark and log end of a partition. `start <= high_watermark <= end`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounds {
    /// The first offset that is kept.
    pub start: Offset,
    /// Records below it are committed.
    pub high_watermark: Offset,
    /// The offset of the next record.
    pub end: Offset,
}

/// How a consumer's Fetch at some offset is answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FetchAt {
    /// There are committed records at this offset.
    Readable,
    /// No records are readable yet, so the Fetch waits. This includes offsets between the high watermark and the log end. After a
    /// failover, the new leader's high watermark may be behind what consumers have seen, and an error would reset them.
    Waits,
    /// OFFSET_OUT_OF_RANGE.
    OutOfRange,
}

impl Bounds {
    /// How a consumer's Fetch at `offset` is answered.
    pub fn fetch_at(&self, offset: Offset) -> FetchAt {
        if offset < self.start || offset > self.end {
            FetchAt::OutOfRange
        } else if offset < self.high_watermark {
            FetchAt::Readable
        } else {
            FetchAt::Waits
        }
    }

    /// Returns the latest offset for ListOffsets (KIP-207). It is unavailable until the high watermark reaches the start of the
    /// leader's epoch, since until then it may be lower than an earlier response.
    pub fn latest(&self, epoch_start: Offset) -> Result<Offset, ErrorCode> {
        if self.high_watermark >= epoch_start {
            Ok(self.high_watermark)
        } else {
            Err(ErrorCode::OffsetNotAvailable)
        }
    }

    /// Whether an earlier leader may have committed records below `before` that this high watermark does not cover yet. -1 stands
    /// for all records. Followers learn the high watermark late, so a new leader begins with a stale one.
    pub fn is_stale_for(&self, before: Offset, epoch_start: Offset) -> bool {
        let needed = if before == Offset::NONE { epoch_start } else { before };
        self.high_watermark < needed && needed <= epoch_start
    }

    /// The new log start after DeleteRecords up to `before`; -1 stands for the high watermark.
    pub fn delete_before(&self, before: Offset) -> Result<Offset, ErrorCode> {
        match before {
            Offset::NONE => Ok(self.high_watermark),
            _ if before < Offset::ZERO || before > self.high_watermark => Err(ErrorCode::OffsetOutOfRange),
            _ => Ok(before.max(self.start)),
        }
    }
}

/// Compares the leader epoch in a request (`claimed`) with that of this leader (KIP-320).
pub fn check_epoch(current: LeaderEpoch, claimed: LeaderEpoch) -> Result<(), ErrorCode> {
    if claimed == LeaderEpoch::NONE || claimed == current {
        Ok(())
    } else if claimed < current {
        Err(ErrorCode::FencedLeaderEpoch)
    } else {
        Err(ErrorCode::UnknownLeaderEpoch)
    }
}

/// How far a replica lags behind, as DescribeLogDirs gives it: the records below the high watermark that it does not
/// have; -1 while its log is not online (Kafka: `ReplicaManager.getLogEndOffsetLag`).
pub fn offset_lag(online: bool, high_watermark: Offset, end: Offset) -> i64 {
    if online { high_watermark.0.saturating_sub(end.0).max(0) } else { -1 }
}

/// Whether a Fetch with this error in one partition is answered at once, although other partitions could wait for records. True
/// for errors that the client acts on, by looking up offsets or another leader.
///
/// Kafka's `ReplicaManager.fetchMessages` answers every error at once. For corrupt records, a failed disk or an unknown epoch
/// the client would only repeat its request as fast as it can, so here these wait with the others.
pub fn fetch_responds_at_once(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::OffsetOutOfRange
            | ErrorCode::OffsetNotAvailable
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::FencedLeaderEpoch
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds = Bounds { start: Offset(10), high_watermark: Offset(20), end: Offset(30) };

    #[test]
    fn a_fetch_above_the_high_watermark_waits() {
        let at = |offset| BOUNDS.fetch_at(Offset(offset));
        assert_eq!(at(9), FetchAt::OutOfRange);
        assert_eq!(at(10), FetchAt::Readable);
        assert_eq!(at(19), FetchAt::Readable);
        assert_eq!(at(20), FetchAt::Waits);
        assert_eq!(at(30), FetchAt::Waits);
        assert_eq!(at(31), FetchAt::OutOfRange);
    }

    #[test]
    fn the_latest_offset_is_not_known_below_the_start_of_the_epoch() {
        assert_eq!(BOUNDS.latest(Offset(20)), Ok(Offset(20)));
        assert_eq!(BOUNDS.latest(Offset(21)), Err(ErrorCode::OffsetNotAvailable));
    }

    #[test]
    fn a_high_watermark_is_stale_only_for_the_records_of_earlier_leaders_above_it() {
        let stale = |epoch_start| -> Vec<i64> {
            (-2..32).filter(|before| BOUNDS.is_stale_for(Offset(*before), Offset(epoch_start))).collect()
        };
        assert_eq!(stale(22), [-1, 21, 22]);
        assert!(stale(20).is_empty() && stale(15).is_empty());
    }

    #[test]
    fn only_committed_records_are_deleted() {
        let delete = |offset| BOUNDS.delete_before(Offset(offset));
        assert_eq!(delete(-1), Ok(Offset(20)));
        assert_eq!(delete(5), Ok(Offset(10)));
        assert_eq!(delete(15), Ok(Offset(15)));
        assert_eq!(delete(21), Err(ErrorCode::OffsetOutOfRange));
        assert_eq!(delete(-2), Err(ErrorCode::OffsetOutOfRange));
    }

    #[test]
    fn a_replica_lags_by_what_it_lacks_below_the_high_watermark() {
        assert_eq!(offset_lag(true, Offset(20), Offset(30)), 0);
        assert_eq!(offset_lag(true, Offset(20), Offset(15)), 5);
        assert_eq!(offset_lag(false, Offset(20), Offset(30)), -1);
    }

    #[test]
    fn another_epoch_is_fenced_or_unknown() {
        let check = |claimed| check_epoch(LeaderEpoch(5), LeaderEpoch(claimed));
        assert_eq!(check(-1), Ok(()));
        assert_eq!(check(5), Ok(()));
        assert_eq!(check(4), Err(ErrorCode::FencedLeaderEpoch));
        assert_eq!(check(6), Err(ErrorCode::UnknownLeaderEpoch));
    }
}
