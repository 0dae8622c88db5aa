//! Describes what clients observed at one offset of a partition, in order.

use std::collections::BTreeSet;
use std::time::Duration;

use norn_clients::check::{Content, Event, Reader, Seen, Span, TopicPartition};
use norn_clients::workload::names;

/// An offset of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordPosition {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
}

impl RecordPosition {
    /// Reads `topic-partition@offset`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let wrong = || "expected TOPIC-PARTITION@OFFSET, as in t0-3@17".to_owned();
        let (partition, offset) = text.rsplit_once('@').ok_or_else(wrong)?;
        let (topic, partition) = partition.rsplit_once('-').ok_or_else(wrong)?;
        let partition = partition.parse().map_err(|_| wrong())?;
        let offset = offset.parse().map_err(|_| wrong())?;
        Ok(Self { topic: topic.to_owned(), partition, offset })
    }

    /// Describes the events about this offset.
    pub fn describe(&self, events: &[Event]) -> Vec<String> {
        let contents = events.iter().flat_map(|event| self.contents(event)).collect();
        let mut teller = Narrator {
            target: self,
            contents,
            now: Duration::ZERO,
            below_hw: None,
            above_start: None,
            lines: vec![],
        };
        for event in events {
            teller.take(event);
        }
        if teller.lines.is_empty() {
            return vec![format!("no client observed {}-{}@{}", self.topic, self.partition, self.offset)];
        }
        teller.lines
    }

    fn is_of(&self, tp: &TopicPartition) -> bool {
        *tp.topic == *self.topic && tp.partition == self.partition
    }

    /// The records that were acknowledged or read at this offset: several, if something is wrong.
    fn contents(&self, event: &Event) -> Vec<Content> {
        match event {
            Event::Acked { tp, first, count, base: Some(base), .. } if self.is_of(tp) => {
                let nth = self.offset - base;
                let here = (0..i64::from(*count)).contains(&nth);
                here.then(|| Content { counter: first.counter + nth as u64, ..*first }).into_iter().collect()
            }
            Event::Read { tp, records, .. } if self.is_of(tp) => {
                let here = records.iter().filter(|seen| seen.offset == self.offset);
                here.map(|seen| seen.content).collect()
            }
            _ => vec![],
        }
    }
}

struct Narrator<'a> {
    target: &'a RecordPosition,
    contents: BTreeSet<Content>,
    /// The time of the last event with a known time.
    now: Duration,
    /// Whether the offset was below the latest observed high watermark.
    below_hw: Option<bool>,
    /// Whether the offset was at or above the log start offset.
    above_start: Option<bool>,
    lines: Vec<String>,
}

