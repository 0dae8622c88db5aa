//! Shared syncs of a disk's root. Each new log adds a name there, and one sync makes all of them durable.
//!
//! A caller waits for the next fsync, never for the running one, which may have started before the caller's directory entry
//! existed.

use std::io;
use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt, Shared, WeakShared};

use super::back;
use crate::sync::Mutex;

type Sync = BoxFuture<'static, Result<(), Arc<io::Error>>>;

/// The fsyncs that callers are waiting for. Each caller polls its own fsync and the earlier ones.
#[derive(Default)]
struct State {
    running: Option<WeakShared<Sync>>,
    next: Option<WeakShared<Sync>>,
}

/// The shared syncs of one root.
#[derive(Default)]
pub(super) struct RootSync(Arc<Mutex<State>>);

impl RootSync {
    /// Makes all earlier changes in the root durable.
    pub(super) async fn run(&self, disk: &back::Disk) -> io::Result<()> {
        let sync = self.join(disk);
        sync.await.map_err(|error| match error.raw_os_error() {
            Some(code) => io::Error::from_raw_os_error(code),
            None => io::Error::new(error.kind(), error.to_string()),
        })
    }

    fn join(&self, disk: &back::Disk) -> Shared<Sync> {
        let mut state = self.0.lock();
        if let Some(next) = state.next.as_ref().and_then(WeakShared::upgrade) {
            return next;
        }

        let before = state.running.as_ref().and_then(WeakShared::upgrade);
        let shared = self.0.clone();
        let disk = disk.clone();
        let sync = async move {
            if let Some(before) = before {
                // The previous fsync's result is reported only to its own callers.
                let _ = before.await;
            }
            {
                let mut state = shared.lock();
                state.running = state.next.take();
            }
            disk.sync_dir("").await.map_err(Arc::new)
        };
        let sync = sync.boxed().shared();
        state.next = sync.downgrade();
        sync
    }
}
