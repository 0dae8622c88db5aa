//! Coordinators: one task for each partition of an internal topic that this broker leads. A pure core decides (`machine`);
//! the task loads its state from the partition, appends its records, and sends its responses.

mod actor;
mod deadline_order;
mod group_context;
mod group_markers;
mod groups;
mod handle;
mod load;
mod machine;
mod manager;
mod share_groups;
mod share_service;
mod share_states;
mod transactions;
mod txn_service;

pub(crate) use group_context::GroupContext;
pub(crate) use groups::OFFSETS_TOPIC;
pub(crate) use handle::{await_response, CoordinatorHandle, Coordinators};
pub(crate) use manager::CoordinatorManager;
pub(crate) use share_service::ShareCoordinators;
pub(crate) use share_states::{ShareContext, ShareMachine};
pub(crate) use transactions::{TxnContext, TxnMachine};
pub(crate) use txn_service::TxnCoordinators;
