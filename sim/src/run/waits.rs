//! The wait-for report of a world: which nodes wait for each other, and what each task waits for.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use norn_env::sim::node;
use norn_env::wait_report::{TaskWait, WaitKind, is_stuck, snapshot, summarise};
use serde::Serialize;

/// The lines of the report that show the cause and the tasks next to it.
const CULPRITS: usize = 8;
/// A shorter wait for another node is normal. Most have deadlines, and begin again every few seconds.
const HELD_UP_AFTER: Duration = Duration::from_millis(100);

/// The tasks that are stuck in unnamed awaits, the chains of waits from node to node, and then the other waits of all nodes: one line
/// for each kind, with the most important first.
pub async fn lines() -> Vec<String> {
    let mut waits = snapshot().await;
    // The simulator's own tasks only wait for the world.
    let own = node::name(0);
    waits.retain(|wait| wait.node != own);
    lines_of(waits)
}

fn lines_of(waits: Vec<TaskWait>) -> Vec<String> {
    let chains = chains(&waits);
    let (stuck, others) = waits.into_iter().partition(is_stuck);
    [summarise(stuck), chains, summarise(others)].concat()
}

/// The most important waits of one node.
pub async fn culprits(node: u64) -> String {
    let mut waits = snapshot().await;
    let name = node::name(node);
    waits.retain(|wait| wait.node == name);
    summarise(waits).into_iter().take(CULPRITS).collect::<Vec<_>>().join("\n")
}

/// Whether a line of the report is about tasks that only wait for work.
pub fn is_idle(line: &str) -> bool {
    line.starts_with("idle ")
}

/// An arrow of the wait-for graph.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Arrow<'a> {
    from: &'a str,
    /// The node that is waited for; `None` if the wait is for something within `from`.
    to: Option<&'a str>,
    /// The line of the report.
    wait: &'a str,
    is_in_cycle: bool,
}

/// The graph of a report: its chains, and the most important wait of each other broker with a blocked task. It is read from the lines,
/// since histories and the results of runs keep only those.
pub fn graph(lines: &[String]) -> Vec<Arrow<'_>> {
    let mut arrows: Vec<Arrow> = vec![];
    for (index, line) in lines.iter().enumerate() {
        let Some((kind @ ("chain" | "cycle"), nodes)) = line.split_once("   ") else { continue };
        let nodes: Vec<_> = nodes.split(" -> ").collect();
        let cycle_begins = nodes.iter().position(|node| kind == "cycle" && Some(node) == nodes.last());
        let steps = lines[index + 1..].iter().map_while(|step| step.strip_prefix("    "));
        for (at, (from, wait)) in nodes.iter().zip(steps).enumerate() {
            let is_in_cycle = cycle_begins.is_some_and(|begins| at >= begins);
            let arrow = Arrow { from, to: nodes.get(at + 1).copied(), wait, is_in_cycle };
            if !arrows.contains(&arrow) {
                arrows.push(arrow);
            }
        }
    }
    for wait in lines.iter().filter(|line| line.starts_with("blocked ")) {
        let Some((from, _)) = wait.split_once(" s  ").and_then(|(_, rest)| rest.split_once(": ")) else {
            continue;
        };
        if from.starts_with("broker-") && arrows.iter().all(|arrow| arrow.from != from) {
            arrows.push(Arrow { from, to: None, wait, is_in_cycle: false });
        }
    }
    arrows
}

/// The name of the broker with this id in the cluster of a node. The source of a mirror has the same ids.
pub fn broker_of(node: &str, id: impl std::fmt::Display) -> String {
    format!("{}-{id}", if node.starts_with("source-") { "source" } else { "broker" })
}

/// A wait of one node for another.
#[derive(Clone)]
struct Edge<'a> {
    wait: &'a TaskWait,
    to: String,
}

/// Follows the oldest wait of each node for another one, until a node waits for none, or the waits form a cycle. A chain that would
/// add no broker to the report is left out.
fn chains(waits: &[TaskWait]) -> Vec<String> {
    let held_up = waits.iter().filter(|wait| wait.kind != WaitKind::Idle && wait.age >= HELD_UP_AFTER);
    let edges = held_up
        .flat_map(|wait| wait.on_nodes.iter().map(move |id| Edge { wait, to: broker_of(&wait.node, id) }));
    let mut edges: Vec<Edge> = edges.filter(|edge| edge.to != edge.wait.node).collect();
    // A chain preferably starts at a client, because no node waits for a client.
    edges.sort_by_key(|edge| (edge.wait.node.starts_with("broker-"), Reverse(edge.wait.age)));

    let mut lines = vec![];
    let mut shown = BTreeSet::new();
    for first in &edges {
        if shown.contains(&first.to) {
            continue;
        }
        let mut chain = vec![first];
        let is_cycle = loop {
            let at = &chain[chain.len() - 1].to;
            shown.insert(at.clone());
            if chain.iter().any(|edge| edge.wait.node == *at) {
                break true;
            }
            let Some(next) = edges.iter().find(|edge| edge.wait.node == *at) else { break false };
            chain.push(next);
        };
        lines.extend(describe(&chain, is_cycle, waits));
    }
    lines
}

