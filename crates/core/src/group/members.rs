//! The members of a classic group, and the ids that it has assigned.
//!
//! Every member sends requests in a rebalance, so a request that reads all members makes the rebalance quadratic. The totals that
//! requests need are therefore updated with each change, as in Kafka's `ClassicGroup`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
#[cfg(test)]
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::event::Protocol;
use super::footprint;
use super::member::Member;

/// The members of a group by id. Iteration is in the order of joining, on every node and in every run.
#[derive(Clone, Debug, Default)]
pub(super) struct Members {
    in_order: BTreeMap<u64, Member>,
    order_of: BTreeMap<Arc<str>, u64>,
    next_order: u64,
    totals: Totals,
    supporters: Supporters,
    /// The number of members that passes over all members have visited.
    #[cfg(test)]
    pub(super) visits: Arc<AtomicUsize>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Totals {
    bytes: usize,
    awaiting_join: usize,
}

impl Totals {
    fn add(&mut self, member: &Member) {
        self.bytes += member.bytes();
        self.awaiting_join += usize::from(member.awaiting_join.is_some());
    }

    fn remove(&mut self, member: &Member) {
        self.bytes -= member.bytes();
        self.awaiting_join -= usize::from(member.awaiting_join.is_some());
    }

    fn update<T>(&mut self, member: &mut Member, change: impl FnOnce(&mut Member) -> T) -> T {
        self.remove(member);
        let result = change(member);
        self.add(member);
        result
    }
}

/// The number of members that support each protocol.
#[derive(Clone, Debug, Default, PartialEq)]
struct Supporters(BTreeMap<Arc<str>, usize>);

impl Supporters {
    fn add(&mut self, protocols: &[Protocol]) {
        for name in distinct_names(protocols) {
            *self.0.entry(name.clone()).or_default() += 1;
        }
    }

    fn remove(&mut self, protocols: &[Protocol]) {
        for name in distinct_names(protocols) {
            let count = self.0.get_mut(name).expect("the protocols of each member are counted");
            *count -= 1;
            if *count == 0 {
                self.0.remove(name);
            }
        }
    }
}

/// A member may name a protocol twice.
fn distinct_names(protocols: &[Protocol]) -> BTreeSet<&Arc<str>> {
    protocols.iter().map(|protocol| &protocol.name).collect()
}

impl Members {
    pub(super) fn len(&self) -> usize {
        self.in_order.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_order.is_empty()
    }

    /// The estimated memory of all members.
    pub(super) fn bytes(&self) -> usize {
        self.totals.bytes
    }

    /// The number of members with a pending JoinGroup.
    pub(super) fn awaiting_join(&self) -> usize {
        self.totals.awaiting_join
    }

    pub(super) fn all_support(&self, protocol: &str) -> bool {
        self.supporters.0.get(protocol).copied().unwrap_or(0) == self.len()
    }

    pub(super) fn assert_valid(&self) {
        assert_eq!(self.order_of.len(), self.in_order.len(), "both member indexes must have the same size");
        let mut totals = Totals::default();
        let mut supporters = Supporters::default();
        for member in self.in_order.values() {
            totals.add(member);
            supporters.add(&member.protocols);
        }
        assert_eq!(self.totals, totals, "the totals of a group must match its members");
        assert_eq!(self.supporters, supporters, "the supporters of each protocol must match the members");
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.order_of.contains_key(id)
    }

    pub(super) fn get(&self, id: &str) -> Option<&Member> {
        self.in_order.get(self.order_of.get(id)?)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Member> {
        self.in_order.values().inspect(|_| {
            #[cfg(test)]
            self.visits.fetch_add(1, Relaxed);
        })
    }

    /// Changes a member, except for its id and its protocols. Returns `None` if there is no such member.
    pub(super) fn update<T>(&mut self, id: &str, change: impl FnOnce(&mut Member) -> T) -> Option<T> {
        let member = self.in_order.get_mut(self.order_of.get(id)?)?;
        Some(self.totals.update(member, change))
    }

    /// Changes each member, as [`Members::update`] does.
    pub(super) fn update_all(&mut self, mut change: impl FnMut(&mut Member)) {
        #[cfg(test)]
        self.visits.fetch_add(self.len(), Relaxed);
        for member in self.in_order.values_mut() {
            self.totals.update(member, &mut change);
        }
    }

    pub(super) fn set_protocols(&mut self, id: &str, protocols: Vec<Protocol>) {
        let Some(member) = self.order_of.get(id).and_then(|order| self.in_order.get_mut(order)) else {
            return;
        };
        self.supporters.remove(&member.protocols);
        self.supporters.add(&protocols);
        self.totals.update(member, |member| member.protocols = protocols);
    }

    /// Adds a member at the end, and removes an earlier one with its id.
    pub(super) fn push(&mut self, member: Member) {
        self.remove(&member.id);
        self.totals.add(&member);
        self.supporters.add(&member.protocols);
        self.order_of.insert(member.id.clone(), self.next_order);
        self.in_order.insert(self.next_order, member);
        self.next_order += 1;
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Member> {
        let member = self.in_order.remove(&self.order_of.remove(id)?)?;
        self.totals.remove(&member);
        self.supporters.remove(&member.protocols);
        Some(member)
    }

    /// Changes the id of a member, which keeps its place in the order. Returns false if there is no such member.
    pub(super) fn rename(&mut self, old_id: &str, new_id: &Arc<str>) -> bool {
        let Some(order) = self.order_of.remove(old_id) else { return false };
        self.order_of.insert(new_id.clone(), order);
        self.update(new_id, |member| member.id = new_id.clone());
        true
    }
}

/// The ids that were assigned with MEMBER_ID_REQUIRED, and have not joined yet.
#[derive(Clone, Debug, Default)]
pub(super) struct AssignedIds {
    ids: BTreeSet<Arc<str>>,
    bytes: usize,
}

impl AssignedIds {
    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// The estimated memory of all ids.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn assert_valid(&self) {
        let bytes: usize = self.ids.iter().map(|id| footprint::member(id)).sum();
        assert_eq!(self.bytes, bytes, "the memory of all assigned ids must be the sum of each id's");
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.ids.contains(id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<str>> {
        self.ids.iter()
    }

    pub(super) fn insert(&mut self, id: Arc<str>) {
        let bytes = footprint::member(&id);
        if self.ids.insert(id) {
            self.bytes += bytes;
        }
    }

    /// Returns whether the id was assigned.
    pub(super) fn remove(&mut self, id: &str) -> bool {
        let was_assigned = self.ids.remove(id);
        if was_assigned {
            self.bytes -= footprint::member(id);
        }
        was_assigned
    }
}
