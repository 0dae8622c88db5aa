//! Collects the evidence for [`norn_core::startup::identity`], and stores a refusal in the data directories.

use std::io;

use norn_config::Config;
use norn_core::{
    metadata::Image,
    startup::identity::{ClusterIds, Evidence, Refusal, decide},
};
use norn_env::{
    clock::{self, Duration},
    disk::Disk,
    select,
    task::{self, Shutdown},
};
use norn_log::{dir::LogDir, reserve};
use norn_node::error::BrokerError;
use norn_protocol::types::NodeId;
use norn_quorum::Members;
use tracing::{error, warn};

/// The file in a data directory's root that holds the message of a stored refusal.
const REFUSAL_FILE: &str = ".norn-refused";
/// The timeout of one attempt to write that file.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two attempts.
const STORE_PAUSE: Duration = Duration::from_secs(5);

/// Returns the setting `cluster.id`.
pub(super) fn stated_cluster_id(config: &Config) -> Option<&str> {
    config.values().value("cluster.id").filter(|id| !id.is_empty())
}

/// Returns the cluster that the data directories belong to.
pub(super) fn cluster_id(dirs: &[LogDir]) -> Option<String> {
    dirs.iter().find_map(|dir| dir.meta().cluster_id.clone())
}

/// Checks the data directories, before the node contacts any other.
pub(super) async fn check_dirs(config: &Config, dirs: &[LogDir]) -> Result<(), BrokerError> {
    let mut stored_refusal = None;
    for (index, dir) in dirs.iter().enumerate() {
        match dir.disk().read_file(REFUSAL_FILE).await {
            Ok(Some(text)) => stored_refusal = Some(String::from_utf8_lossy(&text).trim().to_owned()),
            Err(source) if index == 0 => return Err(BrokerError::Disk { dir: path(dir.disk()), source }),
            // The first directory has the same file, and the node can start without the other disks.
            Ok(None) | Err(_) => {}
        }
    }

    let found = cluster_id(dirs);
    let cluster_ids = ClusterIds { stated: stated_cluster_id(config), found: found.as_deref() };
    let paths: Vec<String> = dirs.iter().map(|dir| path(dir.disk())).collect();
    let stored_refusal = stored_refusal.as_deref();
    Ok(decide(Evidence::Directories { cluster_ids, paths: &paths, stored_refusal })?)
}

/// Checks the metadata, once the node has applied all committed entries and before it acts as the controller.
pub(super) async fn check_metadata(
    config: &Config,
    dirs: &[LogDir],
    image: &Image,
    members: &Members,
) -> Result<(), BrokerError> {
    if members.voting_nodes().into_iter().ne([config.node_id as u64]) {
        return Ok(());
    }

    let mut in_dirs = None;
    for dir in dirs {
        let run = dir.last_run().await?.filter(|run| run.recovery == members.recovery());
        in_dirs = in_dirs.max(run.map(|run| run.epoch));
    }
    let in_metadata = image.broker(NodeId(config.node_id)).map(|own| own.epoch);
    Ok(decide(Evidence::SoleVoterRegistration { in_dirs, in_metadata })?)
}

/// Returns the disks of the data directories, for [`store_refusal`].
pub(super) fn disks(dirs: &[LogDir]) -> Vec<Disk> {
    dirs.iter().map(|dir| dir.disk().clone()).collect()
}

/// Returns the error with which a node ends that no longer serves. First stores a refusal whose evidence the next startup may
/// lack.
///
/// A supervisor would restart the process, so this returns only once the refusal is stored, or at the shutdown signal.
pub(super) async fn store_refusal(disks: &[Disk], error: BrokerError, mut shutdown: Shutdown) -> BrokerError {
    let verdict = match &error {
        BrokerError::Duplicate(duplicate) => decide(Evidence::Duplicate(duplicate)).err(),
        BrokerError::Identity(refusal) => Some(refusal.clone()),
        _ => None,
    };
    let Some(refusal) = verdict.filter(Refusal::must_be_stored) else { return error };
    let Some((first, others)) = disks.split_first() else { return error };
    let message = refusal.to_string();

    // No node starts without its first directory.
    while let Err(cause) = write_refusal(first, &message).await {
        error!(
            code = "refusal-not-stored",
            "{message}. This process serves nothing, and keeps running until it can store that refusal: could not write \
             {}/{REFUSAL_FILE}: {cause}",
            path(first)
        );
        select! {
            _ = shutdown.signaled() => return refusal.into(),
            _ = task::idle(|| "the next attempt to store the refusal".into(), clock::idle_for(STORE_PAUSE)) => {}
        }
    }
    for disk in others {
        if let Err(cause) = write_refusal(disk, &message).await {
            warn!("could not write {}/{REFUSAL_FILE}: {cause}", path(disk));
        }
    }

    let paths: Vec<String> = disks.iter().map(path).collect();
    Refusal::Stored { message, dirs: paths.join(" ") }.into()
}

async fn write_refusal(disk: &Disk, reason: &str) -> io::Result<()> {
    let writing = reserve::with(disk, || disk.replace_file(REFUSAL_FILE, vec![format!("{reason}\n").into()]));
    let writing = clock::timeout_at(clock::now() + STORE_TIMEOUT, writing);
    task::wait(|| "the write of the stored refusal".into(), writing).await?
}

/// Durably removes the stored refusal from a data directory, so that its node may start again. Returns whether there was one.
///
/// # Errors
/// If the disk fails.
pub async fn clear_refusal(disk: &Disk) -> io::Result<bool> {
    if !disk.exists(REFUSAL_FILE).await? {
        return Ok(false);
    }
    disk.remove(REFUSAL_FILE).await?;
    disk.sync_dir("").await?;
    Ok(true)
}

fn path(disk: &Disk) -> String {
    disk.root().display().to_string()
}
