//! `compaction`: a reader may miss a committed record only if it is a tombstone, or if a later record with its key was sent. A
//! deleted key never reappears: a tombstone is removed no earlier than `delete.retention.ms` after the older records of its key.
//!
//! # Not covered
//!
//! - The minimum and maximum compaction lag are checked only in the plan of a cleaner pass, by the timestamps
//!   that the cleaner has found.
//! - Producers with old message formats never repeat a key.
//! - After a power loss with `flush.mode=async`, only the files on disk are checked. After a flipped bit,
//!   only the clients' reads are checked.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::keys::{Committed, Keys};
use super::{CheckContext, Event, FINAL_READER, Log, Seen, Span, TopicPartition};

/// The fraction of `delete.retention.ms` that must pass. It is below 1 because the brokers' clocks drift.
const RETAINED_AT_LEAST: f64 = 0.9;
/// Kafka's default of `delete.retention.ms`.
const DELETE_RETENTION: Duration = Duration::from_secs(86_400);

/// A client's current pass over the partition.
#[derive(Default)]
struct Pass {
    number: u32,
    next: i64,
    /// The keys whose last record so far is not a tombstone, with that record's offset and the time of the request that read it.
    values: BTreeMap<u32, (i64, Duration)>,
}

/// What the readers of one partition have seen so far.
struct Readers<'a> {
    log: &'a Log<'a>,
    ctx: &'a CheckContext,
    tp: &'a TopicPartition,
    committed: &'a BTreeMap<i64, Committed>,
    delete_retention: Duration,
    passes: BTreeMap<u32, Pass>,
    /// For each key, the offset of its last expired tombstone, and when a reader first found that tombstone missing.
    expired: BTreeMap<u32, (i64, Duration)>,
    found: Vec<String>,
}

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut found = vec![];
    for (tp, committed) in &Keys::new(log, ctx).0 {
        let mut readers = Readers {
            log,
            ctx,
            tp,
            committed,
            delete_retention: DELETE_RETENTION,
            passes: BTreeMap::new(),
            expired: BTreeMap::new(),
            found: vec![],
        };
        for event in log.events {
            readers.follow(event);
        }
        found.extend(readers.found.into_iter().map(|finding| format!("{tp}: {finding}")));
    }
    found
}

