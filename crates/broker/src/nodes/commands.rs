//! Executes the operator's node commands on whichever broker receives them.

use norn_core::{
    controller::{Failure, NodeError, NodeRequest, Request, check_drain},
    nodes::{self, Command, DefaultFactor, Layout, NodesResponse, Objective},
};
use norn_env::{
    clock::{self, Instant},
    task,
};
use norn_node::controller::{Controller, RequestError};
use norn_partition::handover;
use norn_protocol::{ErrorCode, types::NodeId};
use norn_quorum::Change;
use norn_tier::confirm_reach;
use tracing::info;

use super::{Meter, roster};

/// Returns once the command is recorded, with the state of the cluster after it. The addresses are those of `listener`.
pub(crate) async fn execute(
    command: Command,
    controller: &Controller,
    meter: &Meter,
    factors: &[DefaultFactor],
    listener: &str,
    deadline: Instant,
) -> Result<NodesResponse, Failure> {
    let image = controller.current_image(deadline).await?;
    if matches!(command, Command::Remove { .. } | Command::Balance {} | Command::PlanBalance {}) {
        confirm_reach(controller, deadline).await;
    }

    let mut warnings = vec![];
    let request = match command {
        Command::List {} | Command::PlanBalance {} => None,
        Command::Add { node, dry_run } => {
            add(controller, meter, node, dry_run, deadline).await?;
            None
        }
        Command::Remove { node, .. } => match check_removal(controller, meter, factors, node).await? {
            Some(found) => {
                warnings = found;
                Some(NodeRequest::Remove { node })
            }
            None => None,
        },
        Command::CancelRemoval { node, .. } => {
            nodes::check_cancellation(&image, &roster(controller), node)?;
            Some(NodeRequest::CancelRemoval { node })
        }
        Command::Balance {} => Some(NodeRequest::Balance),
        Command::CancelBalance { .. } => Some(NodeRequest::CancelBalance),
        Command::Drain { node, .. } => {
            check_drain(&image, node)?;
            Some(NodeRequest::Drain { node })
        }
        Command::Undrain { node, .. } => {
            check_drain(&image, node)?;
            Some(NodeRequest::Undrain { node })
        }
    };
    if let Some(request) = &request
        && !command.is_read_only()
    {
        record(controller, request.clone(), deadline).await?;
    }
    if let Command::Undrain { node, dry_run: false } = command {
        let partitions = task::compute(true, || nodes::preferred_partitions(&controller.image(), node));
        // The periodic election of preferred leaders covers the partitions that fail here.
        handover::elect_preferred(controller, &partitions, deadline).await;
    }

    // The image is read before the usage reports: a node that has just removed itself may end while it waits for them.
    let image = controller.image();
    let mut roster = roster(controller);
    if let Command::Add { node, dry_run: true } = command {
        roster.voters.insert(node);
    }
    let usage = meter.usage(controller).await;
    let mut response = task::compute(true, || {
        let mut response = nodes::describe(&image, &roster, &usage, listener);
        let layout = || Layout::of(&image, &usage);
        match (command, &request) {
            (Command::PlanBalance {}, _) => {
                nodes::preview(&mut response, &layout(), Objective::Balance, &image, &usage);
            }
            (Command::Remove { node, dry_run: true }, _) => {
                let objective = match Objective::of(&image) {
                    Objective::Balance => Objective::Balance,
                    Objective::Evacuate | Objective::Repair => Objective::Evacuate,
                };
                nodes::preview(&mut response, &layout().without(node), objective, &image, &usage);
            }
            (Command::Drain { node, .. }, _) => nodes::preview_drain(&mut response, &image, node),
            (Command::Undrain { node, dry_run: true }, _) => {
                nodes::preview_undrain(&mut response, &image, node)
            }
            (_, Some(request)) if command.is_read_only() => {
                nodes::keep_reverted(&mut response, &image, request)
            }
            _ => {}
        }
        response
    });
    response.warnings.extend(warnings);
    Ok(response)
}

