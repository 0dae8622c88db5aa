//! `retention`: no record is deleted before it is `retention.ms` old by some broker's clock. A deletion that is overdue shows
//! only on the disks, which the simulator inspects.

use std::collections::BTreeMap;
use std::time::Duration;

use super::keys::Keys;
use super::{CheckContext, Event, Log};

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let Some(clock_max_ms) = ctx.clock_max_ms else { return vec![] };
    let keys = Keys::new(log, ctx);
    let mut retention_ms = BTreeMap::new();
    // The timestamps of records that were read, and are not known to be deleted.
    let mut kept: BTreeMap<_, BTreeMap<i64, i64>> = BTreeMap::new();
    let mut found = vec![];
    for event in log.events {
        match event {
            // After a loss, another record may have reused an offset.
            Event::SettingSent { topic, name, value: Some(value), .. }
                if name == "retention.ms"
                    && !log.topic_may_lose(ctx, topic, Duration::ZERO, Duration::MAX) =>
            {
                retention_ms.extend(value.parse::<i64>().map(|ms| (topic, ms)));
            }
            // The timestamps of a corrupt batch are unknown to the broker.
            Event::Read { reader, tp, records, .. }
                if log.has_timestamps(reader.client)
                    && retention_ms.contains_key(&tp.topic)
                    && !ctx.flips.iter().any(|flip| flip.covers(tp)) =>
            {
                // A segment's age depends only on the records that compaction has kept.
                let staying = records
                    .iter()
                    .filter(|seen| !log.is_compacted(&tp.topic) || keys.is_kept(tp, seen.offset));
                kept.entry(tp).or_default().extend(staying.map(|seen| (seen.offset, seen.timestamp)));
            }
            Event::Start { tp, start, span, .. } | Event::Bounds { tp, start: Some(start), span, .. } => {
                let Some(kept) = kept.get_mut(tp) else { continue };
                let deleted = kept.extract_if(..*start, |_, _| true);
                let Some((offset, timestamp)) = deleted.max_by_key(|(_, timestamp)| *timestamp) else {
                    continue;
                };
                let age_ms = clock_max_ms + span.done.as_millis() as i64 - timestamp;
                let limit = retention_ms[&tp.topic];
                if age_ms < limit {
                    let at = span.done.as_secs_f64();
                    found.push(format!("{tp}: offset {offset} is gone at {at:.3} s, at most {age_ms} ms old, with retention.ms={limit}"));
                }
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    #[test]
    fn a_record_stays_until_it_is_old_by_the_fastest_clock() {
        let found = |gone_at, clock_max_ms| {
            let gone = Event::Start { tp: tp(), start: 1, deleted: false, span: span(5, gone_at) };
            let events = [setting_sent(1, "retention.ms", Some("9000"), 0), read(2, 0, &[0, 1]), gone];
            check(&Log::new(&events), &CheckContext { clock_max_ms: Some(clock_max_ms), ..ctx() }).len()
        };
        assert_eq!([found(8, 0), found(9, 0), found(8, 1_000)], [1, 0, 0]);
    }
}
