//! Plans the background work that keeps the next file of the journal's ring free: segment fsyncs and file preallocation. Pure.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use norn_env::disk::File;

use super::planner::Action;
use super::ring_growth::RingGrowth;
use crate::dir::journal::ring::{BackgroundTask, Ring, SegmentKey};

/// Concurrent syncs in the background, outside a set. That leaves half of a disk's threads to the syncs for which producers wait.
/// A set takes them all, but only briefly, since its files need one commit of the file system's log.
const SYNCS_MAX: usize = 4;
/// The segments of a journal file are synced in about this many sets. Group commits queue behind one set at the device, so each
/// has about half a megabyte per journal file.
const SETS_PER_FILE: usize = 32;
/// The most segments in a set.
const SET_MAX: usize = 32;

/// A completed background task of the ring.
pub(super) enum BackgroundDone {
    /// The index of a file, and its new length.
    Prepared(usize, u64, io::Result<File>),
    Synced {
        before: u64,
        key: SegmentKey,
        result: io::Result<()>,
    },
}

/// The background work that keeps the next file of the journal's ring free: segment fsyncs and file preallocation.
#[derive(Default)]
pub(super) struct Background {
    /// The segments that are being synced, each with whether its log still exists.
    pub syncs: BTreeMap<SegmentKey, bool>,
    /// A group commit needs the next file of the journal.
    pub needs_next_file: bool,
    pub growth: RingGrowth,
}

impl Background {
    /// Returns whether a task that may free journal space is running or due.
    pub fn has_work(&self, ring: &Ring) -> bool {
        ring.is_preparing || !self.syncs.is_empty() || self.next(ring).is_some()
    }

    fn next(&self, ring: &Ring) -> Option<BackgroundTask> {
        ring.background_task(self.needs_next_file, |key| self.syncs.contains_key(key))
            .filter(|task| !(self.growth.has_failed() && matches!(task, BackgroundTask::Prepare(..))))
    }

    /// Begins the tasks that may run now. Many segments with few bytes each are synced as a set.
    pub fn begin(&mut self, ring: &mut Ring, actions: &mut Vec<Action>) {
        if self.syncs.len() >= SYNCS_MAX {
            return;
        }
        let sets = norn_env::limit!("sets of segments per journal file", SETS_PER_FILE, 1..2);
        let set_len = (ring.segments_per_file() / sets).min(SET_MAX);
        let is_set = set_len > SYNCS_MAX;
        let count = if is_set { set_len } else { SYNCS_MAX - self.syncs.len() };

        let mut files = Vec::new();
        let mut syncs = Vec::new();
        while syncs.len() < count {
            let Some(task) = self.begin_next(ring) else { break };
            let BackgroundTask::Sync { file, .. } = &task else {
                actions.push(Action::Background(task));
                break;
            };
            files.push(file.clone());
            syncs.push(Action::Background(task));
        }
        if is_set && files.len() > 1 {
            actions.push(Action::SyncSet { files, syncs });
        } else {
            actions.append(&mut syncs);
        }
    }

    fn begin_next(&mut self, ring: &mut Ring) -> Option<BackgroundTask> {
        if ring.is_preparing {
            return None;
        }
        let task = self.next(ring)?;
        match &task {
            BackgroundTask::Prepare(..) => ring.is_preparing = true,
            BackgroundTask::Sync { key, .. } => {
                self.syncs.insert(key.clone(), true);
            }
        }
        Some(task)
    }

    /// Handles a task's result. An error names a segment whose log must go offline.
    pub fn done(
        &mut self,
        done: BackgroundDone,
        ring: &mut Ring,
        dir: &str,
    ) -> Result<(), (SegmentKey, io::Error)> {
        ring.is_preparing &= !matches!(done, BackgroundDone::Prepared(..));
        match done {
            BackgroundDone::Prepared(index, len, Ok(file)) => {
                self.needs_next_file = false;
                self.growth = RingGrowth::Allowed;
                ring.prepared(index, file, len);
            }
            BackgroundDone::Prepared(_, _, Err(error)) => {
                // Without more journal files, group commits sync in place, which is slower and as safe.
                tracing::warn!(dir, %error, "cannot prepare a journal file; small writes to many partitions will be slower");
                self.growth = self.growth.after_failure();
            }
            BackgroundDone::Synced { before, key, result } => {
                let has_log = self.syncs.remove(&key) == Some(true);
                match result {
                    Ok(()) => ring.synced(&key, before),
                    Err(error) if has_log => return Err((key, error)),
                    Err(_) => {}
                }
            }
        }
        Ok(())
    }

    /// Handles a log's removal. A failure of its pending fsync must not affect a new log with the same name.
    pub fn forget_log(&mut self, name: &Arc<str>) {
        for ((log, _), has_log) in &mut self.syncs {
            *has_log &= log != name;
        }
    }
}
