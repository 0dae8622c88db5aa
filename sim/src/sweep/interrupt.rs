//! Handles Ctrl-C as a request to stop and keep the current results.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static REQUESTED: AtomicBool = AtomicBool::new(false);

/// From now on the first SIGINT or SIGTERM requests a stop, and the second ends the process.
pub fn watch() {
    for signal in [libc::SIGINT, libc::SIGTERM] {
        // SAFETY: the handler is a function of the right type that only does what a handler may.
        unsafe { libc::signal(signal, on_signal as extern "C" fn(libc::c_int) as usize) };
    }
}

/// Whether a stop was requested.
pub fn requested() -> bool {
    REQUESTED.load(Relaxed)
}

extern "C" fn on_signal(signal: libc::c_int) {
    REQUESTED.store(true, Relaxed);
    // SAFETY: takes no pointer.
    unsafe { libc::signal(signal, libc::SIG_DFL) };
}
