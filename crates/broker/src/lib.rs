//! The broker: connects log, quorum and the pure cores to a server for Kafka clients.
//!
//! | module | task |
//! | --- | --- |
//! | `server` | accepts connections and transfers frames |
//! | `api` | handles requests, one file for each API |
//! | `partition`, `coordinator` | own the state of partitions, consumer groups and transactions |
//! | `transactions` | makes the calls between transaction coordinators and partitions |
//! | `share` | decides which records each member of a share group gets |
//! | `share_state` | makes the calls to share coordinators |
//! | `cleaner` | compacts logs |
//! | `controller` | connects this node to the cluster's metadata |
//! | `metrics`, `health` | count what happens; report troubles of the node and its cluster |
//! | `handover` | moves leaders without a loss |
//! | `nodes` | removes nodes, and balances replicas |
//! | `data_dirs`, `migration` | know the disks; migrate those of the first release |
//! | `lost_majority` | recovers a stopped node whose cluster has lost most of its voters |
//! | `lifecycle` | starts, supervises and closes all of these in order |

mod api;
mod backoff;
mod budgets;
mod cleaner;
mod component;
pub mod config;
mod controller;
mod coordinator;
mod data_dirs;
mod effective_config;
mod error;
mod groups;
mod handover;
mod health;
mod levels;
mod lifecycle;
mod lost_majority;
mod metrics;
mod migration;
mod nodes;
mod observation;
mod partition;
mod peers;
mod ports;
mod queue;
mod replication;
mod rpc;
pub mod security;
mod server;
mod share;
mod status;
mod transactions;

pub use controller::{StoredBatch, StoredMetadata, StoredMetadataError};
pub use error::{BrokerError, MigrationError};
pub use health::{Monitor, StartStep, CONTROLLERS_TAG, TROUBLES_TAG};
pub use levels::EXEMPT_TAG;
pub use lifecycle::{start, Broker};
pub use lost_majority::{CarriedOut, RecoveryError, Survivor};
pub use observation::{
    CoordinatorObservation, DerivedObservation, GroupObservation, Observation, ReplicaObservation,
    ShareObservation,
};
