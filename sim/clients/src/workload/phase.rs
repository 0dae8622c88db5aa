//! The phases of a world.

use serde::{Deserialize, Serialize};

/// The phase of a world. Each occurs once, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// Brokers and clients start.
    Start,
    /// No faults yet.
    Steady,
    /// Faults occur.
    Chaos,
    /// All faults have ended. Clients start no new work, and all operations must end.
    Heal,
    /// A new client reads all records.
    ReadBack,
    /// The world has ended.
    Done,
}
