//! The names of all probes in the broker's crates, collected when this binary was built.

use crate::faults::fail_points::FAIL_POINTS;

include!(concat!(env!("OUT_DIR"), "/probes.rs"));

/// The probes and the fail points. A large sweep must reach each, and a fault can wait for each.
pub fn names() -> impl Iterator<Item = &'static str> {
    KNOWN.iter().copied().chain(FAIL_POINTS.map(|point| point.name))
}
