//! The interface between a partition's log and its disk: what the log submits to be made durable, and which changes of its
//! files the disk's journal must know.
//!
//! A log never syncs a segment itself. It submits the ranges that it wrote, and the disk decides whether to sync the files
//! in place or to copy the ranges into its journal. [`GroupCommitHandle::direct`] is the implementation without a journal:
//! each request syncs its own files.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, Shared};
use norn_env::disk::File;
use norn_env::sync::Mutex;
use norn_protocol::types::Offset;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use crate::epoch_changes::EpochChange;

/// Consecutive bytes of a segment. The header and the records of one batch need no allocation.
pub type Pieces = SmallVec<[Bytes; 2]>;

/// The longest range that is copied into the journal.
pub(crate) const COPIED_RANGE_BYTES_MAX: u64 = 64 << 10;

/// Identifies a log on its disk while it exists. The disk assigns the key when the log is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogKey(pub u64);

/// Bytes of one segment that were written and are not durable yet.
#[derive(Clone, Debug)]
pub struct DirtyRange {
    /// Base offset of the segment.
    pub segment: Offset,
    pub file: File,
    /// Position of the range in the file.
    pub position: u64,
    /// Length of the range in bytes.
    pub len: u64,
    /// The written bytes, in order, for the journal. Empty if the log has not kept them, because the range is large or the topic
    /// does not fsync. Such a range can only be fsynced in place.
    pub bytes: Pieces,
}

/// An append whose bytes are in the tail of their segment's file; see [`GroupCommit::defer_write`].
#[derive(Debug)]
pub struct DeferredWrite {
    /// The tail's own copy of the bytes.
    pub bytes: Bytes,
    /// Whether the caller must [write the tail](File::write_tail) now.
    pub is_tail_due: bool,
}

/// Ranges of one log that are to become durable.
#[derive(Clone, Debug)]
pub struct SyncRequest {
    pub log: LogKey,
    /// The ranges to sync, by rising offset. Without ranges, the request only waits for the log's earlier ones.
    pub ranges: SmallVec<[DirtyRange; 1]>,
    /// The log's flushed offset once this request and all earlier ones of the log are done.
    pub end: Offset,
}

/// A change of a log's files. The journal records it in order with the ranges: replaying an old range into a file that was
/// truncated or created again since would put old bytes over newer ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileChange {
    /// The segment's file was created empty. Ranges recorded before belong to an earlier file with that name.
    Created { segment: Offset },
    /// The segment is about to be truncated to `len` bytes, and the log to `end`. A replay without the matching
    /// [`FileChange::Truncated`] truncates the file at this place in the order.
    Truncating { segment: Offset, len: u64, end: Offset },
    /// The truncation is durable. A replay drops the parts of earlier ranges beyond `len`, and does not truncate the file, whose
    /// content is newer.
    Truncated { segment: Offset, len: u64, end: Offset },
    /// The segment's file was durably removed, so a replay ignores the ranges recorded earlier. It also ignores the ranges of a
    /// missing file, which was removed before the change could be recorded.
    Deleted { segment: Offset },
}

/// The reason why bytes cannot be made durable. The error is final for the open log, which never retries.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct SyncError {
    pub reason: Arc<str>,
    /// The disk had no space, and has lost nothing. The log may be opened again.
    pub is_full: bool,
}

impl SyncError {
    pub fn new(reason: impl Into<Arc<str>>) -> SyncError {
        SyncError { reason: reason.into(), is_full: false }
    }

    /// Returns the error for a flush future whose directory closed before its group commit ran.
    pub(crate) fn ended() -> SyncError {
        SyncError::new("the data directory is closed")
    }
}

/// A flush future. It resolves when its write is durable or has failed. Dropping it does not cancel the write.
///
/// The mutex is never locked. It makes the flush future `Sync`, so that a log with flush futures can be borrowed across an await.
#[must_use = "the write is not known to be durable until this future resolves"]
pub struct FlushFuture<T>(Mutex<Outcome<T>>);

enum Outcome<T> {
    Reply(oneshot::Receiver<Result<T, SyncError>>),
    Future(BoxFuture<'static, Result<T, SyncError>>),
}

/// Resolves with the flushed offset that a [`SyncRequest`] gives.
pub type SyncFuture = FlushFuture<Offset>;
/// Resolves when a [`FileChange`] is durable. Later writes must wait for it.
pub type FileChangeFuture = FlushFuture<()>;
/// Resolves with whether the journal has recorded a change of leader epochs. If not, the disk has no journal file, and the log must
/// write its own checkpoint file before any record of the epoch.
pub type EpochFuture = FlushFuture<bool>;

impl<T> FlushFuture<T> {
    pub fn new(outcome: impl Future<Output = Result<T, SyncError>> + Send + 'static) -> FlushFuture<T> {
        FlushFuture(Mutex::new(Outcome::Future(outcome.boxed())))
    }

