//! Compares a log to a simple map of records: random operations, crashes that lose or tear unsynced writes, and reads
//! of every offset.

use std::collections::BTreeMap;

use super::*;
use crate::durability::{EpochFuture, FileChangeFuture, GroupCommit};
use crate::epoch_cache::EpochCache;
use crate::epoch_changes::EpochChange;
use norn_env::sync::Mutex;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Op {
    Append {
        batches: u8,
        records: u8,
        value_len: u16,
    },
    Sync,
    Roll,
    NewEpoch,
    /// The replica's high watermark moves, up to the flushed offset.
    HighWatermark {
        part: u8,
    },
    Truncate {
        part: u8,
    },
    DeleteBefore {
        part: u8,
    },
    RetainBytes {
        bytes: u16,
    },
    Snapshot,
    CloseAndOpen,
    /// The process dies. This part of the unsynced bytes survives, followed by `torn` zeros.
    Crash {
        left: u8,
        torn: u8,
    },
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        12 => (1u8..5, 1u8..6, 0u16..700)
            .prop_map(|(batches, records, value_len)| Op::Append { batches, records, value_len }),
        6 => Just(Op::Sync),
        1 => Just(Op::Roll),
        3 => Just(Op::NewEpoch),
        2 => any::<u8>().prop_map(|part| Op::HighWatermark { part }),
        2 => any::<u8>().prop_map(|part| Op::Truncate { part }),
        1 => any::<u8>().prop_map(|part| Op::DeleteBefore { part }),
        1 => (2000u16..20_000).prop_map(|bytes| Op::RetainBytes { bytes }),
        1 => Just(Op::Snapshot),
        2 => Just(Op::CloseAndOpen),
        3 => (any::<u8>(), 0u8..100).prop_map(|(left, torn)| Op::Crash { left, torn }),
    ]
}

/// The log's epochs and high watermark in the journal.
#[derive(Default)]
struct Journal {
    epochs: EpochChanges,
    /// Submitted, and in no group commit yet.
    pending: Vec<EpochChange>,
    high_watermark: Offset,
    newest_high_watermark: Offset,
}

impl Journal {
    /// A group commit takes the first `count` pending changes.
    fn commit(&mut self, count: usize) {
        for change in self.pending.drain(..count) {
            self.epochs.add(change);
        }
    }

    /// The clean-shutdown marker has everything.
    fn close(&mut self) {
        self.commit(self.pending.len());
        self.high_watermark = self.newest_high_watermark;
    }

    /// A part of the pending changes was in a group commit before the crash.
    fn crash(&mut self, part: usize) {
        self.commit(part % (self.pending.len() + 1));
        self.pending.clear();
        self.newest_high_watermark = self.high_watermark;
    }

    fn truncate(&mut self, end: Offset) {
        self.high_watermark = self.high_watermark.min(end);
        self.newest_high_watermark = self.newest_high_watermark.min(end);
    }
}

/// The durable state: the content of each segment at its last sync, and the journal.
#[derive(Clone, Default)]
struct Synced(Arc<Mutex<BTreeMap<String, u64>>>, Arc<Mutex<Journal>>);

impl GroupCommit for Synced {
    fn submit(&self, request: SyncRequest) -> SyncFuture {
        let synced = self.clone();
        SyncFuture::new(async move {
            for range in request.ranges {
                let len = range.position + range.len;
                let mut synced = synced.0.lock();
                let known = synced.entry(range.file.path().to_owned()).or_default();
                *known = len.max(*known);
            }
            let mut journal = synced.1.lock();
            journal.high_watermark = journal.newest_high_watermark.min(request.end);
            Ok(request.end)
        })
    }

    fn change_file(&self, _: LogKey, change: FileChange) -> FileChangeFuture {
        let mut synced = self.0.lock();
        match change {
            FileChange::Truncated { segment, len, end } => {
                self.1.lock().truncate(end);
                let path = format!("t-0/{:020}.log", segment.0);
                synced.retain(|known, _| *known <= path);
                synced.entry(path).and_modify(|known| *known = len.min(*known));
            }
            FileChange::Created { segment } | FileChange::Deleted { segment } => {
                synced.remove(&format!("t-0/{:020}.log", segment.0));
            }
            FileChange::Truncating { .. } => {}
        }
        FileChangeFuture::new(async { Ok(()) })
    }

    /// Durable when the caller awaits the flush future, or by chance before.
    fn change_epochs(&self, _: LogKey, change: EpochChange) -> EpochFuture {
        let synced = self.clone();
        synced.1.lock().pending.push(change);
        EpochFuture::new(async move {
            let mut journal = synced.1.lock();
            let all = journal.pending.len();
            journal.commit(all);
            Ok(true)
        })
    }

    fn set_high_watermark(&self, _: LogKey, to: Offset) {
        self.1.lock().newest_high_watermark = to;
    }
}

