//! Decides whether the planned promotion of a topic would lose anything.

use std::time::{Duration, Instant};

use norn_protocol::types::Offset;

use super::progress::{Copied, Reading};

const QUIET_MIN: Duration = Duration::from_secs(2);
const QUIET_MAX: Duration = Duration::from_secs(10);

/// The condition that the planned promotion of a topic is waiting for.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Wait {
    #[error("the source has not answered yet")]
    Unread,
    #[error(
        "it has {here} partitions here and {source_count} at the source. If this cluster rejects the others, remove the cause, or promote this topic alone with --force, which leaves their records behind"
    )]
    Partitions { here: usize, source_count: usize },
    #[error("partition {partition} has no responding leader here")]
    NoLeaderHere { partition: usize },
    #[error("partition {partition} has no responding leader at the source")]
    NoLeaderAtSource { partition: usize },
    #[error("partition {partition} cannot be copied: {error}")]
    Failing { partition: usize, error: String },
    #[error("partition {partition} ends at offset {here} here, and at {source_end} at the source")]
    Ahead { partition: usize, here: Offset, source_end: Offset },
    #[error("partition {partition} has an open transaction at the source, from offset {first} on")]
    OpenTransaction { partition: usize, first: Offset },
    #[error("partition {partition} is {lag} offsets behind")]
    Behind { partition: usize, lag: i64 },
    #[error("its records and offsets at the source must stay the same for {seconds} s")]
    Changing { seconds: u64 },
    #[error("partition {partition} has not been compared with the source's leader yet")]
    Uncompared { partition: usize },
}

/// How long the source must not change before a promotion: two rounds, within bounds.
pub fn quiet_time(interval: Duration) -> Duration {
    (2 * interval).clamp(QUIET_MIN, QUIET_MAX)
}

/// The last reading of a topic, and the time since which all readings have been equal to it.
#[derive(Clone, Debug, Default)]
pub(super) struct Readiness {
    last: Option<(Reading, Instant)>,
}

impl Readiness {
    /// Processes a reading of the source that finished `now`.
    pub fn observe(&mut self, reading: Reading, now: Instant) {
        if self.last.as_ref().is_none_or(|(last, _)| *last != reading) {
            self.last = Some((reading, now));
        }
    }

    /// The ends at which the topic may be promoted. The last reading and `copied` are later than `began`.
    pub fn check(
        &self,
        copied: &[Option<Copied>],
        began: Instant,
        quiet: Duration,
    ) -> Result<Vec<Offset>, Wait> {
        let (reading, since) = self.last.as_ref().ok_or(Wait::Unread)?;
        if reading.ends.len() != copied.len() {
            return Err(Wait::Partitions { here: copied.len(), source_count: reading.ends.len() });
        }

        let mut ends = vec![];
        for (partition, (end, copied)) in reading.ends.iter().zip(copied).enumerate() {
            ends.push(equal_end(partition, *end, copied.as_ref())?);
        }

        let unchanged = began.saturating_duration_since(*since);
        if unchanged < quiet {
            return Err(Wait::Changing { seconds: quiet.as_secs() });
        }

        // Equal ends do not prove equal records. A fetch from the source's current leader does.
        let is_uncompared = |partition: &Copied| partition.since_fetch.is_none_or(|time| time > unchanged);
        if let Some(partition) = copied.iter().flatten().position(is_uncompared) {
            return Err(Wait::Uncompared { partition });
        }

        let ends_here = copied.iter().flatten().map(|partition| &partition.end);
        assert!(ends_here.eq(&ends), "a planned promotion requires equal end offsets in both clusters");
        Ok(ends)
    }
}

fn equal_end(partition: usize, source_end: Option<Offset>, copied: Option<&Copied>) -> Result<Offset, Wait> {
    let copied = copied.ok_or(Wait::NoLeaderHere { partition })?;
    let source_end = source_end.ok_or(Wait::NoLeaderAtSource { partition })?;
    match (&copied.error, source_end.0.saturating_sub(copied.end.0)) {
        (Some(error), _) => Err(Wait::Failing { partition, error: error.clone() }),
        (None, 0) => Ok(source_end),
        (None, ..0) => Err(Wait::Ahead { partition, here: copied.end, source_end }),
        (None, _) if copied.source_stable == Some(copied.end) && copied.source_end > copied.source_stable => {
            Err(Wait::OpenTransaction { partition, first: copied.end })
        }
        (None, lag) => Err(Wait::Behind { partition, lag }),
    }
}
