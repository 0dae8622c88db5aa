//! Holds a node back while its cluster is below [`FeatureLevel::LOWEST_SERVED`]. No other module has code for those levels.
//!
//! The node is registered and takes part in Raft, so it can be the controller, and its build counts when the level is raised. It
//! stays fenced and opens no log. Brokers of an older release therefore keep serving without it, and it can return to their
//! build. Its listeners serve only the requests that `norn cluster upgrade`, `describe` and `health` send.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::OptionFuture;
use norn_core::{
    controller::{Request, Upgrade},
    metadata::FeatureLevel,
};
use norn_env::{select, task};
use norn_node::{controller::Controller, error::BrokerError};
use tracing::{info, warn};

use super::{listeners::Listeners, membership::Membership, recovery::quorum_ended};
use crate::{
    api::Context,
    health::{Progress, StartStep},
};

const NEEDED: FeatureLevel = FeatureLevel::LOWEST_SERVED;

/// Returns once the cluster has a level at which this node serves clients. There is no time limit.
///
/// # Errors
/// Fails at the shutdown signal, and if the node's membership ends.
pub(super) async fn wait_for_level(
    ctx: &Arc<Context>,
    membership: &mut Membership,
    listeners: &mut Listeners,
    progress: &Progress,
) -> Result<(), BrokerError> {
    let controller = &ctx.controller;
    if !controller.image().has_level(NEEDED) && is_alone(controller) && ctx.config.feature_level_max >= NEEDED
    {
        let raising = progress.step_or_stop(StartStep::Register, raise_alone(controller));
        raising.await.ok_or(BrokerError::StartCancelled)?;
    }
    let level = controller.image().feature_level();
    if level >= NEEDED {
        return Ok(());
    }

    listeners.accept_early(ctx)?;
    warn!("the cluster is at feature level {level}, and this node is {}", StartStep::AwaitUpgrade);
    let mut images = controller.images();
    let raised = async { images.wait_for(|image| image.has_level(NEEDED)).await.is_ok() };
    let raised = task::idle(|| "the operator to raise the feature level".into(), raised);
    let peers = membership.peers.as_ref().map(|peers| peers.context.clone());
    let refused = OptionFuture::from(peers.as_ref().map(|peers| peers.log_check.refused()));
    select! {
        raised = progress.step_or_stop(StartStep::AwaitUpgrade, raised) => match raised {
            Some(true) => return Ok(()),
            Some(false) => {}
            None => return Err(BrokerError::StartCancelled),
        },
        Some(refusal) = refused, if peers.is_some() => return Err(refusal.into()),
        _ = &mut membership.session => {}
    }
    if controller.is_registered() {
        Err(quorum_ended((&mut membership.quorum_task).await))
    } else {
        Err(BrokerError::Superseded)
    }
}

/// Returns whether the cluster has no other node, whether running or not.
fn is_alone(controller: &Controller) -> bool {
    let node = controller.node();
    let members = controller.members();
    let is_only_member = members.raft_ids().all(|raft_id| members.node_id(raft_id) == Some(node.0 as u64));
    is_only_member && controller.image().registrations().all(|broker| broker.node == node)
}

/// Raises the level of a single node no further than necessary, so that the node can still return to the previous release.
async fn raise_alone(controller: &Controller) {
    let former = controller.image().feature_level();
    let upgrade = Upgrade {
        level: NEEDED.0,
        voters: BTreeSet::from([controller.node()]),
        exempt: BTreeSet::new(),
        validate_only: false,
    };
    match controller.request_until_answered(Request::Upgrade(upgrade)).await {
        Ok(_) => info!("raised the feature level of this single node from {former} to {NEEDED}"),
        Err(error) => warn!("could not raise the feature level from {former} to {NEEDED}: {error}"),
    }
}
