//! The tables that components show with [`crate::pending::PendingWork`], and the use of their budgets and caches.

use std::fmt::Display;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::node;
use super::world::{try_world, world};
use crate::sync::Mutex;

/// A table that is not empty.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Table {
    pub node: u64,
    pub owner: Arc<str>,
    pub name: &'static str,
}

/// The tables of one component.
#[derive(Debug)]
pub(crate) struct Tables {
    node: u64,
    owner: Arc<str>,
    /// The names and lengths of the tables that are not empty.
    lengths: Mutex<Vec<(&'static str, usize)>>,
}

/// A budget or a cache that is in use.
#[derive(Clone, Debug)]
pub struct Usage {
    pub name: Arc<str>,
    pub used: u64,
    pub limit: u64,
}

/// Returns the amount in use, or `None` once the budget or the cache is dropped.
type ReadUsage = Box<dyn Fn() -> Option<u64> + Send>;

struct Meter {
    node: u64,
    created: Duration,
    name: Arc<str>,
    limit: u64,
    read: ReadUsage,
}

/// The components of a world.
#[derive(Default)]
pub(crate) struct Registry {
    tables: Mutex<Vec<Weak<Tables>>>,
    meters: Mutex<Vec<Meter>>,
}

impl Tables {
    /// Adds a component of the current node. `None` outside of a world.
    pub(crate) fn register(owner: &dyn Display) -> Option<Arc<Self>> {
        let world = try_world()?;
        let node = node::current();
        let owner = owner.to_string().into();
        let tables = Arc::new(Self { node, owner, lengths: Mutex::default() });
        world.probes.pending.tables.lock().push(Arc::downgrade(&tables));
        Some(tables)
    }

    pub(crate) fn set(&self, all: &[(&'static str, usize)]) {
        let mut lengths = self.lengths.lock();
        lengths.clear();
        lengths.extend(all.iter().filter(|(_, len)| *len > 0));
    }
}

/// All tables of the world that are not empty, with their lengths.
pub fn tables() -> Vec<(Table, usize)> {
    let mut found = vec![];
    world().probes.pending.tables.lock().retain(|tables| {
        let Some(tables) = tables.upgrade() else { return false };
        for &(name, len) in tables.lengths.lock().iter() {
            found.push((Table { node: tables.node, owner: tables.owner.clone(), name }, len));
        }
        true
    });
    found
}

/// Adds a budget or a cache of the current node.
pub(crate) fn add_meter(name: &str, limit: u64, read: ReadUsage) {
    let Some(world) = try_world() else { return };
    let meter = Meter { node: node::current(), created: world.elapsed(), name: name.into(), limit, read };
    world.probes.pending.meters.lock().push(meter);
}

/// The budgets and caches in use that the node has created since this virtual time. A permit may outlive its process in the network.
pub fn usages(node: u64, since: Duration) -> Vec<Usage> {
    let mut found = vec![];
    world().probes.pending.meters.lock().retain(|meter| {
        if meter.node != node {
            return true;
        }
        let Some(used) = (meter.read)() else { return false };
        if used > 0 && meter.created >= since {
            found.push(Usage { name: meter.name.clone(), used, limit: meter.limit });
        }
        true
    });
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Budget;
    use crate::sim::{Options, simulate};

    #[test]
    fn each_budget_shows_its_use_without_being_pending_work() {
        simulate(1, Options::default(), || async {
            let used = |since| usages(node::current(), since).iter().map(|usage| usage.used).sum::<u64>();
            let budget = Budget::new("bytes", 10);
            let permit = budget.try_acquire(3);
            assert_eq!(used(Duration::ZERO), 3);
            assert_eq!(used(Duration::MAX), 0);
            assert!(tables().is_empty());
            drop(permit);
            assert_eq!(used(Duration::ZERO), 0);
        });
    }

    #[test]
    fn a_wait_that_is_cancelled_after_its_turn_has_come_leaves_no_pending_work() {
        simulate(1, Options::default(), || async {
            let budget = Budget::of_pending_work("bytes", 10);
            let permit = budget.acquire(8).await;
            let mut waiter = Box::pin(budget.acquire(5));
            assert!(futures::poll!(&mut waiter).is_pending());
            drop(permit);
            assert_eq!(tables().iter().map(|(_, len)| *len).sum::<usize>(), 5);
            drop(waiter);
            assert!(tables().is_empty());
        });
    }
}
