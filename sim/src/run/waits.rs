//! The wait-for report of a world.

use norn_env::sim::node;
use norn_env::wait_report::{snapshot, summarise};

/// The lines of the report that show the cause and the tasks next to it.
const CULPRITS: usize = 8;

/// The current waits of all nodes, one line for each kind, with the most important first.
pub async fn lines() -> Vec<String> {
    summarise(snapshot().await)
}

/// The most important waits of one node.
pub async fn culprits(node: u64) -> String {
    let (mut waits, name) = (snapshot().await, node::name(node));
    waits.retain(|wait| wait.node == name);
    summarise(waits).into_iter().take(CULPRITS).collect::<Vec<_>>().join("\n")
}
