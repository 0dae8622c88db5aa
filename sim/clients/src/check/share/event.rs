//! The observations of share consumers, and a few events inside partition leaders that no client can see.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::check::{Span, TopicPartition};

/// A partition as one share group consumes it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SharePartition {
    pub group: Arc<str>,
    pub tp: TopicPartition,
}

impl fmt::Display for SharePartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in group {}", self.tp, self.group)
    }
}

/// An answered request of a share session. Each session has a number that is unique in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareCall {
    pub client: u32,
    pub session: u64,
    /// The index of the broker.
    pub broker: usize,
    pub span: Span,
}

/// An acquired offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    pub offset: i64,
    pub count: i16,
    /// The leader epoch of its batch; `None` if the response had no readable record there.
    pub epoch: Option<i32>,
}

/// The types of acknowledgements, with their codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AckType {
    Gap = 0,
    Accept = 1,
    Release = 2,
    Reject = 3,
    Renew = 4,
}

/// One observation about a share-partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ShareEvent {
    /// A ShareFetch succeeded, and acquired these offsets for the time `lock`.
    Fetched { call: ShareCall, deliveries: Vec<Delivery>, lock: Duration },
    /// A ShareFetch got CORRUPT_MESSAGE or invalid bytes.
    Unreadable {
        client: u32,
        detail: String,
        /// Whether the broker has sent invalid bytes, which no fault explains.
        #[serde(default)]
        has_bad_bytes: bool,
        at: Duration,
    },
    /// The acknowledgements of one request were sent.
    AckSent { ack: u64, session: u64, types: Vec<(i64, AckType)>, at: Duration },
    /// The acknowledgements were answered with this error code. Without this event, they may have taken effect or not.
    AckDone { ack: u64, error: i16, call: ShareCall },
    /// A client asked to reset the state and start at this offset. A deletion of the offsets counts as a reset to 0.
    ResetSent { reset: u64, to: i64, at: Duration },
    /// The reset got a definite response. Without this event, it may take effect at any later time.
    ResetDone { reset: u64, acked: bool, at: Duration },
    /// The last consumer has finished. `start` is the stored start offset, and `end` was the high watermark when that consumer
    /// began.
    Drained { start: i64, end: i64, from_latest: bool, at: Duration },
    /// The leader on the broker with this index loaded the state, which discards its earlier locks. Only simulated runs have this
    /// event.
    Loaded { broker: usize, leader_epoch: i32, start: i64, at: Duration },
    /// The leader on `broker` dropped the state. Only simulated runs have this event.
    Unloaded { broker: usize, at: Duration },
    /// These offsets were acquired for the last delivery that the limit allows. Only simulated runs have this event, since the
    /// response may be lost.
    LastDelivery { offsets: RangeInclusive<i64>, at: Duration },
}
