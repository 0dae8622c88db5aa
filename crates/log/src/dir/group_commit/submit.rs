//! A data directory's group commits, as its logs see them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use norn_env::disk::File;
use norn_protocol::types::Offset;

use super::queue::{Queue, Submission};
use crate::dir::tails::Tails;
use crate::durability::{
    DeferredWrite, EpochFuture, FileChange, FileChangeFuture, GroupCommit, LogKey, SyncFuture, SyncRequest,
};
use crate::epoch_changes::EpochChange;

pub(in crate::dir) struct Submit {
    pub queue: Arc<Queue>,
    pub tails: Arc<Tails>,
}

#[cfg(test)]
impl Submit {
    pub fn without_tails(queue: &Arc<Queue>) -> Submit {
        Submit { queue: queue.clone(), tails: Arc::default() }
    }
}

impl GroupCommit for Submit {
    fn submit(&self, request: SyncRequest) -> SyncFuture {
        let (reply, flush) = SyncFuture::channel();
        self.queue.submitted_bytes.fetch_add(request.ranges.iter().map(|range| range.len).sum(), Relaxed);
        self.queue.push(request.log, Submission::Sync(request, reply));
        flush
    }

    fn change_file(&self, log: LogKey, change: FileChange) -> FileChangeFuture {
        let (reply, flush) = FileChangeFuture::channel();
        self.queue.push(log, Submission::FileChange(change, reply));
        flush
    }

    fn change_epochs(&self, log: LogKey, change: EpochChange) -> EpochFuture {
        let (reply, flush) = EpochFuture::channel();
        self.queue.push(log, Submission::Epochs(change, reply));
        flush
    }

    fn commit_now(&self) {
        self.queue.commit_now();
    }

    fn should_save_epochs(&self) -> bool {
        self.queue.should_save_epochs.load(Relaxed)
    }

    fn set_high_watermark(&self, log: LogKey, to: Offset) {
        self.queue.set_high_watermark(log, to);
    }

    fn claim_early_sync(&self, bytes: u64) -> bool {
        self.queue.claim_early_sync(bytes)
    }

    fn defer_write(
        &self,
        log: &Arc<str>,
        segment: Offset,
        file: &File,
        position: u64,
        pieces: &[Bytes],
    ) -> Option<DeferredWrite> {
        self.tails.defer(log, segment, file, position, pieces)
    }
}
