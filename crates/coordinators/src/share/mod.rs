//! The share-partitions that this broker leads: a partition's records as one share group sees them (KIP-932).
//!
//! A share-partition has a task (`actor`) while share sessions use it. The task reads the partition's published view like a Fetch, so
//! producers never wait for it. Sessions reach it through a [`Link`], which they get from [`Shares`].

mod actor;
mod confirmations;
mod context;
mod link;
mod members;
mod message;
mod reader;
mod reads;
mod registry;
pub mod start_offsets;
pub mod state;
mod store;

pub use link::{Link, LinkError};
pub use message::{Acknowledged, Delivery, Offer, Waker, Want};
pub use registry::Shares;
