//! The simulated world below `norn-env`: one per madsim runtime, determined by one seed.
//!
//! [`install`] adds it to a runtime before any node exists. One madsim simulator owns all its state, and no
//! static does, so that one process can run several worlds, one after the other.
//!
//! A new subsystem becomes a part of that simulator. madsim calls `Simulator::{new, create_node, reset_node}` with its table of
//! simulators locked, and timer callbacks with its timer locked. Functions that need either hang in these callbacks. Look up what
//! they need beforehand (see [`World`]).

pub mod activity;
mod alarm;
pub mod clock;
mod deadlines;
pub mod disk;
mod files;
pub mod interpose;
pub mod net;
pub mod node;
pub mod objects;
pub mod pending;
pub mod probes;
pub mod provided;
pub mod random;
pub mod recording;
mod run;
pub(crate) mod tasks;
pub(crate) mod timers;
pub mod trace;
mod world;

pub use clock::ClockCtl;
pub use disk::DiskCtl;
pub use net::NetCtl;
pub use objects::ObjectsCtl;
pub use probes::probes;
pub use random::RandomStreams;
pub use run::simulate;
pub use trace::TraceHash;
pub use world::{Options, World, install, reseed, try_world, world};

pub use crate::seeded::Stream;

#[cfg(test)]
mod tests;
