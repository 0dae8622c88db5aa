//! The shared status of this node. Components write their state here for `health`, and read its findings from here.

mod board;
mod conflicts;
mod mirrors;
mod producer_memory;
mod reachability;
mod rejections;
mod state_memory;
mod tier;

pub(crate) use board::{Board, Report};
pub(crate) use mirrors::MirrorHealth;
pub(crate) use producer_memory::{EarlyExpiry, ProducerShare};
pub(crate) use reachability::Reachability;
pub(crate) use rejections::{Rejected, Rejections};
pub(crate) use state_memory::{StateMemory, StateMetrics};
pub(crate) use tier::{TierFailures, TierWork};
