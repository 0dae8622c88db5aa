//! Limits how many tests of a process run at once.
//!
//! The test harness starts one test per core, and all of them share the process's limit of open files. On a machine with many
//! cores and a limit of 1,024, their brokers would reject connections.

use std::sync::{Condvar, Mutex, PoisonError};

use crate::descriptors;

/// Descriptors per test. This covers a cluster of brokers, and the part of the limit that their clients may not use.
const DESCRIPTORS_PER_TEST: u64 = 256;

static TAKEN: Mutex<u64> = Mutex::new(0);
static RELEASED: Condvar = Condvar::new();

/// The permission for one test to run, until it is dropped.
pub(super) struct Slot(());

impl Slot {
    /// Raises the limit of open files, as a broker does at startup, and blocks until a slot is free.
    pub(super) fn take() -> Slot {
        // A sandbox may forbid raising the limit. The lower limit then applies.
        let _ = descriptors::raise_limit();
        let limit = descriptors::limit().expect("a process can read its own limits");
        let slots = (limit / DESCRIPTORS_PER_TEST).max(1);

        let taken = TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = RELEASED.wait_while(taken, |taken| *taken >= slots);
        let mut taken = waited.unwrap_or_else(PoisonError::into_inner);
        *taken += 1;
        Slot(())
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        *TAKEN.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        RELEASED.notify_one();
    }
}
