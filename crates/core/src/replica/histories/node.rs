//! A node of a history: its replica, its disk, and what the task between both keeps.

use std::collections::BTreeMap;

use norn_protocol::types::{BrokerEpoch, NodeId};

use super::conditions::Conditions;
use super::disk::Disk;
use crate::replica::Replica;

/// What a slot stands for.
#[derive(Clone, Copy, Debug)]
pub(super) enum SlotRequest {
    /// A record of this value at this offset, with `acks=all`.
    Record {
        offset: i64,
        value: u64,
    },
    DeleteRecords,
}

/// One broker with its only partition.
#[derive(Debug)]
pub(super) struct Node {
    pub id: NodeId,
    pub disk: Disk,
    /// `None` while the process is down.
    pub replica: Option<Replica>,
    pub broker_epoch: BrokerEpoch,
    /// Counts starts, and disks.
    pub incarnation: u64,
    pub disk_number: u64,
    /// The next state of the partition that its image comes to.
    pub next_image: usize,
    /// The one that it began with.
    pub first_image: usize,
    /// Its image stays far behind those of others.
    pub is_late: bool,
    /// Its disk does nothing before this time.
    pub hangs_until: u64,
    /// A write or flush failed, and what is not durable may be gone.
    pub has_failed: bool,
    /// The controller knows that its log is offline, unless its session has ended since.
    pub has_resigned: bool,
    /// It has begun a controlled shutdown, and its process ends soon.
    pub is_shutting_down: bool,
    /// What the write under way was asked for, by a producer.
    pub producing: Option<(i64, Vec<u64>)>,
    pub slots: BTreeMap<u64, SlotRequest>,
    /// The high watermark that it has shown since its start.
    pub high_watermark: i64,
    pub conditions: Conditions,
}

impl Node {
    pub fn new(id: NodeId, is_late: bool) -> Node {
        Node {
            id,
            disk: Disk::default(),
            replica: None,
            broker_epoch: BrokerEpoch(0),
            incarnation: 0,
            disk_number: 0,
            next_image: 0,
            first_image: 0,
            is_late,
            hangs_until: 0,
            has_failed: false,
            has_resigned: false,
            is_shutting_down: false,
            producing: None,
            slots: BTreeMap::new(),
            high_watermark: 0,
            conditions: Conditions::default(),
        }
    }

    /// Whether it runs, and its disk completes work at this time.
    pub fn disk_responds(&self, now_ms: u64) -> bool {
        self.replica.is_some() && !self.has_failed && self.hangs_until <= now_ms
    }

    /// Whether it cannot begin to use its log now.
    pub fn is_busy(&self) -> bool {
        self.conditions.operation.is_some() || self.replica.as_ref().is_none_or(Replica::is_writing)
    }

    /// Whether its process has to end before the replica can be in sync again.
    pub fn needs_restart(&self) -> bool {
        self.has_failed || self.is_shutting_down
    }
}
