//! Shows the simulator when background work is due. It costs nothing in production.
//!
//! A job that is frozen cannot report that it is late. So a loop states beforehand when it must come round again, and a single piece of
//! work states that it has begun. The simulator fails a run in which a duty stays overdue without a fault.
//!
//! The module doc of [`crate::clock`] shows how a loop uses a duty.

use std::any::Any;
#[cfg(madsim)]
use std::sync::Arc;

use crate::clock::{Duration, Instant};

/// The due time of one job. Dropping it says that the job has ended.
#[derive(Debug)]
#[must_use = "dropping a duty ends it"]
#[non_exhaustive]
pub struct Duty {
    #[cfg(madsim)]
    shown: Arc<ShownDuty>,
}

/// What the simulator sees of a [`Duty`]. Its observers get a `Weak` of each new one.
#[cfg(madsim)]
#[derive(Debug)]
pub struct ShownDuty {
    pub job: &'static str,
    pub subject: Box<dyn Any + Send + Sync>,
    due: crate::sync::Mutex<Option<Instant>>,
}

#[cfg(madsim)]
impl ShownDuty {
    /// `None` while the job waits for work.
    pub fn due(&self) -> Option<Instant> {
        *self.due.lock()
    }
}

impl Duty {
    /// A duty of this node, which is due at once. The simulator chooses its bound by the name `job`.
    pub fn new(job: &'static str) -> Self {
        Self::about(job, || ())
    }

    /// As [`Duty::new`], for a job that works on one subject, such as a partition. Production does not call `subject`.
    pub fn about<T: Any + Send + Sync>(job: &'static str, subject: impl FnOnce() -> T) -> Self {
        #[cfg(not(madsim))]
        {
            let _ = (job, subject);
            Self {}
        }
        #[cfg(madsim)]
        {
            let due = crate::sync::Mutex::new(Some(crate::clock::now()));
            let shown = Arc::new(ShownDuty { job, subject: Box::new(subject()), due });
            crate::observe!(Arc::downgrade(&shown));
            Self { shown }
        }
    }

    /// States when the job has to act next, if at all.
    #[inline]
    pub fn due_at(&self, at: Option<Instant>) {
        #[cfg(not(madsim))]
        let _ = at;
        #[cfg(madsim)]
        {
            *self.shown.due.lock() = at;
        }
    }

    /// States how long the job pauses before it calls this again. The simulator allows for the work of one round.
    #[inline]
    pub fn due_in(&self, pause: Duration) {
        if cfg!(madsim) {
            self.due_at(crate::clock::now().checked_add(pause));
        }
    }
}
