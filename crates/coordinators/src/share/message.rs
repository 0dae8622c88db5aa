//! The messages that share sessions send to a share-partition's task, and its replies.

use std::sync::Arc;

use norn_core::{
    metadata::GroupSettings,
    share::{AckError, Acks, Holder, Offsets},
};
use norn_env::{clock::Instant, disk::File};
use norn_partition::partition::ReadySet;
use norn_protocol::{ErrorCode, fetch::Part};
use tokio::sync::oneshot;

pub(super) enum Message {
    Join(Join),
    Acquire(Acquire),
    Acknowledge {
        holder: Holder,
        acks: Acks,
        renewed_until: Instant,
        reply: oneshot::Sender<Result<(), AckError>>,
    },
}

/// The result of acknowledgements. A closed channel means an unknown outcome.
pub type Acknowledged = oneshot::Receiver<Result<(), AckError>>;

pub(super) struct Join {
    pub holder: Holder,
    pub waker: Waker,
    /// Closes when the session drops its link.
    pub present: oneshot::Receiver<()>,
}

/// Tells a session to ask for a partition's records again.
#[derive(Clone)]
pub struct Waker {
    pub ready: Arc<ReadySet>,
    pub slot: u32,
}

impl Waker {
    pub(super) fn wake(&self) {
        self.ready.add(self.slot);
    }
}

pub(super) struct Acquire {
    pub holder: Holder,
    pub want: Want,
    pub reply: oneshot::Sender<Result<Offer, ErrorCode>>,
}

/// The remaining limits of a ShareFetch.
#[derive(Clone, Copy)]
pub struct Want {
    /// The maximum number of records. The rest of the last batch may exceed it, unless `is_record_limit` is set.
    pub records_max: usize,
    pub is_record_limit: bool,
    /// The client's preferred length of acquired ranges.
    pub batch_size: usize,
    pub bytes_max: u64,
    /// No records are acquired if the partition has fewer bytes than this.
    pub bytes_min: u64,
    /// Whether the response has no records yet. Its first batch may exceed `bytes_max` (KIP-74).
    pub at_least_one_batch: bool,
    /// Whether tiered records that the cache lacks are loaded.
    pub may_load: bool,
    pub settings: GroupSettings,
    /// When the request has arrived.
    pub received: Instant,
}

/// The reply to a request for records. If it contains no records, the task wakes the session when some may be available.
pub enum Offer {
    Records(Delivery),
    Nothing,
    /// The state is being read or written, and there may be records after that.
    Postponed,
    /// The partition has only this many bytes, less than the minimum. 0 means that the member can get no records now.
    Short(u64),
    /// The next records are tiered, and not in the cache. The session is woken for them only if it has permitted their load.
    Uncached,
    /// The next records are near the delivery limit, and need a response of their own.
    Apart,
}

/// Whole batches, and the offsets in them that are now locked, with their delivery counts.
#[derive(Default)]
pub struct Delivery {
    pub batches: Vec<Part<File>>,
    pub acquired: Vec<(Offsets, i16)>,
    /// Whether the records are near the delivery limit, so the response gets no others.
    pub is_apart: bool,
}
