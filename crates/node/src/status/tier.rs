//! Tracks the failures of this broker's tiered storage tasks.

use std::{
    collections::BTreeMap,
    fmt::Display,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use norn_core::health::Partitions;
use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::{Mutex, MutexGuard};
use norn_protocol::types::TopicId;
use tracing::{info, warn};

/// How long a failure must last before health checks report it. Object stores occasionally fail single requests.
const REPORTED_AFTER: Duration = Duration::from_secs(5);

/// The number of simultaneous failures that get a line in the log. A store that is down fails all partitions.
const LOGGED_MAX: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TierWork {
    /// The regular check that the store is this cluster's.
    Check,
    /// The wait for the first response of the store.
    Startup,
    /// The removal of deleted topics.
    Purge,
    /// The loading of producer state into a leader that lacks it.
    Producers(TopicId, i32),
    Copy(TopicId, i32),
    /// The local retention of a partition.
    Discard(TopicId, i32),
    /// The snapshots of groups' offsets.
    Groups,
}

#[derive(Debug)]
struct Failure {
    since: Instant,
    subject: String,
    cause: String,
    is_logged: bool,
}

/// The last error of each task that is currently failing.
#[derive(Debug, Default)]
pub struct TierFailures {
    failures: Mutex<BTreeMap<TierWork, Failure>>,
    awaits_store: AtomicBool,
    awaits_owner: AtomicBool,
    /// The topics that are about to be deleted, each with the time at which it accepts records again if that fails.
    flushes: Mutex<BTreeMap<TopicId, Instant>>,
}

impl TierFailures {
    // Never locked across an await.
    fn all(&self) -> MutexGuard<'_, BTreeMap<TierWork, Failure>> {
        self.failures.lock()
    }

    /// Returns whether tiered partitions reject records, since this cluster may have started from a backup.
    pub fn awaits_store(&self) -> bool {
        self.awaits_store.load(SeqCst)
    }

    pub fn begin_wait(&self) {
        self.awaits_store.store(true, SeqCst);
        self.awaits_owner.store(true, SeqCst);
    }

    /// Returns whether tiered partitions reject trims, since this cluster may be a snapshot of one that still runs.
    pub fn awaits_owner(&self) -> bool {
        self.awaits_owner.load(SeqCst)
    }

    pub fn end_wait_for_owner(&self) {
        self.awaits_owner.store(false, SeqCst);
    }

    pub fn end_wait(&self) {
        self.awaits_store.store(false, SeqCst);
    }

    /// Makes this broker's leaders of these topics reject new records, and upload their remaining records.
    pub fn begin_flush(&self, topics: impl Iterator<Item = TopicId>, until: Instant) {
        let now = clock::now();
        let mut flushes = self.flushes.lock();
        flushes.retain(|_, until| now < *until);
        for topic in topics {
            let known = flushes.entry(topic).or_insert(until);
            *known = until.max(*known);
        }
    }

    pub fn is_flushing(&self, topic: TopicId) -> bool {
        self.flushes.lock().get(&topic).is_some_and(|until| clock::now() < *until)
    }

    /// Records a failure. `subject` names the work for the operator, such as by its partition.
    pub fn failed(&self, work: TierWork, subject: &str, cause: &dyn Display) {
        let mut all = self.all();
        let cause = cause.to_string().replace(char::is_control, " ");
        if let Some(known) = all.get_mut(&work) {
            known.cause = cause;
            return;
        }
        let is_logged = all.len() < LOGGED_MAX || work == TierWork::Check;
        if is_logged {
            warn!("tiered storage fails for {subject}: {cause}");
        }
        all.insert(work, Failure { since: clock::now(), subject: subject.to_owned(), cause, is_logged });
    }

    pub fn succeeded(&self, work: TierWork) {
        if let Some(failure) = self.all().remove(&work).filter(|failure| failure.is_logged) {
            info!("tiered storage works again for {}", failure.subject);
        }
    }

    /// Forgets the failure of work for which this broker is no longer responsible.
    pub fn forget(&self, work: TierWork) {
        self.all().remove(&work);
    }

    pub fn cause(&self, work: TierWork) -> Option<String> {
        self.all().get(&work).map(|failure| failure.cause.clone())
    }

    /// Returns a line for health, with the most general cause.
    pub fn health_issue(&self) -> Option<String> {
        let all = self.all();
        let mut subjects = Partitions::default();
        let mut cause = None;
        for (work, failure) in all.iter() {
            // The startup wait is only recorded after it has lasted a while, so report it immediately, with the failed check as
            // its cause.
            let explains_wait = *work <= TierWork::Startup && all.contains_key(&TierWork::Startup);
            let is_lasting = explains_wait || failure.since + REPORTED_AFTER <= clock::now();
            if !is_lasting || (*work == TierWork::Startup && cause.is_some()) {
                continue;
            }
            subjects.add(&failure.subject);
            cause = cause.or(Some(&failure.cause));
        }
        let effect = if self.awaits_store() {
            "tiered partitions reject records (remote.log.startup.wait.ms limits that)"
        } else {
            "the disks or the store may fill up"
        };
        Some(format!("tiered storage fails for {subjects}, so {effect}: {}", cause?))
    }
}
