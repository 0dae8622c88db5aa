//! Compares epochs and high watermarks to a model, across kills and clean stops, in a data directory whose journal is
//! used several times over.

use super::*;
use crate::dir::{DirConfig, DirExit, JournalConfig, LogDir};
use crate::epoch_cache::EpochCache;
use norn_env::clock::{self, Duration};
use norn_env::task::Handle;
use proptest::prelude::*;

const LOGS: usize = 3;

#[derive(Clone, Debug)]
enum Op {
    Append {
        log: usize,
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
    /// The process ends, with or without closing its logs.
    Restart {
        is_clean: bool,
    },
    Delete {
        log: usize,
    },
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => (0..LOGS).prop_map(|log| Op::Append { log }),
        8 => (0..LOGS).prop_map(|log| Op::Epoch { log }),
        6 => (0..LOGS).prop_map(|log| Op::HighWatermark { log }),
        2 => (0..LOGS, any::<u8>()).prop_map(|(log, part)| Op::Truncate { log, part }),
        2 => any::<bool>().prop_map(|is_clean| Op::Restart { is_clean }),
        1 => (0..LOGS).prop_map(|log| Op::Delete { log }),
    ]
}

fn id(partition: usize) -> LogId {
    LogId { topic: "t".into(), partition: partition as i32, topic_id: TopicId(uuid::Uuid::from_u128(7)) }
}

/// The state that a log must have after a start.
#[derive(Default)]
struct Model {
    epochs: EpochCache,
    epoch: i32,
    high_watermark: i64,
}

struct World {
    root: PathBuf,
    dir: LogDir,
    task: Handle<DirExit>,
    logs: Vec<PartitionLog>,
    models: Vec<Model>,
}

async fn open_dir(root: &Path) -> (LogDir, Handle<DirExit>) {
    let journal = JournalConfig { files: 2, file_bytes: 4 << 10 };
    let config = DirConfig { node_id: 1, cluster_id: None, journal };
    LogDir::open(Disk::open(root).unwrap(), config).await.unwrap()
}

impl World {
    async fn new(root: PathBuf) -> World {
        let (dir, task) = open_dir(&root).await;
        let mut world = World { root, dir, task, logs: Vec::new(), models: Vec::new() };
        for log in 0..LOGS {
            world.models.push(Model::default());
            let opened = world.open(log).await;
            world.logs.push(opened);
        }
        world
    }

