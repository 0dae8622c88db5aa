//! The errors with which a broker's process ends.

mod migration;

use std::io;

pub use migration::MigrationError;
use norn_config::ConfigError;
use norn_core::startup::identity::{Duplicate, Refusal};
use norn_log::dir::{ACCEPT_LOSS_FILE, DirError};
use norn_quorum::QuorumError;

use crate::security::tls::KeysError;

/// Why a broker could not start, or did not end cleanly. The messages are for operators.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    #[error(
        "cannot listen on {listener}: {source}; set listeners to an address of this machine and a free port"
    )]
    Bind { listener: String, source: io::Error },
    #[error(
        "{listener} names a host that is not an IP address of this machine; set listeners to one, or leave it empty for all"
    )]
    BindHost { listener: String },
    #[error(
        "listener.security.protocol.map: listener {listener} uses {protocol}, but nodes authenticate each \
         other only with certificates. Set {listener}:SSL there, with ssl.keystore.location and \
         ssl.truststore.location, or {listener}:PLAINTEXT to run without encryption and authentication"
    )]
    PeerProtocol { listener: String, protocol: String },
    #[error(transparent)]
    Settings(Box<ConfigError>),
    #[error("the keys of listener {listener} cannot be used: {source}")]
    Keys { listener: String, source: KeysError },
    #[error(
        "the JAAS file {path} (sasl.jaas.file, or -Djava.security.auth.login.config in KAFKA_OPTS) cannot be used: {reason}"
    )]
    JaasFile { path: String, reason: String },
    #[error("log.dirs: {dir} cannot be used: {source}")]
    Disk { dir: String, source: io::Error },
    #[error(transparent)]
    Dir(#[from] DirError),
    #[error(
        "{dir} may lack acknowledged records: its journal ({dir}/.journal) is missing or corrupt, and nothing shows that its logs \
         were synced. No other replica can lead {partitions} of its partitions, such as {first}. If the directory is a copy, copy \
         it again with its hidden files (cp -a). Otherwise check each log that contains a file unverified-replay, since a corrupt \
         journal can restore records of a deleted topic. To accept the loss, run this and start the node again: \
         touch {dir}/{ACCEPT_LOSS_FILE}"
    )]
    LostJournal { dir: String, partitions: usize, first: String },
    #[error(transparent)]
    Migration(#[from] MigrationError),
    #[error(transparent)]
    Quorum(#[from] QuorumError),
    #[error(
        "this node belongs to a cluster with the voters {voters:?}, but its settings name no other node: set \
         controller.quorum.bootstrap.servers or controller.quorum.voters (--cluster). For a new cluster, begin with empty log.dirs"
    )]
    OtherVoters { voters: Vec<u64> },
    #[error(transparent)]
    Identity(#[from] Refusal),
    /// Another process runs as this node, and this one may be the original.
    #[error(
        "{}. This process may be the original, and can start once the other process has stopped",
        .0.reason
    )]
    Duplicate(Box<Duplicate>),
    #[error("the shutdown signal cancelled the startup")]
    StartCancelled,
    #[error("the broker could not register: {0}")]
    Register(String),
    #[error(
        "the cluster's metadata are in {found}/__cluster_metadata, but they must be in the first directory of log.dirs, which \
         is {expected}: put {found} first"
    )]
    MetadataElsewhere { found: String, expected: String },
    #[error(
        "{dirs} each contain a __cluster_metadata, but a node has only one: move the wrong ones out of their directories, and \
         put the directory with the right one first in log.dirs"
    )]
    MetadataTwice { dirs: String },
    #[error(
        "another process has registered with this node.id, and replaced this one: give each node its own node.id"
    )]
    Superseded,
    #[error("{0} ended unexpectedly")]
    TaskEnded(&'static str),
    #[error("the shutdown was not clean: {0}; the next startup recovers the affected logs")]
    Unclean(String),
}

impl BrokerError {
    /// Returns whether every startup with the same settings and data fails in the same way, so that a supervisor should not
    /// restart the process.
    pub fn needs_other_settings(&self) -> bool {
        matches!(
            self,
            BrokerError::PeerProtocol { .. }
                | BrokerError::Settings(_)
                | BrokerError::JaasFile { .. }
                | BrokerError::Identity(_)
                | BrokerError::LostJournal { .. }
                | BrokerError::OtherVoters { .. }
                | BrokerError::Quorum(
                    QuorumError::MembershipEnded
                        | QuorumError::Outdated { .. }
                        | QuorumError::Shortened { .. }
                )
        )
    }
}
