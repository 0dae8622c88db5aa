//! The feature level in the controller: which requests it allows.

use super::error::ControllerError;
use super::message::{Failure, Request};
use crate::metadata::{FeatureLevel, LevelTooLow};

impl Request {
    /// The level from which on every controller knows this kind of request. Below it, the request must not be sent.
    pub fn level(&self) -> FeatureLevel {
        let is_first = matches!(
            self,
            Request::FormCluster { .. }
                | Request::RegisterBroker(_)
                | Request::UnfenceBroker { .. }
                | Request::BeginShutdown { .. }
                | Request::SetDirectories { .. }
                | Request::AssignDirectories { .. }
                | Request::CreateTopics { .. }
                | Request::CreatePartitions { .. }
                | Request::DeleteTopics { .. }
                | Request::AlterConfigs { .. }
                | Request::AllocateProducerIds { .. }
                | Request::AlterPartition { .. }
                | Request::ResignLeadership { .. }
                | Request::ReplicaOnline { .. }
                | Request::ReplicaLost { .. }
                | Request::ElectLeaders { .. }
                | Request::Barrier
        );
        match is_first {
            true => FeatureLevel::FIRST,
            false => FeatureLevel::NODE_CHANGES,
        }
    }
}

impl From<LevelTooLow> for Failure {
    fn from(error: LevelTooLow) -> Self {
        ControllerError::from(error).into()
    }
}
