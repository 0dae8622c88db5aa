//! Compares the planner to a naive model. Logs write, truncate and start epochs; I/O completes in any order and may
//! fail. After each step the test examines what a kill or a power loss at that moment would leave.

use super::background::BackgroundDone;
use super::planner::{Action, Event, Planner, SyncFailure, Synced};
use super::queue::Queue;
use super::submit::Submit;
use crate::dir::JournalConfig;
use crate::dir::inspect::read_ring_file;
use crate::dir::journal::replay_plan::{self, FileOperation};
use crate::dir::journal::ring::{BackgroundTask, Ring, SegmentKey};
use crate::dir::log_state::LogStates;
use crate::durability::{
    DirtyRange, EpochFuture, FileChange, FileChangeFuture, GroupCommit, LogKey, SyncError, SyncFuture,
    SyncRequest,
};
use crate::epoch_cache::EpochCache;
use crate::epoch_changes::EpochChange;
use bytes::Bytes;
use futures::FutureExt;
use norn_env::clock::{self, Duration, Instant};
use norn_env::disk::{Disk, File, Open};
use norn_protocol::types::{LeaderEpoch, Offset};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

const LOGS: usize = 5;
const SEGMENT: Offset = Offset(0);

#[derive(Clone, Debug)]
enum Op {
    /// With `held`, the log has kept the bytes for the journal.
    Append {
        log: usize,
        len: u8,
        held: bool,
    },
    Epoch {
        log: usize,
    },
    HighWatermark {
        log: usize,
    },
    Truncate {
        log: usize,
        part: u8,
    },
    /// One of the operations in flight completes.
    End {
        which: prop::sample::Index,
        fails: bool,
    },
    Wait {
        ms: u16,
    },
}

fn op() -> impl Strategy<Value = Op> {
    let log = || 0..LOGS;
    prop_oneof![
        20 => (log(), 1u8..60, prop::bool::weighted(0.9)).prop_map(|(log, len, held)| Op::Append { log, len, held }),
        4 => log().prop_map(|log| Op::Epoch { log }),
        4 => log().prop_map(|log| Op::HighWatermark { log }),
        2 => (log(), any::<u8>()).prop_map(|(log, part)| Op::Truncate { log, part }),
        20 => (any::<prop::sample::Index>(), prop::bool::weighted(0.01))
            .prop_map(|(which, fails)| Op::End { which, fails }),
        3 => (0u16..600).prop_map(|ms| Op::Wait { ms }),
    ]
}

/// A log of one segment; offsets are its bytes.
struct Log {
    name: Arc<str>,
    key: LogKey,
    file: File,
    /// The written bytes, and those that a sync of the file has covered.
    cached: Vec<u8>,
    synced: Vec<u8>,
    /// Counts truncations: a sync that began before one does not cover later writes.
    version: u32,
    /// Everything before this position was reported durable.
    acked: usize,
    flushes: VecDeque<(usize, SyncFuture)>,
    changes: Vec<EpochChange>,
    /// The flush futures, each with the number of changes that are durable once it resolves.
    epoch_flushes: VecDeque<(usize, EpochFuture)>,
    epochs_acked: usize,
    /// The checkpoint file of the epochs, which is written once no change is in flight.
    epochs_file: EpochCache,
    must_save_epochs: bool,
    high_watermark: i64,
    truncation: Option<(usize, FileChangeFuture)>,
    /// The file was truncated, and the journal is recording that.
    truncated: Option<FileChangeFuture>,
    failed: bool,
}

/// An operation in flight.
enum Io {
    Sync { log: LogKey, key: SegmentKey, before: u64, covers: Vec<u8>, version: u32 },
    Journal { path: String, position: usize, bytes: Vec<u8>, synced: bool },
    Background { before: u64, key: SegmentKey, covers: Vec<u8>, version: u32 },
}

struct World {
    planner: Planner,
    queue: Arc<Queue>,
    logs: Vec<Log>,
    under_way: Vec<Io>,
    /// The journal's files: as the operating system shows them, and as they were last synced.
    cached: BTreeMap<String, Vec<u8>>,
    synced: BTreeMap<String, Vec<u8>>,
    now: Instant,
    next_byte: u8,
    /// The directory is offline: its journal is full of ranges whose segments cannot be synced.
    is_offline: bool,
}

fn put(file: &mut Vec<u8>, position: usize, bytes: &[u8]) {
    file.resize(file.len().max(position + bytes.len()), 0);
    file[position..position + bytes.len()].copy_from_slice(bytes);
}

