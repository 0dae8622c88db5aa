//! The operations that are too rare or too slow to run within a shard.

use norn_protocol::types::Offset;
use tokio::sync::OwnedSemaphorePermit;

use crate::partition::{
    actor::log_state::LogOrder,
    mailbox::{
        control::StopReason,
        message::{CleanerRequest, ReceivedAppend},
    },
    write::pending_acks::DeletionReply,
};

/// An operation that a partition must offload to a temporary task.
pub(in crate::partition) enum Operation {
    Order(LogOrder),
    /// Deletes expired segments, with a permit of the data directory.
    Retention(OwnedSemaphorePermit),
    /// Stores a snapshot of the producer state next to the log, so that a recovery reads only later batches.
    ProducerSnapshot,
    /// Fetches the producer state that the log lacks before it can accept these records.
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
