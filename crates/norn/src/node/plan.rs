//! Formats the dry runs of removals, drains and balances, and of their cancellations.

use clap::Args;
use norn_core::nodes::{MoveStatus, NodesResponse, ShareChange};
use norn_protocol::NodeId;

use super::report::{MOVE_HEADINGS, bytes_left, move_cells, moves, moves_json};
use crate::columns::{Columns, Format, count};
use crate::output::size;
use crate::preview::Preview;

/// The flags of a command that runs a plan.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct PlanFlags {
    #[command(flatten)]
    pub preview: Preview,
    /// Show only each broker's share before and after the dry run's moves
    #[arg(long, requires = "dry_run", conflicts_with = "cancel")]
    summary: bool,
}

impl PlanFlags {
    pub(super) fn show(self, plan: &NodesResponse) -> String {
        let format = self.preview.format;
        if self.summary {
            return format
                .either(|| serde_json::json!(plan.shares), || format!("{}{}\n", shares(plan), totals(plan)));
        }
        let text = || {
            if plan.moves.is_empty() {
                format!("{}\n", totals(plan))
            } else {
                format!("{}\n{}{}\n", planned_moves(plan), shares(plan), totals(plan))
            }
        };
        format.either(|| moves_json(&plan.moves), text)
    }
}

/// Formats the moves that a cancellation would revert.
pub(super) fn reverted(format: Format, response: &NodesResponse) -> String {
    let text = || format!("{}would revert {}\n", moves(&response.moves), count(response.moves.len(), "move"));
    format.either(|| moves_json(&response.moves), text)
}

/// Formats moves that change only leaders.
pub(super) fn leader_changes(format: Format, plan: &NodesResponse) -> String {
    let text = || {
        if plan.moves.is_empty() {
            return "no leader would change\n".to_owned();
        }
        let mut columns = Columns::new(&["TOPIC", "PARTITION", "LEADER"]);
        for status in &plan.moves {
            columns.row([status.topic.clone(), status.partition.to_string(), leader_cell(status)]);
        }
        format!("{columns}would change {}\n", count(plan.moves.len(), "leader"))
    };
    format.either(|| moves_json(&plan.moves), text)
}

pub(super) fn totals(plan: &NodesResponse) -> String {
    if plan.moves.is_empty() {
        return "nothing to move".to_owned();
    }
    let changes_replicas = |status: &&MoveStatus| {
        status.to.len() != status.from.len() || status.to.iter().any(|node| !status.from.contains(node))
    };
    let moved = plan.moves.iter().filter(changes_replicas).count();
    let elected = plan.moves.iter().filter(|status| changed_leader(status).is_some()).count();
    format!(
        "{} to move, {} to copy, {}",
        count(moved, "partition"),
        bytes_left(&plan.moves),
        count(elected, "leader change")
    )
}

/// The present and the new leader, if they differ.
fn changed_leader(status: &MoveStatus) -> Option<(NodeId, NodeId)> {
    status.leader.zip(status.new_leader).filter(|(leader, new_leader)| leader != new_leader)
}

fn leader_cell(status: &MoveStatus) -> String {
    changed_leader(status).map(|(leader, new_leader)| format!("{leader}->{new_leader}")).unwrap_or_default()
}

fn planned_moves(plan: &NodesResponse) -> Columns {
    let mut columns = Columns::new(&[&MOVE_HEADINGS[..], &["COPIES", "LEADER"]].concat());
    for status in &plan.moves {
        columns.row(move_cells(status).into_iter().chain([leader_cell(status)]));
    }
    columns
}

fn shares(plan: &NodesResponse) -> Columns {
    let mut columns = Columns::new(&["NODE", "REPLICAS", "LEADERS", "SIZE"]);
    for ShareChange { node, before, after } in &plan.shares {
        columns.row([
            node.to_string(),
            format!("{}->{}", before.replicas, after.replicas),
            format!("{}->{}", before.leaders, after.leaders),
            format!("{}->{}", size(before.bytes), size(after.bytes)),
        ]);
    }
    columns
}
