//! Checks that virtual time makes progress.
//!
//! Deadlocks, blocking calls and endless loops stop the simulation's thread, and so every clock in the world. The thread that waits
//! for the simulation detects this, and obtains the native stack of the blocked thread through a signal.

use std::backtrace::Backtrace;
use std::fs;
use std::os::unix::thread::JoinHandleExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::thread::Builder;
use std::time::{Duration, Instant};

use norn_env::sim::node;

use super::panics::own_frames;

/// The futures of a world are large, and an unoptimised build keeps several copies of each on the stack.
/// That leaves little of the default of 2 MiB.
const STACK_BYTES: usize = 16 << 20;
/// The real time between two checks.
const LOOK: Duration = Duration::from_millis(100);
/// The time limit for obtaining the stack. A thread may be blocked where signals do not reach it.
const STACK_MAX: Duration = Duration::from_secs(5);

/// The stack that the signal handler captured. A process ends after its first hang.
static STACK: OnceLock<String> = OnceLock::new();
static NODE: OnceLock<Option<u64>> = OnceLock::new();

/// The heartbeat counter of a watched thread.
#[derive(Clone, Default)]
pub struct Pulse(Arc<AtomicU64>);

impl Pulse {
    /// Shows that the thread makes progress.
    pub fn beat(&self) {
        self.0.fetch_add(1, Relaxed);
    }
}

/// Real time, without the time for which the watched thread has waited for a processor. On a busy machine, that wait would look like a hang.
struct ThreadClock {
    began: Instant,
    /// The thread's file `schedstat`. Only Linux has one.
    statistics: OnceLock<PathBuf>,
}

impl ThreadClock {
    fn new() -> Self {
        Self { began: Instant::now(), statistics: OnceLock::new() }
    }

    fn attach_to_current_thread(&self) {
        if let Ok(thread) = fs::read_link("/proc/thread-self") {
            self.statistics.get_or_init(|| Path::new("/proc").join(thread).join("schedstat"));
        }
    }

    fn now(&self) -> Duration {
        self.began.elapsed().saturating_sub(self.time_in_run_queue().unwrap_or_default())
    }

    fn time_in_run_queue(&self) -> Option<Duration> {
        let statistics = fs::read_to_string(self.statistics.get()?).ok()?;
        let nanoseconds = statistics.split(' ').nth(1)?.parse().ok()?;
        Some(Duration::from_nanos(nanoseconds))
    }
}

/// Why a watched thread has no result.
#[derive(Debug)]
pub enum Stopped {
    Panicked,
    /// The thread stays where it is, until the process ends.
    Stuck {
        stack: String,
        /// The node of the running task, if there is one.
        node: Option<u64>,
    },
}

/// Runs `work` on a new thread with this name. Gives up after `limit` without a heartbeat, as measured by the thread's
/// [`ThreadClock`].
pub fn watch<T: Send + 'static>(
    name: String,
    limit: Option<Duration>,
    work: impl FnOnce(Pulse) -> T + Send + 'static,
) -> Result<T, Stopped> {
    let (done, result) = mpsc::sync_channel(1);
    let pulse = Pulse::default();
    let beats = pulse.0.clone();
    let clock = Arc::new(ThreadClock::new());
    let own_clock = clock.clone();
    let thread = Builder::new().name(name).stack_size(STACK_BYTES).spawn(move || {
        own_clock.attach_to_current_thread();
        let _ = done.send(work(pulse));
    });
    let thread = thread.expect("the operating system can create a thread");
    let mut last = 0;
    let mut since = clock.now();
    loop {
        match result.recv_timeout(LOOK) {
            Ok(value) => return Ok(value),
            Err(RecvTimeoutError::Disconnected) => return Err(Stopped::Panicked),
            Err(RecvTimeoutError::Timeout) => {}
        }
        let count = beats.load(Relaxed);
        if count != last {
            last = count;
            since = clock.now();
        } else if limit.is_some_and(|limit| clock.now().saturating_sub(since) >= limit) {
            return Err(examine(thread.as_pthread_t(), &clock));
        }
    }
}

/// Obtains the stack of a thread.
fn examine(thread: libc::pthread_t, clock: &ThreadClock) -> Stopped {
    // SAFETY: the handler is a function of the right type, and the caller has neither joined nor detached the thread.
    unsafe {
        libc::signal(libc::SIGUSR1, on_signal as extern "C" fn(libc::c_int) as usize);
        libc::pthread_kill(thread, libc::SIGUSR1);
    }
    let deadline = clock.now() + STACK_MAX;
    while NODE.get().is_none() && clock.now() < deadline {
        std::thread::sleep(LOOK / 10);
    }
    let stack = STACK.get().map_or("a thread that did not respond to the stack dump signal", String::as_str);
    Stopped::Stuck { stack: stack.to_owned(), node: NODE.get().copied().flatten() }
}

extern "C" fn on_signal(_: libc::c_int) {
    // This allocates, which a signal handler should not do. If the thread hangs here, its hang is reported without a stack.
    let stack = Backtrace::force_capture().to_string();
    let own = own_frames(&stack);
    STACK.get_or_init(|| if own.is_empty() { stack } else { own });
    // Outside of a task there is no node, and madsim panics.
    NODE.get_or_init(|| std::panic::catch_unwind(node::current).ok());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_for_a_processor_does_not_count() {
        let dir = tempfile::tempdir().unwrap();
        let statistics = dir.path().join("schedstat");
        let clock = ThreadClock { statistics: statistics.clone().into(), ..ThreadClock::new() };
        std::thread::sleep(LOOK);
        assert!(clock.now() >= LOOK, "without the file, all time counts");
        fs::write(&statistics, "3600000000000 0 7\n").unwrap();
        assert!(clock.now() >= LOOK, "the time on a processor counts");
        fs::write(&statistics, "0 3600000000000 7\n").unwrap();
        assert_eq!(clock.now(), Duration::ZERO);
    }

    #[test]
    fn a_blocked_thread_is_reported_and_one_that_beats_is_awaited() {
        let (_never_sends, message) = mpsc::sync_channel::<()>(0);
        let blocked = watch("blocked".to_owned(), Some(LOOK), move |_| message.recv());
        assert!(matches!(blocked, Err(Stopped::Stuck { node: None, .. })), "{blocked:?}");
        let slow = |pulse: Pulse| {
            for _ in 0..30 {
                std::thread::sleep(LOOK);
                pulse.beat();
            }
        };
        assert!(watch("slow".to_owned(), Some(LOOK * 20), slow).is_ok());
    }
}
