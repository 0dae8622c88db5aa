//! Passes over a log on real files, with crashes between their steps.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use norn_core::{Millis, cleaner::Rules, producer::Aborted};
use norn_env::{disk::Disk, seeded::Stream, task::Handle};
use norn_log::{
    Applied, CleaningStep, LogConfig, LogId, PartitionLog, Segment, SegmentReader,
    dir::{DirConfig, DirExit, JournalConfig, LogDir},
};
use norn_protocol::{
    batch::{Batch, BatchOptions, Record, build_batch, decode_records},
    compression::Compression,
    types::{LeaderEpoch, Offset, TopicId},
};

use super::*;

/// The last value of each key that is not deleted.
type Table = BTreeMap<Bytes, Bytes>;

/// The only replica of a partition, which crashes after a number of steps.
struct Replica {
    log: PartitionLog,
    /// The directory closes when this is dropped.
    _dir: LogDir,
    directory: Handle<DirExit>,
    steps_left: u64,
    /// The segments of the log before the latest step.
    segments: Vec<Weak<Segment>>,
}

impl Host for Replica {
    async fn apply(&mut self, step: CleaningStep) -> Option<Applied> {
        self.steps_left = self.steps_left.checked_sub(1)?;
        let current = self.log.view().segments;
        for open in self.segments.iter().filter_map(Weak::upgrade) {
            let is_current = current.iter().any(|segment| Arc::ptr_eq(segment, &open));
            assert!(is_current, "the replaced segment {} still takes space", open.base());
        }
        self.segments = current.iter().map(Arc::downgrade).collect();
        Some(self.log.apply_cleaning(step).await.unwrap())
    }

    async fn throttle(&mut self, _bytes: u64) {}
}

impl Replica {
    async fn open(root: &Path, steps_left: u64) -> Replica {
        let journal = JournalConfig { files: 3, file_bytes: 64 << 10 };
        let config = DirConfig { journal, ..DirConfig::default() };
        let (dir, directory) = LogDir::open(Disk::open(root).unwrap(), config).await.unwrap();
        let id = LogId { topic: "t".into(), partition: 0, topic_id: TopicId(uuid::Uuid::from_u128(7)) };
        let config = LogConfig { segment_bytes: 600, ..LogConfig::default() };
        let (log, _) = dir.open_log(id, config, false, &mut |_| {}).await.unwrap();
        Replica { log, _dir: dir, directory, steps_left, segments: vec![] }
    }

    async fn produce(&mut self, random: &Stream, epoch: i32, table: &mut Table) {
        let records: Vec<_> = (0..=random.below(4))
            .map(|_| Record {
                key: Some(random.below(12).to_string().into()),
                value: random.chance(0.7).then(|| random.u64().to_string().into()),
                ..Record::default()
            })
            .collect();
        let options =
            BatchOptions { compression: *random.pick(&Compression::ALL), ..BatchOptions::default() };
        let batch = Batch::split_all(build_batch(&records, options).unwrap()).unwrap().remove(0);
        let end = self.log.end();
        self.log.append(&[(batch, end)], LeaderEpoch(epoch), None).await.unwrap();
        update(table, records);
    }

    /// Runs passes until none is due.
    async fn clean(&mut self, now: i64) -> Result<(), PassError> {
        let rules =
            Rules { min_dirty_ratio: 0.0, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: 2 };
        loop {
            let log = self.log.view();
            let stable = self.log.end();
            let target = Target { log, stable, rules, cleaned_everywhere: stable, wanted: Offset::ZERO };
            let Some(plan) = scan(&target, Millis(now)).await.plan else { return Ok(()) };
            let resources = Resources {
                producers: Default::default(),
                aborted: Aborted::default(),
                config: self.log.config().clone(),
                map_bytes: 200,
                load_factor: 0.9,
                io_bytes: 300,
                min_free_bytes: 0,
            };
            run(target.log, plan, resources, self).await?;
        }
    }

    async fn records(&self) -> Vec<Record> {
        let view = self.log.view();
        let mut records = Vec::new();
        for segment in view.segments.iter() {
            let mut reader = SegmentReader::new(&view, segment, 1 << 20);
            while let Some(batches) = reader.next_batches().await.unwrap() {
                records.extend(batches.iter().flat_map(|batch| decode_records(&batch.bytes).unwrap()));
            }
        }
        records
    }
}

fn update(table: &mut Table, records: Vec<Record>) {
    for Record { key, value, .. } in records {
        match value {
            Some(value) => table.insert(key.unwrap(), value),
            None => table.remove(&key.unwrap()),
        };
    }
}

#[test]
fn interrupted_passes_keep_each_last_value_and_the_last_pass_keeps_nothing_else() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let random = Stream::detached(1, "passes");
        let mut table = Table::new();
        let mut crashes = 0;
        for round in 0..12 {
            let mut replica = Replica::open(root.path(), random.below(14)).await;
            let mut found = Table::new();
            update(&mut found, replica.records().await);
            assert_eq!(found, table, "round {round}");
            for _ in 0..6 {
                replica.produce(&random, round / 3, &mut table).await;
            }
            replica.log.sync().await.unwrap();
            match replica.clean(i64::from(round)).await {
                Ok(()) => {}
                Err(PassError::Cancelled) => crashes += 1,
                Err(error) => panic!("round {round}: {error}"),
            }
            replica.directory.abort();
            assert!(replica.directory.await.is_err());
        }
        assert!(crashes > 0);

        let mut replica = Replica::open(root.path(), u64::MAX).await;
        replica.log.roll().await.unwrap();
        for now in [100, 102] {
            replica.clean(now).await.unwrap();
        }
        let records = replica.records().await;
        let mut found = Table::new();
        let last = records.last().unwrap();
        let end = replica.log.end();
        assert_eq!((last.offset.plus(1), replica.log.cleaning().cleaned), (end, end));
        assert_eq!(records.len(), table.len() + usize::from(last.value.is_none()));
        update(&mut found, records);
        assert_eq!(found, table);
    });
}