impl World {
    async fn new(disk: &Disk, ring_files: usize) -> World {
        let config = JournalConfig { files: ring_files, file_bytes: 3000 };
        let mut files = Vec::new();
        for n in 0..ring_files {
            files.push(Some(disk.open_file(&n.to_string(), Open::Create).await.unwrap()));
        }

        let ring = Ring::new(config, files, 0, 1);
        let planner = Planner::new("data".into(), config, ring, LogStates::new(), BTreeSet::new());
        let queue = Arc::new(Queue::default());
        let mut logs = Vec::new();
        for n in 0..LOGS {
            let name: Arc<str> = format!("t-{n}").into();
            let file = disk.open_file(&name, Open::Create).await.unwrap();
            let (key, _) = queue.register(name.clone());
            logs.push(Log {
                name,
                key,
                file,
                cached: Vec::new(),
                synced: Vec::new(),
                version: 0,
                acked: 0,
                flushes: VecDeque::new(),
                changes: Vec::new(),
                epoch_flushes: VecDeque::new(),
                epochs_acked: 0,
                epochs_file: EpochCache::default(),
                must_save_epochs: false,
                high_watermark: 0,
                truncation: None,
                truncated: None,
                failed: false,
            });
        }

        let cached = BTreeMap::new();
        let synced = BTreeMap::new();
        let under_way = Vec::new();
        let now = clock::now();
        World { planner, queue, logs, under_way, cached, synced, now, next_byte: 0, is_offline: false }
    }

    fn apply(&mut self, op: Op) {
        let submit = Submit::without_tails(&self.queue);
        match op {
            Op::Append { log, len, held } => {
                let log = &mut self.logs[log];
                let waits_for_epochs = !log.epoch_flushes.is_empty() || log.must_save_epochs;
                if log.truncation.is_some() || log.truncated.is_some() || waits_for_epochs {
                    return;
                }
                self.next_byte = self.next_byte.wrapping_add(1);

                let bytes = Bytes::from(vec![self.next_byte; usize::from(len)]);
                let position = log.cached.len() as u64;
                log.cached.extend_from_slice(&bytes);
                let held = held.then_some(bytes).into_iter().collect();
                let file = log.file.clone();
                let range = DirtyRange { segment: SEGMENT, file, position, len: u64::from(len), bytes: held };
                let end = Offset(log.cached.len() as i64);
                let flush = submit.submit(SyncRequest { log: log.key, ranges: [range].into(), end });
                log.flushes.push_back((log.cached.len(), flush));
            }
            Op::Epoch { log } => self.begin_epoch(log),
            Op::HighWatermark { log } => {
                let log = &mut self.logs[log];
                if log.truncation.is_some() {
                    return;
                }
                log.high_watermark = log.high_watermark.max(log.acked as i64);
                submit.set_high_watermark(log.key, Offset(log.high_watermark));
            }
            Op::Truncate { log, part } => {
                let log = &mut self.logs[log];
                if log.truncation.is_some() || log.truncated.is_some() {
                    return;
                }
                let len = log.cached.len() * usize::from(part) / 255;
                log.acked = log.acked.min(len);
                let end = Offset(len as i64);
                let change = FileChange::Truncating { segment: SEGMENT, len: len as u64, end };
                log.truncation = Some((len, submit.change_file(log.key, change)));
            }
            Op::End { which, fails } if !self.under_way.is_empty() => {
                let ended = self.under_way.swap_remove(which.index(self.under_way.len()));
                self.end(ended, fails);
            }
            Op::End { .. } => {}
            Op::Wait { ms } => self.now += Duration::from_millis(u64::from(ms)),
        }
    }

    /// A leader epoch begins at the end of the log. After some of them, the epochs are to be saved in the log's own file.
    fn begin_epoch(&mut self, log: usize) {
        let log = &mut self.logs[log];
        let epoch = LeaderEpoch(log.changes.len() as i32);
        if epoch.0 % 9 == 8 {
            log.must_save_epochs = true;
            return;
        }

        let started = EpochChange::Started { epoch, start: Offset(log.cached.len() as i64) };
        // Without a checkpoint file, the first change is that the log has no other epochs.
        let missing = log.changes.is_empty().then_some(EpochChange::Truncated { end: Offset::ZERO });
        for change in missing.into_iter().chain([started]) {
            log.changes.push(change);
            let flush = Submit::without_tails(&self.queue).change_epochs(log.key, change);
            log.epoch_flushes.push_back((log.changes.len(), flush));
        }
    }

