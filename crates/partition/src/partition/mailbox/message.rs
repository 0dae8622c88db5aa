//! The messages that a partition receives through its queue, in the order in which they are sent.

use std::{collections::BTreeSet, sync::Arc};

use norn_core::{
    mirror::Run,
    producer::{Digests, Ending, Predecessor, ProduceError, ProducerState, ProducerTable, Suspect, Verified},
    replica::{Acks, Body, Message as ReplicaMessage},
    txn::Verification,
};
use norn_env::{budget::Permit, clock::Instant};
use norn_log::{Applied, CleaningStep, LogConfig, LogView};
use norn_protocol::{
    ErrorCode,
    batch::Batch,
    types::{LeaderEpoch, NodeId, Offset, ProducerId},
};
use tokio::sync::oneshot;

/// The length of the queue. When it is full, the connections of this partition's producers stop reading.
pub(in crate::partition) const QUEUE_LEN: usize = 1024;

/// Requests for data, from clients and from coordinators.
#[derive(Debug)]
pub(in crate::partition) enum Message {
    // The request is boxed, because an idle partition keeps a few queue slots allocated.
    Produce(Box<Produce>),
    /// Records of the leader for this follower.
    Append(Box<ReceivedAppend>),
    Cleaner(Box<CleanerRequest>),
    Leader(Box<LeaderRequest>),
    /// Advances the log start offset. The reply is the new one.
    DeleteRecords {
        before: Offset,
        reply: oneshot::Sender<Result<Offset, ErrorCode>>,
    },
    Mirrored(Box<MirroredAppend>),
    /// Like `DeleteRecords`, but follows the log start offset of a mirror's source.
    SourceStart {
        start: Offset,
        reply: oneshot::Sender<Result<Offset, ErrorCode>>,
    },
    /// Requests the states of producers with ids above `after`, in ascending order.
    DescribeProducers {
        after: Option<ProducerId>,
        reply: oneshot::Sender<Result<Vec<ProducerState>, ErrorCode>>,
    },
}

/// Whether the message is a request, whose sender waits for a reply. The leader does not wait for an Append.
pub(in crate::partition) fn is_request(message: &Message) -> bool {
    !matches!(message, Message::Append(_))
}

/// A question for the leader of one epoch. The reply channel closes if this replica cannot answer it.
#[derive(Debug)]
pub(in crate::partition) struct LeaderRequest {
    pub epoch: LeaderEpoch,
    pub question: LeaderQuestion,
}

#[derive(Debug)]
pub enum LeaderQuestion {
    /// See [`Suspects::list`](norn_core::producer::Suspects::list).
    Suspects { overdue_below: Offset, reply: oneshot::Sender<Vec<Suspect>> },
    /// Clears a suspect transaction, because its coordinator confirms that it is still open.
    Clear { suspect: Suspect, reply: oneshot::Sender<()> },
    /// Asks for the committed offset below which all producers have expired.
    ActiveFrom { reply: oneshot::Sender<Offset> },
    /// Asks for the producer state for a replica whose log begins at `start`.
    ProducersBefore { start: Offset, reply: oneshot::Sender<ProducerTable> },
    /// Gives the leader producer state from the object store, from which it takes the producers that it lacks. `is_complete`
    /// means that no producer was omitted.
    Inherit { earlier: Box<ProducerTable>, is_complete: bool, reply: oneshot::Sender<()> },
}

/// Appends one validated batch.
#[derive(Debug)]
pub struct Produce {
    pub batch: Batch,
    pub acks: Acks,
    pub deadline: Instant,
    pub origin: Origin,
    pub predecessor: Predecessor,
    /// The digests of the batch as it was sent, if the view's foreign batches may contain it.
    pub digests: Option<Digests>,
    pub reply: oneshot::Sender<Result<Produced, ProduceError>>,
}

