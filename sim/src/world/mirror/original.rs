//! Records everything that the leaders of one source partition wrote, and so what a mirror may have at each offset. This module
//! performs no I/O.

use std::collections::BTreeMap;

use norn_clients::check::Seen;
use norn_core::replica::EpochEnd;
use norn_protocol::types::{LeaderEpoch, ProducerId};

/// The content of one offset of the source.
#[derive(Clone, Debug)]
pub(super) enum Entry {
    Plain(Seen),
    InTransaction(Seen, ProducerId),
    Marker { producer: ProducerId, is_commit: bool },
}

/// The log of one leader from offset 0 on, as if nothing were ever deleted.
#[derive(Default)]
struct Branch {
    entries: Vec<Entry>,
    committed: usize,
}

#[derive(Default)]
pub(super) struct Original {
    /// The branches of the log, by the epoch of their last entries. After an unclean election, two may have committed different records.
    branches: BTreeMap<LeaderEpoch, Branch>,
    /// The newest leader's epoch, its host, and its branch.
    leader: Option<(LeaderEpoch, u64, Option<LeaderEpoch>)>,
    pub high_watermark: i64,
    /// The log start on each host.
    starts: BTreeMap<u64, i64>,
    /// The highest log start that any host has had.
    pub deleted_below: i64,
}

impl Branch {
    /// Returns what a `read_committed` consumer gets at an offset. `None` if the consumer may not read that far.
    fn read(&self, offset: usize) -> Option<Option<&Seen>> {
        let committed = self.entries.get(offset..self.committed)?;
        match committed.first()? {
            Entry::Plain(record) => Some(Some(record)),
            Entry::Marker { .. } => Some(None),
            Entry::InTransaction(record, writer) => committed.iter().find_map(|entry| match entry {
                Entry::Marker { producer, is_commit } if producer == writer => {
                    Some(is_commit.then_some(record))
                }
                _ => None,
            }),
        }
    }

    fn may_be_cleaned(&self, record: &Seen) -> bool {
        let mut later =
            (record.offset as usize + 1..self.committed).filter_map(|offset| self.read(offset).flatten());
        record.content.is_tombstone() || later.any(|other| other.content.key() == record.content.key())
    }
}

/// Whether `copy` equals `record`, apart from the epoch, which is that of the copy's own leader.
fn is_copy(copy: &Seen, record: &Seen) -> bool {
    Seen { epoch: record.epoch, ..copy.clone() } == *record
}

impl Original {
    /// The leader of `epoch` writes these entries at `base`. Its log ends with `after`.
    pub fn append(&mut self, epoch: LeaderEpoch, after: EpochEnd, base: usize, entries: Vec<Entry>) {
        if !self.branches.contains_key(&epoch) {
            let inherited = self.branch_of(after).map(|parent| self.branches[&parent].entries.clone());
            self.branches.insert(epoch, Branch { entries: inherited.unwrap_or_default(), committed: 0 });
        }
        self.branches.entry(epoch).or_default().entries.splice(base.., entries);
    }

    /// A log whose records are all deleted knows no epoch.
    fn branch_of(&self, last: EpochEnd) -> Option<LeaderEpoch> {
        let long_enough =
            self.branches.iter().filter(|(_, branch)| branch.entries.len() as i64 >= last.end.0);
        long_enough.map(|(epoch, _)| *epoch).max_by_key(|epoch| *epoch == last.epoch)
    }

    pub fn leads(&mut self, host: u64, epoch: LeaderEpoch, last: EpochEnd, high_watermark: i64) {
        let own = self.branch_of(last);
        if let Some(branch) = own.and_then(|epoch| self.branches.get_mut(&epoch)) {
            branch.committed = branch.committed.max(high_watermark as usize);
        }
        if self.leader.is_none_or(|(newest, ..)| newest <= epoch) {
            self.leader = Some((epoch, host, own));
            self.high_watermark = high_watermark;
        }
    }

    pub fn starts_at(&mut self, host: u64, start: i64) {
        self.starts.insert(host, start);
        self.deleted_below = self.deleted_below.max(start);
    }

    /// The log start of the newest leader.
    pub fn start(&self) -> i64 {
        self.leader.and_then(|(_, host, _)| self.starts.get(&host).copied()).unwrap_or_default()
    }

