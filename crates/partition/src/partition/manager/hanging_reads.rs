//! Reports the reads that a disk does not answer to the directory's health, and to their partitions, so that healthy replicas take over.
//!
//! The disk times the reads itself. This covers every reader: a coordinator that loads its state, and also `sendfile`, whose caller
//! cannot tell a hung disk from a slow client.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::{
    StreamExt,
    stream::{self, BoxStream, SelectAll},
};
use norn_core::health::LogCondition;
use norn_env::{
    clock::{self, Duration},
    disk::Disk,
};
use norn_log::LogId;
use tracing::warn;

use super::{ManagerSetup, open::OpenPartitions};
use crate::data_dirs::ReportedIssue;

/// The paths of the files with a read that exceeds `log.dir.stall.timeout.ms`.
type Paths = BTreeSet<Arc<str>>;

pub(super) struct HangingReads {
    /// Yields a data directory with its paths, repeatedly while reads hang, and once after that.
    searches: SelectAll<BoxStream<'static, (usize, Paths)>>,
    /// The affected logs of each data directory.
    issues: Vec<BTreeMap<LogId, ReportedIssue>>,
}

impl HangingReads {
    pub fn new(setup: &ManagerSetup) -> Self {
        let timeout = setup.storage.stall_timeout;
        let mut searches = SelectAll::new();
        for (dir, log_dir) in setup.dirs.iter().enumerate() {
            let search = Search { disk: log_dir.disk().clone(), timeout, pause: timeout, had_any: false };
            let next = move |mut search: Search| async move {
                let paths = search.next().await;
                Some(((dir, paths), search))
            };
            searches.push(stream::unfold(search, next).boxed());
        }
        HangingReads { searches, issues: setup.dirs.iter().map(|_| BTreeMap::new()).collect() }
    }

    /// Cancel-safe.
    pub async fn next(&mut self) -> Option<(usize, Paths)> {
        self.searches.next().await
    }

    pub fn report(&mut self, setup: &ManagerSetup, partitions: &OpenPartitions, dir: usize, paths: &Paths) {
        let logs: BTreeSet<(&str, i32)> = paths.iter().filter_map(|path| log_of(path)).collect();
        let mut former = std::mem::take(&mut self.issues[dir]);
        for open in partitions.all().filter(|open| open.dir == dir) {
            let log = &open.log;
            if !logs.contains(&(&*log.topic, log.partition)) {
                continue;
            }

            norn_env::sometimes!("rare: disk reports a hanging read of a log");
            open.partition.report_hanging_read();
            let issue = former.remove(log).unwrap_or_else(|| {
                let cause = format!("a read of {log} takes longer than log.dir.stall.timeout.ms");
                warn!("{cause}, so a healthy replica takes over if one is in sync; check the disk");
                setup.health[dir].report(log, LogCondition::Waiting, &cause)
            });
            self.issues[dir].insert(log.clone(), issue);
        }
    }
}

/// The periodic search for the hanging reads of one disk.
struct Search {
    disk: Disk,
    timeout: Duration,
    pause: Duration,
    had_any: bool,
}

impl Search {
    async fn next(&mut self) -> Paths {
        loop {
            clock::idle_for(self.pause).await;
            let found = self.disk.hanging_reads(self.timeout);
            self.pause = found.recheck_in;
            let had_any = std::mem::replace(&mut self.had_any, !found.paths.is_empty());
            if had_any || self.had_any {
                return found.paths;
            }
        }
    }
}

/// The topic and partition of the log that contains the file at `path`.
fn log_of(path: &str) -> Option<(&str, i32)> {
    let (dir_name, _) = path.split_once('/')?;
    LogId::parse_dir_name(dir_name)
}
