//! The registration of a broker.

use std::collections::BTreeMap;

use norn_protocol::types::{BrokerEpoch, NodeId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::retention_defaults::RetentionDefaults;
use crate::acl::RegisteredAuthorization;

/// Where clients reach a broker.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Endpoint {
    pub host: String,
    pub port: u16,
}

impl Endpoint {
    /// Returns `HOST:PORT`, as settings take it.
    pub fn address(&self) -> String {
        let Endpoint { host, port } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

/// The feature levels whose records a build can read and write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FeatureRange {
    pub min: u16,
    pub max: u16,
}

impl FeatureRange {
    /// Whether a build with this range can take part in a cluster of this level.
    pub fn supports(&self, level: u16) -> bool {
        (self.min..=self.max).contains(&level)
    }
}

/// A registered broker, or a dedicated controller.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Broker {
    pub node: NodeId,
    /// The broker epoch, which rises with each registration of any broker.
    pub epoch: BrokerEpoch,
    /// Random for each start of the process. Distinguishes a retried registration from a new start.
    pub incarnation: Uuid,
    /// The ids of its data directories that work, from their `meta.properties`.
    pub directories: Vec<Uuid>,
    /// Where clients reach it, by the name of the listener that they use.
    pub endpoints: BTreeMap<String, Endpoint>,
    /// Where other brokers connect to replicate partitions; `None` for a broker that has no listener for them.
    pub replication: Option<Endpoint>,
    /// Where other nodes send requests of their own; `None` for a broker that has no listener for them.
    pub rpc: Option<Endpoint>,
    pub rack: Option<String>,
    pub features: FeatureRange,
    /// How many replicas it can hold; `None` if it has no such limit.
    pub logs_max: Option<u32>,
    /// The `min.insync.replicas` that it applies to topics for which nothing else is set. 0 stands for 1.
    pub min_insync_replicas: u32,
    /// Its authorizer settings; `None` for a dedicated controller, and until it has reported them at feature level 9.
    pub authorization: Option<RegisteredAuthorization>,
    /// The retention in its file; `None` for a dedicated controller, and until it has reported it at feature level 9.
    pub retention: Option<RetentionDefaults>,
    /// A fenced broker leads no partition and joins no ISR. It has not asked to serve yet, or its session has ended, or it has
    /// shut down.
    pub fenced: bool,
    /// A broker that shuts down is not elected and joins no ISR until its next incarnation.
    pub shutting_down: bool,
}

impl Broker {
    /// Whether the node may have replicas. A dedicated controller registers too, for its session, its requests and its feature
    /// levels. It has a port for other nodes, and none for clients.
    pub fn is_broker(&self) -> bool {
        !self.endpoints.is_empty() || self.rpc.is_none()
    }

    /// Whether it may be elected or join an ISR.
    pub fn is_active(&self) -> bool {
        !self.fenced && !self.shutting_down
    }

    /// Whether the data directory with this id works. A nil id stands for whichever directory the broker chooses.
    pub fn has_directory(&self, id: Uuid) -> bool {
        id.is_nil() || self.directories.contains(&id)
    }
}
