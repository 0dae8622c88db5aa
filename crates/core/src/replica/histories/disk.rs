//! A log on a disk in memory: what is written, what is durable, and what a crash leaves.

use std::collections::VecDeque;

use norn_protocol::types::{LeaderEpoch, Offset};

use super::dice::{Dice, mix};
use crate::replica::{Cleaned, EpochStart, Event, OpenedLog};

/// A record. `chain` follows from it and all records before it, so that two logs that have one record in common are equal up
/// to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Record {
    pub epoch: LeaderEpoch,
    pub value: u64,
    pub chain: u64,
}

impl Record {
    pub fn after(before: Option<&Record>, epoch: LeaderEpoch, value: u64) -> Record {
        let chain = before.map_or(0, |before| before.chain);
        Record { epoch, value, chain: mix(chain ^ mix(value).wrapping_add(epoch.0 as u64)) }
    }
}

/// A change of the files.
#[derive(Debug)]
pub(super) enum Write {
    /// Records from this offset on, over whatever is there.
    Append {
        at: i64,
        records: Vec<Record>,
    },
    Truncate {
        end: i64,
    },
    Restart {
        start: i64,
    },
}

/// A flush: the end that it was asked for, and how far the log was not truncated since.
#[derive(Debug)]
struct Flush {
    end: i64,
    valid_to: i64,
}

/// Survives crashes, but for what is not durable.
#[derive(Debug, Default)]
pub(super) struct Disk {
    pub start: i64,
    pub records: Vec<Record>,
    durable: i64,
    pub high_watermark: i64,
    /// The checkpoint of compaction. No two records have the same key, so the cleaner removes none.
    pub cleaned: Option<Cleaned>,
    /// Under way.
    pub writes: Vec<Write>,
    flushes: VecDeque<Flush>,
    /// The end that the last flush was asked for.
    submitted: i64,
}

impl Disk {
    pub fn end(&self) -> i64 {
        self.start + self.records.len() as i64
    }

    pub fn get(&self, offset: i64) -> Option<&Record> {
        self.records.get(usize::try_from(offset - self.start).ok()?)
    }

    /// The records from `from` to `to`.
    pub fn read(&self, from: i64, to: i64) -> Vec<Record> {
        (from..to).filter_map(|offset| self.get(offset)).copied().collect()
    }

    /// Whether everything committed is here durably, whoever wrote it: a record that is equal has all before it in common.
    pub fn has_all(&self, committed: &[Record], is_async: bool) -> bool {
        let end = committed.len() as i64;
        let durable = if is_async { self.end() } else { self.durable };
        durable >= end && (end <= self.start || self.get(end - 1) == committed.last())
    }

    /// One of the writes under way, of which a replica never has two.
    pub fn take_write(&mut self, dice: &mut Dice) -> Option<Write> {
        (!self.writes.is_empty()).then(|| self.writes.swap_remove(dice.index(self.writes.len())))
    }

    /// A write ends.
    pub fn apply(&mut self, write: Write) -> Event {
        match write {
            Write::Append { at, records } => {
                let end = Offset(at + records.len() as i64);
                self.records.truncate((at - self.start).max(0) as usize);
                self.records.extend(records);
                Event::Appended { end }
            }
            Write::Truncate { end } => {
                self.truncate(end);
                Event::Truncated
            }
            Write::Restart { start } => {
                self.truncate(self.start);
                self.start = start;
                self.durable = start;
                self.submitted = start;
                self.high_watermark = start;
                Event::Truncated
            }
        }
    }

    fn truncate(&mut self, end: i64) {
        self.records.truncate((end - self.start).max(0) as usize);
        self.durable = self.durable.min(end);
        self.submitted = self.submitted.min(end);
        self.high_watermark = self.high_watermark.min(end);
        for flush in &mut self.flushes {
            flush.valid_to = flush.valid_to.min(end);
        }
    }

    pub fn delete_before(&mut self, start: i64) {
        if start > self.start {
            self.records.drain(..((start - self.start) as usize).min(self.records.len()));
            self.start = start;
            self.durable = self.durable.max(start);
        }
    }

    /// Begins a flush if something is not covered by one. At most two are under way, and none begins during a truncation, which
    /// has the log to itself.
    pub fn start_flush(&mut self) -> bool {
        let end = self.end();
        let is_truncating = self.writes.iter().any(|write| !matches!(write, Write::Append { .. }));
        if is_truncating || end <= self.submitted || self.flushes.len() >= 2 {
            return false;
        }
        self.submitted = end;
        self.flushes.push_back(Flush { end, valid_to: end });
        true
    }

    /// Ends the oldest flush. The event has what it was asked for.
    pub fn end_flush(&mut self) -> Option<Event> {
        let flush = self.flushes.pop_front()?;
        self.durable = self.durable.max(flush.end.min(flush.valid_to));
        Some(Event::Flushed { end: Offset(flush.end) })
    }

    /// The process ends; with the power off, what is not durable may be lost. Of a write under way some may have happened.
    pub fn crash(&mut self, power_loss: bool, dice: &mut Dice) {
        match self.writes.pop() {
            Some(Write::Append { at, mut records }) if at == self.end() => {
                records.truncate(dice.index(records.len() + 1));
                self.apply(Write::Append { at, records });
            }
            Some(other) if dice.one_in(2) => {
                let _ = self.apply(other);
            }
            _ => {}
        }
        self.writes.clear();
        if power_loss {
            self.lose_unsynced(dice);
        }
        self.flushes.clear();
    }

    /// The power was off: a part of what is not durable is lost. The stored high watermark may lie above the rest.
    pub fn lose_unsynced(&mut self, dice: &mut Dice) {
        let unflushed = (self.end() - self.durable).max(0) as u64;
        let end = self.durable.max(self.start) + dice.below(unflushed + 1) as i64;
        self.records.truncate((end - self.start) as usize);
    }

    /// A start makes durable what is there, and stores a high watermark within the log.
    pub fn open(&mut self) -> OpenedLog {
        self.durable = self.end();
        self.submitted = self.end();
        let start = Offset(self.start);
        let end = Offset(self.end());
        let high_watermark = Offset(self.high_watermark);
        self.high_watermark = self.high_watermark.min(end.0);
        OpenedLog { start, end, high_watermark, epochs: self.epochs() }
    }

    /// Where the epochs of the records begin.
    pub fn epochs(&self) -> Vec<EpochStart> {
        let mut epochs: Vec<EpochStart> = vec![];
        for (start, record) in (self.start..).zip(&self.records) {
            if epochs.last().is_none_or(|last| last.epoch != record.epoch) {
                epochs.push(EpochStart { epoch: record.epoch, start: Offset(start) });
            }
        }
        epochs
    }
}
