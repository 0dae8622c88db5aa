//! Decides whether a starting node may trust its data. The broker collects the evidence, and carries out the verdict.

pub mod identity;
pub mod logs;
