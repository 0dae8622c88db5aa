//! Shows the simulator how much work is pending in a component's tables and queues. It costs nothing in production.
//!
//! A leaked entry causes no harm until a limit is reached, which may take weeks. The simulator detects the leak immediately,
//! because all tables must be empty when the cluster is idle. The tables also show when a cluster has caught up after a fault.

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

/// Reports the usage of a budget or a cache to the simulator, until that budget or cache is dropped. Unlike pending work, the
/// usage may stay above zero while clients are active. The simulator calls `used` only when it checks, and production never does.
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
