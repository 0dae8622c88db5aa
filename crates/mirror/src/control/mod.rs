//! Mirrors everything except the records: topics, settings, group offsets and ACLs. This module also runs promotions.
//!
//! - Any broker accepts the operator's `commands`. Before the `creation` of a mirror, each broker does a `probe` of the source.
//! - One broker runs a `supervisor` for each mirror. In each `round` it reads the source (`reader`, `scan`), makes the controller
//!   and the coordinators (`positions`) store the changes, and gives its `verdict` on a planned promotion.
//! - Commands and supervisors communicate through the `mailbox`. All messages between brokers are `calls`.
//!
//! A round reads the source in several requests, between which a topic can be recreated or a broker can lag.
//! Settings and offsets are read by name, so the round reads the topic ids again before it uses them. It halts
//! a topic as deleted or recreated only if every source broker reports it as missing or with another id.
//!
//! Each copied offset is marked with the supervisor's epoch and round, and replaces only a copy with a lower
//! mark. A planned promotion writes all offsets once more, so that no delayed copy can replace them. The
//! controller rejects the promotion if a leader epoch has changed since the topic was found ready.
//!
//! Incompatibilities with the source are kept in the supervisor's memory. The metadata stores
//! only what no comparison could find again: acceptances, skipped records, possibly missed tombstones, and
//! deleted promoted topics.

mod calls;
mod commands;
mod creation;
mod defaults;
mod epochs;
mod error;
mod findings;
mod follow;
mod gauges;
#[cfg(test)]
mod golden_tests;
mod group_settings;
mod groups;
mod late_commits;
mod mailbox;
mod members;
mod offsets;
mod positions;
mod probe;
mod reader;
mod report;
mod reserved;
mod round;
mod scan;
mod shares;
mod supervisor;
mod uncopied;
mod verdict;

use std::sync::Arc;

use futures::future::BoxFuture;
use norn_config::GroupProtocols;
use norn_coordinators::coordinator::Coordinators;
use norn_core::controller::ControllerConfig;
use norn_env::clock::{Duration, Instant};
use norn_node::{controller::Controller, status::SharedStatus};
use norn_partition::partition::PartitionService;

pub use self::commands::Executed;
pub use self::gauges::MirrorGauges;
pub(crate) use self::mailbox::Mailboxes;
pub use self::supervisor::supervise;
use super::{copy::Copying, source::Sources};

/// Creates an internal topic by a deadline, as the first client of a group would.
pub(crate) type CreateInternalTopic = Box<dyn Fn(Instant) -> BoxFuture<'static, ()> + Send + Sync>;

/// The state that commands, supervisors and calls from other nodes share on one broker.
pub struct Mirrors {
    pub controller: Controller,
    /// The settings with which this broker would decide as the controller.
    pub config: ControllerConfig,
    pub sources: Sources,
    pub copying: Arc<Copying>,
    pub partitions: Arc<PartitionService>,
    pub coordinators: Arc<Coordinators>,
    pub create_offsets_topic: CreateInternalTopic,
    pub create_share_topic: CreateInternalTopic,
    pub group_protocols: GroupProtocols,
    pub shared_status: Arc<SharedStatus>,
    /// `mirror.sync.interval.ms`
    pub interval: Duration,
    pub mailboxes: Mailboxes,
    pub reserved_log: reserved::ReservedLog,
}
