//! Coordinators: one task for each partition of an internal topic that this broker leads. A pure core decides (`machine`);
//! the task loads its state from the partition, appends its records, and sends its responses.

mod actor;
mod deadline_order;
mod handle;
mod load;
mod machine;
mod manager;

pub use handle::{CoordinatorHandle, Coordinators, await_response};
pub(crate) use machine::{Effect, Machine, Milestone, Seat, batch_of};
pub use manager::CoordinatorManager;
