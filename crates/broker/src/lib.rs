//! The broker: connects log, quorum and the pure cores to a server for Kafka clients.
//!
//! | module | task |
//! | --- | --- |
//! | `server` | accepts connections and transfers frames |
//! | `api` | handles requests, one file for each API |
//! | `partition`, `coordinator` | own the state of partitions and consumer groups |
//! | `controller`, `membership` | connect this node to the cluster's metadata |
//! | `health`, `handover` | report troubles of the cluster; move leaders without a loss |
//! | `nodes` | removes nodes, and balances replicas |
//! | `data_dirs`, `migration` | know the disks; migrate those of the first release |
//! | `lost_majority` | recovers a stopped node whose cluster has lost most of its voters |
//! | `startup`, `broker`, `shutdown` | start, supervise and close all of these in order |

mod api;
mod broker;
mod budgets;
mod cluster_metrics;
mod component;
pub mod config;
mod controller;
mod controller_session;
mod conversion_metrics;
mod coordinator;
mod data_dirs;
mod effective_config;
mod error;
mod handover;
mod health;
mod levels;
mod listeners;
mod lost_majority;
mod membership;
mod metrics;
mod migration;
mod monitor;
mod nodes;
mod observation;
mod partition;
mod peer_protocol;
mod peers;
mod producer_ids;
mod progress;
mod queue;
mod replication;
mod rpc;
mod server;
mod shutdown;
mod startup;

pub use broker::Broker;
pub use controller::{StoredBatch, StoredMetadata, StoredMetadataError};
pub use error::BrokerError;
pub use health::{CONTROLLERS_TAG, TROUBLES_TAG};
pub use levels::EXEMPT_TAG;
pub use lost_majority::{CarriedOut, RecoveryError, Survivor};
pub use migration::MigrationError;
pub use monitor::Monitor;
pub use observation::{GroupObservation, Observation, ReplicaObservation};
pub use progress::StartStep;
pub use startup::start;
