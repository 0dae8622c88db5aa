//! The logs that wait to be opened, and those that are being opened.

use std::sync::Arc;

use futures::{StreamExt, stream::FuturesUnordered};
use norn_core::metadata::{Image, TopicConfig};
use norn_env::clock;
use norn_log::LogId;

use super::{
    ManagerSetup,
    log_opening::{LogOpening, OpenOutcome},
    logs::StoredLogs,
    lost_records::{Origin, ReplicaToOpen},
    open_queue::OpenQueue,
    unopened::UnopenedReplicas,
};

pub(super) struct Opener {
    /// Partitions whose logs have to be opened. The newest is opened first: a client may wait for a new topic while thousands
    /// of other logs are being opened.
    pub queue: OpenQueue,
    /// Logs that are being opened. A shutdown drops them, except for those of deleted topics.
    opening: FuturesUnordered<LogOpening>,
    pub unopened: UnopenedReplicas,
}

impl Opener {
    pub fn new(setup: &ManagerSetup) -> Self {
        Opener {
            queue: OpenQueue::new(setup.dirs.len(), setup.recovery_threads),
            opening: FuturesUnordered::new(),
            unopened: UnopenedReplicas::new(setup.storage.stall_timeout),
        }
    }

    /// Begins to open a log in the first of `dirs` that works, or queues it again if that directory is busy. `dirs` is never
    /// empty.
    pub fn begin(
        &mut self,
        setup: &ManagerSetup,
        image: &Image,
        logs: &mut StoredLogs,
        log: LogId,
        dirs: Vec<usize>,
        config: Arc<TopicConfig>,
    ) {
        let id = log.partition_id();
        let first_dir = dirs[0];
        if !self.queue.begin(id, first_dir) {
            return;
        }
        logs.names.reserve(&log, first_dir);
        self.unopened.opening_began(id, first_dir, clock::now());

        let origin = logs.origin(&log);
        if origin == Origin::New {
            self.unopened.creation_began(id, clock::now());
        }
        let is_replicated = image.partition(id).is_some_and(|partition| partition.replicas.len() > 1);
        let replica = ReplicaToOpen::new(setup, origin, is_replicated);
        let dirs = dirs.into_iter().map(|dir| (dir, setup.dirs[dir].clone())).collect();
        self.opening.push(LogOpening::new(dirs, replica, log, Arc::unwrap_or_clone(config)));
    }

    pub fn opening_count(&self) -> usize {
        self.opening.len()
    }

    /// Waits until a log has opened or has failed to, and forgets it. `None` if no log is being opened. Cancel-safe.
    pub async fn next_opened(&mut self) -> Option<OpenOutcome> {
        let outcome = self.opening.next().await?;
        self.queue.end(outcome.first_dir);
        self.unopened.remove(outcome.log.partition_id());
        Some(outcome)
    }

    /// Drops the logs that are being opened, except for the deleted ones. The others have not been written to.
    pub fn keep_only_deleted(&mut self, is_deleted: impl Fn(&LogId) -> bool) {
        let opening = std::mem::take(&mut self.opening).into_iter();
        self.opening = opening.filter(|opening| is_deleted(&opening.log)).collect();
    }
}
