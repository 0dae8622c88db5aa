//! The feature level in the controller: when it may rise, and which requests it allows (Kafka's `FeatureControlManager`).

use std::collections::BTreeSet;

use norn_protocol::types::{BrokerEpoch, NodeId};
use serde::{Deserialize, Serialize};

use super::bounds;
use super::draft::Draft;
use super::error::ControllerError;
use super::message::{Failure, Registration, Request, Response};
use super::nodes::NodeRequest;
use crate::acl::{Authorization, RegisteredAuthorization};
use crate::metadata::{FeatureLevel, Image, LevelTooLow, Record, RetentionDefaults};

/// The operator's request for a higher feature level.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Upgrade {
    pub level: u16,
    /// The voters of the quorum. Nothing is known about the build of one that has never registered.
    pub voters: BTreeSet<NodeId>,
    /// Dead nodes whose builds are not checked. They can rejoin only with a build that supports the level.
    pub exempt: BTreeSet<NodeId>,
    pub validate_only: bool,
}

/// The reason why the level cannot rise.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UpgradeError {
    #[error("Node {node} only supports versions {min}-{max}: restart it with a newer build.")]
    OldBuild { node: NodeId, min: u16, max: u16 },
    #[error(
        "Node {node} is down, and has not registered with a build that supports this version: start it with one. If it is lost, \
         use `norn cluster upgrade --exempt {node}`."
    )]
    Down { node: NodeId },
    #[error("Node {node} cannot be exempted: it is not fenced. Restart it with a newer build, or stop it.")]
    ExemptIsAlive { node: NodeId },
    #[error("Node {node} cannot be exempted: the cluster has no such node.")]
    ExemptIsUnknown { node: NodeId },
}

impl Upgrade {
    /// Whether each node supports the level, or is dead and exempt.
    pub fn check(&self, image: &Image) -> Result<(), UpgradeError> {
        let nodes: BTreeSet<NodeId> =
            image.registrations().map(|broker| broker.node).chain(self.voters.clone()).collect();
        if let Some(node) = self.exempt.difference(&nodes).next() {
            return Err(UpgradeError::ExemptIsUnknown { node: *node });
        }
        nodes.into_iter().try_for_each(|node| match (image.broker(node), self.exempt.contains(&node)) {
            (Some(broker), _) if broker.features.supports(self.level) => Ok(()),
            (Some(broker), true) if !broker.fenced => Err(UpgradeError::ExemptIsAlive { node }),
            (Some(broker), false) if !broker.fenced => {
                Err(UpgradeError::OldBuild { node, min: broker.features.min, max: broker.features.max })
            }
            (_, true) => Ok(()),
            (_, false) => Err(UpgradeError::Down { node }),
        })
    }
}

/// Raises the feature level, unless it is already that high. A node that is downgraded either registers first and blocks the
/// upgrade, or registers afterwards and is rejected.
pub(super) fn upgrade(draft: &mut Draft<'_>, upgrade: &Upgrade) -> Result<Response, ControllerError> {
    if !draft.image().has_level(FeatureLevel(upgrade.level)) {
        upgrade.check(draft.image())?;
        draft.write(&[Record::FeatureLevel { level: upgrade.level }])?;
    }
    Ok(Response::Done)
}

/// Stores the settings of a broker that has registered below feature level 9. They do not change within a broker epoch.
pub(super) fn complete_registration(
    draft: &mut Draft<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
    authorization: Authorization,
    retention: RetentionDefaults,
) -> Result<Response, ControllerError> {
    let image = draft.image();
    bounds::check_authorization(&authorization)?;
    if image.broker_in(node, epoch)?.authorization.is_none() {
        let authorization = RegisteredAuthorization::of_unknown_age(authorization);
        draft.write(&[Record::BrokerSettings { node, epoch, authorization, retention }])?;
    }
    Ok(Response::Done)
}

/// Rejects a request that the cluster's level does not allow. Brokers of an old release may send any request to a controller that
/// waits for the upgrade. It only keeps their partitions available, and writes no record that they could not read.
pub(super) fn check_request(image: &Image, request: &Request) -> Result<(), LevelTooLow> {
    if image.cluster_id().is_none() {
        return Ok(());
    }
    image.require_level(request.level(), "This request")
}

impl Request {
    /// Returns the lowest feature level at which this request may be sent and executed.
    pub fn level(&self) -> FeatureLevel {
        match self {
            Request::ResignLeadership { successors: Some(_), .. }
            | Request::ElectLeaders { drained: Some(_), .. }
            | Request::ChangeNodes(NodeRequest::Drain { .. } | NodeRequest::Undrain { .. })
            | Request::CompleteRegistration { .. } => FeatureLevel::SAFE_DEFAULTS,
            Request::Tier(request) => request.level(),
            Request::FormCluster { .. }
            | Request::Upgrade(_)
            | Request::RegisterBroker(_)
            | Request::UnfenceBroker { .. }
            | Request::BeginShutdown { .. }
            | Request::SetDirectories { .. }
            | Request::AssignDirectories { .. }
            | Request::AllocateProducerIds { .. }
            | Request::AlterPartition { .. }
            | Request::AlterPartitions { .. }
            | Request::ResignLeadership { .. }
            | Request::ReplicaOnline { .. }
            | Request::ReplicaLost { .. }
            | Request::ElectLeaders { .. }
            | Request::Barrier => FeatureLevel::FIRST,
            _ => FeatureLevel::LOWEST_SERVED,
        }
    }
}

impl Registration {
    /// A copy without the fields that a controller of this level may not know.
    pub fn at_level(&self, level: FeatureLevel) -> Registration {
        Registration {
            lacks_authorizer: self.lacks_authorizer && level >= FeatureLevel::SECURITY,
            authorization: if level >= FeatureLevel::SAFE_DEFAULTS {
                self.authorization.clone()
            } else {
                None
            },
            retention: if level >= FeatureLevel::SAFE_DEFAULTS { self.retention.clone() } else { None },
            ..self.clone()
        }
    }

    /// Returns the request that adds the fields of feature level 9 to this registration. A dedicated controller has none.
    pub fn completion(self, broker_epoch: BrokerEpoch) -> Option<Request> {
        Some(Request::CompleteRegistration {
            node: self.node,
            broker_epoch,
            authorization: self.authorization?,
            retention: self.retention?,
        })
    }
}

impl From<LevelTooLow> for Failure {
    fn from(error: LevelTooLow) -> Self {
        ControllerError::from(error).into()
    }
}
