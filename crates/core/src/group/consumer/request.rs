//! The input and output of a consumer group.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::allowance::PartitionCounts;
use crate::acl::Principal;
use crate::assignor::{Assignment, Assignor};

/// The member epoch with which a member joins.
pub(super) const JOIN_EPOCH: i32 = 0;
/// The member epoch with which a static member leaves temporarily. It keeps its partitions until its session expires.
pub(super) const AWAY_EPOCH: i32 = -2;

/// ConsumerGroupHeartbeat, whose fields the caller has validated. `None` stands for no change since the last heartbeat.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConsumerHeartbeat {
    pub group_id: Arc<str>,
    pub member_id: Arc<str>,
    /// 0 to join, -1 to leave, -2 for a static member that will return.
    pub member_epoch: i32,
    pub instance_id: Option<Arc<str>>,
    pub rack_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    /// Negative if unchanged.
    pub rebalance_timeout_ms: i32,
    pub topic_names: Option<BTreeSet<Arc<str>>>,
    /// An empty pattern ends the subscription by pattern.
    pub pattern: Option<Arc<str>>,
    pub assignor: Option<Assignor>,
    pub owned: Option<Assignment>,
    pub describer: Describer,
}

impl ConsumerHeartbeat {
    /// Whether the member sends all fields, as after an error or a timeout. It may have missed its assignment then.
    pub(super) fn is_full(&self) -> bool {
        let has_subscription = self.topic_names.is_some() || self.pattern.is_some();
        self.rebalance_timeout_ms >= 0 && has_subscription && self.owned.is_some()
    }
}

/// The response to a successful heartbeat.
#[derive(Clone, Debug, PartialEq)]
pub struct HeartbeatReply {
    pub member_id: Arc<str>,
    pub member_epoch: i32,
    /// The time until the next heartbeat.
    pub interval: Duration,
    /// `None` if the member knows its assignment.
    pub assignment: Option<Arc<Assignment>>,
}

type Permits = dyn Fn(&str) -> bool + Send + Sync;

/// Tells whether the sender of a heartbeat may describe a topic. The default permits all.
#[derive(Clone, Default)]
pub struct Describer(Option<(Principal, Arc<Permits>)>);

impl Describer {
    pub fn new(principal: Principal, permits: impl Fn(&str) -> bool + Send + Sync + 'static) -> Describer {
        Describer(Some((principal, Arc::new(permits))))
    }

    pub(super) fn principal(&self) -> Option<Principal> {
        self.0.as_ref().map(|(principal, _)| principal.clone())
    }

    pub(super) fn permits(&self, topic: &str) -> bool {
        self.0.as_ref().is_none_or(|(_, permits)| permits(topic))
    }
}

impl fmt::Debug for Describer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Describer")
    }
}

impl PartialEq for Describer {
    fn eq(&self, other: &Describer) -> bool {
        match (&self.0, &other.0) {
            (Some((_, one)), Some((_, other))) => Arc::ptr_eq(one, other),
            (one, other) => one.is_none() && other.is_none(),
        }
    }
}

/// The result of a consumer group's job.
#[derive(Clone, Debug, PartialEq)]
pub enum Computed {
    /// The target assignment of a group epoch: the members whose target changes, and the number of assigned partitions of
    /// each topic.
    Target {
        epoch: i32,
        metadata_hash: i64,
        changed: Vec<(Arc<str>, Arc<Assignment>)>,
        partitions: PartitionCounts,
    },
    /// The progress of matching each pattern.
    Patterns(Vec<Slice>),
}

/// The result of matching a pattern against some of the topics.
#[derive(Clone, Debug, PartialEq)]
pub struct Slice {
    pub(super) pattern: Arc<str>,
    /// The topics of the pass, as of its first slice.
    pub(super) names: Arc<[Arc<str>]>,
    /// The positions in `names` that this slice has examined. `topics` has the names among them that match.
    pub(super) examined: Range<usize>,
    pub(super) topics: BTreeSet<Arc<str>>,
}

/// The reason why a member is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovalCause {
    Left,
    SessionTimeout,
    /// The member did not revoke its partitions in time, or a classic member did not send JoinGroup or SyncGroup in time.
    RebalanceTimeout,
    /// Another member has joined with its instance id.
    Replaced,
}
