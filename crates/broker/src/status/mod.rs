//! What components note about this node for `health`, and what they read of its findings.

mod board;
mod reachability;
mod rejections;

pub(crate) use board::{Board, Report};
pub(crate) use reachability::Reachability;
pub(crate) use rejections::{Rejected, Rejections};