    /// A flush future, and the sender that resolves it. Dropping the sender fails the flush future.
    pub(crate) fn channel() -> (oneshot::Sender<Result<T, SyncError>>, FlushFuture<T>) {
        let (reply, response) = oneshot::channel();
        (reply, FlushFuture(Mutex::new(Outcome::Reply(response))))
    }
}

impl<T> Future for FlushFuture<T> {
    type Output = Result<T, SyncError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.0.get_mut() {
            Outcome::Reply(response) => {
                response.poll_unpin(cx).map(|sent| sent.unwrap_or_else(|_| Err(SyncError::ended())))
            }
            Outcome::Future(outcome) => outcome.as_mut().poll(cx),
        }
    }
}

/// The group commits of a disk, as its logs see them.
///
/// Requests and changes of one log keep their order: their flush futures resolve in the order of submission, and once one has
/// failed all later ones fail.
pub trait GroupCommit: Send + Sync + 'static {
    fn submit(&self, request: SyncRequest) -> SyncFuture;
    fn change_file(&self, log: LogKey, change: FileChange) -> FileChangeFuture;
    /// Records a change of the log's leader epochs. It waits briefly, to share a group commit with those of other logs.
    fn change_epochs(&self, _log: LogKey, _change: EpochChange) -> EpochFuture {
        EpochFuture::new(async { Ok(false) })
    }
    /// Begins the next group commit without waiting for other logs.
    fn commit_now(&self) {}
    /// Returns whether the log should write its epochs to their checkpoint file, since those in the journal take too much of it.
    fn should_save_epochs(&self) -> bool {
        false
    }
    /// Records the log's high watermark with one of the next group commits. A crash before may lose it.
    fn set_high_watermark(&self, _log: LogKey, _to: Offset) {}
    /// Returns whether the caller may start its segment's fsync together with its next write, which it submits afterwards. Only
    /// one log at a time may do so, and only while there is no group commit to join. `bytes` is the write's length: a small write
    /// is copied into the journal instead.
    fn claim_early_sync(&self, _bytes: u64) -> bool {
        false
    }
    /// Adds a small append to the tail of its segment's file, if that pays off now. Otherwise the caller must write it. `log` is the
    /// log's directory. The caller must not acknowledge the append before it is durable.
    fn defer_write(
        &self,
        _log: &Arc<str>,
        _segment: Offset,
        _file: &File,
        _position: u64,
        _pieces: &[Bytes],
    ) -> Option<DeferredWrite> {
        None
    }
}

/// A disk's group commits, shared by its logs.
#[derive(Clone)]
pub struct GroupCommitHandle(Arc<dyn GroupCommit>);

impl GroupCommitHandle {
    pub fn new(group_commit: Arc<dyn GroupCommit>) -> GroupCommitHandle {
        GroupCommitHandle(group_commit)
    }

    /// Group commits without a journal: each flush future syncs the files of its request when it is polled. For tools and tests
    /// that open a single log.
    pub fn direct() -> GroupCommitHandle {
        GroupCommitHandle(Arc::new(Direct::default()))
    }
}

impl std::ops::Deref for GroupCommitHandle {
    type Target = dyn GroupCommit;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl fmt::Debug for GroupCommitHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GroupCommitHandle")
    }
}

type SharedOutcome = Shared<BoxFuture<'static, Result<Offset, SyncError>>>;

/// Each request waits for the log's previous one, then syncs its files one by one.
#[derive(Default)]
struct Direct {
    last: Mutex<BTreeMap<LogKey, SharedOutcome>>,
}

impl GroupCommit for Direct {
    fn submit(&self, request: SyncRequest) -> SyncFuture {
        let mut last = self.last.lock();
        let previous = last.get(&request.log).cloned();
        let log = request.log;
        let outcome = async move {
            if let Some(previous) = previous {
                previous.await?;
            }
            for range in request.ranges {
                range.file.sync_data().await.map_err(|e| failed_sync(range.file.path(), &e))?;
            }
            Ok(request.end)
        }
        .boxed()
        .shared();
        last.insert(log, outcome.clone());
        SyncFuture::new(outcome)
    }

    fn change_file(&self, _log: LogKey, _change: FileChange) -> FileChangeFuture {
        FileChangeFuture::new(async { Ok(()) })
    }
}

fn failed_sync(path: &str, error: &io::Error) -> SyncError {
    SyncError::new(format!("sync of {path} failed: {error}"))
}
