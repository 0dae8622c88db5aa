//! The broker, which combines the log, the quorum and the pure state machines into a server for Kafka clients.
//!
//! Its modules form layers, and import only downwards. ARCHITECTURE.md has the table, and `tests/tidy` checks it.
//!
//! Only the API in docs/embedding.md is stable. Any version may change or remove the other public items.

mod api;
mod backoff;
mod budgets;
mod cleaner;
pub mod client;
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
mod mirror;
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
mod tier;
mod transactions;

pub use api::Loggers;
pub use controller::{StoredBatch, StoredMetadata, StoredMetadataError};
pub use error::{BrokerError, MigrationError};
pub use health::{
    GroupLags, LoadSnapshot, Monitor, NodeSnapshot, StartStep, TopSeries, TopicLoad, CONTROLLERS_TAG,
    TROUBLES_TAG,
};
pub use levels::EXEMPT_TAG;
pub use lifecycle::{clear_refusal, start, start_with_loggers, Broker};
pub use lost_majority::{CarriedOut, RecoveryError, Survivor};
pub use metrics::{ClusterSnapshot, RegisteredNode};
pub use observation::{
    AuditedChange, CoordinatorObservation, CoordinatorQueried, DerivedObservation, GroupObservation,
    IncarnationChosen, LeaderDrained, LoginOutcome, Observation, ProducersAwaited, PublishedPositions,
    ReplicaObservation, ShareObservation, ShareStep,
};
pub use partition::{ReplicaProgress, ShownReplica};
