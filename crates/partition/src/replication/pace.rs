//! The state that partitions share with the senders of their throttled Appends.
//!
//! A partition states why a follower may be throttled in a [`Pace`] that its Appends carry, so the decision can change while a
//! large Append waits. All senders charge their bytes to the broker's [`Buckets`].

use std::{collections::BTreeMap, sync::Arc};

use norn_core::throttle::{Bucket, Limit, Throttle};
use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::{Mutex, MutexGuard};
use norn_protocol::types::NodeId;

/// How long a follower counts as throttled after a limit last applied to its records. Their acknowledgement may take this long.
const HELD_FOR: Duration = Duration::from_secs(1);

/// The throttle state of one follower, shared by a leader and the sender of its Appends.
#[derive(Debug, Default)]
pub struct Pace(Mutex<PaceState>);

#[derive(Debug, Default)]
struct PaceState {
    /// The throttle, set by the partition. It is `None` once the follower no longer accepts any of the Appends.
    throttle: Option<Throttle>,
    /// Written by the sender: when a limit last applied to an Append.
    held_at: Option<Instant>,
}

impl Pace {
    // Locked only to read or write a field.
    fn state(&self) -> MutexGuard<'_, PaceState> {
        self.0.lock()
    }

    pub fn set(&self, throttle: Option<Throttle>) {
        self.state().throttle = throttle;
    }

    pub fn throttle(&self) -> Option<Throttle> {
        self.state().throttle
    }

    /// Records that a limit applies to an Append now.
    pub(super) fn hold(&self) {
        self.state().held_at = Some(clock::now());
    }

    pub fn is_move(&self) -> bool {
        self.state().throttle.is_some_and(|throttle| throttle.is_move)
    }

    /// Returns whether throttling explains why the follower acknowledges nothing.
    pub fn is_held(&self, now: Instant) -> bool {
        self.state().held_at.is_some_and(|at| now < at + HELD_FOR)
    }
}

/// A limit, and the follower's broker if the limit applies per broker.
type BucketId = (Limit, Option<NodeId>);

fn bucket_id(limit: Limit, follower: NodeId) -> BucketId {
    (limit, limit.is_of_follower().then_some(follower))
}

/// The bytes that this broker has sent under each limit. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct Buckets(Arc<Mutex<BTreeMap<BucketId, Bucket>>>);

impl Buckets {
    // Runs an operation on the bucket of a limit, under the lock.
    pub(super) fn with<T>(
        &self,
        limit: Limit,
        follower: NodeId,
        operation: impl FnOnce(&mut Bucket) -> T,
    ) -> T {
        let mut buckets = self.0.lock();
        operation(buckets.entry(bucket_id(limit, follower)).or_insert_with(|| Bucket::new(clock::now())))
    }

    /// Credits bytes that producers added to a partition that moves to `follower`. These come on top of `reassignment.rate`, so
    /// that the reassignment completes at any produce rate.
    pub fn credit_move(&self, follower: NodeId, bytes: u64) {
        for limit in [Limit::MoveOut, Limit::MoveIn] {
            self.with(limit, follower, |bucket| bucket.credit(bytes));
        }
    }
}
