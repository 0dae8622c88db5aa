//! The inbox and its checks. The broker's file is visible only within a module of this name.

#[path = "../../../../crates/partition/src/partition/mailbox/inbox.rs"]
mod inbox;

pub(crate) mod inbox_checks;
mod message;