/// Appends the records of a mirror's source, if this replica leads in `epoch` and its log ends where they begin.
#[derive(Debug)]
pub struct MirroredAppend {
    pub epoch: LeaderEpoch,
    pub run: Run,
    /// The memory permit for the records. If the disk hangs, they stay in the queue after their sender has timed out.
    pub permit: Arc<Permit>,
    pub deadline: Instant,
    pub reply: oneshot::Sender<Result<Produced, ProduceError>>,
}

/// An Append of the leader, with its records.
#[derive(Debug)]
pub struct ReceivedAppend {
    pub from: NodeId,
    pub message: ReplicaMessage,
    pub batches: Vec<Batch>,
    /// Covers the memory of the records, until they are written.
    pub permit: Option<Permit>,
}

impl ReceivedAppend {
    pub fn bytes(&self) -> usize {
        self.batches.iter().map(|batch| batch.bytes.len()).sum()
    }

    /// Takes over the records of `next` if they continue these, so that one write and one acknowledgement serve both. Returns whether it did.
    pub fn extend(&mut self, next: &mut ReceivedAppend) -> bool {
        let (Body::Append(own), Body::Append(more)) = (&mut self.message.body, &next.message.body) else {
            return false;
        };
        // Only the first batch of an Append may begin before its position.
        let is_adjacent = next.batches.first().is_none_or(|first| first.header.base_offset == own.end);
        let is_extended =
            (self.from, self.message.id) == (next.from, next.message.id) && is_adjacent && own.extend(more);
        if is_extended {
            self.batches.append(&mut next.batches);
        }
        is_extended
    }
}

/// The sender of a batch, which determines the checks before the append.
#[derive(Debug)]
pub enum Origin {
    Client,
    /// A client, with a transactional batch.
    Transaction(Box<TxnMembership>),
    /// The batch is the marker of this request.
    Marker(Ending),
    /// A coordinator of this broker, which loaded the log in this leader epoch. The partition rejects its appends in any
    /// other epoch, and after a newer coordinator of the same epoch has announced itself.
    Coordinator {
        epoch: LeaderEpoch,
        incarnation: CoordinatorIncarnation,
    },
    /// A group coordinator, with the offsets of a transaction that it has verified.
    CoordinatorInTransaction {
        epoch: LeaderEpoch,
        incarnation: CoordinatorIncarnation,
        verified: Verified,
    },
    /// A group coordinator, with the marker of this request.
    CoordinatorMarker {
        epoch: LeaderEpoch,
        incarnation: CoordinatorIncarnation,
        ending: Ending,
    },
}

/// A client's claim that its batch belongs to an ongoing transaction.
#[derive(Debug)]
pub struct TxnMembership {
    pub question: Verification,
    /// The coordinator's response, once the partition has asked.
    pub verified: Option<Verified>,
}

/// Numbers the coordinators that this process starts for a partition: a newer one has a higher number, also within one
/// leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CoordinatorIncarnation(pub u64);

/// The reply to a [`Produce`], once the batch is as durable as its `acks` setting requires.
#[derive(Clone, Copy, Debug)]
pub struct Produced {
    pub base_offset: Offset,
    /// Set if the topic has `message.timestamp.type=LogAppendTime`.
    pub log_append_time: Option<i64>,
    pub log_start: Offset,
    /// Nothing was written, since the log has the batch or the marker already.
    pub is_duplicate: bool,
}

/// A cleaner's request to a partition. The reply channel closes if the log cannot be cleaned now.
#[derive(Debug)]
pub enum CleanerRequest {
    /// Closes the active segment.
    Roll { reply: oneshot::Sender<()> },
    /// Announces a pass over this view, in which records below `end` replace older ones. The reply is `None` if the disk is full.
    Begin { view: LogView, end: Offset, reply: oneshot::Sender<Option<PassStart>> },
    /// Makes a result of the pass part of the log.
    Apply { step: CleaningStep, reply: oneshot::Sender<Applied> },
}

/// The inputs of a pass other than the partition's view.
#[derive(Debug)]
pub struct PassStart {
    /// The producers that have not expired.
    pub producers: BTreeSet<ProducerId>,
    pub config: LogConfig,
}