    fn log(&mut self, name: &Arc<str>) -> &mut Log {
        self.logs.iter_mut().find(|log| log.name == *name).unwrap()
    }

    /// An fdatasync of a segment has completed: what it covers is durable, unless the file was truncated since.
    fn segment_synced(
        &mut self,
        key: &SegmentKey,
        covers: Vec<u8>,
        version: u32,
        fails: bool,
    ) -> io::Result<()> {
        let log = self.log(&key.0);
        if fails {
            log.failed = true;
            return Err(io::Error::other("the disk is gone"));
        }
        if log.version == version && covers.len() > log.synced.len() {
            log.synced = covers;
        }
        Ok(())
    }

    fn end(&mut self, ended: Io, fails: bool) {
        let event = match ended {
            Io::Sync { log, key, before, covers, version } => {
                let result = self.segment_synced(&key, covers, version, fails);
                Event::Synced(Synced { log, key, before, result: result.map_err(SyncFailure::Fsync) })
            }
            Io::Background { before, key, covers, version } => {
                let result = self.segment_synced(&key, covers, version, fails);
                Event::Background(BackgroundDone::Synced { before, key, result })
            }
            Io::Journal { path, position, bytes, synced } => {
                put(self.cached.entry(path.clone()).or_default(), position, &bytes);
                if synced {
                    self.synced.insert(path.clone(), self.cached[&path].clone());
                }
                Event::JournalWritten(Ok(()))
            }
        };
        self.step(event);
    }

    fn step(&mut self, event: Event) {
        if self.is_offline {
            return;
        }
        let mut actions = Vec::new();
        if let Err(error) = self.planner.step(event, self.now, &mut actions) {
            assert!(self.logs.iter().any(|log| log.failed), "{error}");
            self.is_offline = true;
            self.queue.close();
            self.planner.fail_all(&error);
            return;
        }
        self.begin(actions);
    }

    fn begin(&mut self, actions: Vec<Action>) {
        for action in actions {
            let io = match action {
                Action::Sync { log, key, before, .. } => {
                    let of = self.log(&key.0);
                    Io::Sync { log, key, before, covers: of.cached.clone(), version: of.version }
                }
                Action::Background(BackgroundTask::Sync { before, key, .. }) => {
                    let of = self.log(&key.0);
                    Io::Background { before, key, covers: of.cached.clone(), version: of.version }
                }
                Action::SyncSet { syncs, .. } => {
                    self.begin(syncs);
                    continue;
                }
                Action::Background(BackgroundTask::Prepare(..)) => panic!("all files are there"),
                Action::WriteJournal { file, position, buffers, synced } => {
                    let path = file.path().to_owned();
                    let bytes = buffers.concat();
                    Io::Journal { path, position: position as usize, bytes, synced }
                }
            };
            self.under_way.push(io);
        }
    }

    /// Does what the task does, and what logs do when their flush futures resolve.
    fn pump(&mut self) {
        if self.queue.has_high_watermarks() && self.planner.records_high_watermarks(self.now) {
            self.step(Event::HighWatermarks(self.queue.take_high_watermarks()));
        }
        self.step(Event::Tick);
        if self.planner.gathers() {
            let taken = self.queue.take(|log| self.planner.accepts(log));
            self.step(Event::Submitted(taken));
        }

        if !self.is_offline {
            let deadline = self.planner.next_deadline();
            assert!(deadline.is_none_or(|at| at > self.now), "the task would spin");
        }
        let submit = Submit::without_tails(&self.queue);
        for log in &mut self.logs {
            log.resume(&submit, self.is_offline);
        }
    }

    /// Checks what a start would find if the process died now. After a power loss, `files` and the segments are the
    /// synced ones.
    fn check(&self, files: &BTreeMap<String, Vec<u8>>, has_power: bool) {
        let mut frames = Vec::new();
        for bytes in files.values() {
            read_ring_file(&Bytes::copy_from_slice(bytes), &mut frames);
        }
        frames.sort_by_key(|(sequence, _)| *sequence);
        let plan = replay_plan::plan(frames);
        for log in self.logs.iter().filter(|log| !log.failed) {
            let mut content = if has_power { log.cached.clone() } else { log.synced.clone() };
            for operation in plan.segments.get(&(log.name.clone(), SEGMENT)).into_iter().flatten() {
                match operation {
                    FileOperation::Write { position, bytes } => put(&mut content, *position as usize, bytes),
                    FileOperation::Truncate { len } => content.truncate(*len as usize),
                }
            }

            let state = plan.logs.get(&log.name).cloned().unwrap_or_default();
            let flushed = state.flushed.end.0 as usize;
            for (what, end) in [("acknowledged", log.acked), ("recorded as flushed", flushed)] {
                assert!(content.len() >= end, "{}: {end} {what}, {} are left", log.name, content.len());
                assert!(content[..end] == log.cached[..end], "{}: others than those {what}", log.name);
            }
            assert!(state.high_watermark() <= state.flushed.end, "{}", log.name);
            assert!(state.high_watermark().0 <= log.high_watermark, "{}", log.name);

            let mut epochs = log.epochs_file.clone();
            state.epochs.apply(&mut epochs);
            let prefixes = log.epochs_acked..=log.changes.len();
            assert!(prefixes.clone().any(|n| log.epochs_after(n) == epochs), "{}: {prefixes:?}", log.name);
        }
    }
}

