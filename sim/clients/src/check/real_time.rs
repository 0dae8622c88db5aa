//! `real-time`: a request sees all records that were acknowledged before it was sent, from any producer. A new batch gets higher
//! offsets than those records, and a Fetch from a position before them returns records.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CheckContext, Event, Log, Route, Subject, TopicPartition};

/// The acknowledged end offset of each partition over time. Both time and offset increase. Partitions that may have lost records
/// are omitted.
struct AckedEnds<'a>(BTreeMap<&'a TopicPartition, Vec<(Duration, i64)>>);

impl<'a> AckedEnds<'a> {
    fn new(log: &Log<'a>, ctx: &CheckContext) -> Self {
        let mut ends: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for event in log.events {
            if let Event::Acked { tp, count, base: Some(base), span, .. } = event {
                ends.entry(tp).or_default().push((span.done, base + i64::from(*count)));
            }
        }
        ends.retain(|tp, _| !log.was_deleted(tp) && !log.may_lose(ctx, tp, Duration::ZERO));
        for ends in ends.values_mut() {
            ends.sort_unstable();
            ends.dedup_by(|later, earlier| later.1 <= earlier.1);
        }
        Self(ends)
    }

    /// Describes the offsets that were acknowledged before `at`, if they include `offset`.
    fn beyond(&self, tp: &TopicPartition, offset: i64, at: Duration) -> Option<String> {
        let ends = self.0.get(tp)?;
        let (acked, end) = ends[..ends.partition_point(|(acked, _)| *acked < at)].last()?;
        (offset < *end)
            .then(|| format!("offsets up to {end} were acknowledged at {:.3} s", acked.as_secs_f64()))
    }
}

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let ends = AckedEnds::new(log, ctx);
    // A retry is answered with the offsets of the first attempt.
    let mut first_sent = BTreeMap::new();
    let mut found = vec![];
    for event in log.events {
        match event {
            Event::Produced { first, at, .. } => drop(first_sent.insert(first, *at)),
            Event::Acked { tp, first, base: Some(base), .. } => {
                let Some(sent) = first_sent.remove(first) else { continue };
                let Some(acked) = ends.beyond(tp, *base, sent) else { continue };
                let at = sent.as_secs_f64();
                found.push(format!(
                    "{tp}: {first}, sent at {at:.3} s, got offset {base}, but {acked} (write cycle)"
                ));
            }
            Event::ReadNothing { client, positions, span } if !ctx.may_be_late(*client, *span) => {
                // A new leader learns the high watermark a little after its predecessor has acknowledged.
                let lag = if ctx.single_broker { Duration::ZERO } else { ctx.latency_max(span.sent) };
                found.extend(positions.iter().find_map(|(tp, position)| {
                    let acked = ends.beyond(tp, *position, span.sent.saturating_sub(lag))?;
                    let record = Subject::Record(tp.topic.to_string(), tp.partition, *position);
                    if ctx.store_may_fail(&Route::new(None, record), *span) {
                        return None;
                    }
                    let sent = span.sent.as_secs_f64();
                    Some(format!("{tp}: client {client} fetched from {position} at {sent:.3} s and got nothing, but {acked} (stale-read)"))
                }));
            }
            _ => {}
        }
    }
    found
}
