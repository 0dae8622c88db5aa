//! The names of all probes in the broker's crates, collected when this binary was built.
//!
//! A probe whose name begins with [`RARE_PREFIX`] marks the situation of one fixed bug, and a tape of the corpus must reach it. Such
//! probes are not in `KNOWN`: no sweep must reach them, and seeds aim no faults at them. So adding one changes no seed's world.

use crate::faults::fail_points;

include!(concat!(env!("OUT_DIR"), "/probes.rs"));

/// The probes and the fail points that a large sweep must reach.
pub fn names() -> impl Iterator<Item = &'static str> {
    KNOWN.iter().copied().chain(fail_points::all().map(|point| point.name))
}

/// Whether this build has a probe or a fail point with this name. A fault can wait for each.
pub fn exists(name: &str) -> bool {
    OTHERS.contains(&name) || names().any(|known| known == name)
}
