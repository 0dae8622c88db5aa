//! Decides which records may be delivered together in one response.
//!
//! A member that fails on one record usually fails all records that it got with it, and each of those uses up a delivery attempt.
//! So records are delivered in smaller sets as they near the delivery limit, and only the record that causes the failures reaches
//! it.

use super::{
    partition::Holder,
    runs::{Offsets, count},
};

/// The maximum number of records per response, in the attempt before they are delivered one by one. Each single delivery resends
/// the whole batch, so only a few of a batch's records should get that far.
const FEW: usize = 32;

/// The maximum number of records with which a record may be delivered, itself included, after `earlier` deliveries. `None` if
/// there is no limit.
///
/// The second to last delivery is single too. A client that prefetches and then closes wastes only one attempt of one record. So
/// it never leaves a run of records whose last attempt it could waste.
pub(super) fn together_max(earlier: i16, limit: i16) -> Option<usize> {
    match (earlier, limit.saturating_sub(earlier)) {
        (..=0, _) => None,
        (_, ..=1) | (2.., 2) => Some(1),
        (1, 2) | (2.., 3) => Some(FEW),
        _ => None,
    }
}

/// A member's request to acquire records of one partition.
#[derive(Clone, Copy, Debug)]
pub struct AcquireRequest {
    pub holder: Holder,
    /// Whether the response has no records of other partitions.
    pub is_first: bool,
    /// The number of offsets after which a range ends with its batch. Clients acknowledge by ranges.
    pub batch_size: usize,
}

/// The restriction that records near the delivery limit put on a response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Restriction {
    None,
    /// The records need a response without other records. They are acquired if the claim is the first.
    Apart,
    /// The next record has one delivery left, and the member holds others on which it may yet fail. Nothing is acquired.
    Withheld,
}

/// The offsets that one acquire request has acquired so far.
pub(super) struct Handout {
    fencing_token: AcquireRequest,
    delivery_limit: i16,
    taken: usize,
    /// The member's own limit on the offsets.
    record_limit: usize,
    /// The first record's limit on the records that are delivered together. All other records must have the same limit.
    together_max: Option<usize>,
    pub restriction: Restriction,
}

impl Handout {
    pub fn new(request: AcquireRequest, delivery_limit: i16, record_limit: usize) -> Self {
        Handout {
            fencing_token: request,
            delivery_limit,
            taken: 0,
            record_limit,
            together_max: None,
            restriction: Restriction::None,
        }
    }

    /// How many offsets that were never delivered may follow.
    pub fn fresh_max(&self) -> usize {
        if self.together_max.is_none() { self.record_limit - self.taken } else { 0 }
    }

    pub fn add_fresh(&mut self, offsets: &Offsets) {
        self.taken += count(offsets);
    }

    /// Returns the leading part of these offsets that the member may also acquire. `holds_locks` says whether it already holds
    /// locks in this partition.
    pub fn admit(
        &mut self,
        offsets: Offsets,
        earlier: i16,
        holds_locks: impl FnOnce() -> bool,
    ) -> Option<Offsets> {
        let its_max = together_max(earlier, self.delivery_limit);
        if self.taken == 0 && its_max.is_some() {
            if earlier.saturating_add(1) >= self.delivery_limit && holds_locks() {
                self.restriction = Restriction::Withheld;
                return None;
            }
            self.restriction = Restriction::Apart;
            if !self.fencing_token.is_first {
                return None;
            }
            self.together_max = its_max;
        }
        if its_max != self.together_max {
            return None;
        }

        let most = its_max.map_or(self.record_limit, |most| most.min(self.record_limit));
        let len = count(&offsets).min(most - self.taken);
        self.taken += len;
        (len > 0).then(|| offsets.start..offsets.start.plus(len as i64))
    }
}
