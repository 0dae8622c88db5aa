//! Counts the connections and the failed handshakes of one listener, and logs the failures at a bounded rate.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use norn_env::clock::{self, Duration};
use norn_env::log_limit::LogLimit;
use norn_env::sync::Mutex;
use tracing::{debug, warn};

/// Each cause is logged once per interval, so that one retrying client cannot hide the failures of others.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The most causes that are logged within that time.
const CAUSES_MAX: usize = 16;

/// The causes that were logged in the current interval.
struct LoggedCauses {
    interval: LogLimit,
    causes: BTreeSet<String>,
}

pub(super) struct Activity {
    pub listener: String,
    plaintext: Arc<AtomicI64>,
    tls: Arc<AtomicI64>,
    failures: AtomicU64,
    /// When the present interval began, and its causes.
    logged: Mutex<LoggedCauses>,
}

/// Counts as an open connection until it is dropped.
pub struct OpenConnection(Arc<AtomicI64>);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Activity {
    pub fn new(listener: &str) -> Activity {
        Activity {
            listener: listener.to_owned(),
            plaintext: Arc::default(),
            tls: Arc::default(),
            failures: AtomicU64::new(0),
            logged: Mutex::new(LoggedCauses {
                interval: LogLimit::delayed(LOG_INTERVAL, clock::now()),
                causes: BTreeSet::new(),
            }),
        }
    }

    pub fn opened(&self, is_tls: bool) -> OpenConnection {
        let count = if is_tls { &self.tls } else { &self.plaintext };
        count.fetch_add(1, Relaxed);
        OpenConnection(count.clone())
    }

    /// The open connections by transport.
    pub fn open(&self) -> [(&'static str, i64); 2] {
        [("plaintext", self.plaintext.load(Relaxed)), ("tls", self.tls.load(Relaxed))]
    }

    pub fn failures(&self) -> u64 {
        self.failures.load(Relaxed)
    }

    /// Counts and logs a failed handshake with `peer`.
    pub fn failed(&self, peer: impl Display, cause: impl Display) {
        self.failures.fetch_add(1, Relaxed);
        let listener = &self.listener;
        let cause = cause.to_string();
        if self.is_new(&cause) {
            warn!("listener {listener}: no TLS connection with {peer}: {cause}");
        } else {
            debug!("listener {listener}: no TLS connection with {peer}: {cause}");
        }
    }

    fn is_new(&self, cause: &str) -> bool {
        let mut logged = self.logged.lock();
        if logged.interval.admit(clock::now()) {
            logged.causes.clear();
        }
        logged.causes.len() < CAUSES_MAX && logged.causes.insert(cause.to_owned())
    }
}
