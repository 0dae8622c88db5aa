//! The coordinator's input: requests, outcomes of its actions, and passing time.

use std::sync::Arc;

use norn_protocol::types::{ErrorCode, Offset, ProducerId};

use super::state::{Producer, TopicPartition};
use crate::group::{AppendToken, Slot};

/// An event for the coordinator. `id` is a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Request {
        slot: Slot,
        id: Arc<str>,
        request: Request,
    },
    /// A partition's leader asks whether any id has an open transaction of this producer with that partition.
    FindOpen {
        slot: Slot,
        producer_id: ProducerId,
        partition: TopicPartition,
    },
    /// The records of an append are committed, from this offset on; or they were rejected, and are not in the log. If neither is
    /// certain, the caller unloads the coordinator instead.
    Appended {
        token: AppendToken,
        result: Result<Offset, ErrorCode>,
    },
    /// `None` if the broker has no unused producer id now.
    ProducerIdAllocated {
        id: Arc<str>,
        producer_id: Option<ProducerId>,
    },
    /// Each partition of the prepared transaction has committed its marker, or is deleted.
    MarkersWritten {
        id: Arc<str>,
    },
    /// The time of `Coordinator::next_deadline` has come.
    DeadlineReached,
}

/// A request for one transactional id. Its response is the producer that owns the id afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// InitProducerId. A client that names its `expected` producer only wants a new epoch, and fences nobody else (KIP-360).
    Init { timeout_ms: i32, expected: Option<Producer> },
    /// AddPartitionsToTxn, AddOffsetsToTxn, or the first write to a partition in the second protocol version. The caller has
    /// checked that the partitions exist.
    Add { producer: Producer, partitions: Vec<TopicPartition>, is_version_2: bool },
    /// The first write to a partition in the first protocol version.
    Verify { producer: Producer, partition: TopicPartition },
    /// EndTxn. In the second protocol version each transaction has its own epoch.
    End { producer: Producer, is_commit: bool, is_version_2: bool },
    /// A partition's leader cannot tell the producer's ongoing transaction from an aborted one. The transaction is aborted as if
    /// it had timed out.
    Abort { producer: Producer },
}