impl Narrator<'_> {
    fn line(&mut self, at: Duration, what: &str) {
        self.now = self.now.max(at);
        self.lines.push(format!("{:11.6}s {what}", at.as_secs_f64()));
    }

    /// A record of this offset, if it is among `count` records from `first` on.
    fn among(&self, first: &Content, count: u64) -> Option<Content> {
        let of_stream = |c: &&Content| c.client == first.client && c.stream == first.stream;
        let among = |c: &&Content| (first.counter..first.counter.saturating_add(count)).contains(&c.counter);
        self.contents.iter().filter(of_stream).find(among).copied()
    }

    fn take(&mut self, event: &Event) {
        match event {
            Event::Read { tp, position, hw, span, .. } if self.target.is_of(tp) => {
                self.read(event, *position);
                self.bounds(None, *hw, span.done);
            }
            Event::Bounds { tp, start, hw, span, .. } if self.target.is_of(tp) => {
                self.bounds(*start, *hw, span.done);
            }
            Event::DeleteTopicRequested { topic, .. } if **topic == self.target.topic => {
                self.line(self.now, "a client requests the deletion of the topic");
            }
            Event::TopicMissing { topic, at } if **topic == self.target.topic => {
                self.line(*at, "the topic no longer exists");
            }
            Event::Healed { at } => self.line(*at, "the faults have stopped"),
            _ => {
                if let Some((at, what)) = self.written(event).or_else(|| self.gone(event)) {
                    self.line(at, &what);
                }
            }
        }
    }

    /// Describes the event, with its time, if it concerns a write of the record.
    fn written(&self, event: &Event) -> Option<(Duration, String)> {
        Some(match event {
            Event::Produced { tp, first, count, idempotent, at } if self.target.is_of(tp) => {
                let record = self.among(first, u64::from(*count))?;
                let how = if *idempotent { "with sequence numbers" } else { "without sequence numbers" };
                let last = first.counter + u64::from(*count) - 1;
                (*at, format!("{record} is sent {how}, among records {}..={last}{}", first.counter, id(tp)))
            }
            Event::Acked { tp, first, count, base, span, .. } if self.target.is_of(tp) => {
                let record = self.among(first, u64::from(*count))?;
                let place = match base.map(|base| base..base + i64::from(*count)) {
                    Some(at) if at.contains(&self.target.offset) => format!("here, in the batch at {at:?}"),
                    Some(at) => format!("ELSEWHERE, in the batch at {at:?}"),
                    None => "as a duplicate".to_owned(),
                };
                (span.done, format!("{record} is acknowledged {place}{}{}", sent(*span), id(tp)))
            }
            Event::SequenceRejected { tp, first, error, at, .. } if self.target.is_of(tp) => {
                let record = self.among(first, u64::MAX)?;
                let error = names::with_names(error);
                (
                    *at,
                    format!(
                        "{record}, or an earlier record of its batch, is rejected because of its sequence \
                     number: {error}"
                    ),
                )
            }
            _ => return None,
        })
    }

    fn read(&mut self, event: &Event, position: i64) {
        let Event::Read { reader, tp, hw, records, span, .. } = event else { return };
        let who = format!("{} (pass {})", names::client(reader.client), reader.pass);
        let offset = self.target.offset;
        for Seen { epoch, content, .. } in records.iter().filter(|seen| seen.offset == offset) {
            let what = format!("{who} reads {content}, leader epoch {epoch}, high watermark {hw}");
            self.line(span.done, &format!("{what}{}{}", sent(*span), id(tp)));
        }

        let first = records.first().map(|seen| seen.offset);
        let last = records.last().map(|seen| seen.offset);
        let past = position <= offset && last.is_some_and(|last| last > offset);
        if past && records.iter().all(|seen| seen.offset != offset) {
            let got = format!("{}..={}", first.unwrap_or_default(), last.unwrap_or_default());
            self.line(
                span.done,
                &format!(
                    "{who} SKIPS this offset: a fetch from {position} returned {got} without it{}",
                    sent(*span)
                ),
            );
        }
    }

    /// Describes when clients first observe that the offset is below the high watermark, and each later change.
    fn bounds(&mut self, start: Option<i64>, hw: i64, at: Duration) {
        let below = self.target.offset < hw;
        if self.below_hw.replace(below) != Some(below) && (below || self.lines.len() > 1) {
            let side = if below { "above" } else { "NOT above" };
            self.line(at, &format!("the high watermark is {side} it: {hw}"));
        }
        if let Some(start) = start {
            let above = self.target.offset >= start;
            if self.above_start.replace(above).is_some_and(|before| before != above)
                || (!above && self.lines.is_empty())
            {
                let side = if above { "at or below" } else { "ABOVE" };
                self.line(at, &format!("the log starts {side} it: {start}"));
            }
        }
    }

    /// Describes the event, with its time, if it shows that the record is missing.
    fn gone(&self, event: &Event) -> Option<(Duration, String)> {
        let is_here =
            |tp: &TopicPartition, offset: &i64| self.target.is_of(tp) && *offset == self.target.offset;
        let gets = |reader: &Reader, span: &Span, what: &str| {
            (span.done, format!("{} gets {what}{}", names::client(reader.client), sent(*span)))
        };
        Some(match event {
            Event::ReadBack { tp, start, end, at } if self.target.is_of(tp) => {
                (*at, format!("the final reader has read {start}..{end}"))
            }
            Event::BadBytes { reader, tp, offset, detail, span } if is_here(tp, offset) => {
                gets(reader, span, &format!("bytes that no producer wrote: {detail}"))
            }
            Event::Corrupt { reader, tp, offset, span } if is_here(tp, offset) => {
                gets(reader, span, "an error: the record is corrupt")
            }
            Event::OutOfRange { reader, tp, position, span, .. } if is_here(tp, position) => {
                gets(reader, span, "an error: the offset is out of range")
            }
            Event::DeleteRecordsRequested { tp, before }
                if self.target.is_of(tp) && *before > self.target.offset =>
            {
                (self.now, format!("a client requests the deletion of all records before {before}"))
            }
            _ => return None,
        })
    }
}

