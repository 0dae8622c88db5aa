//! The node and data directory by which AddRaftVoter and RemoveRaftVoter name a member of the metadata quorum.

use std::fmt;

use norn_core::{controller::Failure, metadata::Image};
use norn_protocol::{
    ErrorCode,
    types::{NodeId, format_uuid},
};
use norn_quorum::Members;
use uuid::Uuid;

/// A node id and its data directory id. `Display` shows the directory id in Kafka's format.
pub(in crate::api) struct VoterKey {
    pub node: u64,
    directory: Uuid,
}

impl VoterKey {
    /// Validates the fields of a request, which may be meant for a certain `cluster`.
    pub fn new(
        node: i32,
        directory: Uuid,
        cluster: Option<&str>,
        own_cluster: &str,
    ) -> Result<Self, Failure> {
        if cluster.is_some_and(|cluster| cluster != own_cluster) {
            let message =
                format!("The request's cluster id does not match this cluster's id, {own_cluster}.");
            return Err(Failure { code: ErrorCode::InconsistentClusterId, message });
        }
        match u64::try_from(node) {
            Ok(node) if !directory.is_nil() => Ok(VoterKey { node, directory }),
            _ => {
                let message =
                    "A voter needs a node id >= 0, and the id of its first data directory.".to_owned();
                Err(Failure { code: ErrorCode::InvalidRequest, message })
            }
        }
    }

    /// Returns whether this key identifies the member with that Raft id. After a node's metadata log is replaced, its id in the
    /// quorum differs from the `directory.id` that Kafka's tool reads, so its registered directories also match.
    pub fn names(&self, raft_id: u64, members: &Members, image: &Image) -> bool {
        let registered = image.broker(NodeId(self.node as i32));
        let is_registered = registered.is_some_and(|node| node.directories.contains(&self.directory));
        let member = members.get(raft_id).filter(|member| member.node == self.node);
        member.is_some_and(|member| member.directory == self.directory || is_registered)
    }
}

impl fmt::Display for VoterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_uuid(self.directory))
    }
}