impl Readers<'_> {
    fn follow(&mut self, event: &Event) {
        match event {
            Event::SettingSent { topic, name, value, .. }
                if *topic == self.tp.topic && name == "delete.retention.ms" =>
            {
                let ms = value.as_ref().and_then(|ms| ms.parse().ok());
                self.delete_retention = ms.map_or(Duration::ZERO, Duration::from_millis);
            }
            Event::Read { reader, tp, position, records, span, .. } if tp == self.tp => {
                let former = self.passes.remove(&reader.client).filter(|pass| pass.number == reader.pass);
                let mut pass =
                    former.unwrap_or(Pass { number: reader.pass, next: *position, values: BTreeMap::new() });
                for seen in records {
                    self.skip(reader.client, &pass, pass.next..seen.offset, span.done);
                    self.take(reader.client, &mut pass, seen, *span);
                }
                self.passes.insert(reader.client, pass);
            }
            Event::ReadBack { tp, start, end, at } if tp == self.tp => {
                let pass = self.passes.remove(&FINAL_READER).unwrap_or_default();
                self.skip(FINAL_READER, &pass, pass.next.max(*start)..*end, *at);
            }
            _ => {}
        }
    }

    /// Checks the offsets at which the client got no record.
    fn skip(&mut self, client: u32, pass: &Pass, offsets: Range<i64>, at: Duration) {
        let at_s = at.as_secs_f64();
        for (&offset, record) in self.committed.range(offsets.start..offsets.end.max(offsets.start)) {
            let content = record.content;
            let key = record.content.key();
            if record.may_be_replaced(at) || self.ctx.flipped(self.tp, offset, at) {
                continue;
            }
            if !content.is_tombstone() {
                self.found.push(format!(
                    "client {client} missed {content} at offset {offset} at {at_s:.3} s, the last value of key {key} (lost-write)"
                ));
                continue;
            }

            // The old message formats have no header to identify a tombstone, so an old client's reads never record one. Its gap
            // here does not show that the tombstone was removed.
            if !self.log.has_epochs(client) {
                continue;
            }
            if self.expired.get(&key).is_none_or(|(before, _)| *before < offset) {
                self.expired.insert(key, (offset, at));
            }

            // Clocks may jump until the faults end, so only later reads count.
            let is_recent = |requested: Duration| {
                requested >= self.ctx.healed
                    && at - requested < self.delete_retention.mul_f64(RETAINED_AT_LEAST)
            };
            if let Some((older, _)) = pass.values.get(&key).filter(|(_, requested)| is_recent(*requested)) {
                self.found.push(format!(
                    "client {client} got key {key} at offset {older}, and at {at_s:.3} s missed its tombstone at offset {offset}"
                ));
            }
        }
    }

    fn take(&mut self, client: u32, pass: &mut Pass, seen: &Seen, span: Span) {
        let key = seen.content.key();
        let offset = seen.offset;
        pass.next = offset + 1;
        if seen.content.is_tombstone() {
            pass.values.remove(&key);
            return;
        }
        pass.values.insert(key, (offset, span.sent));

        let expired =
            self.expired.get(&key).filter(|(tombstone, gone)| offset < *tombstone && *gone <= span.sent);
        // Tombstone removal does not wait for a replica that was reassigned, and its broker may not know of the reassignment yet.
        let mut lags = self.ctx.metadata_lags.iter().chain(&self.ctx.isolations).map(|(_, lag)| lag);
        if let Some((tombstone, gone)) = expired
            && !lags.any(|lag| lag.contains(&span.sent))
        {
            let at = span.sent.as_secs_f64();
            let gone = gone.as_secs_f64();
            self.found.push(format!(
                    "client {client} got key {key} at offset {offset} at {at:.3} s, but its tombstone at offset {tombstone} was already removed at {gone:.3} s"
                ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::super::violations;
    use super::*;

    /// The counters of two values and a tombstone of one key, and of a value of another.
    fn counters() -> [u64; 4] {
        let of = |key, is_tombstone| {
            (0..).filter(move |counter| {
                content(*counter).key() == key && content(*counter).is_tombstone() == is_tombstone
            })
        };
        let first = of(0, false).next().unwrap();
        let second = of(0, false).find(|counter| *counter > first).unwrap();
        let tombstone = of(0, true).find(|counter| *counter > second).unwrap();
        [first, second, tombstone, of(1, false).find(|counter| *counter > tombstone).unwrap()]
    }

    /// A client reads from offset 0, and gets the records at these offsets.
    fn reads(client: u32, offsets: &[i64], at: u64) -> Event {
        let records = offsets.iter().map(|offset| seen(*offset, counters()[*offset as usize])).collect();
        read_of(client, 0, 4, records, span(at, at))
    }

    /// The checks that fail if those records are acknowledged at the offsets `written`, and the final read finds those `left`.
    fn failed(written: &[i64], events: &[Event], left: &[i64]) -> Vec<&'static str> {
        let mut all = vec![topic(true, Trim::Never), setting_sent(1, "cleanup.policy", Some("compact"), 0)];
        all.push(setting_sent(2, "delete.retention.ms", Some("20000"), 0));
        for (offset, counter) in written.iter().map(|offset| (*offset, counters()[*offset as usize])) {
            all.extend([produced(counter, 1), acked(counter, 1, offset)]);
        }
        all.extend_from_slice(events);
        all.extend([reads(FINAL_READER, left, 99), read_back(0, 4), Event::ReadBackEnded]);
        violations(&all, &ctx()).into_iter().map(|violation| violation.checker).collect()
    }

    const NONE: [&str; 0] = [];

    #[test]
    fn only_replaced_records_and_tombstones_may_be_missing() {
        assert_eq!(failed(&[0, 1, 3], &[], &[1, 3]), NONE);
        assert_eq!(failed(&[0, 1, 2, 3], &[], &[3]), NONE);
        assert_eq!(failed(&[0, 1, 3], &[], &[0, 3]), ["compaction"]);
        assert_eq!(failed(&[0, 1, 3], &[], &[1]), ["compaction"]);
        assert_eq!(failed(&[0, 1, 3], &[reads(2, &[3], 5)], &[1, 3]), ["compaction"]);
    }

    #[test]
    fn a_record_that_nobody_has_seen_replaces_another_only_as_a_tombstone() {
        let [_, value, tombstone, _] = counters();
        assert_eq!(failed(&[0, 3], &[produced(tombstone, 1)], &[3]), NONE);
        assert_eq!(failed(&[0, 3], &[produced(value, 1)], &[3]), ["compaction"]);
    }

    #[test]
    fn a_deleted_key_does_not_return() {
        let all = [0, 1, 2, 3];
        assert_eq!(failed(&all, &[], &[1, 3]), ["compaction"]);
        assert_eq!(failed(&all, &[reads(2, &all, 5), reads(3, &[3], 50)], &[3]), NONE);
        assert_eq!(failed(&all, &[reads(2, &[3], 5), reads(3, &[1, 2, 3], 50)], &[3]), ["compaction"]);
    }
}