async fn record(controller: &Controller, request: NodeRequest, deadline: Instant) -> Result<(), Failure> {
    match controller.request(Request::ChangeNodes(request.clone()), deadline).await {
        Ok(_) => {
            info!("an operator requested {request:?}");
            Ok(())
        }
        // The controller has rejected this broker, because it was removed or replaced. It has not rejected the command itself.
        Err(error) if !controller.is_registered() => {
            Err(Failure { code: ErrorCode::NotController, message: error.to_string() })
        }
        Err(error) => Err(error.into()),
    }
}

async fn add(
    controller: &Controller,
    meter: &Meter,
    node: NodeId,
    dry_run: bool,
    deadline: Instant,
) -> Result<(), Failure> {
    let image = controller.image();
    let roster = roster(controller);
    if image.is_leaving(node) {
        return Err(NodeError::Leaving { node }.into());
    }
    if roster.members.contains(&node) && !roster.voters.contains(&node) && !image.is_alive(node) {
        return Err(NodeError::NotRunning { node }.into());
    }
    let id = u64::try_from(node.0).map_err(|_| NodeError::Unknown { node })?;
    if !dry_run {
        return promote(controller, meter, id, deadline).await;
    }
    if !roster.members.contains(&node) {
        return Err(NodeError::Unknown { node }.into());
    }
    check_promotion(controller, meter, id).await
}

/// Makes a node a voter, unless some node would then bootstrap a second cluster after losing its disk.
pub(crate) async fn promote(
    controller: &Controller,
    meter: &Meter,
    node: u64,
    deadline: Instant,
) -> Result<(), Failure> {
    check_promotion(controller, meter, node).await?;
    Ok(controller.change_members(Change::Promote(node), deadline).await?)
}

async fn check_promotion(controller: &Controller, meter: &Meter, node: u64) -> Result<(), Failure> {
    if controller.members().fulfil(Change::Promote(node)) == Ok(false) {
        let usage = meter.usage(controller).await;
        nodes::check_promotion(&controller.image(), &roster(controller), &usage)?;
    }
    Ok(())
}

/// Checks that the node can leave. Returns warnings, or `None` if its removal has already started or finished.
async fn check_removal(
    controller: &Controller,
    meter: &Meter,
    factors: &[DefaultFactor],
    node: NodeId,
) -> Result<Option<Vec<String>>, Failure> {
    let usage = meter.usage(controller).await;
    let image = controller.image();
    let roster = roster(controller);
    let is_present = image.broker(node).is_some() || roster.members.contains(&node);
    if image.is_leaving(node) || (!is_present && image.node_changes().departures.contains_key(&node)) {
        return Ok(None);
    }

    let mut warnings = task::compute(true, || nodes::check_removal(&image, &roster, &usage, node))?;
    // A dedicated controller has a default of its own, which it lowers to the number of brokers.
    let is_dedicated = roster.controller.is_some_and(|leader| !image.is_broker(leader));
    let factors: Vec<_> =
        factors.iter().copied().filter(|factor| factor.topic.is_some() || !is_dedicated).collect();
    warnings.extend(nodes::unmet_defaults(&image, node, &factors));
    Ok(Some(warnings))
}

/// Removes a broker that has neither replicas nor a vote, and waits until it is gone.
pub(crate) async fn unregister(
    controller: &Controller,
    node: NodeId,
    deadline: Instant,
) -> Result<(), Failure> {
    let image = controller.current_image(deadline).await?;
    if image.replicas_on(node).all == 0 && roster(controller).voters.contains(&node) {
        return Err(NodeError::Votes { node }.into());
    }
    if image.is_broker(node) && image.replicas_on(node).all == 0 {
        confirm_reach(controller, deadline).await;
    }
    record(controller, NodeRequest::RemoveEmpty { node }, deadline).await?;

    // This broker would have to close the connection first.
    if node == controller.node() {
        return Ok(());
    }

    let mut images = controller.images();
    let gone = async { images.wait_for(|image| !image.is_leaving(node)).await.is_ok() };
    match task::wait(|| format!("node {node} to leave"), clock::timeout_at(deadline, gone)).await {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(RequestError::DeadlineExceeded.into()),
    }
}
