//! gRPC between nodes: real `tonic` and `hyper` in both builds, over `norn_env`'s network, tasks and clock, so that the
//! simulator's faults reach them.
//!
//! - `methods` has the protocol. The module that owns a method serves it, and makes its calls, through [`Calls`].
//! - `services` keeps the handlers of this node. `client` and `server` carry the calls of other nodes to them.
//!
//! Each call names its target node and cluster, since a host name may resolve to the address of another node. It also identifies
//! the calling process, since a clone of a node has the same ids.

mod calls;
mod client;
#[cfg(test)]
mod golden_tests;
mod invariants;
mod late;
mod methods;
mod runtime;
mod server;
mod services;
mod watched;

pub(crate) use calls::{Address, Method};
pub use calls::{CallResult, Calls, Handler};
pub use methods::*;
pub(crate) use server::serve;
pub use services::Service;
pub(crate) use services::{Services, Slot};

/// The headers that name the target of a call. The cluster header is missing until the caller knows the cluster id.
const TO_NODE: &str = "norn-node-id";
const TO_CLUSTER: &str = "norn-cluster-id";
/// The header with the caller's node id and incarnation, separated by a slash. Nodes before version 0.4 send none.
const FROM: &str = "norn-caller";
/// The status of a call that reached a node other than its target, and was not executed.
const MISDIRECTED: tonic::Code = tonic::Code::FailedPrecondition;
/// The longest message without records. A request for thousands of topics is far below it.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
