//! The failures of `norn dev` itself, as opposed to those of the application, with their exit statuses.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use super::cluster::{DataError, NodeError, SettingError};
use super::faults::FaultError;
use super::outcome::FAILED;
use super::process::status_of_signal;
use crate::client::ClientError;
use crate::topic::initial::InitialTopicError;

/// Clap and shells use the same statuses.
const USAGE: u8 = 2;
pub(super) const NOT_EXECUTABLE: u8 = 126;
pub(super) const NOT_FOUND: u8 = 127;

#[derive(Debug, thiserror::Error)]
pub(super) enum DevError {
    #[error("KAFKA_CREATE_TOPICS: {0}")]
    TopicVariable(#[from] InitialTopicError),
    #[error(
        "topic {topic} cannot have {replicas} replicas with --nodes {nodes}: add nodes, or ask for fewer replicas"
    )]
    Replicas { topic: String, replicas: u16, nodes: u16 },
    #[error("the ports of {nodes} nodes would exceed 65535: choose a lower --port")]
    PortRange { nodes: u16 },
    #[error("{0} changes the faults of a seed: add --faults, --seed or --seeds")]
    NoSeed(&'static str),
    #[error("--exclude-fault excludes all faults that {0} could inject: exclude fewer kinds, or remove {0}")]
    AllExcluded(&'static str),
    #[error(transparent)]
    Setting(#[from] SettingError),
    #[error(
        "could not listen on {address}: {source}. Choose another address with {flags}; port 0 takes a free one"
    )]
    Listen { address: SocketAddr, flags: &'static str, source: io::Error },
    #[error("could not get a free port of 127.0.0.1: {0}")]
    NoFreePort(io::Error),
    #[error(transparent)]
    Data(#[from] DataError),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Fault(#[from] FaultError),
    #[error("could not start the command {program:?}: {source}")]
    Command { program: String, source: io::Error },
    #[error(
        "could not start the application {script:?}: the shell exited with status {status}. Check the command line of --app"
    )]
    App { script: String, status: u8 },
    #[error("could not write {path:?}: {source}. Give --junit a regular file in an existing directory")]
    Junit { path: PathBuf, source: io::Error },
    #[error("could not set up the processes of norn dev: {0}")]
    System(io::Error),
    #[error("interrupted by a signal")]
    Interrupted(i32),
}

impl DevError {
    /// Whether the cluster of one run has failed. Any other error would recur with the next seed.
    pub fn is_of_cluster(&self) -> bool {
        matches!(self, Self::Node(_) | Self::Fault(_) | Self::Client(_))
    }

    pub fn status(&self) -> u8 {
        match self {
            Self::TopicVariable(_) | Self::Replicas { .. } | Self::PortRange { .. } | Self::Setting(_) => {
                USAGE
            }
            Self::NoSeed(_) | Self::AllExcluded(_) => USAGE,
            Self::App { status, .. } => *status,
            Self::Command { source, .. } if source.kind() == io::ErrorKind::NotFound => NOT_FOUND,
            Self::Command { .. } => NOT_EXECUTABLE,
            Self::Interrupted(signal) => status_of_signal(*signal),
            _ => FAILED,
        }
    }
}
