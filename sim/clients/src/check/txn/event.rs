//! The observations of transactional clients. Each transaction has a number that is unique in the history.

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
    /// A transaction began. `is_exposed` is set if a delayed request of an earlier transaction may end it, because both have the
    /// same epoch (before KIP-890).
    Began { txn: u64, client: u32, id: Arc<str>, is_exposed: bool, at: Duration },
    /// A batch with `count` records from `first` on was acknowledged.
    Written { tp: TopicPartition, first: TxnRecord, count: u32 },
    /// A group's offset at the end of `consumed` was added to the transaction. `lookup` is the OffsetFetch from which the
    /// client's position derives.
    OffsetWritten {
        txn: u64,
        group: Arc<str>,
        tp: TopicPartition,
        consumed: Range<i64>,
        lookup: Lookup,
        span: Span,
    },
    /// The client sent its first commit request. A transaction without this event must abort.
    CommitSent { txn: u64, at: Duration },
    /// The commit got a definite response. Without this event, either outcome is right.
    CommitDone { txn: u64, is_committed: bool, at: Duration },
    /// A transaction got this error, although it had not timed out and no other producer used its id. A fault within `span` may
    /// explain the error.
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
    Unreadable {
        client: u32,
        tp: TopicPartition,
        offset: i64,
        detail: String,
        /// Whether the broker has sent invalid bytes, which no fault explains.
        #[serde(default)]
        has_bad_bytes: bool,
        at: Duration,
    },
    /// An OffsetFetch returned. `found` has the offset, and the transaction named in the offset's metadata. `is_stable` is set if
    /// the request had `require_stable`.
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