struct World {
    root: PathBuf,
    config: LogConfig,
    synced: Synced,
    log: Option<PartitionLog>,
    /// Epoch and length of the value at each offset.
    records: BTreeMap<i64, (i32, usize)>,
    start: i64,
    end: i64,
    durable: i64,
    epoch: i32,
    /// The start offset of each epoch.
    epochs: EpochCache,
    high_watermark: i64,
}

impl World {
    async fn open(&mut self, recovery_point: Option<i64>) {
        let mut options = options(&self.root, &self.config, recovery_point);
        options.group_commit = GroupCommitHandle::new(Arc::new(self.synced.clone()));
        let recorded = {
            let journal = self.synced.1.lock();
            options.epochs = journal.epochs.clone();
            options.high_watermark = journal.high_watermark;
            // An epoch is durable before its records, whatever a crash leaves.
            options.is_journal_corrupt = true;
            journal.high_watermark
        };
        let mut next = 0;
        let mut visit = |visit: Visit<'_>| match visit {
            Visit::Snapshot { at, bytes, .. } => {
                assert_eq!(*bytes, Bytes::from(at.0.to_string()));
                next = at.0;
            }
            Visit::Batch(header) => {
                assert!(next <= header.base_offset.0);
                next = header.next_offset().0;
            }
            Visit::Corrupt { .. } | Visit::Marker(..) => panic!("nothing is corrupt, or a marker"),
        };
        let (log, report) = PartitionLog::open(options, &mut visit).await.unwrap();
        assert!(report.corrupt.is_empty() && !report.epochs_from_records, "{report:?}");
        assert!(next == log.end().0 || log.view().size() == 0, "all batches are visited");
        assert!(log.end().0 >= self.durable, "durable to {}, ends at {}", self.durable, log.end());
        assert!(log.end().0 <= self.end);
        assert_eq!(report.high_watermark, recorded);
        assert!(recorded.0 <= self.high_watermark, "it was {}", self.high_watermark);
        assert!(recorded.0 <= log.end().0, "nothing is committed that is not durable");
        assert_eq!(log.high_watermark().0, recorded.0.max(log.start().0));
        self.high_watermark = recorded.0;
        self.end = log.end().0;
        self.durable = self.end;
        self.epochs.truncate_from_end(Offset(self.end));
        self.records.split_off(&self.end);
        for segment in log.segments.iter() {
            let mut synced = self.synced.0.lock();
            synced.insert(segment.file().path().to_owned(), segment.size());
        }
        self.log = Some(log);
    }

    fn log(&mut self) -> &mut PartitionLog {
        self.log.as_mut().unwrap()
    }

    fn at_part(&self, part: u8) -> i64 {
        self.start + (self.end - self.start) * i64::from(part) / 255
    }

    async fn apply(&mut self, op: Op) {
        match op {
            Op::Append { batches, records, value_len } => self.append(batches, records, value_len).await,
            Op::Sync => {
                let durable = self.log().sync().await.unwrap();
                self.log().synced(durable);
                self.durable = durable.0;
                assert_eq!(self.durable, self.end);
            }
            Op::Roll => self.log().roll().await.unwrap(),
            Op::NewEpoch => {
                self.epoch += 1;
                let epoch = LeaderEpoch(self.epoch);
                let end = Offset(self.end);
                self.epochs.assign(epoch, end);
                self.log().assign_epoch(epoch, end).await.unwrap();
            }
            Op::HighWatermark { part } => {
                let to = self.at_part(part).min(self.durable).max(self.high_watermark);
                self.high_watermark = to;
                self.log().record_high_watermark(Offset(to));
            }
            Op::Truncate { part } => self.truncate(part).await,
            Op::DeleteBefore { part } => {
                let target = self.at_part(part).min(self.durable);
                self.start = self.start.max(target);
                let start = self.log().delete_before(Offset(target)).await.unwrap();
                assert_eq!(start.0, self.start);
            }
            Op::RetainBytes { bytes } => {
                let config = LogConfig { retention_bytes: Some(u64::from(bytes)), ..self.config.clone() };
                let limit = Offset(self.durable);
                self.log().set_config(config);
                let deleted = self.log().retain(0, limit).await.unwrap();
                assert!(deleted.start.0 <= self.durable.max(self.start));
                self.start = deleted.start.0;
            }
            Op::Snapshot => {
                let end = self.end;
                self.log().store_producer_snapshot(Bytes::from(end.to_string())).await.unwrap();
            }
            Op::CloseAndOpen => {
                let log = self.log.take().unwrap();
                assert_eq!(log.close().await.unwrap().0, self.end);
                self.durable = self.end;
                self.synced.1.lock().close();
                self.open(None).await;
            }
            Op::Crash { left, torn } => {
                let point = self.durable;
                self.log().stop_removals().await;
                self.log = None;
                self.synced.1.lock().crash(usize::from(left));
                self.lose_unsynced(left, torn).await;
                self.open(Some(point)).await;
                // As after each start of a broker.
                self.epoch += 1;
            }
        }
    }

    async fn truncate(&mut self, part: u8) {
        let target = self.at_part(part);
        let end = self.log().truncate_to(Offset(target)).await.unwrap().0;
        assert!(end <= target && target - end < 6);

        // The batch that contains the log start offset may be removed completely.
        self.end = end;
        self.durable = self.durable.min(end);
        self.records.split_off(&end);
        self.high_watermark = self.high_watermark.min(end);
        self.epochs.truncate_from_end(Offset(end.min(target)));
        if end < self.start {
            self.start = end;
            assert_eq!(self.log().start().0, end);
        }

        // A follower may next get records of the epoch that its log ends with now.
        self.epoch = match part % 2 {
            0 => self.epoch + 1,
            _ => self.epochs.latest().map_or(0, |latest| latest.0),
        };
    }

    async fn append(&mut self, batches: u8, records: u8, value_len: u16) {
        let mut to_append = Vec::new();
        for _ in 0..batches {
            to_append.push(produced(self.end, i64::from(records), usize::from(value_len)));
            for offset in self.end..self.end + i64::from(records) {
                self.records.insert(offset, (self.epoch, usize::from(value_len)));
            }
            self.end += i64::from(records);
        }
        let epoch = LeaderEpoch(self.epoch);
        self.epochs.assign(epoch, to_append[0].1);
        self.log().append(&to_append, epoch, None).await.unwrap();
    }

    /// Loses a part of the unsynced bytes.
    async fn lose_unsynced(&self, left: u8, torn: u8) {
        for name in files(&self.root, ".log").await {
            let file = open_raw(&self.root, &name).await;
            let durable = self.synced.0.lock().get(&format!("t-0/{name}")).copied().unwrap_or(0);
            let len = file.len().await.unwrap();
            assert!(durable <= len, "{name}: {durable} of {len} bytes are durable");
            if len > durable {
                let kept = durable + (len - durable) * u64::from(left) / 255;
                file.truncate(kept).await.unwrap();
                file.truncate(len.min(kept + u64::from(torn))).await.unwrap();
            }
        }
    }

    async fn check(&mut self, max: u64) {
        let start = self.start;
        let end = self.end;
        let log = self.log.as_ref().unwrap();
        assert_eq!((log.start().0, log.end().0, log.flushed_offset().0), (start, end, self.durable));
        let mut epochs = self.epochs.clone();
        epochs.truncate_from_start(Offset(start));

        // Whether a log without records knows the epoch before its start is not specified.
        assert!(**log.epochs.cache() == epochs || start == end, "{:?}, not {epochs:?}", log.epochs());
        let read = read_from(log, start, max).await;
        assert_eq!(read.len() as i64, end - start);
        for record in &read {
            let (epoch, value_len) = self.records[&record.offset.0];
            assert_eq!(record.value.as_ref().unwrap().len(), value_len, "offset {}", record.offset);
            assert_eq!(log.epochs.cache().epoch_at(record.offset), Some(LeaderEpoch(epoch)));
        }

        let middle = start + (end - start) / 2;
        if middle < end {
            let hit =
                log.view().offset_for_timestamp(1000 + middle, &Decoding::default()).await.unwrap().unwrap();
            assert_eq!(hit.offset.0, middle);
            let batches = fetch(&log.view(), middle, max, limit(log)).await.unwrap();
            assert_eq!(batches[0].header.leader_epoch.0, self.records[&middle].0);
        }
    }
}

