//! Work that takes too long for a step: assignors, and the matching of patterns.

use std::fmt;
use std::sync::Arc;

use super::event::Event;
use super::topics::Topics;

type Work = dyn Fn(&dyn Topics) -> Event + Send + Sync;

/// A pure function over a copy of a group's state.
#[derive(Clone)]
pub struct Job(pub(super) Arc<Work>);

impl Job {
    /// Computes the event for the coordinator. `topics` must be no older than those of the step that ordered the job.
    pub fn run(&self, topics: &dyn Topics) -> Event {
        (self.0)(topics)
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Job")
    }
}

impl PartialEq for Job {
    fn eq(&self, other: &Job) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}
