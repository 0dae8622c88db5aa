//! Replicas whose logs have lost records while they were closed. Such a replica leaves ISR and ELR before it takes any role, so that
//! no other replica is truncated to match it.
//!
//! A log that cannot be repaired in place is replaced by an empty one. If no other replica has every committed record, it stays offline
//! instead: only the operator knows whether its files can be put back.

use std::sync::Arc;

use norn_log::{LogError, LogId, dir::LogDir};
use norn_node::{controller::Controller, metrics::Metrics};
use norn_protocol::types::Offset;
use tracing::{error, warn};

use super::ManagerSetup;

/// The broker's knowledge of a log before it was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The log is on a disk.
    Found,
    /// The log was not found at startup. It may never have been created.
    Missing,
    /// The log's partition was created since startup, or a reassignment has added the replica.
    New,
}

/// The replica of a log that is being opened.
pub(super) struct ReplicaToOpen {
    pub origin: Origin,
    pub is_replicated: bool,
    controller: Controller,
    metrics: Arc<Metrics>,
}

impl ReplicaToOpen {
    pub fn new(setup: &ManagerSetup, origin: Origin, is_replicated: bool) -> Self {
        let controller = setup.controller.clone();
        let metrics = setup.metrics.clone();
        ReplicaToOpen { origin, is_replicated, controller, metrics }
    }

    /// Reports a missing log. Must be called before a log is created, which would hide that it was missing.
    pub async fn report_missing(&self, log: &LogId) {
        if self.origin == Origin::Missing && self.is_replicated {
            self.resign_eligibility(log).await;
        }
    }

    /// Reports a log whose missing records can be repaired in place.
    pub async fn report_incomplete(&self, log: &LogId) {
        norn_env::sometimes!("incomplete log reported");
        self.metrics.log_lost_records();
        warn!(
            %log,
            "the log has lost records while the broker was stopped: they will be copied from the other \
             replicas"
        );
        self.resign_eligibility(log).await;
    }

    /// Discards the log, and returns the offset at which the empty log that replaces it must begin. Returns the error `lost` if the
    /// cluster still relies on this log.
    pub async fn discard(&self, dir: &LogDir, log: &LogId, lost: LogError) -> Result<Offset, LogError> {
        // The journal identifies logs by name, so the lost records belonged to a deleted topic with the same name.
        if self.origin == Origin::New {
            return dir.discard_lost(log).await.map(|_| Offset::ZERO);
        }
        if self.is_replicated && !self.resign_eligibility(log).await {
            return Err(lost);
        }
        norn_env::sometimes!("log with lost records is replaced");
        let start = if self.is_copied_again(log) { Offset::ZERO } else { dir.recorded_end(log) };
        self.metrics.log_lost_records();
        if self.is_replicated {
            warn!(%log, "{lost}. It is copied again from the other replicas");
        } else {
            error!(
                code = "log-reset",
                %log,
                "{lost}. It has no other replica, and begins anew at offset {start}, or after its tiered records"
            );
        }
        if let Some(name) = dir.discard_lost(log).await? {
            let root = dir.disk().root().display();
            warn!(
                %log,
                "{root}/{name} contains the remaining files of the log. Remove it once the replica is in \
                 sync"
            );
        }
        Ok(start)
    }

    /// Whether records of the log return from other replicas, the object store or a mirror's source. Otherwise the log skips the
    /// lost offsets, since consumers that have committed them would miss the new records there.
    fn is_copied_again(&self, log: &LogId) -> bool {
        let image = self.controller.image();
        let topic = image.topic(log.topic_id);
        self.is_replicated || topic.is_some_and(|topic| topic.uses_store() || topic.mirrored().is_some())
    }

    /// Leaves ISR and ELR. Returns false if no other replica has every committed record.
    async fn resign_eligibility(&self, log: &LogId) -> bool {
        let id = log.partition_id();
        let is_electable = || {
            let image = self.controller.image();
            image.partition(id).is_some_and(|partition| partition.is_electable(self.controller.node()))
        };
        if is_electable() {
            self.controller.replica_lost(id).await;
        }
        !is_electable()
    }
}
