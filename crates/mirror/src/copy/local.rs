//! The operations of a copier on a partition that this broker leads.

use std::{fmt, sync::Arc};

use norn_core::mirror::{Position, Run, source_epoch};
use norn_env::{
    budget::Permit,
    clock::{self, Duration},
    task,
};
use norn_log::ReadError;
use norn_partition::partition::{MirroredAppend, Partition};
use norn_protocol::{
    ErrorCode,
    batch::Batch,
    types::{LeaderEpoch, Offset},
};
use tokio::sync::oneshot;

/// The timeout of a local operation. It is shorter than the timeout of a fetch, which may wait for the memory that an append
/// holds.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A partition in one epoch of its leader.
#[derive(Clone, PartialEq)]
pub(super) struct Local {
    pub partition: Arc<Partition>,
    pub epoch: LeaderEpoch,
}

impl fmt::Display for Local {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.partition.topic(), self.partition.index())
    }
}

impl Local {
    /// Reads the log's end position. A write in progress may make the result stale, in which case the next append is rejected.
    pub async fn position(self) -> Result<Position, ErrorCode> {
        let view = self.partition.view();
        let mut log = view.log.clone();
        // The last batch still provides the epoch after the log start offset has moved past it.
        log.start = log.segments[0].base();
        let unknown = Position { end: log.end, epoch: LeaderEpoch::NONE };
        if log.start >= log.end {
            return Ok(unknown);
        }

        let active = &log.segments[log.segments.len() - 1];
        let limit = norn_log::FilePosition { segment: active.base(), byte: active.size() };
        let read =
            clock::timeout_at(clock::now() + TIMEOUT, log.read_verified(log.end.plus(-1), 0, limit)).await;
        match read.map_err(|_| ErrorCode::RequestTimedOut)? {
            Ok(bytes) => {
                let batches = Batch::split_all(bytes.unwrap_or_default()).unwrap_or_default();
                Ok(batches.first().map_or(unknown, |last| Position { epoch: source_epoch(last), ..unknown }))
            }
            Err(ReadError::Corrupt { .. }) if view.log.start >= log.end => Ok(unknown),
            Err(cause @ ReadError::Corrupt { first, .. }) => {
                self.partition.log_read_error(&cause);
                // While another replica may still repair the batch, it is worth waiting for the epoch.
                match view.corrupt_code(first) {
                    ErrorCode::CorruptMessage => Ok(unknown),
                    repairable => Err(repairable),
                }
            }
            Err(_) => Err(ErrorCode::KafkaStorageError),
        }
    }

    /// Puts the run into the partition's queue at once, which keeps the order of runs. The future ends when it is committed.
    pub fn append(&self, run: Run, permit: Permit) -> impl Future<Output = Result<(), ErrorCode>> + use<> {
        let (reply, receiver) = oneshot::channel();
        let local = self.clone();
        let deadline = clock::now() + TIMEOUT;
        let permit = Arc::new(permit);
        self.partition.append_mirrored(MirroredAppend {
            epoch: self.epoch,
            run,
            permit: permit.clone(),
            deadline,
            reply,
        });
        async move {
            let response = task::wait(
                || format!("the copied records of {local}"),
                clock::timeout_at(deadline, receiver),
            )
            .await;
            drop(permit);
            response
                .map_err(|_| ErrorCode::RequestTimedOut)?
                .map_err(|_| ErrorCode::NotLeaderOrFollower)?
                .map(drop)
                .map_err(|error| error.code())
        }
    }

    /// Advances the log start. After a failure the start still differs from the source's, so the copier asks again.
    pub async fn trim(self, start: Offset) {
        let deadline = clock::now() + TIMEOUT;
        let Ok(done) = self.partition.follow_source_start(start, deadline).await else { return };
        let _ = task::wait(|| format!("the new start of {self}"), clock::timeout_at(deadline, done)).await;
    }
}
