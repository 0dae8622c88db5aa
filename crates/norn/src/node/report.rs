//! Formats the output of `norn node` and `norn cluster balance`.

use std::io::Write;

use norn_core::metadata::{Balance, Departure};
use norn_core::nodes::{MoveStatus, NodeState, NodeStatus, NodesResponse, listed};
use norn_protocol::NodeId;
use serde_json::{Value, json};

use super::moves::total_size;
use crate::columns::{Columns, Format, count};
use crate::output::{note, print, size};
use crate::preview::Preview;

pub(super) const MOVE_HEADINGS: [&str; 4] = ["TOPIC", "PARTITION", "FROM", "TO"];

/// Prints lines of progress to standard output, or to standard error if the output is JSON.
pub(super) struct Progress {
    format: Format,
    last: String,
}

impl Progress {
    pub fn new(format: Format) -> Progress {
        Progress { format, last: String::new() }
    }

    /// Prints the text, unless it equals the previous text. Write errors are ignored, so a closed output does not stop the
    /// command.
    pub fn show(&mut self, text: String) {
        if text == self.last {
            return;
        }
        if self.format.json {
            note(&text);
        } else {
            print(&format!("{text}\n"));
        }
        self.last = text;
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
    let mut columns = Columns::new(&[
        "NODE", "ADDRESS", "RACK", "STATE", "QUORUM", "LEADERS", "REPLICAS", "SIZE", "USED", "FREE",
    ]);
    for node in &response.nodes {
        let state = match node.state {
            NodeState::Active => "active",
            NodeState::Fenced => "fenced",
            NodeState::Unregistered => "unregistered",
        };
        let drained = if node.drained { ",drained" } else { "" };
        let leaving = if node.departure.is_some() { ",leaving" } else { "" };
        columns.row([
            node.id.to_string(),
            plain(node.address.as_deref().unwrap_or_default()),
            plain(node.rack.as_deref().unwrap_or_default()),
            format!("{state}{drained}{leaving}"),
            if node.voter { "voter" } else { "observer" }.to_owned(),
            node.leaders.to_string(),
            node.replicas.to_string(),
            node.bytes.map(size).unwrap_or_default(),
            node.used_bytes.map(size).unwrap_or_default(),
            node.free_bytes.map(size).unwrap_or_default(),
        ]);
    }
    let balance = if response.balance == Balance::Running { "a balance is running\n" } else { "" };
    let waits = response.waits.iter().map(|reason| format!("waiting: {}\n", plain(reason)));
    format!("{columns}{}{balance}{}", moves(&response.moves), waits.into_iter().collect::<String>())
}

pub(super) fn nodes_json(response: &NodesResponse) -> Value {
    let node = |node: &NodeStatus| {
        json!({
            "node": node.id,
            "address": node.address,
            "rack": node.rack,
            "state": node.state,
            "leaving": node.departure.is_some(),
            "drained": node.drained,
            "voter": node.voter,
            "leaders": node.leaders,
            "replicas": node.replicas,
            "bytes": node.bytes,
            "usedBytes": node.used_bytes,
            "freeBytes": node.free_bytes,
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
            "leader": status.leader,
            "newLeader": status.new_leader,
        })
    };
    moves.iter().map(one).collect()
}

/// Formats the moves in progress.
pub(super) fn moves(moves: &[MoveStatus]) -> String {
    if moves.is_empty() {
        return String::new();
    }
    let mut columns = Columns::new(&[&MOVE_HEADINGS[..], &["LEFT"]].concat());
    for status in moves {
        columns.row(move_cells(status));
    }
    columns.to_string()
}

/// The cells under [`MOVE_HEADINGS`], and the bytes to copy.
pub(super) fn move_cells(status: &MoveStatus) -> [String; 5] {
    let ids = |nodes: &[NodeId]| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(",");
    let bytes = status.bytes_left.map(size).unwrap_or_default();
    [status.topic.clone(), status.partition.to_string(), ids(&status.from), ids(&status.to), bytes]
}

/// Returns the text, or with `--json` the nodes after the command.
pub(super) fn outcome(preview: Preview, response: &NodesResponse, text: String) -> String {
    preview.report(|| nodes_json(response), || text)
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

pub(super) fn bytes_left(moves: &[MoveStatus]) -> String {
    total_size(moves.iter().map(|status| status.bytes_left))
}

/// Replaces control characters in text from the cluster, so that the text cannot control the terminal.
fn plain(text: &str) -> String {
    text.replace(char::is_control, " ")
}
