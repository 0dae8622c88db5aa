//! Shows the simulator how much work is pending in a component's tables and queues. It costs nothing in production.
//!
//! An entry that is never removed harms nobody until a limit is reached, which may take weeks. The simulator finds it at once: all
//! tables must be empty when the cluster is idle. The tables also tell when a cluster has caught up after a fault.

/// The tables of one component. They disappear when it is dropped. The default shows nothing.
#[derive(Debug, Default)]
pub struct PendingWork {
    #[cfg(madsim)]
    tables: Option<std::sync::Arc<crate::sim::pending::Tables>>,
}

impl PendingWork {
    /// Registers a component. `owner` names it in the simulator's findings.
    pub fn of(owner: impl std::fmt::Display) -> Self {
        #[cfg(not(madsim))]
        let _ = owner;
        Self {
            #[cfg(madsim)]
            tables: crate::sim::pending::Tables::register(&owner),
        }
    }

    /// Replaces the names and lengths of the tables. A task calls this before each wait. Production does not call `lengths`.
    #[inline]
    pub fn show<const N: usize>(&self, lengths: impl FnOnce() -> [(&'static str, usize); N]) {
        #[cfg(not(madsim))]
        let _ = lengths;
        #[cfg(madsim)]
        if let Some(tables) = &self.tables {
            tables.set(&lengths());
        }
    }
}

/// Shows how much of a budget or a cache is in use, until that is dropped. Unlike pending work, it may be in use all the time while
/// clients work. The simulator calls `used` only when it looks, and production never does.
pub fn show_usage<T: Send + Sync + 'static>(
    name: &str,
    limit: u64,
    of: &std::sync::Arc<T>,
    used: fn(&T) -> u64,
) {
    #[cfg(not(madsim))]
    let _ = (name, limit, of, used);
    #[cfg(madsim)]
    {
        let of = std::sync::Arc::downgrade(of);
        crate::sim::pending::add_meter(name, limit, Box::new(move || of.upgrade().as_deref().map(used)));
    }
}
