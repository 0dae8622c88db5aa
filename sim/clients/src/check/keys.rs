//! The keys of the records in compacted topics, and which records the cleaner may have removed by what time.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CheckContext, Content, Event, Log, TopicPartition, Trim};

/// The number of bits in the largest key.
const KEY_BITS_MAX: u64 = 9;
/// The number of consecutive records that draw their keys from one range, so that some batches contain only frequent keys.
const RUN: u64 = 8;
const TOMBSTONE_ONE_IN: u64 = 4;

impl Content {
    /// Returns the record's key in a compacted topic. Small keys are overwritten often, and large keys rarely.
    pub fn key(self) -> u32 {
        let bits = Self { counter: self.counter / RUN, ..self }.hash(0) % (KEY_BITS_MAX + 3);
        (self.hash(1) % (1 << bits.saturating_sub(2).max(1))) as u32
    }

    /// Whether the record deletes its key in a compacted topic.
    pub fn is_tombstone(self) -> bool {
        self.hash(2).is_multiple_of(TOMBSTONE_ONE_IN)
    }

    fn hash(self, salt: u64) -> u64 {
        let parts = [self.client.into(), self.stream.into(), self.counter, salt];
        parts.into_iter().fold(1, |hash: u64, part: u64| {
            let mixed = (hash ^ part).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            mixed ^ (mixed >> 29)
        })
    }
}

/// A record that was acknowledged or read.
#[derive(Clone, Copy)]
pub struct Committed {
    pub content: Content,
    /// The earliest send time of a record that may have overwritten this one.
    replaced_at: Option<Duration>,
}

impl Committed {
    pub fn may_be_replaced(&self, by: Duration) -> bool {
        self.replaced_at.is_some_and(|at| at <= by)
    }

    pub fn may_be_removed(&self, by: Duration) -> bool {
        self.content.is_tombstone() || self.may_be_replaced(by)
    }
}

/// The records of one key that were sent, but whose offsets no client has learned.
#[derive(Clone, Copy)]
struct Unplaced {
    first_sent: Duration,
    has_tombstone: bool,
}

/// The committed records of compacted partitions, by offset. Partitions that may have lost records are omitted.
pub struct Keys<'a>(pub BTreeMap<&'a TopicPartition, BTreeMap<i64, Committed>>);

impl<'a> Keys<'a> {
    pub fn new(log: &Log<'a>, ctx: &CheckContext) -> Self {
        let mut sent: BTreeMap<&TopicPartition, BTreeMap<Content, Duration>> = BTreeMap::new();
        let mut placed: BTreeMap<&TopicPartition, BTreeMap<i64, Content>> = BTreeMap::new();
        let batch = |first: Content, count: u32| {
            (0..u64::from(count)).map(move |i| Content { counter: first.counter + i, ..first })
        };
        let counts =
            |tp: &TopicPartition| log.is_compacted(&tp.topic) && !log.may_lose(ctx, tp, Duration::ZERO);
        for event in log.events {
            match event {
                Event::Produced { tp, first, count, at, .. } if counts(tp) => {
                    sent.entry(tp).or_default().extend(batch(*first, *count).map(|content| (content, *at)));
                }
                Event::Rejected { tp, first, count, .. } if counts(tp) => {
                    let sent = sent.entry(tp).or_default();
                    for content in batch(*first, *count) {
                        sent.remove(&content);
                    }
                }
                Event::Acked { tp, first, count, base: Some(base), .. } if counts(tp) => {
                    placed.entry(tp).or_default().extend((*base..).zip(batch(*first, *count)));
                }
                Event::Read { tp, records, .. } if counts(tp) => {
                    let read = records.iter().map(|seen| (seen.offset, seen.content));
                    placed.entry(tp).or_default().extend(read);
                }
                _ => {}
            }
        }

        let partitions = placed.into_iter().map(|(tp, placed)| {
            let is_read = log.read_back.get(tp).is_some_and(|read| read.is_whole && read.corrupt.is_empty());
            let shows_all = is_read && log.facts(&tp.topic).trim == Trim::Never;
            (tp, with_replacements(placed, sent.remove(tp).unwrap_or_default(), shows_all))
        });
        Self(partitions.collect())
    }

    /// Whether compaction certainly never removed the record at this offset.
    pub fn is_kept(&self, tp: &TopicPartition, offset: i64) -> bool {
        let record = self.0.get(tp).and_then(|records| records.get(&offset));
        record.is_some_and(|record| !record.may_be_removed(Duration::MAX))
    }
}

/// Finds for each record when the first record was sent that may have replaced it.
///
/// `shows_all` means that the final read found the last value of each key. An unseen record can then have overwritten another
/// only if a later record with its key was seen, or if a tombstone may have followed.
fn with_replacements(
    placed: BTreeMap<i64, Content>,
    mut sent: BTreeMap<Content, Duration>,
    shows_all: bool,
) -> BTreeMap<i64, Committed> {
    let placed: Vec<_> = placed
        .into_iter()
        .map(|(offset, content)| (offset, content, sent.remove(&content).unwrap_or_default()))
        .collect();
    let mut unplaced: BTreeMap<u32, Unplaced> = BTreeMap::new();
    for (content, at) in sent {
        let of_key =
            unplaced.entry(content.key()).or_insert(Unplaced { first_sent: at, has_tombstone: false });
        of_key.first_sent = of_key.first_sent.min(at);
        of_key.has_tombstone |= content.is_tombstone();
    }

    let mut later: BTreeMap<u32, Duration> = BTreeMap::new();
    let backwards = placed.into_iter().rev().map(|(offset, content, at)| {
        let key = content.key();
        let known = later.get(&key).copied();
        let unknown =
            unplaced.get(&key).filter(|writes| known.is_some() || writes.has_tombstone || !shows_all);
        let replaced_at = known.into_iter().chain(unknown.map(|writes| writes.first_sent)).min();
        later.insert(key, known.map_or(at, |known| known.min(at)));
        (offset, Committed { content, replaced_at })
    });
    backwards.collect()
}

#[cfg(test)]
mod tests {
    use super::super::testing::content;

    #[test]
    fn a_few_keys_are_frequent_and_many_are_rare() {
        let mut counts = std::collections::BTreeMap::<u32, u32>::new();
        for counter in 0..2_000 {
            *counts.entry(content(counter).key()).or_default() += 1;
        }
        assert!(counts[&0] > 200 && counts[&1] > 200, "{counts:?}");
        assert!(counts.values().filter(|count| **count <= 3).count() > 100, "{counts:?}");
        assert!((400..600).contains(&(0..2_000).filter(|counter| content(*counter).is_tombstone()).count()));
    }
}