/// Runs the operations on a new log, and compares it to the model after each.
fn run_operations(ops: Vec<Op>, config: LogConfig, max: u64) {
    run(move |root| async move {
        let mut world = World {
            root,
            config,
            synced: Synced::default(),
            log: None,
            records: BTreeMap::new(),
            start: 0,
            end: 0,
            durable: 0,
            epoch: 0,
            epochs: EpochCache::default(),
            high_watermark: 0,
        };
        world.open(None).await;
        for op in ops {
            world.apply(op).await;
            world.check(max).await;
        }
    });
}

#[test]
fn the_index_of_a_removed_segment_is_not_used_for_a_new_one_at_its_offset() {
    let append = |batches, records, value_len| Op::Append { batches, records, value_len };
    let ops = vec![
        append(3, 5, 655),
        Op::Sync,
        // The last three batches are a segment of their own, which is closed and has its index.
        append(4, 2, 191),
        Op::Roll,
        Op::Crash { left: 128, torn: 0 },
        append(2, 1, 31),
        // A segment that begins at the same offset.
        append(2, 1, 654),
        Op::Sync,
        Op::Crash { left: 0, torn: 0 },
    ];
    run_operations(ops, LogConfig { segment_bytes: 10_604, index_interval_bytes: 1, ..small() }, 1);
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 2000, ..norn_test_size::config(100) })]

    #[test]
    fn a_log_has_exactly_the_appended_records(
        ops in prop::collection::vec(op(), 1..60),
        segment_bytes in 300u64..20_000,
        index_interval_bytes in 1u32..5000,
        max in 1u64..5000,
    ) {
        run_operations(ops, LogConfig { segment_bytes, index_interval_bytes, ..small() }, max);
    }
}
