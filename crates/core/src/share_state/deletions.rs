//! The fences of the latest deletions, so that a late call does not create a deleted state again.
//!
//! A tombstone has no value that could hold its fence. So only the coordinator that was asked for a deletion knows it.

use std::collections::{BTreeMap, VecDeque};

use super::event::Request;
use super::records::Fence;
use super::snapshot::ShareKey;

/// The memory for about a thousand deletions.
const BYTES_MAX: usize = 256 << 10;
/// The bytes of an entry apart from its group's id.
const ENTRY_BYTES: usize = 192;

#[derive(Debug, Default)]
pub(super) struct Deletions {
    fences: BTreeMap<ShareKey, Fence>,
    /// The keys of `fences`, oldest first.
    order: VecDeque<ShareKey>,
    bytes: usize,
}

impl Deletions {
    /// Records a deletion. It need not be committed, since its fence alone shows that earlier requests are outdated.
    pub fn add(&mut self, key: &ShareKey, fence: Fence) {
        if self.is_after(key, fence) || self.fences.insert(key.clone(), fence).is_some() {
            return;
        }

        self.order.push_back(key.clone());
        self.bytes += ENTRY_BYTES + key.group.len();
        while self.bytes > BYTES_MAX {
            let Some(oldest) = self.order.pop_front() else { break };
            self.bytes -= ENTRY_BYTES + oldest.group.len();
            self.fences.remove(&oldest);
        }
    }

    /// Whether the request would create a state that a later request has deleted.
    pub fn has_overtaken(&self, key: &ShareKey, request: &Request) -> bool {
        let (Request::Initialize { fence, .. } | Request::Ensure { fence, .. }) = request else {
            return false;
        };
        self.is_after(key, *fence)
    }

    fn is_after(&self, key: &ShareKey, fence: Fence) -> bool {
        self.fences.get(key).is_some_and(|deleted| fence.is_before(*deleted))
    }
}
