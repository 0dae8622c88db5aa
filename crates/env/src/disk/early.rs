//! An fsync that starts right after its write on the same thread, which saves a round trip to the caller.
//!
//! Each file has at most one such early fsync. The next [`sync_data`](super::File::sync_data) returns its outcome. All later ones
//! return its error too, since the operating system reports an error only once.

use std::io;
use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt, Shared};

use crate::sync::{Mutex, MutexGuard};

/// An error that several callers can get.
#[derive(Clone, Debug)]
struct Failure(Arc<io::Error>);

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> io::Error {
        let Failure(error) = failure;
        match error.raw_os_error() {
            Some(code) => io::Error::from_raw_os_error(code),
            None => io::Error::new(error.kind(), error.to_string()),
        }
    }
}

type Outcome = Shared<BoxFuture<'static, Result<(), Failure>>>;

/// The early sync of a file.
#[derive(Default)]
pub(super) struct EarlySync(Mutex<State>);

#[derive(Default)]
struct State {
    /// Number of changes of the file that have begun.
    changes: u64,
    /// The running fsync, and the number of changes that had started when its write did.
    under_way: Option<(u64, Outcome)>,
}

impl EarlySync {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Counts a write, truncation or allocation that begins. Returns its number.
    pub fn change(&self) -> u64 {
        let mut state = self.state();
        state.changes += 1;
        state.changes
    }

    /// Returns whether an early fsync has started and has not been awaited yet. In that case no other may start.
    pub fn is_under_way(&self) -> bool {
        self.state().under_way.is_some()
    }

    /// Stores the sync that follows the change with this number.
    pub fn begun(&self, change: u64, sync: impl Future<Output = io::Result<()>> + Send + 'static) {
        let outcome = sync.map(|synced| synced.map_err(|error| Failure(Arc::new(error))));
        self.state().under_way = Some((change, outcome.boxed().shared()));
    }

    /// Waits for the early sync, if there is one. Returns whether it covers all changes so far.
    pub async fn join(&self) -> io::Result<bool> {
        let (change, outcome, covers) = {
            let state = self.state();
            let Some((change, outcome)) = &state.under_way else { return Ok(false) };
            (*change, outcome.clone(), *change == state.changes)
        };
        outcome.await?;
        let mut state = self.state();
        if state.under_way.as_ref().is_some_and(|(of, _)| *of == change) {
            state.under_way = None;
        }
        Ok(covers)
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    fn join(early: &EarlySync) -> io::Result<bool> {
        early.join().now_or_never().expect("the sync has ended")
    }

    #[test]
    fn an_early_sync_covers_its_write_and_no_later_change() {
        let early = EarlySync::default();
        assert!(!join(&early).unwrap());
        let change = early.change();
        early.begun(change, ready(Ok(())));
        assert!(early.is_under_way());
        assert!(join(&early).unwrap());
        assert!(!early.is_under_way());

        let change = early.change();
        early.change();
        early.begun(change, ready(Ok(())));
        assert!(!join(&early).unwrap());
    }

    #[test]
    fn every_caller_gets_the_error_of_an_early_sync() {
        let early = EarlySync::default();
        let change = early.change();
        early.begun(change, ready(Err(io::Error::from_raw_os_error(libc::EIO))));
        early.change();
        for _ in 0..2 {
            assert_eq!(join(&early).unwrap_err().raw_os_error(), Some(libc::EIO));
        }
    }
}
