//! Faults that target whichever node has a given role when they are injected.

use norn_log::LogId;
use norn_protocol::types::PartitionIndex;
use serde::{Deserialize, Serialize};

use super::Fault;
use super::injector::FaultInjector;

/// A role that selects a fault's target. The node with this role and broker 0 swap places in the fault. A partition is named like
/// its log directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    Leader(String),
    /// The last of the other replicas.
    Follower(String),
    Controller,
}

impl FaultInjector {
    /// Resolves the role against the current cluster. If no node has the role, returns the fault unchanged.
    pub(super) fn cast(&self, fault: Fault, role: Option<&Role>) -> Fault {
        let holder = role.and_then(|role| self.holder(role)).filter(|index| *index < self.brokers.len());
        let (Some(holder), Ok(mut fields)) = (holder, serde_json::to_value(&fault)) else { return fault };
        for name in ["broker", "other", "to"] {
            match fields.get(name).and_then(|field| field.as_u64()) {
                Some(0) => fields[name] = holder.into(),
                Some(index) if index == holder as u64 => fields[name] = 0.into(),
                _ => {}
            }
        }
        serde_json::from_value(fields).expect("only numbers have changed")
    }

    fn holder(&self, role: &Role) -> Option<usize> {
        let (Role::Leader(log) | Role::Follower(log)) = role else {
            return self.brokers.iter().position(|host| host.is_controller());
        };
        let image = self.log(|log| log.newest.image());
        let (topic, index) = LogId::parse_dir_name(log)?;
        let partition = image.topic_by_name(topic)?.partition(PartitionIndex(index))?;
        let follower = || partition.replicas.iter().copied().rfind(|node| Some(*node) != partition.leader);
        let node = if matches!(role, Role::Leader(_)) { partition.leader } else { follower() };
        Some(node?.0 as usize - 1)
    }
}
