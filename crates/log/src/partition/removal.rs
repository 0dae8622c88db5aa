//! Removes the files of deleted segments in the background, so that no append waits for them.
//!
//! A segment gets here only once the saved log start offset is durable and lies beyond it. Recovery deletes such a segment if it
//! finds one, so the removals need no order with the log's other changes, and a crash or a shutdown may interrupt them.
//!
//! Files are removed by name. No removal may therefore be in progress when a name can be used again: the log
//! [finishes](SegmentRemover::finish) them before its start offset moves back or it is opened again, and
//! [stops](SegmentRemover::stop) them before its directory is renamed.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::future::join_all;
use norn_env::sync::Mutex;
use norn_env::task::{self, Handle};
use norn_protocol::types::Offset;

use super::files::LogFiles;
use crate::durability::FileChange;
use crate::error::LogError;
use crate::segment::{INDEX_SUFFIX, LOG_SUFFIX, Segment};

/// The number of segments whose removals share an fsync. A partition that stops waits for at most one such batch.
const SEGMENTS_PER_BATCH: usize = 32;

/// Owns the task that removes a log's deleted segments. The task ends when none is left, or with an error that takes the log offline.
#[derive(Default)]
pub(super) struct SegmentRemover {
    running: Option<Running>,
}

struct Running {
    queue: Arc<Mutex<Queue>>,
    task: Handle<()>,
}

#[derive(Default)]
struct Queue {
    /// The segments to remove, oldest first.
    segments: VecDeque<Arc<Segment>>,
    phase: Phase,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// The task waits for a permit of the disk, and can be cancelled.
    #[default]
    Waiting,
    Removing,
    Ended,
}

impl SegmentRemover {
    /// Schedules the removal of segments that lie before the durable log start offset.
    pub fn add(&mut self, files: &LogFiles, segments: Vec<Arc<Segment>>) {
        if let Some(running) = &self.running {
            let mut queue = running.queue.lock();
            if queue.phase != Phase::Ended {
                queue.segments.extend(segments);
                return;
            }
        }

        let queue = Arc::new(Mutex::new(Queue { segments: segments.into(), ..Queue::default() }));
        let name = format!("removal of the segments of {}", files.id);
        let task = task::spawn(name, run(files.clone(), queue.clone()));
        self.running = Some(Running { queue, task });
    }

    pub fn is_running(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.queue.lock().phase != Phase::Ended)
    }

    /// Waits until all segments are durably removed.
    pub async fn finish(&mut self, files: &LogFiles) -> Result<(), LogError> {
        let Some(running) = &mut self.running else { return Ok(()) };
        let _ended = (&mut running.task).await;
        self.running = None;
        files.fault.check()
    }

    /// Waits for the batch in progress, and leaves the other segments to the log's next recovery.
    pub async fn stop(&mut self) {
        let Some(Running { queue, task }) = self.running.take() else { return };
        let phase = {
            let mut queue = queue.lock();
            queue.segments.clear();
            queue.phase
        };
        if phase == Phase::Removing {
            let _ended = task.await;
        }
    }
}

async fn run(files: LogFiles, queue: Arc<Mutex<Queue>>) {
    loop {
        let removed = remove_batch(&files, &queue).await;

        let mut queue = queue.lock();
        // An error has taken the log offline.
        if queue.segments.is_empty() || removed.is_err() {
            queue.segments.clear();
            queue.phase = Phase::Ended;
            return;
        }
        queue.phase = Phase::Waiting;
    }
}

async fn remove_batch(files: &LogFiles, queue: &Mutex<Queue>) -> Result<(), LogError> {
    let permit = files.removals.acquire(1).await;
    let batch: Vec<_> = {
        let mut queue = queue.lock();
        queue.phase = Phase::Removing;
        let count = queue.segments.len().min(SEGMENTS_PER_BATCH);
        queue.segments.drain(..count).collect()
    };
    if batch.is_empty() {
        return Ok(());
    }

    let bases = remove_files(files, batch).await?;
    // The log's group commit may wait for a slow fsync, which must not delay the removals of other logs.
    drop(permit);
    record_removed(files, bases).await
}

/// Durably removes the files of a log's oldest segments, and returns their base offsets. It consumes the segments, because a
/// removed file keeps its space while it is open.
pub(super) async fn remove_files(
    files: &LogFiles,
    segments: Vec<Arc<Segment>>,
) -> Result<Vec<Offset>, LogError> {
    let mut bases = Vec::with_capacity(segments.len());
    for segment in segments {
        norn_env::sometimes!("oldest segment is removed");
        for suffix in [INDEX_SUFFIX, LOG_SUFFIX] {
            files.remove_file(&segment.name().path(&files.dir, suffix)).await?;
            // Without the saved log start offset, recovery would mistake a gap between segments for a loss.
            if files.has_unsaved_start {
                files.sync_dir().await?;
            }
        }
        bases.push(segment.base());
    }
    files.sync_dir().await?;
    Ok(bases)
}

/// Records the removal of segments in one group commit. The journal then closes their files.
pub(super) async fn record_removed(files: &LogFiles, bases: Vec<Offset>) -> Result<(), LogError> {
    let record = |segment| files.record_file_change(FileChange::Deleted { segment });
    let recordings: Vec<_> = bases.into_iter().map(record).collect();
    join_all(recordings).await.into_iter().collect()
}
