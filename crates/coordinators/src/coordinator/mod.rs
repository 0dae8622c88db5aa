//! Coordinators: one task for each partition of an internal topic that this broker leads. A pure core decides (`machine`);
//! the task loads its state from the partition, appends its records, and sends its responses.

mod actor;
mod deadline_order;
mod handle;
mod load;
mod machine;
mod manager;

pub use handle::{await_response, CoordinatorHandle, Coordinators};
pub(crate) use machine::{batch_of, Effect, Machine, Milestone, Seat};
pub use manager::CoordinatorManager;