/// A line with the nodes of a chain, and one for each of its waits. The last node of an open chain has its most important one.
fn describe(chain: &[&Edge], is_cycle: bool, waits: &[TaskWait]) -> Vec<String> {
    let nodes: Vec<&str> = chain.iter().map(|edge| &*edge.wait.node).collect();
    let last = &chain[chain.len() - 1].to;
    let mut steps: Vec<String> = chain.iter().flat_map(|edge| summarise(vec![edge.wait.clone()])).collect();
    if !is_cycle {
        let of_last = summarise(waits.iter().filter(|wait| wait.node == *last).cloned().collect());
        steps.push(match of_last.into_iter().next() {
            None => format!("{last} has no process"),
            Some(line) if is_idle(&line) => format!("{last} waits only for work"),
            Some(line) => line,
        });
    }
    let title = format!("{}   {} -> {last}", if is_cycle { "cycle" } else { "chain" }, nodes.join(" -> "));
    [title].into_iter().chain(steps.iter().map(|step| format!("    {step}"))).collect()
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::panic::Location;

    use norn_env::{clock, task};

    use super::*;

    fn wait(node: &str, what: &str, on_nodes: &[i32], age_ms: u64) -> TaskWait {
        TaskWait {
            node: node.to_owned(),
            task: "task".to_owned(),
            spawned_at: Location::caller(),
            waits_at: Some(Location::caller()),
            waits_for: Some(what.to_owned()),
            on_nodes: on_nodes.to_vec(),
            kind: WaitKind::Named,
            age: Duration::from_millis(age_ms),
        }
    }

    #[test]
    fn the_line_of_an_idle_task_is_recognised() {
        for kind in [WaitKind::Named, WaitKind::Idle, WaitKind::Unnamed] {
            let lines = summarise(vec![TaskWait { kind, ..wait("broker-1", "work", &[], 9_000) }]);
            assert_eq!(is_idle(&lines[0]), kind == WaitKind::Idle, "{lines:?}");
        }
    }

    #[test]
    fn a_cycle_is_shown_once_from_a_client_on() {
        let lines = chains(&[
            wait("broker-1", "an ack", &[3], 9_000),
            wait("broker-1", "a call", &[2], 50),
            wait("broker-3", "a call", &[1], 4_000),
            wait("client-0", "Produce", &[1], 2_000),
            wait("client-1", "Produce", &[3], 1_000),
        ]);
        assert_eq!(lines[0], "cycle   client-0 -> broker-1 -> broker-3 -> broker-1");
        assert!(lines.len() == 4 && lines[3].contains("broker-3: task waits for a call"), "{lines:#?}");
    }

    #[test]
    fn the_graph_has_chains_cycles_and_other_blocked_brokers() {
        let waits = vec![
            wait("client-0", "Produce", &[1], 2_000),
            wait("broker-1", "an ack", &[3], 9_000),
            wait("broker-3", "a call", &[1], 4_000),
            wait("client-1", "Fetch", &[2], 1_000),
            wait("broker-2", "disk: sync", &[], 8_000),
            wait("broker-4", "a permit", &[], 8_000),
            wait("broker-5", "a permit", &[], 10),
        ];
        let lines = lines_of(waits);
        let arrows = graph(&lines);
        let expected = [
            ("client-0", Some("broker-1"), false),
            ("broker-1", Some("broker-3"), true),
            ("broker-3", Some("broker-1"), true),
            ("client-1", Some("broker-2"), false),
            ("broker-2", None, false),
            ("broker-4", None, false),
        ];
        assert_eq!(
            arrows.iter().map(|arrow| (arrow.from, arrow.to, arrow.is_in_cycle)).collect::<Vec<_>>(),
            expected
        );
        assert!(arrows.iter().all(|arrow| arrow.wait.contains(&format!("{}: task waits for", arrow.from))));
    }

    #[test]
    fn a_chain_ends_with_what_its_last_node_waits_for() {
        let lines = chains(&[
            wait("broker-1", "an ack", &[2, 3], 9_000),
            wait("broker-2", "a permit", &[], 9_000),
            wait("broker-2", "disk: sync", &[], 8_000),
        ]);
        assert_eq!(lines[0], "chain   broker-1 -> broker-2");
        assert!(lines[2].contains("broker-2: task waits for disk: sync"), "{lines:#?}");
        assert_eq!(lines[5], "    broker-3 has no process");
    }

    #[test]
    fn a_task_that_is_stuck_in_an_unnamed_await_is_the_first_line() {
        norn_env::sim::simulate(1, Default::default(), || async {
            let host = madsim::runtime::Handle::current().create_node().build();
            node::register(host.id(), "broker-1", [10, 0, 0, 1].into());
            let _stuck = host.spawn(task::supervised("partition t0-1", pending::<()>()));
            let _waiting = host.spawn(task::supervised("connection", async {
                task::wait(|| "an ack".into(), pending::<()>()).on_nodes(|| vec![2]).await;
            }));
            clock::sleep(Duration::from_secs(5)).await;
            let lines = lines().await;
            assert!(lines[0].starts_with("blocked "), "{lines:#?}");
            assert!(lines[0].contains("broker-1: partition t0-1 waits in an unnamed await"), "{lines:#?}");
            assert_eq!(lines[1], "chain   broker-1 -> broker-2");
        });
    }
}
