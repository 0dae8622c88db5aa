//! A service of this broker that answers calls, both those of other nodes and those of the broker itself.

use std::sync::{Arc, OnceLock, Weak};

/// The service, once it runs. Weak, since the data directories must close with the broker.
pub(crate) struct Local<S: ?Sized>(OnceLock<Weak<S>>);

impl<S: ?Sized> Default for Local<S> {
    fn default() -> Self {
        Local(OnceLock::new())
    }
}

impl<S: ?Sized> Local<S> {
    pub fn set(&self, service: &Arc<S>) {
        self.0.get_or_init(|| Arc::downgrade(service));
    }

    /// `None` while the broker starts or stops.
    pub fn get(&self) -> Option<Arc<S>> {
        self.0.get()?.upgrade()
    }
}
