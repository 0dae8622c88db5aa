//! Counts the resources that simulated nodes use. The counts do not affect the trace hash.

use std::collections::BTreeMap;

use super::trace::Event;
use super::world::world;

/// Totals since the world began, by the key of a node, or by the keys of a source and a destination.
#[derive(Clone, Debug, Default)]
pub struct Activity {
    pub polls: BTreeMap<u64, u64>,
    pub bytes_sent: BTreeMap<(u64, u64), u64>,
    pub connections_opened: BTreeMap<(u64, u64), u64>,
    pub store_requests: BTreeMap<u64, u64>,
    pub store_bytes_read: BTreeMap<u64, u64>,
}

impl Activity {
    /// The totals of the current world.
    pub fn so_far() -> Self {
        world().trace().with_activity(|activity| activity.clone())
    }

    pub(super) fn count(&mut self, event: &Event) {
        match *event {
            Event::Poll { node, .. } => *self.polls.entry(node).or_default() += 1,
            Event::Chunk { src, dst, len, .. } => *self.bytes_sent.entry((src, dst)).or_default() += len,
            _ => {}
        }
    }
}

/// Observers get this when a node asks the object store for a listing.
#[derive(Debug)]
pub struct RequestedListing {
    pub folder: String,
    pub after: String,
}
