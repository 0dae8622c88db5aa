//! The due work on one replica's files: retention, the removal of deleted segments, and cleaning.

use std::collections::BTreeMap;

use norn_core::metadata::Topic;
use norn_core::tier::Span;
use norn_env::sim::DiskCtl;
use norn_log::LogView;
use norn_protocol::types::{Offset, PartitionId};

use super::history::{Lag, Work};
use super::scan::Replica;

/// Retention limits on the age and size of a log. The brokers' own retention code is under test, so this file has a separate
/// implementation.
pub struct Limits {
    ms: Option<i64>,
    bytes: Option<u64>,
}

impl Limits {
    /// `setting` gives the value for a name such as `retention.ms`. `None` without any limit.
    pub fn read(setting: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let number = |name: &str| setting(name)?.parse::<u64>().ok();
        let ms = number("retention.ms").map(|ms| ms as i64);
        let bytes = number("retention.bytes");
        (ms.is_some() || bytes.is_some()).then_some(Self { ms, bytes })
    }

    /// Returns the topic's own total retention limits. A mirrored topic has none, because its source decides.
    pub fn total(topic: &Topic) -> Option<Self> {
        let limits = Self::read(|name| topic.configs.get(name).cloned())?;
        let deletes = topic.configs.get("cleanup.policy").is_none_or(|policy| policy.contains("delete"));
        (deletes && topic.mirrored().is_none()).then_some(limits)
    }

    /// Returns whether the oldest part of a log with `total_bytes` must be deleted.
    pub fn expires(&self, oldest: &Span, total_bytes: u64, now_ms: i64) -> bool {
        // A segment that the cleaner has emptied has no age.
        let is_old = oldest.newest_ms >= 0 && self.ms.is_some_and(|ms| now_ms - oldest.newest_ms > ms);
        let is_surplus = self.bytes.is_some_and(|bytes| total_bytes.saturating_sub(oldest.bytes) >= bytes);
        oldest.bytes > 0 && (is_old || is_surplus)
    }

    /// Returns the end of the replica's oldest segment, if that segment must be deleted and ends by `limit`.
    pub fn expired_end(&self, replica: &Replica<'_>, limit: Offset) -> Option<Offset> {
        let log = &replica.progress.log;
        let first = log.segments.first()?;
        let next = log.segments.get(1).map_or(log.end, |second| second.base());
        let oldest = Span { next, bytes: first.size(), newest_ms: first.newest_time() };
        (next <= limit && self.expires(&oldest, log.size(), replica.wall_ms())).then_some(next)
    }
}

/// The base offset of the oldest segment of each replica that may still have a file, by the index of its host.
#[derive(Default)]
pub struct Storage(BTreeMap<(usize, PartitionId), Offset>);

impl Storage {
    pub fn look(&mut self, replica: &Replica<'_>, lags: &mut Vec<Lag>) {
        let Replica { topic, progress, .. } = *replica;
        let first = progress.log.segments[0].base();
        if first > Offset::ZERO {
            let oldest = self.0.entry((replica.host.index, replica.id)).or_default();
            if *oldest < first && has_file(replica, *oldest) {
                lags.extend(replica.own_work("segment removal").must_approach(oldest.0, first.0));
            } else {
                *oldest = first;
            }
        }
        if topic.is_tiered() {
            return;
        }

        if let Some(end) =
            Limits::total(topic).and_then(|limits| limits.expired_end(replica, progress.high_watermark))
        {
            lags.extend(due_deletion(replica.own_work("retention"), first, end));
        }
        // A full disk postpones the roll until the cleaner's next round.
        let may_roll = topic.is_internal() && !replica.host.met_full_disk();
        if may_roll
            && let Some(base) =
                progress.internal_active_bytes.and_then(|limit| overgrown_base(&progress.log, limit))
        {
            lags.push(replica.own_work("rolling of internal topics").must_leave(base.0));
        }
        lags.extend(due_cleaning(replica));
    }
}

/// The deletion of an expired segment that ends at `end`, from a log that begins at `start`.
///
/// An append to the segment begins a new wait. As in Kafka, retention skips a segment that ends above the high watermark, and
/// that state may begin and end between two samples.
pub fn due_deletion(work: Work, start: Offset, end: Offset) -> Option<Lag> {
    let work = Work { serial: end.0 as usize, ..work };
    work.must_approach(start.0, end.0)
}

