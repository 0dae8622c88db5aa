//! Notices a task that blocks a thread of the executor, and reports that thread's stack. Production only: the simulator has a
//! watchdog of its own.
//!
//! Each thread counts the beginnings and ends of its polls. The watchdog's thread sends a signal to one whose count stays odd. The
//! signal's handler only stores return addresses, since the thread may be blocked inside the allocator.

use std::fmt::Write;
use std::io;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::log_limit::LogLimit;
use crate::os;
use crate::sync::Mutex;

/// The pause between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum duration of a poll, in checks. Counting checks instead of time keeps a suspended process from appearing blocked.
const CHECKS_MAX: u32 = 4;
/// The least time between two reports, since resolving a stack reads the program's debug information.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// No other part of the process uses this signal, and by default it is ignored.
const SIGNAL: libc::c_int = libc::SIGURG;
const FRAMES_MAX: usize = 64;

static THREADS: Mutex<Vec<Weak<Thread>>> = Mutex::new(vec![]);
/// The return addresses of the signalled thread, and their number once all are stored.
static FRAMES: [AtomicUsize; FRAMES_MAX] = [const { AtomicUsize::new(0) }; FRAMES_MAX];
static FRAME_COUNT: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static THIS_THREAD: Arc<Thread> = Thread::register();
}

/// A thread that polls tasks.
struct Thread {
    id: os::ThreadId,
    /// Odd during a poll.
    count: AtomicU64,
    /// The count at the last check, and for how many checks it has not changed. Only the watchdog uses them.
    checked: AtomicU64,
    unchanged: AtomicU32,
}

impl Thread {
    fn register() -> Arc<Thread> {
        let id = os::current_thread();
        let thread = Arc::new(Thread { id, count: 0.into(), checked: 0.into(), unchanged: 0.into() });
        let mut threads = THREADS.lock();
        threads.retain(|thread| thread.strong_count() > 0);
        threads.push(Arc::downgrade(&thread));
        thread
    }

    /// Returns for how many checks the current poll has lasted.
    fn check(&self) -> u32 {
        let count = self.count.load(Ordering::Relaxed);
        let is_same_poll = self.checked.swap(count, Ordering::Relaxed) == count && count % 2 == 1;
        let unchanged = if is_same_poll { self.unchanged.load(Ordering::Relaxed) + 1 } else { 0 };
        self.unchanged.store(unchanged, Ordering::Relaxed);
        unchanged
    }
}

/// Runs `f`. The watchdog observes this thread meanwhile if `watched` is set; otherwise the thread may block.
pub(crate) fn during<T>(watched: bool, f: impl FnOnce() -> T) -> T {
    let was_watched = set_watched(watched);
    let output = f();
    set_watched(was_watched);
    output
}

fn set_watched(watched: bool) -> bool {
    THIS_THREAD.with(|thread| {
        let count = thread.count.load(Ordering::Relaxed);
        thread.count.store((count | 1) + 1 + u64::from(watched), Ordering::Relaxed);
        count % 2 == 1
    })
}

/// Starts the watchdog's thread, which runs until the process ends. It calls `report` with the time for which a task has not
/// yielded, a second or more, and with that task's stack; at most once a minute.
pub fn start(report: impl Fn(Duration, String) + Send + 'static) -> io::Result<()> {
    // The unwinder initialises itself at its first use, which must not happen in the handler.
    backtrace::trace(|_| false);
    // SAFETY: the handler has the right type. `signal` of the C library restarts interrupted calls.
    if unsafe { libc::signal(SIGNAL, store_frames as extern "C" fn(libc::c_int) as usize) } == libc::SIG_ERR {
        return Err(io::Error::last_os_error());
    }
    let mut reports = LogLimit::new(REPORT_INTERVAL);
    let watch = move || loop {
        std::thread::sleep(CHECK_INTERVAL);
        let threads = THREADS.lock().clone();
        for thread in threads.iter().filter_map(Weak::upgrade) {
            let checks = thread.check();
            if checks >= CHECKS_MAX && reports.admit(Instant::now()) {
                report(CHECK_INTERVAL * checks, stack_of(&thread));
            }
        }
    };
    std::thread::Builder::new().name("norn-watchdog".into()).spawn(watch).map(drop)
}

extern "C" fn store_frames(_: libc::c_int) {
    let mut count = 0;
    // SAFETY: the unwinders of Linux and macOS may be used by several threads at once.
    unsafe {
        backtrace::trace_unsynchronized(|frame| {
            FRAMES[count].store(frame.ip() as usize, Ordering::Relaxed);
            count += 1;
            count < FRAMES_MAX
        });
    }
    FRAME_COUNT.store(count, Ordering::Release);
}

/// The functions that a thread is in, one per line, from the innermost to the task's poll.
fn stack_of(thread: &Thread) -> String {
    FRAME_COUNT.store(0, Ordering::Relaxed);
    os::signal_thread(thread.id, SIGNAL);
    std::thread::sleep(CHECK_INTERVAL);
    let mut stack = String::new();
    for frame in &FRAMES[..FRAME_COUNT.load(Ordering::Acquire)] {
        backtrace::resolve(frame.load(Ordering::Relaxed) as *mut _, |symbol| {
            let Some(name) = symbol.name() else { return };
            let _ = match symbol.filename() {
                Some(file) => {
                    writeln!(stack, "{name:#} at {}:{}", file.display(), symbol.lineno().unwrap_or(0))
                }
                // A build without line tables still has the names of its functions.
                None => writeln!(stack, "{name:#}"),
            };
        });
    }
    backtrace::clear_symbol_cache();

    // The handler's frames come before those of the task, and the executor's come after.
    let own = stack.lines().skip_while(|line| !line.contains("store_frames")).skip(1);
    let is_registry =
        |line: &str| line.contains("wait_report/registry.rs") || line.contains("wait_report::registry");
    let own: Vec<&str> = own.take_while(|line| !is_registry(line)).collect();
    if own.is_empty() {
        format!("unknown: thread {} waits in the kernel, or the program has no symbols", thread.id)
    } else {
        own.join("\n")
    }
}