    async fn open(&mut self, at: usize) -> PartitionLog {
        let (log, report) = self.dir.open_log(id(at), small(), false, &mut |_: Visit<'_>| {}).await.unwrap();
        assert!(!report.epochs_from_records && report.corrupt.is_empty(), "log {at}: {report:?}");
        let model = &mut self.models[at];
        model.epochs.truncate_from_end(log.end());
        assert_eq!(**log.epochs.cache(), model.epochs, "log {at}");
        assert!(report.high_watermark.0 <= model.high_watermark, "{report:?}");
        model.high_watermark = report.high_watermark.0;
        log
    }

    async fn restart(&mut self, is_clean: bool) {
        let logs = std::mem::take(&mut self.logs);
        let expected: Vec<i64> = self.models.iter().map(|model| model.high_watermark).collect();
        if is_clean {
            for log in logs {
                self.dir.close_log(log).await.unwrap();
            }
            assert!(self.dir.close().await.unwrap().has_marker);
        } else {
            drop(logs);
            self.task.abort();
            // A real process's writes do not continue after its death.
            clock::sleep(Duration::from_millis(20)).await;
        }

        let _ = (&mut self.task).await;
        (self.dir, self.task) = open_dir(&self.root).await;
        for (at, expected) in expected.into_iter().enumerate() {
            let log = self.open(at).await;
            assert!(!is_clean || log.high_watermark().0 == expected, "a clean stop loses none");
            self.models[at].epoch += 1;
            self.logs.push(log);
        }
    }

    async fn apply(&mut self, op: Op) {
        match op {
            Op::Append { log } => {
                let model = &mut self.models[log];
                let log = &mut self.logs[log];
                model.epochs.assign(LeaderEpoch(model.epoch), log.end());
                append_synced(log, 1, 30, model.epoch).await;
            }
            Op::Epoch { log } => {
                let model = &mut self.models[log];
                let log = &mut self.logs[log];
                model.epoch += 1;
                model.epochs.assign(LeaderEpoch(model.epoch), log.end());
                log.assign_epoch(LeaderEpoch(model.epoch), log.end()).await.unwrap();
            }
            Op::HighWatermark { log } => {
                let model = &mut self.models[log];
                let log = &mut self.logs[log];
                model.high_watermark = log.flushed_offset().0;
                log.record_high_watermark(log.flushed_offset());
            }
            Op::Truncate { log, part } => {
                let model = &mut self.models[log];
                let log = &mut self.logs[log];
                let end = log.truncate_to(Offset(log.end().0 * i64::from(part) / 255)).await.unwrap();
                model.epochs.truncate_from_end(end);
                model.high_watermark = model.high_watermark.min(end.0);
                model.epoch = model.epochs.latest().map_or(0, |latest| latest.0);
            }
            Op::Restart { is_clean } => self.restart(is_clean).await,
            Op::Delete { log } => {
                let deleted = self.logs.remove(log);
                self.dir.close_log(deleted).await.unwrap();
                self.dir.rename_log(&id(log), crate::log_id::RenameReason::Deleted).await.unwrap();
                self.models[log] = Model::default();
                let opened = self.open(log).await;
                self.logs.insert(log, opened);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 500, ..norn_test_size::config(40) })]

    #[test]
    fn epochs_and_high_watermarks_survive_every_restart(ops in prop::collection::vec(op(), 1..120)) {
        run(move |root| async move {
            let mut world = World::new(root).await;
            for op in ops {
                world.apply(op).await;
            }
            world.restart(false).await;
        });
    }
}

#[test]
fn an_epoch_that_the_journal_has_lost_is_read_from_the_records() {
    run(|root| async move {
        let mut world = World::new(root).await;
        for op in [Op::Append { log: 0 }, Op::Epoch { log: 0 }, Op::Append { log: 0 }] {
            world.apply(op).await;
        }
        world.logs.clear();
        world.task.abort();

        let _ = (&mut world.task).await;
        let disk = Disk::open(&world.root).unwrap();
        for file in disk.list(".journal").await.unwrap() {
            disk.remove(&format!(".journal/{}", file.name)).await.unwrap();
        }
        (world.dir, world.task) = open_dir(&world.root).await;

        let (log, report) = world.dir.open_log(id(0), small(), false, &mut |_: Visit<'_>| {}).await.unwrap();
        assert!(report.epochs_from_records);
        assert_eq!(log.epochs().len(), 2);
    });
}

#[test]
fn records_of_a_missing_segment_are_corrupt_and_their_offsets_not_used_again() {
    run(|root| async move {
        let mut world = World::new(root).await;
        for op in [Op::Append { log: 0 }, Op::Append { log: 0 }, Op::HighWatermark { log: 0 }] {
            world.apply(op).await;
        }
        clock::sleep(Duration::from_millis(1000)).await;
        world.logs.clear();
        world.task.abort();
        let _ = (&mut world.task).await;
        let segment = format!("t-0/{}", segment_name(0));
        Disk::open(&world.root).unwrap().remove(&segment).await.unwrap();
        (world.dir, world.task) = open_dir(&world.root).await;
        let (log, report) = world.dir.open_log(id(0), small(), false, &mut |_: Visit<'_>| {}).await.unwrap();
        assert_eq!((report.high_watermark, log.end(), report.corrupt.len()), (Offset(2), Offset(2), 1));
    });
}
