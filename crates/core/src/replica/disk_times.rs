//! Finds for each replica the longest flush latency (disk time) among the other members of the ISR, with which it compares its
//! own.

use std::time::Duration;

use norn_protocol::types::NodeId;

/// An unknown time counts as the longest.
const UNKNOWN: Duration = Duration::MAX;

/// The two longest disk times, each with its node.
#[derive(Default)]
pub(super) struct LongestDiskTimes {
    longest: Option<(Duration, NodeId)>,
    second: Option<(Duration, NodeId)>,
}

impl LongestDiskTimes {
    pub fn add(&mut self, node: NodeId, time: Option<Duration>) {
        let entry = Some((time.unwrap_or(UNKNOWN), node));
        if entry > self.longest {
            self.second = self.longest;
            self.longest = entry;
        } else if entry > self.second {
            self.second = entry;
        }
    }

    /// The longest time of the nodes other than `node`. `None` if there is no other node, or if the time of one is unknown.
    pub fn longest_without(&self, node: NodeId) -> Option<Duration> {
        let is_slowest = self.longest.is_some_and(|(_, slowest)| slowest == node);
        let (time, _) = if is_slowest { self.second? } else { self.longest? };
        (time != UNKNOWN).then_some(time)
    }
}
