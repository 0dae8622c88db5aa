//! The state that the partitions of one data directory share.

use std::sync::Arc;

use futures::{FutureExt, future::BoxFuture};
use norn_log::dir::LogDir;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of partitions per directory that delete expired segments concurrently: enough to share a disk's fsyncs,
/// and few enough to bound their tasks. Each directory has its own limit, so that one that hangs delays no other.
const DELETING_MAX: usize = 64;

pub(in crate::partition) struct SharedDir {
    pub logs: LogDir,
    deleting: Arc<Semaphore>,
}

impl SharedDir {
    pub fn new(logs: LogDir) -> Arc<Self> {
        Arc::new(SharedDir { logs, deleting: Arc::new(Semaphore::new(DELETING_MAX)) })
    }

    /// Waits until a partition may delete its expired segments.
    pub fn permit_retention(&self) -> BoxFuture<'static, OwnedSemaphorePermit> {
        let acquired = self.deleting.clone().acquire_owned();
        acquired.map(|permit| permit.expect("the semaphore is never closed")).boxed()
    }
}