fn has_file(replica: &Replica<'_>, base: Offset) -> bool {
    replica.host.data_dirs().iter().any(|dir| {
        let path = format!("{dir}/{}-{}/{:020}.log", replica.topic.name, replica.id.index, base.0);
        !DiskCtl::current().read_cached(replica.host.key, &path, 0, 1).is_empty()
    })
}

/// The cleaning that the topic's own dirty ratio demands.
fn due_cleaning(replica: &Replica<'_>) -> Option<Lag> {
    let Replica { topic, progress, .. } = *replica;
    let setting = |name: &str| topic.configs.get(name).map(String::as_str);
    let ratio: f64 = setting("min.cleanable.dirty.ratio")?.parse().ok()?;
    if !setting("cleanup.policy")?.contains("compact") || setting("min.compaction.lag.ms").is_some() {
        return None;
    }

    let log = &progress.log;
    let cleaned = progress.cleaned.max(log.start);
    let cleanable = closed_end(log, progress.last_stable);
    let bytes_below = |end: Offset| -> u64 {
        log.segments.iter().filter(|segment| segment.base() < end).map(|segment| segment.size()).sum()
    };
    if !is_dirtier_than(ratio, bytes_below(closed_end(log, cleaned)), bytes_below(cleanable)) {
        return None;
    }
    replica.own_work("cleaning").must_approach(cleaned.0, cleanable.0)
}

fn is_dirtier_than(ratio: f64, clean_bytes: u64, total_bytes: u64) -> bool {
    total_bytes.saturating_sub(clean_bytes) as f64 / total_bytes.max(1) as f64 > ratio
}

/// The base offset of the active segment, if that exceeds the rest of the log by `limit` bytes.
fn overgrown_base(log: &LogView, limit: u64) -> Option<Offset> {
    let active = log.segments.last()?;
    let rest = log.size().saturating_sub(active.size());
    (active.size() >= rest + limit).then(|| active.base())
}

/// The end of the closed segments below `limit`.
fn closed_end(log: &LogView, limit: Offset) -> Offset {
    log.segments.iter().map(|segment| segment.base()).rfind(|base| *base <= limit).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::rules::lag::history::StallHistory;

    #[test]
    fn an_append_to_an_expired_segment_begins_a_new_wait() {
        let longest_wait = |ends: [i64; 8]| {
            let mut history = StallHistory::default();
            for (second, end) in (0..).zip(ends) {
                let lag = due_deletion(Work::default(), Offset::ZERO, Offset(end));
                history.record(lag.into_iter().collect(), Duration::from_secs(second));
            }
            let stalls = history.take_stalls(Duration::MAX);
            stalls.iter().map(|stall| stall.until - stall.since).max()
        };
        assert_eq!(longest_wait([1, 1, 1, 1, 1, 1, 1, 1]), Some(Duration::from_secs(7)));
        assert_eq!(longest_wait([1, 1, 1, 2, 2, 2, 2, 2]), Some(Duration::from_secs(4)));
    }

    #[test]
    fn the_oldest_part_expires_only_beyond_a_limit() {
        let limits = Limits { ms: Some(100), bytes: Some(50) };
        let oldest = Span { next: Offset(9), bytes: 10, newest_ms: 1_000 };
        assert!(!limits.expires(&oldest, 59, 1_100));
        assert!(limits.expires(&oldest, 60, 1_100));
        assert!(limits.expires(&oldest, 59, 1_101));
        assert!(!limits.expires(&Span { newest_ms: -1, ..oldest }, 59, 1_101));
    }

    #[test]
    fn cleaning_is_due_only_above_the_dirty_ratio() {
        assert!(is_dirtier_than(0.5, 49, 100));
        assert!(!is_dirtier_than(0.5, 50, 100));
        assert!(is_dirtier_than(0.0, 99, 100));
        assert!(!is_dirtier_than(0.0, 10, 0));
    }

    #[test]
    fn a_negative_setting_is_no_limit() {
        assert!(Limits::read(|_| Some("-1".to_owned())).is_none());
    }
}
