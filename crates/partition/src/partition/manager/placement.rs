//! Selects the data directories of logs. The metadata image names a directory for each replica (KIP-858).

use norn_core::metadata::Image;
use norn_log::{LogId, dir::Health};
use norn_protocol::types::LeaderEpoch;
use uuid::Uuid;

use super::{ManagerSetup, logs::StoredLogs};
use crate::data_dirs::is_outdated;

/// The data directories in which a log is to be opened or created, best first. None if its directory is missing.
pub(super) fn dirs_to_open(
    setup: &ManagerSetup,
    image: &Image,
    logs: &StoredLogs,
    log: &LogId,
) -> Vec<usize> {
    let mut dirs = match logs.dir_of(log) {
        Some(dir) if is_outdated(image, setup.node, log, &setup.dirs, dir) => vec![],
        Some(dir) => vec![dir],
        None => dirs_for_new_log(setup, image, logs, log),
    };
    dirs.sort_by_key(|dir| !setup.health[*dir].suits_new_logs());
    dirs
}

/// The data directories where a log may be created, best first: the requested one or else the one in the
/// image, then those with the fewest logs.
///
/// Returns none if the directory in the image is missing and may contain the only replica: an empty log would hide the loss
/// of its records. A replica that is not in sync gets a new log, unless one of `log.dirs` could not be opened: that
/// directory may contain the log.
pub(super) fn dirs_for_new_log(
    setup: &ManagerSetup,
    image: &Image,
    logs: &StoredLogs,
    log: &LogId,
) -> Vec<usize> {
    let partition = image.partition(log.partition_id());
    let is_in_sync = partition.is_some_and(|partition| partition.isr.contains(&setup.node));
    let assigned_dir = directory_in_image(setup, image, log).filter(|id| !id.is_nil());
    let available =
        assigned_dir.and_then(|id| setup.dirs.iter().position(|dir| dir.meta().directory_id == id));
    let is_dir_missing = assigned_dir.is_some() && available.is_none();
    if is_dir_missing && (is_in_sync || setup.has_unopened_dirs) {
        return vec![];
    }

    // An unclean election assigns no directory. It is meant to abandon a log that is lost, not one whose disk has failed
    // temporarily.
    let is_unclean = partition.is_some_and(|partition| partition.last_unclean_epoch != LeaderEpoch::NONE);
    if assigned_dir.is_none() && is_unclean && setup.has_unopened_dirs {
        return vec![];
    }

    let mut dirs = emptiest_dirs(setup, logs);
    let first = setup.shared_status.requested_dirs.get(log.partition_id()).or(available);
    let position = dirs.iter().position(|dir| Some(*dir) == first);
    if let Some(position) = position {
        dirs[..=position].rotate_right(1);
    }
    dirs
}

/// Online data directories, those with the fewest logs first, as in Kafka. If all are offline, any one of them.
fn emptiest_dirs(setup: &ManagerSetup, logs: &StoredLogs) -> Vec<usize> {
    let counts = logs.names.counts();
    let is_online = |dir: &usize| *setup.dirs[*dir].health().borrow() == Health::Online;
    let mut dirs: Vec<usize> = (0..counts.len()).collect();
    dirs.sort_by_key(|dir| (!is_online(dir), counts[*dir]));
    let online = dirs.iter().filter(|dir| is_online(dir)).count();
    dirs.truncate(online.max(1));
    dirs
}

/// The id of the data directory that the image names for this node's replica.
pub(super) fn directory_in_image(setup: &ManagerSetup, image: &Image, log: &LogId) -> Option<Uuid> {
    image.partition(log.partition_id())?.directory_on(setup.node)
}
