//! The names of all probes in the broker's crates, collected when this binary was built.

use crate::faults::fail_points::{FAIL_POINTS, LATE_COMMIT, OF_MIRRORS, OF_TRANSACTIONS};

include!(concat!(env!("OUT_DIR"), "/probes.rs"));

/// The probes and the fail points. A large sweep must reach each, and a fault can wait for each.
pub fn names() -> impl Iterator<Item = &'static str> {
    KNOWN.iter().copied().chain(
        FAIL_POINTS
            .iter()
            .chain(&OF_TRANSACTIONS)
            .chain([&LATE_COMMIT])
            .chain(&OF_MIRRORS)
            .map(|point| point.name),
    )
}
