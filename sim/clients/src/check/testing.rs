//! Helpers to write histories in tests. All events concern one partition.

use std::ops::RangeInclusive;
use std::time::Duration;

pub use super::Trim;
use super::*;

pub type Check = fn(&Log<'_>, &CheckContext) -> Vec<String>;

/// The number of the checker's findings with a single broker and no faults.
pub fn verdict(check: Check, events: &[Event]) -> usize {
    verdict_in(check, events, &ctx())
}

pub fn verdict_in(check: Check, events: &[Event], ctx: &CheckContext) -> usize {
    check(&Log::new(events), ctx).len()
}

pub fn secs(s: u64) -> Duration {
    Duration::from_secs(s)
}

pub fn span(sent: u64, done: u64) -> Span {
    Span { sent: secs(sent), done: secs(done) }
}

pub fn tp() -> TopicPartition {
    TopicPartition::new(&"t".into(), 0)
}

pub fn content(counter: u64) -> Content {
    Content { client: 1, stream: 1, counter }
}

pub fn topic(sync: bool, trim: Trim) -> Event {
    Event::Topic { topic: tp().topic, facts: TopicFacts { sync, trim, append_time: false } }
}

pub fn offsets_topic(sync: bool) -> Event {
    let facts = TopicFacts { sync, trim: Trim::Never, append_time: false };
    Event::Topic { topic: OFFSETS_TOPIC.into(), facts }
}

pub fn setting_sent(change: u64, name: &str, value: Option<&str>, at: u64) -> Event {
    let name = name.to_owned();
    let value = value.map(str::to_owned);
    Event::SettingSent { change, topic: tp().topic, name, value, at: secs(at) }
}

/// An acknowledgement between seconds 1 and 2.
pub fn acked(first: u64, count: u32, base: i64) -> Event {
    let first = content(first);
    let base = Some(base);
    let append_time = None;
    Event::Acked { tp: tp(), first, count, base, append_time, span: span(1, 2) }
}

pub fn produced(first: u64, count: u32) -> Event {
    Event::Produced { tp: tp(), first: content(first), count, idempotent: true, at: secs(1) }
}

/// A record of epoch 0, whose timestamp is its counter.
pub fn seen(offset: i64, counter: u64) -> Seen {
    let timestamp = counter as i64;
    let appended = false;
    let created = timestamp;
    let odd = None;
    Seen { offset, epoch: 0, content: content(counter), timestamp, appended, created, odd }
}

fn records(base: i64, counters: &[u64]) -> Vec<Seen> {
    (base..).zip(counters).map(|(offset, counter)| seen(offset, *counter)).collect()
}

pub fn read(client: u32, base: i64, counters: &[u64]) -> Event {
    read_at(client, base, base, counters)
}

pub fn read_at(client: u32, position: i64, base: i64, counters: &[u64]) -> Event {
    read_of(client, position, 100, records(base, counters), span(3, 4))
}

pub fn read_of(client: u32, position: i64, hw: i64, records: Vec<Seen>, span: Span) -> Event {
    Event::Read { reader: Reader { client, pass: 0 }, tp: tp(), position, hw, records, span }
}

pub fn final_read(base: i64, counters: &[u64]) -> Event {
    read(FINAL_READER, base, counters)
}

pub fn read_back(start: i64, end: i64) -> Event {
    Event::ReadBack { tp: tp(), start, end, at: secs(100) }
}

pub fn corrupt(offset: i64) -> Event {
    let reader = Reader { client: FINAL_READER, pass: 0 };
    Event::Corrupt { reader, tp: tp(), offset, span: span(90, 91) }
}

pub fn bounds(client: u32, hw: i64, sent: u64, done: u64) -> Event {
    Event::Bounds { client, tp: tp(), start: None, hw, span: span(sent, done) }
}

pub fn assigned(generation: i32, member: &str, partitions: &[i32], at: u64) -> Event {
    let partitions = partitions.iter().map(|partition| ("t".to_owned(), *partition)).collect();
    Event::Assigned { group: "g".into(), generation, member: member.to_owned(), partitions, at: secs(at) }
}

/// The context of a single broker without faults.
pub fn ctx() -> CheckContext {
    CheckContext { single_broker: true, ..CheckContext::default() }
}

/// The context of a single broker that loses its unsynced bytes at this second.
pub fn power_loss(at: u64) -> CheckContext {
    CheckContext { losses: vec![secs(at)..=secs(at)], ..ctx() }
}

/// The context of a world that is known to have faults only between these seconds.
pub fn with_faults(faults: &[(u64, u64)], ctx: CheckContext) -> CheckContext {
    let spans = faults.iter().map(|&(from, to)| FaultSpan { client: None, span: secs(from)..=secs(to) });
    let causes =
        Causes { spans: spans.collect(), first_fault: None, lasting_since: None, idle_max: secs(600) };
    CheckContext { causes: Some(causes), ..ctx }
}

/// A flip at second 5 in the batch with these offsets.
pub fn flipped(offsets: RangeInclusive<i64>) -> CheckContext {
    let topic = "t".to_owned();
    let topic_id = String::new();
    let flip = Flip { broker: 0, topic, topic_id, partition: 0, offsets, at: secs(5) };
    CheckContext { flips: vec![flip], ..ctx() }
}
