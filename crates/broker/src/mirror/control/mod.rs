//! Everything of a mirror but its records: topics, settings, the offsets of groups, ACLs, and the promotion.
//!
//! - Any broker takes the operator's `commands`. Before a mirror is created, each broker does a `probe` of the source.
//! - One broker runs a `supervisor` for each mirror. In each `round` it reads the source (`reader`, `groups`), has the controller and
//!   the coordinators (`offsets`) store what differs, and decides on a planned promotion.
//! - Commands and supervisors meet at the `mailbox`. All travel between brokers as `calls`.

mod calls;
mod commands;
mod findings;
mod gauges;
mod groups;
mod mailbox;
mod offsets;
mod probe;
mod reader;
mod report;
mod round;
mod supervisor;

use std::sync::Arc;

use futures::future::BoxFuture;
use norn_env::clock::{Duration, Instant};

pub(crate) use self::{gauges::MirrorGauges, mailbox::Mailboxes, supervisor::supervise};
use super::{copy::Copying, source::Sources};
use crate::{controller::Controller, coordinator::Coordinators, partition::PartitionService, status::Board};

/// Creates `__consumer_offsets` by a deadline, as the first client of a group would.
pub(crate) type CreateOffsetsTopic = Box<dyn Fn(Instant) -> BoxFuture<'static, ()> + Send + Sync>;

/// What commands, supervisors and the calls of other nodes share on one broker.
pub(crate) struct Mirrors {
    pub controller: Controller,
    pub sources: Sources,
    pub copying: Arc<Copying>,
    pub partitions: Arc<PartitionService>,
    pub coordinators: Arc<Coordinators>,
    pub create_offsets_topic: CreateOffsetsTopic,
    pub board: Arc<Board>,
    /// `mirror.sync.interval.ms`
    pub interval: Duration,
    pub mailboxes: Mailboxes,
}
