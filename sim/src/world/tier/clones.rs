//! Gives clones of the world's cluster write access to the store, but only while they must not use it.
//!
//! A clone legitimately becomes the owner if the original has released its leases, or has been inactive for long. The original
//! would then become read-only, which the checks of its topics do not support. `scenarios` covers those cases.

use std::collections::BTreeSet;

use norn_core::metadata::Image;
use norn_core::tier::{Lease, LeaseState, store_folder};

use super::store;

#[derive(Debug, Default)]
pub(super) struct Clones {
    /// The nodes that may write.
    writers: Vec<u64>,
    /// The processes of the original that have begun to release a lease.
    released: BTreeSet<u64>,
}

impl Clones {
    /// Gives the node write access, if the store shows that the original still owns it.
    pub fn admit(&mut self, node: u64, image: &Image) {
        let id = image.tier_store().map(|store| store.id).unwrap_or_default();
        let names = store().names(&store_folder(image.cluster_id().unwrap_or_default(), id));
        let is_held = names.iter().filter_map(|name| Lease::of_name(name)).any(|lease| {
            lease.epoch == image.tier_owner().epoch.number && !self.released.contains(&lease.holder)
        });
        if is_held {
            self.writers.push(node);
        } else {
            store().make_read_only(node);
        }
    }

    /// Notes that the original is putting an object with this name.
    pub fn note_put(&mut self, name: &str) {
        let Some(lease) = Lease::of_name(name).filter(|lease| lease.state == LeaseState::Released) else {
            return;
        };
        self.released.insert(lease.holder);
        for node in self.writers.drain(..) {
            store().make_read_only(node);
        }
    }
}
