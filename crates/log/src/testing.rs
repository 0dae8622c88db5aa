//! Data directories and batches for the tests of this crate.

use std::path::PathBuf;

use bytes::Bytes;
use norn_protocol::batch::{Batch, BatchOptions, Record, build_batch};
use norn_protocol::types::{LeaderEpoch, Offset};

/// Runs a test in a new data directory.
pub(crate) fn run<F: Future<Output = ()>>(test: impl FnOnce(PathBuf) -> F + Send + 'static) {
    norn_env::testing::run(move || async move {
        let root = tempfile::tempdir().unwrap();
        test(root.path().to_owned()).await;
    });
}

/// A batch of `count` records with values of `value_len` bytes, the record at offset `o` stamped `1000 + o`.
pub(crate) fn batch_at(base: i64, count: i64, epoch: i32, value_len: usize) -> Bytes {
    let records: Vec<Record> = (0..count)
        .map(|i| Record {
            timestamp: 1000 + base + i,
            value: Some(Bytes::from(vec![(base + i) as u8 ^ 0x5a; value_len])),
            ..Record::default()
        })
        .collect();
    let options = BatchOptions {
        base_offset: Offset(base),
        leader_epoch: LeaderEpoch(epoch),
        ..BatchOptions::default()
    };
    build_batch(&records, options).expect("a small batch")
}

/// The same batch as a producer sends it, with its offset.
pub(crate) fn produced(base: i64, count: i64, value_len: usize) -> (Batch, Offset) {
    let bytes = batch_at(base, count, -1, value_len);
    (Batch::split_all(bytes).expect("a valid batch").remove(0), Offset(base))
}