impl Log {
    fn epochs_after(&self, count: usize) -> EpochCache {
        let mut epochs = EpochCache::default();
        for change in &self.changes[..count] {
            if let EpochChange::Started { epoch, start } = change {
                epochs.assign(*epoch, *start);
            }
        }
        epochs
    }

    fn save_epochs(&mut self, submit: &Submit) {
        self.epochs_file = self.epochs_after(self.changes.len());
        self.epochs_acked = self.changes.len();
        self.changes.push(EpochChange::Saved);
        drop(submit.change_epochs(self.key, EpochChange::Saved));
    }

    fn resume(&mut self, submit: &Submit, is_offline: bool) {
        let ended = |log: &Log, outcome: Option<&SyncError>| {
            assert!(is_offline || outcome.is_some() == log.failed, "a failed sync is final for its log");
        };
        while let Some(outcome) = self.flushes.front_mut().and_then(|(_, flush)| flush.now_or_never()) {
            let (end, _) = self.flushes.pop_front().unwrap();
            ended(self, outcome.as_ref().err());
            if outcome.is_ok() && self.truncation.is_none() && self.truncated.is_none() {
                self.acked = self.acked.max(end.min(self.cached.len()));
            }
        }
        while let Some(outcome) = self.epoch_flushes.front_mut().and_then(|(_, flush)| flush.now_or_never()) {
            let (changes, _) = self.epoch_flushes.pop_front().unwrap();
            ended(self, outcome.as_ref().err());
            match outcome {
                Ok(true) => self.epochs_acked = self.epochs_acked.max(changes),
                Ok(false) => self.must_save_epochs = true,
                Err(_) => {}
            }
        }
        if self.epoch_flushes.is_empty() && std::mem::take(&mut self.must_save_epochs) {
            self.save_epochs(submit);
        }

        let must_record = self.truncation.as_mut().and_then(|(_, flush)| flush.now_or_never());
        if let Some(outcome) = must_record {
            let (len, _) = self.truncation.take().unwrap();
            ended(self, outcome.as_ref().err());
            if outcome.is_err() {
                return;
            }
            self.cached.truncate(len);
            self.synced = self.cached.clone();
            self.version += 1;
            self.high_watermark = self.high_watermark.min(len as i64);
            let end = Offset(len as i64);
            let change = FileChange::Truncated { segment: SEGMENT, len: len as u64, end };
            self.truncated = Some(submit.change_file(self.key, change));
        }

        let must_record = self.truncated.as_mut().and_then(|flush| flush.now_or_never());
        if must_record.is_some() {
            self.truncated = None;
        }
    }
}

async fn drive(ops: Vec<Op>, ring_files: usize) {
    let root = tempfile::tempdir().unwrap();
    let mut world = World::new(&Disk::open(root.path()).unwrap(), ring_files).await;
    for op in ops {
        world.apply(op);
        world.pump();
        world.check(&world.cached, true);
        world.check(&world.synced, false);
    }

    // Everything ends once the disk answers.
    for _ in 0..10_000 {
        world.now += Duration::from_millis(1);
        world.pump();
        match world.under_way.pop() {
            Some(ended) => world.end(ended, false),
            None if world.is_offline || (world.planner.is_idle() && world.queue.is_empty()) => break,
            None => {}
        }
    }
    world.pump();
    world.check(&world.synced, false);
    for log in &world.logs {
        assert!(log.flushes.is_empty() && log.epoch_flushes.is_empty(), "{} waits for ever", log.name);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 3000, ..norn_test_size::config(200) })]

    #[test]
    fn nothing_reported_durable_is_lost_whenever_the_process_dies(ops in prop::collection::vec(op(), 1..200), ring_files in 2..5usize) {
        norn_env::testing::run(move || drive(ops, ring_files));
    }
}
