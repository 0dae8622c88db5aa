//! The logs in the data directories: where each one is, which ones are missing, and whose names are in use.

use std::collections::{BTreeMap, BTreeSet};

use norn_core::metadata::Image;
use norn_log::{LogId, dir::LogDir};
use norn_node::controller::DeletedTopics;
use norn_protocol::types::NodeId;
use tracing::info;

use super::{deletion::Deletions, lost_records::Origin, name_reservations::NameReservations, strays};

pub(super) struct StoredLogs {
    /// The logs on disk, each with its data directory.
    on_disk: BTreeMap<LogId, usize>,
    /// The logs that were not found at startup, until they are created.
    missing: BTreeSet<LogId>,
    pub names: NameReservations,
    pub deletions: Deletions,
}

impl StoredLogs {
    pub fn new(dirs: &[LogDir], on_disk: BTreeMap<LogId, usize>) -> Self {
        StoredLogs {
            on_disk,
            missing: BTreeSet::new(),
            names: NameReservations::new(dirs.len()),
            deletions: Deletions::new(dirs),
        }
    }

    /// The data directory of a log, if it is on disk.
    pub fn dir_of(&self, log: &LogId) -> Option<usize> {
        self.on_disk.get(log).copied()
    }

    pub fn is_missing(&self, log: &LogId) -> bool {
        self.missing.contains(log)
    }

    pub fn origin(&self, log: &LogId) -> Origin {
        match self.dir_of(log) {
            Some(_) => Origin::Found,
            None if self.is_missing(log) => Origin::Missing,
            None => Origin::New,
        }
    }

    /// Records that a log was opened or created in this data directory.
    pub fn opened(&mut self, log: &LogId, dir: usize) {
        self.on_disk.insert(log.clone(), dir);
        self.missing.remove(log);
    }

    /// Records that the replica has left this node. If it is added again, its log is a new one.
    pub fn forget_missing(&mut self, log: &LogId) {
        self.missing.remove(log);
    }

    /// Starts the deletion of a closed log. Its name is reserved until the log is renamed.
    pub fn begin_deletion(&mut self, log: LogId, dir: usize) {
        self.names.reserve(&log, dir);
        let was_created = self.on_disk.remove(&log).is_some();
        self.deletions.begin(log, dir, was_created);
    }

    /// Like [`Self::begin_deletion`], for a log that may not be on disk.
    pub fn delete_if_stored(&mut self, log: LogId) {
        if let Some(dir) = self.dir_of(&log) {
            self.begin_deletion(log, dir);
        }
    }

    /// Removes and returns the logs of known topics that the image does not assign to this node.
    pub fn take_unassigned(&mut self, image: &Image, node: NodeId) -> Vec<(LogId, usize)> {
        let unassigned = strays::unassigned(image, node, &self.on_disk);
        for (log, _) in &unassigned {
            self.on_disk.remove(log);
        }
        unassigned
    }

    /// Starts the deletion of the logs whose topics were deleted before `image`.
    pub fn delete_logs_of(&mut self, deleted_topics: &DeletedTopics, image: &Image) {
        for (log, dir) in strays::strays(image, &self.on_disk) {
            // Two data directories may have logs of deleted topics with one name, which only one deletion can reserve.
            if deleted_topics.contains(log.topic_id) && !self.names.is_reserved(&log) {
                norn_env::sometimes!("rare: topic was deleted while its replica was down");
                info!(%log, "the topic was deleted while this broker was down: deleting its replica here");
                self.begin_deletion(log, dir);
            }
        }
    }

    /// Removes and returns the logs of unknown topics, followed by the `unidentified` ones.
    pub fn take_strays(&mut self, image: &Image, unidentified: Vec<(LogId, usize)>) -> Vec<(LogId, usize)> {
        let mut unknown = strays::strays(image, &self.on_disk);
        unknown.extend(unidentified);
        for (log, _) in &unknown {
            self.on_disk.remove(log);
        }
        unknown
    }

    /// Notes the logs that the image of the startup expects on this node, but that are not on disk.
    pub fn find_missing(&mut self, image: &Image, node: NodeId) {
        self.missing.extend(strays::missing_logs(image, node, &self.on_disk));
    }
}
