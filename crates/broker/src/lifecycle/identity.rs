//! Collects the evidence for [`norn_core::startup::identity`], and stores the refusal of a duplicate in the data directories.

use std::io;

use norn_core::{
    metadata::Image,
    startup::identity::{decide, Evidence, Refusal, Registrations},
};
use norn_env::{
    clock::{self, Duration},
    disk::Disk,
    task,
};
use norn_log::{dir::LogDir, reserve};
use norn_protocol::types::NodeId;
use norn_quorum::Members;
use tracing::warn;

use crate::{config::Config, error::BrokerError};

/// The file in a data directory's root that holds the reason why the cluster has refused the directory.
const REFUSAL_FILE: &str = ".norn-refused";
/// How long a refused node delays its exit to write that file in one directory.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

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
            Err(source) if index == 0 => return Err(BrokerError::Disk { dir: path(dir), source }),
            // The first directory has the same file, and the node can start without the other disks.
            Ok(None) | Err(_) => {}
        }
    }

    let cluster_id = cluster_id(dirs);
    let paths: Vec<String> = dirs.iter().map(path).collect();
    Ok(decide(&Evidence {
        stated_cluster_id: stated_cluster_id(config),
        cluster_id: cluster_id.as_deref(),
        dirs: &paths,
        stored_refusal: stored_refusal.as_deref(),
        ..Evidence::default()
    })?)
}

/// Checks the metadata, once the node has applied all committed entries and before it acts as the controller.
pub(super) async fn check_metadata(
    config: &Config,
    dirs: &[LogDir],
    image: &Image,
    members: &Members,
) -> Result<(), BrokerError> {
    let mut sole_voter = None;
    if members.voting_nodes().into_iter().eq([config.node_id as u64]) {
        let mut in_dirs = None;
        for dir in dirs {
            let run = dir.last_run().await?.filter(|run| run.recovery == members.recovery());
            in_dirs = in_dirs.max(run.map(|run| run.epoch));
        }
        let in_metadata = image.broker(NodeId(config.node_id)).map(|own| own.epoch);
        sole_voter = Some(Registrations { in_dirs, in_metadata });
    }
    Ok(decide(&Evidence { sole_voter, ..Evidence::default() })?)
}

/// Returns the error with which a failed startup ends. If this process is a duplicate of a running node, first stores the
/// refusal, so that no later startup takes that node's place during its restart.
pub(super) async fn store_refusal(dirs: &[LogDir], error: BrokerError) -> BrokerError {
    let BrokerError::Duplicate(duplicate) = &error else { return error };
    let paths: Vec<String> = dirs.iter().map(path).collect();
    let evidence = Evidence { dirs: &paths, duplicate: Some(duplicate), ..Evidence::default() };
    let Err(refusal) = decide(&evidence) else { return error };

    if let Refusal::Duplicate { reason, .. } = &refusal {
        for dir in dirs {
            if let Err(cause) = write_refusal(dir.disk(), reason).await {
                warn!("could not write {}/{REFUSAL_FILE}: {cause}. Do not start this node again", path(dir));
            }
        }
    }
    refusal.into()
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

fn path(dir: &LogDir) -> String {
    dir.disk().root().display().to_string()
}
