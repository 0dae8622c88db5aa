//! The checkers of share groups (KIP-932).

pub mod acked;
pub mod event;
pub mod exclusive;
mod history;
pub mod progress;
#[cfg(test)]
mod testing;
