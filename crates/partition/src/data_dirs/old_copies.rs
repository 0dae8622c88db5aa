//! Prevents replicas in old copies of data directories from winning clean elections.
//!
//! The controller knows the directory of each replica by its id, and stops relying on a replica whose directory is missing. A
//! copy has the id of its original. So a directory that is found to be a copy gets a new id, which also persists that
//! discovery. Its logs are then [outdated](is_outdated), like those of a disk that returns after its replicas were copied to
//! another one.
//!
//! Each directory records the broker epoch in which it was last used. The record is removed before a registration and written after
//! it. So a crash or a full disk leaves a directory without a record, but never with an old one.
//!
//! A copy from the broker's latest run has the right epoch. Only other replicas can reveal it: see `partition::committed`.
//!
//! The recorded epoch reveals a copy only if the broker's latest run used a version after 0.5, and ended with
//! that directory online. It does not reveal a copy made by an earlier version, or before a recovery from a
//! lost majority.

use futures::future::join_all;
use norn_core::{
    format1,
    metadata::{Broker, FeatureLevel, Image},
};
use norn_env::clock::{self, Duration};
use norn_log::{
    LogId,
    dir::{DirError, LastRun, LogDir},
};
use norn_protocol::types::{NodeId, PartitionIndex};
use tracing::warn;
use uuid::Uuid;

/// The total timeout for recording a run in all directories.
const NOTE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether the directory has missed a run of this node. `former` is the registration that the caller is about to replace.
pub(super) async fn has_missed_run(
    dir: &LogDir,
    former: Option<&Broker>,
    recovery: u32,
) -> Result<bool, DirError> {
    let (Some(run), Some(former)) = (dir.last_run().await?, former) else { return Ok(false) };
    Ok(has_missed(run, dir.meta().directory_id, former, recovery))
}

/// Returns whether the `former` registration used a later state of the directory than the state that recorded `run`.
fn has_missed(run: LastRun, directory: Uuid, former: &Broker, recovery: u32) -> bool {
    // An older build leaves the record unchanged.
    let records_runs = former.features.max >= FeatureLevel::SAFEGUARDS.0;
    let is_earlier = run.recovery == recovery && run.epoch < former.epoch;
    records_runs && is_earlier && former.directories.contains(&directory)
}

/// Records the new registration in each directory. A failure only weakens the next check, so startup continues.
pub async fn note_run(dirs: &[LogDir], run: LastRun) {
    let noted = join_all(dirs.iter().map(|dir| async move {
        if let Err(error) = dir.note_run(run).await {
            warn!("{error}");
        }
    }));
    let _result = clock::timeout_at(clock::now() + NOTE_TIMEOUT, noted).await;
}

/// Returns whether a log in `dirs[dir]` must not be used for the replica, because the partition relies on a newer log in a
/// missing directory.
pub(crate) fn is_outdated(image: &Image, node: NodeId, log: &LogId, dirs: &[LogDir], dir: usize) -> bool {
    let Some(topic) = image.topic(log.topic_id) else { return false };
    let Some(partition) = topic.partition(PartitionIndex(log.partition)) else { return false };
    let Some(assigned) = partition.directory_on(node) else { return false };
    // A directory that was away during the migration from format 1 is still assigned under its id of that format.
    let is_assigned = |id: Uuid| id == assigned || format1::registered_id(id) == assigned;
    let is_missing = !assigned.is_nil() && !dirs.iter().any(|open| is_assigned(open.meta().directory_id));
    // A recovery from a lost majority chooses the ISR by the logs that it finds, and its metadata may name former directories.
    let is_recovered = partition.leader.is_none() && partition.leader_epoch == partition.last_unclean_epoch;
    is_missing && !is_recovered && partition.isr.contains(&node) && dirs[dir].has_hosted(log)
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::BrokerEpoch;

    use super::*;

    #[test]
    fn only_a_directory_that_a_later_run_has_used_is_an_old_copy() {
        let directory = Uuid::from_u128(1);
        let former = Broker {
            epoch: BrokerEpoch(5),
            directories: vec![directory],
            features: FeatureLevel::SAFEGUARDS.and_below(),
            ..Broker::default()
        };
        let run = |epoch| LastRun { recovery: 0, epoch: BrokerEpoch(epoch) };
        assert!(has_missed(run(4), directory, &former, 0));
        assert!(!has_missed(run(5), directory, &former, 0), "an ordinary restart");
        assert!(!has_missed(run(6), directory, &former, 0), "restored metadata");
        assert!(!has_missed(run(4), directory, &former, 1), "a recovery raises all epochs");
        assert!(!has_missed(run(4), Uuid::from_u128(2), &former, 0), "the disk was away");

        let rolled_back = Broker { features: FeatureLevel(7).and_below(), ..former };
        assert!(!has_missed(run(4), directory, &rolled_back, 0));
    }
}
