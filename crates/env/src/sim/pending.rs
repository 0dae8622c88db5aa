//! The tables that components show with [`crate::pending::PendingWork`].

use std::fmt::Display;
use std::sync::{Arc, Weak};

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

/// The components of a world.
#[derive(Default)]
pub(crate) struct Registry(Mutex<Vec<Weak<Tables>>>);

impl Tables {
    /// Adds a component of the current node. `None` outside of a world.
    pub(crate) fn register(owner: &dyn Display) -> Option<Arc<Self>> {
        let world = try_world()?;
        let node = node::current();
        let owner = owner.to_string().into();
        let tables = Arc::new(Self { node, owner, lengths: Mutex::default() });
        world.probes.pending.0.lock().push(Arc::downgrade(&tables));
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
    world().probes.pending.0.lock().retain(|tables| {
        let Some(tables) = tables.upgrade() else { return false };
        for &(name, len) in tables.lengths.lock().iter() {
            found.push((Table { node: tables.node, owner: tables.owner.clone(), name }, len));
        }
        true
    });
    found
}
