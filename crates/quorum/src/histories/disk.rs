//! A disk in memory. It performs the durable steps of the writer and the snapshot tasks one by one, and a crash may
//! come between any two.

use crate::core::{Action, Event, SeededRandom};
use crate::members::{InitialVoters, Members};
use crate::record::Record;
use crate::replay::{self, Replay, ReplayError, Replayed};
use bytes::Bytes;
use norn_log::wal;
use raft::eraftpb::{HardState, SnapshotMetadata};
use std::collections::{BTreeMap, VecDeque};

/// A snapshot as a file.
#[derive(Clone, Debug, Default)]
pub(super) struct File {
    pub metadata: SnapshotMetadata,
    pub chunks: Vec<Bytes>,
}

/// One durable step of the writer.
#[derive(Debug)]
enum Step {
    Append(Vec<wal::Record>),
    /// Give the received snapshot its final name.
    Promote(SnapshotMetadata),
    DropPrefix(u64),
    RemoveOlder(u64),
    Report(Event),
}

/// The disk's content, which survives crashes, and the queued steps, which do not.
#[derive(Debug, Default)]
pub(super) struct Disk {
    /// The segments of the WAL, oldest first. The last one is active, and never removed.
    wal: VecDeque<Vec<wal::Record>>,
    files: BTreeMap<u64, File>,
    received: BTreeMap<(u64, u64), File>,
    steps: VecDeque<Step>,
    /// The local snapshot that is being written.
    storing: Option<File>,
    /// The disk does nothing any more, and reports no error.
    pub hangs: bool,
}

impl Disk {
    /// Creates a disk with a metadata log of these initial voters.
    pub fn bootstrapped(initial_voters: &InitialVoters) -> Disk {
        let members = Members::bootstrapped_with(initial_voters);
        let (index, term) = replay::BOOTSTRAP_ENTRY;
        let mut metadata = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
        metadata.mut_conf_state().voters = members.raft_ids().collect();
        let state = HardState { term, commit: index, ..HardState::default() };
        let wal = [vec![Record::Local(metadata.clone()).encode(), Record::HardState(state).encode()]].into();
        let files = BTreeMap::from([(index, File { metadata, chunks: vec![members.encode()] })]);
        Disk { wal, files, ..Disk::default() }
    }

    /// The actions with those for the writer in front. A message that is lost drives its sender again in the middle of the list, and
    /// the writes that follow from that must not overtake these.
    pub fn writes_first(mut actions: Vec<Action>) -> Vec<Action> {
        actions
            .sort_by_key(|action| !matches!(action, Action::Persist { .. } | Action::RecordSnapshot { .. }));
        actions
    }

    /// Queues the steps of an action.
    pub fn perform(&mut self, action: Action) {
        match action {
            Action::Persist { number, records, installed } => {
                self.steps.push_back(Step::Append(records));
                if let Some(metadata) = installed {
                    let index = metadata.index;
                    self.steps.extend([
                        Step::Promote(metadata),
                        Step::DropPrefix(index),
                        Step::RemoveOlder(index),
                    ]);
                }
                self.steps.push_back(Step::Report(Event::Persisted { number }));
            }
            Action::RecordSnapshot { metadata, hard_state, keep_from } => {
                let records =
                    vec![Record::Local(metadata.clone()).encode(), Record::HardState(hard_state).encode()];
                self.steps.extend([
                    Step::Append(records),
                    Step::DropPrefix(keep_from.saturating_sub(1).min(metadata.index)),
                    Step::RemoveOlder(metadata.index),
                    Step::Report(Event::SnapshotRecorded(metadata)),
                ]);
            }
            Action::StoreSnapshot { metadata, chunks } => {
                self.storing = Some(File { metadata, chunks: chunks.collect() });
            }
            _ => unreachable!("not for the disk"),
        }
    }

    /// Performs the next step. Returns the event for the core that follows from it.
    pub fn work(&mut self, random: &mut SeededRandom) -> Option<Event> {
        if self.hangs {
            return None;
        }
        // A snapshot may take much longer than the entries that follow it.
        if self.storing.is_some() && random.below(12) == 0 {
            let file = self.storing.take()?;
            let metadata = file.metadata.clone();
            self.files.insert(metadata.index, file);
            return Some(Event::SnapshotStored(metadata));
        }
        match self.steps.pop_front()? {
            Step::Append(records) => match self.wal.back_mut() {
                Some(active) if random.below(3) > 0 => active.extend(records),
                _ => self.wal.push_back(records),
            },
            Step::Promote(metadata) => self.promote(&metadata),
            // One segment after the other, as the WAL does: a crash may leave some of them.
            Step::DropPrefix(index) => {
                let is_covered =
                    |segment: &mut Vec<wal::Record>| segment.iter().all(|record| record.index <= index);
                if self.wal.len() > 1 && self.wal.pop_front_if(is_covered).is_some() {
                    self.steps.push_front(Step::DropPrefix(index));
                }
            }
            Step::RemoveOlder(index) => {
                self.files.retain(|at, _| *at >= index);
                self.received.retain(|(at, _), _| *at > index);
            }
            Step::Report(event) => return Some(event),
        }
        None
    }

    fn promote(&mut self, metadata: &SnapshotMetadata) {
        if let Some(file) = self.received.remove(&(metadata.index, metadata.term)) {
            self.files.insert(metadata.index, file);
        }
    }

    /// Stores a received snapshot.
    pub fn receive(&mut self, file: File) {
        self.received.insert((file.metadata.index, file.metadata.term), file);
    }

    pub fn file(&self, index: u64) -> Option<&File> {
        self.files.get(&index)
    }

    /// The process dies. Some of the queued steps are still performed, the others are lost.
    pub fn crash(&mut self, random: &mut SeededRandom) {
        while random.below(2) == 0 {
            if self.steps.is_empty() {
                break;
            }
            let _ = self.work(random);
        }
        self.steps.clear();
        self.storing = None;
    }

    /// Whether the writer has work.
    pub fn is_busy(&self) -> bool {
        !self.steps.is_empty()
    }

    /// Loses the file of the latest snapshot. Returns its index.
    pub fn lose_snapshot(&mut self) -> Option<u64> {
        self.files.pop_last().map(|(index, _)| index)
    }

    /// Whether it has a metadata log.
    pub fn has_log(&self) -> bool {
        !self.files.is_empty()
    }

    /// Index of the last durable entry.
    pub fn last(&self) -> u64 {
        let last = self.wal.iter().flatten().rev().find(|record| record.index > 0);
        last.map_or(0, |record| record.index)
    }

    /// Recovers the log, as `bootstrap` does.
    pub fn recover(&mut self) -> Result<(Replayed, Option<File>), ReplayError> {
        let mut replay = Replay::default();
        for record in self.wal.iter().flatten() {
            let decoded =
                Record::decode(&record.payload).map_err(|what| ReplayError { index: record.index, what });
            replay.record(decoded?)?;
        }
        if let Some(installed) = replay.installed().cloned() {
            self.promote(&installed);
        }
        self.received.clear();
        let newest = self.files.values().next_back().cloned();
        let replayed = replay.finish(newest.as_ref().map(|file| file.metadata.clone()))?;
        Ok((replayed, newest))
    }
}
