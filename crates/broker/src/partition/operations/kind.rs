//! The operations that are too rare or too slow to run within a shard.

use norn_protocol::types::Offset;
use tokio::sync::OwnedSemaphorePermit;

use crate::partition::{
    control_mailbox::StopReason,
    log_state::LogOrder,
    message::{CleanerRequest, ReceivedAppend},
    pending_acks::DeletionReply,
};

/// What a partition needs a task for.
pub(in crate::partition) enum Operation {
    Order(LogOrder),
    /// Deletes expired segments, with a permit of the data directory.
    Retention(OwnedSemaphorePermit),
    /// Stores the producers' states beside the log, so that a recovery reads only later batches.
    ProducerSnapshot,
    /// Gets the producers that the log lacks before it can take these records.
    Seed(Box<ReceivedAppend>),
    Cleaner(Box<CleanerRequest>),
    DeleteRecords {
        before: Offset,
        reply: DeletionReply,
    },
    SourceStart {
        start: Offset,
        reply: DeletionReply,
    },
    Stop(StopReason),
}
