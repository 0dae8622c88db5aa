//! Reports the reads that a disk does not answer to their partitions, so that healthy replicas take over.
//!
//! The disk times the reads itself. This covers every reader, also `sendfile`, whose caller cannot tell a hung disk from a slow client.

use std::{collections::BTreeSet, sync::Arc};

use futures::{
    StreamExt,
    stream::{self, BoxStream, SelectAll},
};
use norn_env::disk::Disk;
use norn_log::LogId;

use super::{ManagerSetup, open::OpenPartitions};

/// The files of one data directory with a read that exceeds `log.dir.stall.timeout.ms`.
pub(super) struct HangingReads {
    dir: usize,
    paths: BTreeSet<Arc<str>>,
}

/// Yields the hanging reads of each data directory, repeatedly while they hang.
pub(super) fn watch_reads(setup: &ManagerSetup) -> SelectAll<BoxStream<'static, HangingReads>> {
    let timeout = setup.storage.stall_timeout;
    let mut streams = SelectAll::new();
    for (dir, log_dir) in setup.dirs.iter().enumerate() {
        let next = move |disk: Disk| async move {
            let paths = disk.hanging_reads(timeout).await;
            Some((HangingReads { dir, paths }, disk))
        };
        streams.push(stream::unfold(log_dir.disk().clone(), next).boxed());
    }
    streams
}

impl HangingReads {
    pub fn report(&self, partitions: &OpenPartitions) {
        let logs: BTreeSet<(&str, i32)> = self.paths.iter().filter_map(|path| log_of(path)).collect();
        for open in partitions.all().filter(|open| open.dir == self.dir) {
            if logs.contains(&(&*open.log.topic, open.log.partition)) {
                norn_env::sometimes!("rare: disk reports a hanging read of a log");
                open.partition.report_hanging_read();
            }
        }
    }
}

/// The topic and partition of the log that contains the file at `path`.
fn log_of(path: &str) -> Option<(&str, i32)> {
    let (dir_name, _) = path.split_once('/')?;
    LogId::parse_dir_name(dir_name)
}
