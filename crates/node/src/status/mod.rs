//! The shared status of this node. Components write their state here for `health`, and read its findings from here.

mod conflicts;
mod mirrors;
mod producer_memory;
mod reachability;
mod rejections;
mod requested_dirs;
mod shared;
mod state_memory;
mod tier;

pub use mirrors::MirrorHealth;
pub use producer_memory::{EarlyExpiry, ProducerShare};
pub use reachability::Reachability;
pub use rejections::Rejected;
pub(crate) use rejections::Rejections;
pub use requested_dirs::RequestedDirs;
pub use shared::{Report, SharedStatus};
pub(crate) use state_memory::StateMemory;
pub use state_memory::StateMetrics;
pub(crate) use tier::TierFailures;
pub use tier::TierWork;
