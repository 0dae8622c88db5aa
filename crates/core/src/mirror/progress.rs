//! Tracks one topic across the supervisor's polling rounds: when it was last caught up, and whether a promotion would lose
//! anything.

use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::types::{LeaderEpoch, NodeId, Offset, PartitionIndex};
use serde::{Deserialize, Serialize};

use super::invariants::check_note;
use super::readiness::{Readiness, Wait};
use super::topics::TopicChange;
use crate::Millis;
use crate::metadata::{Mirrored, Topic, TopicConfig};

/// The maximum number of progress records for one topic within the usual interval between them.
const NOTES_MAX: i64 = 60;
/// The lag, in polling intervals, that cannot be measured. A busy topic that keeps up appears to lag by two rounds. A third
/// interval plus one second allows for the duration of the rounds.
const UNMEASURED_INTERVALS: u32 = 3;
const UNMEASURED_EXTRA: Duration = Duration::from_secs(1);

/// The progress report from the leader of a mirrored partition.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Copied {
    /// The mirrored partition's high watermark.
    pub end: Offset,
    /// The source's high watermark and last stable offset, as of the last fetch.
    pub source_end: Option<Offset>,
    pub source_stable: Option<Offset>,
    /// The time since the last fetch that has succeeded.
    pub since_fetch: Option<Duration>,
    /// The offsets that the source has deleted before this leader could copy them.
    pub skipped: u64,
    pub error: Option<String>,
}

/// A group's offset in a partition.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Commit {
    pub group: Arc<str>,
    pub partition: PartitionIndex,
    pub offset: Offset,
    pub metadata: String,
}

/// A topic at the source, as one round has read it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Reading {
    pub leaders: Vec<(NodeId, LeaderEpoch)>,
    /// The high watermarks, where the leaders have answered.
    pub ends: Vec<Option<Offset>>,
    /// The committed offsets of groups, sorted.
    pub commits: Vec<Commit>,
}

impl Commit {
    /// The offset to store here. A consumer whose offset lies beyond the log would reset it (KAFKA-12468).
    pub fn capped(&self, copied: &[Option<Copied>]) -> Option<Offset> {
        let partition = copied.get(usize::try_from(self.partition.0).ok()?)?.as_ref()?;
        Some(self.offset.min(partition.end))
    }
}

/// The supervisor's state for one topic.
#[derive(Clone, Debug)]
pub struct Tracker {
    readiness: Readiness,
    /// The source's end offsets at one moment. A busy topic never reaches the current ends, but it passes these.
    target: Option<(Vec<Offset>, Millis)>,
    caught_up_at: Millis,
    /// The source's end offsets at `caught_up_at`, if this tracker has seen them.
    reached: Vec<Offset>,
    /// The largest lag that polling cannot distinguish from no lag.
    unmeasured_ms: i64,
    /// Whether a leader has reported an error since `caught_up_at`.
    has_failed: bool,
    may_lack_tombstones: bool,
}

impl Tracker {
    pub fn new(origin: &Mirrored) -> Tracker {
        Tracker {
            readiness: Readiness::default(),
            target: None,
            caught_up_at: origin.caught_up_at,
            reached: vec![],
            unmeasured_ms: 0,
            has_failed: false,
            may_lack_tombstones: false,
        }
    }

    /// Creates a tracker that does not count the `interval` between its readings as lag.
    pub fn with_interval(origin: &Mirrored, interval: Duration) -> Tracker {
        let unmeasured = interval * UNMEASURED_INTERVALS + UNMEASURED_EXTRA;
        Tracker { unmeasured_ms: unmeasured.as_millis() as i64, ..Tracker::new(origin) }
    }

    /// Returns the latest time for which the topic has all records that the source had.
    pub fn caught_up_at(&self) -> Millis {
        self.caught_up_at
    }

    /// Processes a reading of the source that finished `now`.
    pub fn observe(
        &mut self,
        topic: &Topic,
        reading: Reading,
        copied: &[Option<Copied>],
        now: Instant,
        wall: Millis,
    ) {
        let is_reached = |(ends, _): &(Vec<Offset>, Millis)| {
            let has = |(end, copied): (&Offset, &Option<Copied>)| {
                copied.as_ref().is_some_and(|copied| copied.end >= *end)
            };
            ends.len() <= copied.len() && ends.iter().zip(copied).all(has)
        };
        let present = reading.ends.iter().copied().collect::<Option<Vec<_>>>().map(|ends| (ends, wall));
        let former = self.target.take_if(|target| is_reached(target));
        let is_failing = copied.iter().flatten().any(|partition| partition.error.is_some());
        self.has_failed |= is_failing;
        if let Some((ends, at)) = present.clone().filter(is_reached).or(former) {
            let newest = present.as_ref().map_or(&ends, |(ends, _)| ends);
            let is_idle = *newest == self.reached || newest.iter().all(|end| *end == Offset::ZERO);
            let lag_ms = wall.since(self.caught_up_at);
            let has_lagged = !is_idle && (self.has_failed || lag_ms > self.unmeasured_ms);
            self.may_lack_tombstones |= has_lagged && outlasts_tombstones(topic, lag_ms);

            if at != self.caught_up_at {
                self.has_failed = is_failing;
            }
            self.reached = ends;
            self.caught_up_at = at;
            self.target = None;
        }
        self.target = self.target.take().or(present);
        self.readiness.observe(reading, now);
    }

    /// The progress to store in the metadata for the next supervisor, usually once in each `interval`. Copied offsets expire by
    /// the stored time, so it advances only after a round that has renewed them.
    pub fn note(&self, topic: &Topic, interval: Duration, has_renewed: bool) -> Option<TopicChange> {
        let origin = topic.origin()?;
        let may_lack_tombstones = self.may_lack_tombstones;
        let at = if has_renewed { self.caught_up_at } else { origin.caught_up_at };
        // The next supervisor counts the age of the stored progress as lag, so store it more often if tombstones are short-lived.
        let age_ms = at.since(origin.caught_up_at);
        let interval_ms = interval.as_millis() as i64;
        let is_due = age_ms >= interval_ms
            || (age_ms >= interval_ms / NOTES_MAX && outlasts_tombstones(topic, age_ms.saturating_mul(2)));
        let has_new_risk = may_lack_tombstones && !origin.may_lack_tombstones;
        if !is_due && !has_new_risk {
            return None;
        }

        let note = TopicChange::CaughtUp { id: topic.id, at_ms: at.0, may_lack_tombstones };
        if cfg!(debug_assertions) {
            check_note(origin, &note, interval_ms / NOTES_MAX);
        }
        Some(note)
    }

    /// Returns the end offsets at which the topic may be promoted, or the condition that it waits for. The last reading and
    /// `copied` must be newer than `began`.
    pub fn final_ends(
        &self,
        copied: &[Option<Copied>],
        began: Instant,
        quiet: Duration,
    ) -> Result<Vec<Offset>, Wait> {
        self.readiness.check(copied, began, quiet)
    }
}

/// Whether the source may remove a tombstone of this topic within the time.
fn outlasts_tombstones(topic: &Topic, lag_ms: i64) -> bool {
    let is_compacted = topic.configs.get("cleanup.policy").is_some_and(|policy| policy.contains("compact"));
    is_compacted
        && TopicConfig::with_overrides(&topic.configs).is_ok_and(|config| lag_ms > config.delete_retention_ms)
}
