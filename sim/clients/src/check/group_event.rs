//! The observations of members of groups that use the consumer protocol, or migrate.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::event::{Span, TopicPartition};

/// One observation of a group member. A membership lasts from one join to the next, and has a number.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GroupEvent {
    Began {
        membership: u64,
        client: u32,
        group: Arc<str>,
    },
    /// The broker with this index accepted a heartbeat or a commit of the member. `assigned` is the full assignment, if the
    /// response had one.
    Accepted {
        membership: u64,
        assigned: Option<Vec<TopicPartition>>,
        broker: usize,
        span: Span,
    },
    /// The member has stopped using these partitions, and has not told the coordinator yet.
    Released {
        membership: u64,
        partitions: Vec<TopicPartition>,
        at: Duration,
    },
    /// A heartbeat got no response. It may arrive after later ones.
    Unanswered {
        membership: u64,
    },
    /// After the faults, a client described the group. `lack` says why the group is not yet stable with an owner for each
    /// partition.
    Described {
        group: Arc<str>,
        lack: Option<String>,
        at: Duration,
    },
}
