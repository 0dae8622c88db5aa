//! Selects the data directories of new logs. The metadata image names a directory for each replica (KIP-858).

use futures::FutureExt;
use norn_core::controller::Request;
use norn_log::{dir::Health, LogId};
use norn_protocol::types::{LeaderEpoch, PartitionIndex};
use uuid::Uuid;

use super::{assigned, PartitionManager};

impl PartitionManager {
    /// The data directories where a log may be created, best first: the one in the image, then those with the fewest logs.
    ///
    /// Returns none if the directory in the image is missing and may contain the only replica: an empty log would hide the loss
    /// of its records. A replica that is not in sync gets a new log, unless one of `log.dirs` could not be opened: that
    /// directory may contain the log.
    pub(super) fn dirs_for_new_log(&self, log: &LogId) -> Vec<usize> {
        let partition = assigned(&self.image, log.partition_id());
        let is_in_sync = partition.is_some_and(|partition| partition.isr.contains(&self.setup.node));
        let assigned_dir = self.assigned_dir(log).filter(|id| !id.is_nil());
        let available =
            assigned_dir.and_then(|id| self.setup.dirs.iter().position(|dir| dir.meta().directory_id == id));
        let is_dir_missing = assigned_dir.is_some() && available.is_none();
        if is_dir_missing && (is_in_sync || self.setup.has_unopened_dirs) {
            return vec![];
        }

        // An unclean election assigns no directory. It is meant to abandon a log that is lost, not one whose disk has failed
        // temporarily.
        let is_unclean = partition.is_some_and(|partition| partition.last_unclean_epoch != LeaderEpoch::NONE);
        if assigned_dir.is_none() && is_unclean && self.setup.has_unopened_dirs {
            return vec![];
        }

        let mut dirs = self.emptiest_dirs();
        let position = dirs.iter().position(|dir| Some(*dir) == available);
        if let Some(position) = position {
            dirs[..=position].rotate_right(1);
        }
        dirs
    }

    /// Online data directories, those with the fewest logs first, as in Kafka. If all are offline, any one of them.
    fn emptiest_dirs(&self) -> Vec<usize> {
        let counts = self.names.counts();
        let is_online = |dir: &usize| *self.setup.dirs[*dir].health().borrow() == Health::Online;
        let mut dirs: Vec<usize> = (0..counts.len()).collect();
        dirs.sort_by_key(|dir| (!is_online(dir), counts[*dir]));
        let online = dirs.iter().filter(|dir| is_online(dir)).count();
        dirs.truncate(online.max(1));
        dirs
    }

    /// Informs the controller if an open log is not in the directory that the image names.
    pub(super) fn report_directory(&mut self, log: &LogId, dir: usize) {
        let directory = self.setup.dirs[dir].meta().directory_id;
        if self.assigned_dir(log).is_none_or(|assigned| assigned == directory) {
            return;
        }
        let controller = self.setup.controller.clone();
        let node = controller.node();
        let broker_epoch = controller.broker_epoch();
        let replicas = vec![(log.topic_id, PartitionIndex(log.partition), directory)];
        let request = Request::AssignDirectories { node, broker_epoch, replicas };
        // If a shutdown drops the request, the next startup sends it again.
        let reported = async move { controller.request_until_answered(request).await }.map(drop);
        self.background.push(reported.boxed());
    }

    /// The id of the data directory that the image names for this node's replica.
    fn assigned_dir(&self, log: &LogId) -> Option<Uuid> {
        assigned(&self.image, log.partition_id())?.directory_on(self.setup.node)
    }
}
