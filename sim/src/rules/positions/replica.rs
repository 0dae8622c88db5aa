//! Decides whether one state of a replica has a position that a response states. This module performs no I/O.

use std::sync::Arc;

use norn_core::metadata::Tier;
use norn_log::epoch_cache::EpochCache;
use norn_node::observation::PublishedPositions;
use norn_protocol::ErrorCode;

/// The special timestamps of ListOffsets that name a bound of the partition.
pub const LATEST: i64 = -1;
pub const EARLIEST: i64 = -2;
pub const EARLIEST_LOCAL: i64 = -4;
pub const LATEST_TIERED: i64 = -5;
pub const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// A value that a response reports about a replica. A field is `None` in the versions that lack it.
#[derive(Clone, Copy, Debug)]
pub enum Position {
    LogStart(i64),
    Fetched {
        high_watermark: i64,
        last_stable: Option<i64>,
        log_start: Option<i64>,
    },
    /// The response of ListOffsets to one of the special timestamps.
    Bound {
        timestamp: i64,
        reads_committed: bool,
        offset: i64,
        epoch: Option<i32>,
    },
    EpochEnd {
        requested: i32,
        epoch: i32,
        end: i64,
    },
    /// The response of DeleteRecords. The request has the offset -1 for the high watermark.
    Deleted {
        requested: i64,
        low_watermark: i64,
    },
    /// The first offset of a transaction without a marker.
    OpenTransaction(i64),
    /// The lag of a share group.
    Lag {
        start: i64,
        lag: i64,
    },
    /// A replica in DescribeLogDirs.
    Stored {
        bytes: i64,
        offset_lag: i64,
    },
    Read(Admission),
    FromStart(i64),
    UpToEnd(i64),
    BelowHighWatermark(i64),
    BelowLastStable(i64),
}

/// Whether a replica has served a read, or has refused its epoch or its offset.
#[derive(Clone, Copy, Debug, Default)]
pub struct Admission {
    pub error: Option<ErrorCode>,
    /// The leader epoch that the client knows, or -1.
    pub epoch: i32,
    /// The offset of a Fetch.
    pub offset: Option<i64>,
    pub takes_follower: bool,
}

/// The positions of a replica at one moment.
#[derive(Clone, Debug, Default)]
pub struct Replica {
    /// The epoch in which the replica serves as the leader.
    leads_in: Option<i32>,
    /// The epoch in which the replica serves consumers as a follower.
    follows_in: Option<i32>,
    log_start: i64,
    local_start: i64,
    last_stable: i64,
    high_watermark: i64,
    log_end: i64,
    tier: Option<Tier>,
    epochs: Arc<EpochCache>,
}

impl Replica {
    pub fn new(published: &PublishedPositions) -> Self {
        Self {
            leads_in: published.leads_in.map(|epoch| epoch.0),
            follows_in: published.follows_in.map(|epoch| epoch.0),
            log_start: published.log_start.0,
            local_start: published.local_start.0,
            last_stable: published.last_stable.0,
            high_watermark: published.high_watermark.0,
            log_end: published.log_end.0,
            tier: published.tier,
            epochs: published.epochs.clone(),
        }
    }

    /// Describes a contradiction between a leader's own offsets. A response that matches such a state would still be wrong.
    pub fn contradiction(&self) -> Option<&'static str> {
        self.leads_in?;
        if ![0, self.log_start, self.last_stable, self.high_watermark, self.log_end].is_sorted() {
            return Some("its offsets are out of order");
        }

