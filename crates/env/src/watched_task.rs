//! Shows the simulator when background work is due. It costs nothing in production.
//!
//! A job that is frozen cannot report that it is late. So a loop states beforehand when it must come round again, and a single piece of
//! work states that it has begun. The simulator fails a run in which a watched task stays overdue without a fault.
//!
//! The module doc of [`crate::clock`] shows how a loop uses a watched task.

use std::any::Any;
#[cfg(madsim)]
use std::sync::Arc;

use crate::clock::{Duration, Instant};

/// A watched background job, with the time at which it is next due. Dropping the value marks the job as ended.
#[derive(Debug)]
#[must_use = "dropping a duty ends it"]
pub struct WatchedTask {
    #[cfg(madsim)]
    observed: Arc<ObservedTask>,
}

/// The simulator's view of a [`WatchedTask`]. Observers receive a `Weak` reference to each new one.
#[cfg(madsim)]
#[derive(Debug)]
pub struct ObservedTask {
    pub job: &'static str,
    pub subject: Box<dyn Any + Send + Sync>,
    due: crate::sync::Mutex<Option<Instant>>,
}

#[cfg(madsim)]
impl ObservedTask {
    /// `None` while the job waits for work.
    pub fn due(&self) -> Option<Instant> {
        *self.due.lock()
    }
}

impl WatchedTask {
    /// Registers a job on this node that is due immediately. The simulator uses the name `job` to choose how late it may be.
    pub fn new(job: &'static str) -> Self {
        Self::about(job, || ())
    }

    /// Like [`WatchedTask::new`], for a job that works on one subject, such as a partition. Production does not call `subject`.
    pub fn about<T: Any + Send + Sync>(job: &'static str, subject: impl FnOnce() -> T) -> Self {
        #[cfg(not(madsim))]
        {
            let _ = (job, subject);
            Self {}
        }
        #[cfg(madsim)]
        {
            let due = crate::sync::Mutex::new(Some(crate::clock::now()));
            let observed = Arc::new(ObservedTask { job, subject: Box::new(subject()), due });
            crate::observe!(Arc::downgrade(&observed));
            Self { observed }
        }
    }

    /// Sets the time at which the job must next act, or `None` if it has no work.
    #[inline]
    pub fn due_at(&self, at: Option<Instant>) {
        #[cfg(not(madsim))]
        let _ = at;
        #[cfg(madsim)]
        {
            *self.observed.due.lock() = at;
        }
    }

    /// Sets how long the job sleeps before it calls this again. The simulator adds an allowance for one iteration's work.
    #[inline]
    pub fn due_in(&self, pause: Duration) {
        if cfg!(madsim) {
            self.due_at(crate::clock::now().checked_add(pause));
        }
    }
}
