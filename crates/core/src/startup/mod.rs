//! Decides whether a starting node may trust its data.

pub mod identity;
