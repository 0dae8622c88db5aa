//! The two ways in which other tasks send to a partition.
//!
//! Requests for data wait in the bounded `inbox`, in order, and `message` defines them. Messages from this broker itself go to the
//! `control` mailbox. That mailbox cannot fill up, so a full inbox never delays a leader change or a shutdown.

pub(super) mod control;
pub(super) mod inbox;
pub(super) mod message;