fn sent(span: Span) -> String {
    format!(" (request sent at {:.6} s)", span.sent.as_secs_f64())
}

/// The topic's id, if several topics may have its name.
fn id(tp: &TopicPartition) -> String {
    if tp.id.is_nil() { String::new() } else { format!(" [{}]", tp.id) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secs(s: u64) -> Duration {
        Duration::from_secs(s)
    }

    /// The second before this one.
    fn until(done: u64) -> Span {
        Span { sent: secs(done - 1), done: secs(done) }
    }

    fn tp(partition: i32) -> TopicPartition {
        TopicPartition::new(&"t0".into(), partition)
    }

    fn content(counter: u64) -> Content {
        Content { client: 3, stream: 1, counter }
    }

    fn read(client: u32, position: i64, offsets: &[i64], at: u64) -> Event {
        let seen = |offset: &i64| Seen {
            offset: *offset,
            epoch: 5,
            content: content(*offset as u64),
            timestamp: 0,
            appended: false,
            created: 0,
            odd: None,
        };
        let records = offsets.iter().map(seen).collect();
        let span = until(at);
        Event::Read { reader: Reader { client, pass: 1 }, tp: tp(2), position, hw: 9, records, span }
    }

    fn acked(first: u64, base: i64, at: u64) -> Event {
        let first = content(first);
        let span = until(at);
        Event::Acked { tp: tp(2), first, count: 4, base: Some(base), append_time: None, span }
    }

    #[test]
    fn an_offset_is_parsed() {
        let target = RecordPosition { topic: "own-1".to_owned(), partition: 3, offset: 17 };
        assert_eq!(RecordPosition::parse("own-1-3@17"), Ok(target));
        for wrong in ["t0", "t0-1", "t0@3", "t0-x@3", "t0-1@x"] {
            assert!(RecordPosition::parse(wrong).is_err());
        }
    }

    #[test]
    fn the_events_of_an_offset_are_in_order() {
        let produced =
            Event::Produced { tp: tp(2), first: content(6), count: 4, idempotent: true, at: secs(1) };
        let other = Event::Produced { tp: tp(1), first: content(6), count: 4, idempotent: true, at: secs(1) };
        let events = [
            Event::Healed { at: secs(1) },
            other,
            produced,
            acked(6, 6, 3),
            acked(10, 10, 4),
            read(5, 2, &[2, 3], 5),
            read(5, 4, &[4, 7, 8], 6),
            read(5, 4, &[4, 8], 7),
            Event::Corrupt {
                reader: Reader { client: u32::MAX, pass: 1 },
                tp: tp(2),
                offset: 7,
                span: until(9),
            },
        ];
        let lines = RecordPosition::parse("t0-2@7").unwrap().describe(&events);
        let expected = [
            "the faults have stopped",
            "client 3 stream 1 record 7 is sent with sequence numbers, among records 6..=9",
            "client 3 stream 1 record 7 is acknowledged here, in the batch at 6..10 (request sent at 2.000000 s)",
            "the high watermark is above it: 9",
            "client 5 (pass 1) reads client 3 stream 1 record 7, leader epoch 5, high watermark 9 (request sent at 5.000000 s)",
            "client 5 (pass 1) SKIPS this offset: a fetch from 4 returned 4..=8 without it (request sent at 6.000000 s)",
            "the final reader gets an error: the record is corrupt (request sent at 8.000000 s)",
        ];
        let words: Vec<&str> = lines.iter().map(|line| line.split_once("s ").unwrap().1).collect();
        assert_eq!(words, expected);
        assert!(lines[2].starts_with("   3.000000s "), "{}", lines[2]);
    }

    #[test]
    fn a_misplaced_record_and_a_falling_high_watermark_are_emphasised() {
        let bounds = |hw, at| Event::Bounds { client: 1, tp: tp(2), start: Some(0), hw, span: until(at) };
        let events = [acked(6, 6, 3), bounds(9, 4), bounds(8, 5), bounds(7, 6), acked(6, 60, 9)];
        let lines = RecordPosition::parse("t0-2@7").unwrap().describe(&events);
        assert_eq!(lines.len(), 4, "{lines:#?}");
        assert!(lines[2].contains("NOT above it: 7"));
        assert!(lines[3].contains("ELSEWHERE, in the batch at 60..64"));
    }
}
