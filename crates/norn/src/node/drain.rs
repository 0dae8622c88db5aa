//! `norn node drain` and `norn node undrain`: move a broker's leaders away for maintenance, and back.

use norn_core::nodes::Command;
use norn_protocol::NodeId;

use super::moves::Polling;
use super::report::{self, Progress};
use super::session::Session;
use super::{NodeError, plan};
use crate::columns::count;
use crate::preview::Preview;
use crate::target::Bootstrap;

pub(super) const HELP: &str = "\
The broker keeps its replicas and its vote. Until `norn node undrain`, it leads
only partitions that have no other in-sync replica, also after a restart.";

pub(super) async fn drain(at: &Bootstrap, node: NodeId, preview: Preview) -> Result<String, NodeError> {
    let (mut session, _) = Session::open(at).await?;
    let mut progress = Progress::new(preview.format);
    let mut response = session.ask(Command::Drain { node, dry_run: preview.dry_run }, &mut progress).await?;
    if preview.dry_run {
        report::warn(&response);
        return Ok(plan::leader_changes(preview.format, &response));
    }

    let mut polling = Polling::start();
    while !response.moves.is_empty() {
        progress.show(format!("node {node}: {} to hand over", count(response.moves.len(), "partition")));
        polling.pause().await;
        response = session.ask(Command::Drain { node, dry_run: true }, &mut progress).await?;
        if !response.nodes.iter().any(|status| status.id == node && status.drained) {
            return Err(NodeError::Cancelled(format!("the drain of node {node}")));
        }
    }
    report::warn(&response);
    let text = format!("node {node} is drained until `norn node undrain {node}`\n");
    Ok(report::outcome(preview, &response, text))
}

pub(super) async fn undrain(at: &Bootstrap, node: NodeId, preview: Preview) -> Result<String, NodeError> {
    let (mut session, _) = Session::open(at).await?;
    let command = Command::Undrain { node, dry_run: preview.dry_run };
    let response = session.ask(command, &mut Progress::new(preview.format)).await?;
    if preview.dry_run {
        return Ok(plan::leader_changes(preview.format, &response));
    }
    let leaders = response.nodes.iter().find(|status| status.id == node).map_or(0, |status| status.leaders);
    let text = format!("node {node} is not drained, and leads {}\n", count(leaders, "partition"));
    Ok(report::outcome(preview, &response, text))
}
