//! What the clients of transactions observe. Each transaction has a number that is unique in the history.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::check::{Span, TopicPartition};

/// A record of a transaction, with its index in that transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TxnRecord {
    pub offset: i64,
    pub txn: u64,
    pub index: u32,
}

/// An OffsetFetch, and the index of the broker that answered it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lookup {
    pub broker: usize,
    pub span: Span,
}

/// One observation about transactions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TxnEvent {
    /// A new producer got the transactional id, which fences all earlier ones.
    Initialized { id: Arc<str>, span: Span },
    /// A transaction began. `is_exposed`: a delayed request of an earlier one may end it, since both have one epoch (before KIP-890).
    Began { txn: u64, client: u32, id: Arc<str>, is_exposed: bool, at: Duration },
    /// A batch with `count` records from `first` on was acknowledged.
    Written { tp: TopicPartition, first: TxnRecord, count: u32 },
    /// A group's offset at the end of `consumed` was accepted into the transaction. The client's position goes back to `lookup`.
    OffsetWritten {
        txn: u64,
        group: Arc<str>,
        tp: TopicPartition,
        consumed: Range<i64>,
        lookup: Lookup,
        span: Span,
    },
    /// The client began to ask for the commit. A transaction without this event must abort.
    CommitSent { txn: u64, at: Duration },
    /// The commit got a definite answer. Without this event, either outcome is right.
    CommitDone { txn: u64, is_committed: bool, at: Duration },
    /// A transaction got this error, although it was in time and had no rival. A fault within `span` may explain it.
    Failed { txn: u64, client: u32, error: i16, span: Span },
    /// A `read_committed` reader moved over `offsets`, and got these records. `last_base` is the base offset of the last batch.
    Read {
        client: u32,
        tp: TopicPartition,
        offsets: Range<i64>,
        records: Vec<TxnRecord>,
        last_base: Option<i64>,
        last_stable: i64,
        hw: i64,
        span: Span,
    },
    /// A share consumer with `read_committed` acquired these records.
    Acquired { client: u32, tp: TopicPartition, records: Vec<TxnRecord>, at: Duration },
    /// ListOffsets with `read_committed` returned the latest offset.
    LastStable { client: u32, tp: TopicPartition, offset: i64, span: Span },
    /// A reader got CORRUPT_MESSAGE or invalid bytes.
    Unreadable { client: u32, tp: TopicPartition, offset: i64, detail: String, at: Duration },
    /// OffsetFetch found an offset with the transaction that its metadata names, or none. `is_stable`: with `require_stable`.
    OffsetFetched {
        group: Arc<str>,
        tp: TopicPartition,
        found: Option<(i64, u64)>,
        is_stable: bool,
        lookup: Lookup,
    },
    /// The final read reached the partition's high watermark.
    ReadBack { tp: TopicPartition },
    /// The final reader gave up waiting: for a partition, or for a coordinator.
    Stuck { tp: Option<TopicPartition>, detail: String, at: Duration },
}
