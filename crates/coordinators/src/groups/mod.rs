//! The group coordinator: runs `norn_core::group` on a [`coordinator`](crate::coordinator)'s task.

mod context;
mod machine;
mod markers;
mod share;

pub use context::GroupContext;
pub use machine::OFFSETS_TOPIC;
