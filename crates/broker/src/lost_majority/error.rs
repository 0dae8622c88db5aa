//! The errors of one node's part of a recovery.

use norn_core::recovery::PlanError;
use norn_log::{LogError, dir::DirError};
use norn_node::{controller::StoredMetadataError, error::BrokerError};
use norn_protocol::types::NodeId;
use norn_quorum::QuorumError;

/// Why a recovery has failed. The messages are for operators. The recovery can be repeated after each of them.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(
        "{dirs} has no data of a cluster: pass the settings that the node is normally started with, \
         especially node.id and log.dirs"
    )]
    NoData { dirs: String },
    #[error(
        "this node runs already: {dir} is in use by another process. If a majority of the voters is \
         permanently lost, stop all surviving nodes, and repeat the command"
    )]
    Runs { dir: String },
    #[error(
        "node {node} of this cluster is still running, so nothing was changed. If a majority of the \
         voters is permanently lost, stop all surviving nodes, run this command with --report on each, \
         and pass the reports with --survivor"
    )]
    NodeRuns { node: u64 },
    #[error(
        "the data directories of node {node} have changed since its report, so nothing was changed: create \
         new reports on all surviving nodes"
    )]
    ReportOutdated { node: NodeId },
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error(transparent)]
    Open(BrokerError),
    #[error(transparent)]
    Metadata(StoredMetadataError),
    #[error(transparent)]
    Dir(#[from] DirError),
    #[error("a stray log could not be renamed: {0}")]
    Stray(#[from] LogError),
    #[error("the new metadata log could not be written: {0}")]
    NewLog(#[from] QuorumError),
}

impl From<BrokerError> for RecoveryError {
    fn from(error: BrokerError) -> RecoveryError {
        match error {
            BrokerError::Dir(DirError::InUse { dir }) => RecoveryError::Runs { dir },
            other => RecoveryError::Open(other),
        }
    }
}
