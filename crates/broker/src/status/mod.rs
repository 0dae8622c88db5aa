//! What components note about this node for `health`, and what they read of its findings.

mod board;
mod mirrors;
mod reachability;
mod rejections;
mod tier;

pub(crate) use board::{Board, Report};
pub(crate) use mirrors::MirrorHealth;
pub(crate) use reachability::Reachability;
pub(crate) use rejections::{Rejected, Rejections};
pub(crate) use tier::{TierFailures, TierWork};
