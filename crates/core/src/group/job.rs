//! Work that takes too long for a step: assignors, and the matching of patterns.

use std::fmt;
use std::sync::Arc;

use super::event::Event;
use super::topics::Topics;

/// The kind of a job. Each kind has its own threads, so that a slow pattern delays neither assignors nor fast patterns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    Assignor,
    /// Begins to match a pattern. Most patterns need no other slice.
    FirstSlice,
    /// Continues with patterns that an earlier slice has not finished.
    LaterSlice,
}

/// Tells whether the time of a slice is over.
pub(super) type IsOver<'a> = &'a dyn Fn() -> bool;

type Work = dyn Fn(&dyn Topics, IsOver) -> Event + Send + Sync;

/// A pure function over a copy of a group's state.
#[derive(Clone)]
pub struct Job {
    kind: JobKind,
    work: Arc<Work>,
}

impl Job {
    pub(super) fn new(
        kind: JobKind,
        work: impl Fn(&dyn Topics, IsOver) -> Event + Send + Sync + 'static,
    ) -> Job {
        Job { kind, work: Arc::new(work) }
    }

    pub fn kind(&self) -> JobKind {
        self.kind
    }

    /// Computes the event for the coordinator. `topics` must be no older than those of the step that requested the job.
    pub fn run(&self, topics: &dyn Topics) -> Event {
        self.run_until(topics, &|| false)
    }

    /// Runs the job as [`Job::run`] does. The matching of patterns ends early once `is_over` returns true, and the group requests
    /// another job for the rest.
    pub fn run_until(&self, topics: &dyn Topics, is_over: &dyn Fn() -> bool) -> Event {
        (self.work)(topics, is_over)
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Job")
    }
}

impl PartialEq for Job {
    fn eq(&self, other: &Job) -> bool {
        Arc::ptr_eq(&self.work, &other.work)
    }
}