        let first_kept = self.first_kept().min(self.high_watermark);
        // The log start may rise before the local log follows.
        let hides_tier = self.tier_with_records().is_some() && self.log_start > first_kept;
        (hides_tier || self.log_start < first_kept)
            .then_some("its log start offset does not match its first retained record")
    }

    pub fn has(&self, position: Position) -> bool {
        match position {
            Position::LogStart(start) => start == self.log_start || start == self.first_kept(),
            Position::Fetched { high_watermark, last_stable, log_start } => {
                high_watermark == self.high_watermark
                    && last_stable.is_none_or(|offset| offset == self.last_stable)
                    && log_start.is_none_or(|offset| offset == self.log_start)
            }
            Position::Bound { timestamp, reads_committed, offset, epoch } => {
                let (own_offset, own_epoch) = self.bound(timestamp, reads_committed);
                let has_epoch = epoch.zip(own_epoch).is_none_or(|(stated, own)| stated == own);
                self.leads_in.is_some() && offset == own_offset && has_epoch
            }
            Position::EpochEnd { requested, epoch, end } => {
                self.leads_in.is_some() && self.has_epoch_end(requested, epoch, end)
            }
            Position::Deleted { requested, low_watermark } => {
                (requested..=self.log_start.max(self.first_kept())).contains(&low_watermark)
            }
            Position::OpenTransaction(first) => {
                let holds_back = self.last_stable <= first.max(self.local_start).max(self.log_start);
                (0..self.log_end).contains(&first) && (holds_back || self.leads_in.is_none())
            }
            Position::Lag { start, lag } => {
                let readable = self.high_watermark - start.max(self.log_start);
                (0..=readable.max(0)).contains(&lag)
            }
            // An offline replica has the lag -1.
            Position::Stored { bytes, offset_lag } => {
                let lag = (self.high_watermark - self.log_end).max(0);
                bytes >= 0 && (offset_lag == lag || (offset_lag == -1 && self.leads_in.is_none()))
            }
            Position::Read(admission) => self.explains(admission),
            Position::FromStart(offset) => offset >= self.log_start,
            Position::UpToEnd(offset) => offset <= self.end(),
            Position::BelowHighWatermark(offset) => offset < self.high_watermark,
            Position::BelowLastStable(offset) => offset < self.last_stable,
        }
    }

    fn explains(&self, admission: Admission) -> bool {
        let Admission { error, epoch, offset, takes_follower } = admission;
        let is_known = |own: Option<i32>| own.is_some_and(|own| epoch == -1 || epoch == own);
        let is_from = |start: i64| offset.is_none_or(|offset| (start..=self.log_end).contains(&offset));
        match error {
            None => {
                let serves = is_known(self.leads_in) || (takes_follower && is_known(self.follows_in));
                serves && is_from(self.log_start)
            }
            Some(ErrorCode::FencedLeaderEpoch) => self.leads_in.is_some_and(|own| epoch != -1 && epoch < own),
            Some(ErrorCode::UnknownLeaderEpoch) => self.leads_in.is_some_and(|own| epoch > own),
            Some(ErrorCode::OffsetOutOfRange) => {
                is_known(self.leads_in) && !is_from(self.log_start.max(self.first_kept()))
            }
            Some(_) => false,
        }
    }

    fn tier_with_records(&self) -> Option<Tier> {
        self.tier.filter(Tier::has_records)
    }

    /// The first offset that the store or the local log keeps.
    fn first_kept(&self) -> i64 {
        match self.tier {
            Some(tier) if tier.has_records() || tier.is_outdated => tier.start.0,
            Some(tier) => tier.start.0.max(self.local_start),
            None => self.local_start,
        }
    }

    /// The end of the local log, or of the store if a replica lags behind that.
    fn end(&self) -> i64 {
        self.tier.map_or(self.log_end, |tier| tier.end.0.max(self.log_end))
    }

    /// The offset for a special timestamp, with its epoch unless only the store knows that.
    fn bound(&self, timestamp: i64, reads_committed: bool) -> (i64, Option<i32>) {
        let with_epoch = |offset: i64| {
            let entry = self.epochs.entries().iter().rfind(|entry| entry.start.0 <= offset);
            let epoch = entry.map_or(-1, |entry| entry.epoch.0);
            (offset, (offset >= self.local_start).then_some(epoch))
        };
        let none = (-1, Some(-1));
        match timestamp {
            LATEST if reads_committed => (self.last_stable, self.leads_in),
            LATEST => (self.high_watermark, self.leads_in),
            EARLIEST => with_epoch(self.log_start),
            EARLIEST_LOCAL => with_epoch(self.local_start.max(self.log_start)),
            LATEST_TIERED => {
                self.tier_with_records().map_or(none, |tier| (tier.end.0 - 1, Some(tier.end_epoch.0)))
            }
            EARLIEST_PENDING_UPLOAD => {
                self.tier.map_or(none, |tier| with_epoch(tier.end.0.max(self.log_start)))
            }
            _ => none,
        }
    }

    /// Follows Kafka's `LeaderEpochFileCache.endOffsetFor`.
    fn has_epoch_end(&self, requested: i32, epoch: i32, end: i64) -> bool {
        if self.leads_in == Some(requested) {
            return epoch == requested && end == self.log_end;
        }
        if self.log_start < self.local_start {
            // The manifest has the older epochs.
            return epoch <= requested && end <= self.end();
        }

        let entries = self.epochs.entries();
        let floor = entries.iter().map(|entry| entry.epoch.0).rfind(|known| *known <= requested);
        match entries.iter().find(|entry| entry.epoch.0 > requested) {
            Some(next) if requested >= 0 => {
                epoch == floor.unwrap_or(requested)
                    && end == next.start.0
                    && (self.local_start..=self.log_end).contains(&end)
            }
            None if floor == Some(requested) => epoch == requested && end == self.log_end,
            _ => epoch == -1 && end == -1,
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::{LeaderEpoch, Offset};

    use super::Position::*;
    use super::*;

    fn local() -> Replica {
        let mut epochs = EpochCache::default();
        epochs.assign(LeaderEpoch(2), Offset(20));
        epochs.assign(LeaderEpoch(5), Offset(45));
        Replica {
            leads_in: Some(5),
            follows_in: None,
            log_start: 20,
            local_start: 20,
            last_stable: 40,
            high_watermark: 50,
            log_end: 60,
            tier: None,
            epochs: Arc::new(epochs),
        }
    }

    fn tiered() -> Replica {
        let tier = Tier { start: Offset(10), end: Offset(30), end_epoch: LeaderEpoch(2), ..Tier::default() };
        Replica { log_start: 10, tier: Some(tier), ..local() }
    }

    fn bound(timestamp: i64, offset: i64, epoch: i32) -> Position {
        Bound { timestamp, reads_committed: false, offset, epoch: Some(epoch) }
    }

    #[test]
    fn a_replica_has_its_positions_and_not_their_neighbours() {
        let fetched =
            |last_stable| Fetched { high_watermark: 50, last_stable: Some(last_stable), log_start: None };
        for (right, wrong) in [
            (LogStart(10), LogStart(20)),
            (fetched(40), fetched(50)),
            (bound(LATEST, 50, 5), bound(LATEST, 60, 5)),
            (bound(EARLIEST, 10, 0), bound(EARLIEST, 20, 2)),
            (bound(EARLIEST_LOCAL, 20, 2), bound(EARLIEST_LOCAL, 20, 5)),
            (bound(LATEST_TIERED, 29, 2), bound(LATEST_TIERED, 30, 2)),
            (bound(EARLIEST_PENDING_UPLOAD, 30, 2), bound(EARLIEST_PENDING_UPLOAD, -1, -1)),
            (Deleted { requested: 5, low_watermark: 10 }, Deleted { requested: 15, low_watermark: 10 }),
            (OpenTransaction(40), OpenTransaction(39)),
            (Lag { start: 0, lag: 40 }, Lag { start: 0, lag: 50 }),
        ] {
            assert!(tiered().has(right), "{right:?}");
            assert!(!tiered().has(wrong), "{wrong:?}");
        }
    }

    #[test]
    fn an_epoch_ends_where_the_next_begins_and_only_a_leader_says_so() {
        let follower = Replica { leads_in: None, ..local() };
        for (requested, epoch, end) in
            [(-1, -1, -1), (1, 1, 20), (2, 2, 45), (3, 2, 45), (5, 5, 60), (6, -1, -1)]
        {
            assert!(local().has(EpochEnd { requested, epoch, end }), "{requested}");
            assert!(!local().has(EpochEnd { requested, epoch, end: 50 }), "{requested}");
            assert!(!follower.has(EpochEnd { requested, epoch, end }), "{requested}");
        }
    }

    #[test]
    fn a_read_is_served_or_refused_by_its_epoch_and_its_offset() {
        let cases = [
            (5, 60, None),
            (-1, 20, None),
            (4, 30, Some(ErrorCode::FencedLeaderEpoch)),
            (6, 30, Some(ErrorCode::UnknownLeaderEpoch)),
            (5, 19, Some(ErrorCode::OffsetOutOfRange)),
            (5, 61, Some(ErrorCode::OffsetOutOfRange)),
        ];
        let follower = Replica { leads_in: None, follows_in: Some(5), ..local() };
        for (epoch, offset, right) in cases {
            for (_, _, error) in cases {
                let read = Admission { error, epoch, offset: Some(offset), takes_follower: true };
                assert_eq!(local().explains(read), error == right, "{read:?}");
                assert_eq!(follower.explains(read), error.or(right).is_none(), "{read:?}");
                assert!(!follower.explains(Admission { takes_follower: false, ..read }), "{read:?}");
            }
        }
    }

    #[test]
    fn the_positions_of_a_leader_agree_with_each_other() {
        assert_eq!(local().contradiction(), None);
        assert_eq!(tiered().contradiction(), None);
        assert!(Replica { last_stable: 5, ..local() }.contradiction().is_some());
        assert!(Replica { log_start: 10, ..local() }.contradiction().is_some());
        assert!(Replica { log_start: 20, ..tiered() }.contradiction().is_some());
    }
}
