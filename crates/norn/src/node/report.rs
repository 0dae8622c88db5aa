//! Formats the output of `norn node` and `norn cluster balance`.

use std::io::Write;

use norn_core::metadata::{Balance, Departure};
use norn_core::nodes::{MoveStatus, NodeState, NodeStatus, NodesResponse, listed};
use norn_protocol::NodeId;
use serde_json::{Value, json};

use crate::columns::{Columns, count};
use crate::output::size;

/// Prints lines of progress to standard output.
#[derive(Default)]
pub(super) struct Progress {
    last: String,
}

impl Progress {
    /// Prints the text, unless it equals the previous text. Write errors are ignored, so a closed output does not stop the
    /// command.
    pub fn show(&mut self, text: String) {
        if text != self.last {
            let _ = writeln!(std::io::stdout(), "{text}");
            self.last = text;
        }
    }
}

/// Prints the response's warnings to standard error.
pub(super) fn warn(response: &NodesResponse) {
    for warning in &response.warnings {
        let _ = writeln!(std::io::stderr(), "warning: {}", plain(warning));
    }
}

/// Formats the table of nodes, followed by the operations in progress.
pub(super) fn nodes(response: &NodesResponse) -> String {
    let mut columns =
        Columns::new(&["NODE", "ADDRESS", "RACK", "STATE", "QUORUM", "LEADERS", "REPLICAS", "SIZE"]);
    for node in &response.nodes {
        let state = match node.state {
            NodeState::Active => "active",
            NodeState::Fenced => "fenced",
            NodeState::Unregistered => "unregistered",
        };
        columns.row([
            node.id.to_string(),
            plain(node.address.as_deref().unwrap_or_default()),
            plain(node.rack.as_deref().unwrap_or_default()),
            format!("{state}{}", if node.departure.is_some() { ",leaving" } else { "" }),
            if node.voter { "voter" } else { "observer" }.to_owned(),
            node.leaders.to_string(),
            node.replicas.to_string(),
            node.bytes.map(size).unwrap_or_default(),
        ]);
    }
    let balance = if response.balance == Balance::Running { "a balance is running\n" } else { "" };
    let waits = response.waits.iter().map(|reason| format!("waiting: {}\n", plain(reason)));
    format!("{columns}{}{balance}{}", moves(&response.moves, "LEFT"), waits.into_iter().collect::<String>())
}

pub(super) fn nodes_json(response: &NodesResponse) -> Value {
    let node = |node: &NodeStatus| {
        json!({
            "node": node.id,
            "address": node.address,
            "rack": node.rack,
            "state": node.state,
            "leaving": node.departure.is_some(),
            "voter": node.voter,
            "leaders": node.leaders,
            "replicas": node.replicas,
            "bytes": node.bytes,
        })
    };
    json!({
        "nodes": response.nodes.iter().map(node).collect::<Vec<_>>(),
        "moves": moves_json(&response.moves),
        "balancing": response.balance == Balance::Running,
        "waits": response.waits,
    })
}

pub(super) fn moves_json(moves: &[MoveStatus]) -> Value {
    let one = |status: &MoveStatus| {
        json!({
            "topic": status.topic,
            "partition": status.partition,
            "from": status.from,
            "to": status.to,
            "bytesLeft": status.bytes_left,
        })
    };
    moves.iter().map(one).collect()
}

fn moves(moves: &[MoveStatus], bytes_heading: &str) -> String {
    if moves.is_empty() {
        return String::new();
    }
    let ids = |nodes: &[NodeId]| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(",");
    let mut columns = Columns::new(&["TOPIC", "PARTITION", "FROM", "TO", bytes_heading]);
    for MoveStatus { topic, partition, from, to, bytes_left } in moves {
        let bytes = bytes_left.map(size).unwrap_or_default();
        columns.row([topic.clone(), partition.to_string(), ids(from), ids(to), bytes]);
    }
    columns.to_string()
}

pub(super) fn plan(plan: &NodesResponse) -> String {
    format!("{}{}\n", moves(&plan.moves, "COPIES"), plan_summary(plan))
}

pub(super) fn plan_summary(plan: &NodesResponse) -> String {
    match plan.moves.len() {
        0 => "nothing to move".to_owned(),
        moves => format!("{} to move, {} to copy", count(moves, "partition"), bytes_left(&plan.moves)),
    }
}

pub(super) fn voters(response: &NodesResponse) -> String {
    format!("voters: {}", listed(response.nodes.iter().filter(|node| node.voter).map(|node| node.id)))
}

/// Returns the progress of a node's removal.
pub(super) fn removal(node: &NodeStatus, response: &NodesResponse) -> String {
    let stage = match (node.departure, node.replicas) {
        (Some(Departure::Draining), 0) if node.voter => "removing it from the quorum".to_owned(),
        (_, 0) => "stopping and unregistering it".to_owned(),
        (_, replicas) => {
            let bytes = node.bytes.map(|bytes| format!(" of {}", size(bytes))).unwrap_or_default();
            format!("{}{bytes} left; {}", count(replicas, "replica"), under_way(response))
        }
    };
    format!("node {}: {stage}{}", node.id, waits(response))
}

/// Returns the progress of a balance.
pub(super) fn balance(response: &NodesResponse) -> String {
    let counts: Vec<String> =
        response.nodes.iter().map(|node| format!("{}:{}", node.id, node.replicas)).collect();
    format!("replicas by node {}; {}{}", counts.join(" "), under_way(response), waits(response))
}

fn under_way(response: &NodesResponse) -> String {
    format!("{} under way, {} to copy", count(response.moves.len(), "move"), bytes_left(&response.moves))
}

fn waits(response: &NodesResponse) -> String {
    response.waits.iter().map(|reason| format!("\n  waiting: {}", plain(reason))).collect()
}

fn bytes_left(moves: &[MoveStatus]) -> String {
    let known = size(moves.iter().filter_map(|status| status.bytes_left).sum());
    if moves.iter().all(|status| status.bytes_left.is_some()) { known } else { format!("at least {known}") }
}

/// Replaces control characters in text from the cluster, so that the text cannot control the terminal.
fn plain(text: &str) -> String {
    text.replace(char::is_control, " ")
}