    /// Checks the record that a mirror has at an offset. A compacted topic has `is_replaced`, for the keys that were written
    /// after its promotion.
    pub fn check(
        &self,
        offset: i64,
        copy: Option<&Seen>,
        is_replaced: Option<&dyn Fn(u32) -> bool>,
    ) -> Result<(), String> {
        let explains = |branch: &Branch| match (branch.read(offset as usize), copy) {
            (Some(Some(record)), Some(copy)) => is_copy(copy, record),
            (Some(Some(record)), None) => is_replaced.is_some_and(|is_replaced| {
                is_replaced(record.content.key())
                    || self.branches.values().any(|branch| branch.may_be_cleaned(record))
            }),
            (Some(None), None) => true,
            _ => false,
        };
        if (copy.is_none() && offset < self.deleted_below) || self.branches.values().rev().any(explains) {
            return Ok(());
        }
        let ours = copy.map_or("no record".to_owned(), |copy| format!("{copy:?}"));
        let theirs = match self.branches.values().rev().find_map(|branch| branch.read(offset as usize)) {
            Some(Some(record)) => format!("has {record:?}"),
            Some(None) => "has a marker or an aborted record".to_owned(),
            None => "has not committed it".to_owned(),
        };
        Err(format!("offset {offset} has {ours}, but the source {theirs}"))
    }

    /// Whether the log of the newest leader has this record, or has had it before a deletion.
    pub fn continues(&self, copy: &Seen) -> bool {
        let branch = self.leader.and_then(|(.., own)| self.branches.get(&own?));
        let entry = branch.and_then(|branch| branch.entries.get(copy.offset as usize));
        matches!(entry, Some(Entry::Plain(record) | Entry::InTransaction(record, _)) if is_copy(copy, record))
    }
}

#[cfg(test)]
mod tests {
    use norn_clients::check::Content;
    use norn_protocol::types::Offset;

    use super::*;

    fn record(offset: i64, counter: u64) -> Seen {
        let content = Content { client: 0, stream: 0, counter };
        Seen { offset, epoch: 0, content, timestamp: 7, appended: false, created: 7, odd: None }
    }

    fn commit(original: &mut Original, epoch: i32, base: usize, entries: Vec<Entry>) {
        let epoch = LeaderEpoch(epoch);
        let end = (base + entries.len()) as i64;
        original.append(epoch, EpochEnd { epoch: LeaderEpoch(0), end: Offset(base as i64) }, base, entries);
        original.leads(1, epoch, EpochEnd { epoch, end: Offset(end) }, end);
    }

    #[test]
    fn a_mirror_has_the_records_of_committed_transactions_and_no_others() {
        for is_commit in [true, false] {
            let mut original = Original::default();
            let producer = ProducerId(3);
            let written = record(0, 0);
            let allowed = |original: &Original| {
                [Some(&written), None].map(|copy| original.check(0, copy, None).is_ok())
            };
            commit(&mut original, 0, 0, vec![Entry::InTransaction(written.clone(), producer)]);
            assert_eq!(allowed(&original), [false, false]);
            commit(&mut original, 0, 1, vec![Entry::Marker { producer, is_commit }]);
            assert_eq!(allowed(&original), [is_commit, !is_commit]);
        }
    }

    #[test]
    fn only_compaction_or_the_log_start_explains_a_missing_record() {
        let mut original = Original::default();
        let kept = (0..).find(|counter| !record(0, *counter).content.is_tombstone()).unwrap();
        commit(&mut original, 0, 0, vec![Entry::Plain(record(0, kept)), Entry::Plain(record(1, kept))]);
        assert_eq!(
            [0, 1].map(|offset| original.check(offset, None, Some(&|_| false)).is_ok()),
            [true, false]
        );
        assert!(original.check(0, None, None).is_err());
        original.starts_at(1, 1);
        assert!(original.check(0, None, None).is_ok());
    }

    #[test]
    fn a_lost_record_may_have_been_copied_but_is_not_continued() {
        let mut original = Original::default();
        commit(&mut original, 0, 0, vec![Entry::Plain(record(0, 0)), Entry::Plain(record(1, 1))]);
        commit(&mut original, 1, 1, vec![Entry::Plain(record(1, 2))]);
        let copies = [1, 2, 3].map(|counter| record(1, counter));
        assert_eq!(
            copies.each_ref().map(|copy| original.check(1, Some(copy), None).is_ok()),
            [true, true, false]
        );
        assert_eq!(copies.each_ref().map(|copy| original.continues(copy)), [false, true, false]);
    }
}
