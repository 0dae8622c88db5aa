//! Formats the wait-for report for people: blocked tasks first, above all those in unnamed awaits, and idle tasks last.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::{TaskWait, WaitKind};

/// A task counts as blocked after waiting this long.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Blocked,
    Busy,
    Idle,
}

/// One line for each kind of wait, which begins with `blocked`, `busy` or `idle`. Waits of one node at the same place in the source
/// are of one kind, and the line shows the oldest.
pub fn summarise(mut waits: Vec<TaskWait>) -> Vec<String> {
    // List disk waits first. Disks depend on nothing else, so they are the likeliest cause of the other waits.
    waits.sort_by_cached_key(|wait| {
        let role = wait.node.trim_end_matches(|c: char| c.is_ascii_digit()).to_owned();
        let is_disk = wait.waits_for.as_ref().is_some_and(|what| what.starts_with("disk: "));
        (state(wait), !is_stuck(wait), role, !is_disk, Reverse(wait.age))
    });
    let mut kinds = BTreeMap::new();
    for (index, wait) in waits.iter().enumerate() {
        let kind = (&wait.node, state(wait), wait.spawned_at, wait.waits_at);
        kinds.entry(kind).and_modify(|(_, alike)| *alike += 1).or_insert((index, 0));
    }

    let mut kinds: Vec<(usize, usize)> = kinds.into_values().collect();
    kinds.sort_unstable();
    kinds.into_iter().map(|(index, alike)| line(&waits[index], alike)).collect()
}

/// Returns whether a task is blocked in an await without a name. No other line of the report explains such a wait.
pub fn is_stuck(wait: &TaskWait) -> bool {
    wait.kind == WaitKind::Unnamed && state(wait) == State::Blocked
}

fn state(wait: &TaskWait) -> State {
    if wait.kind == WaitKind::Idle {
        State::Idle
    } else if wait.age >= BLOCKED_AFTER {
        State::Blocked
    } else {
        State::Busy
    }
}

fn line(wait: &TaskWait, alike: usize) -> String {
    let TaskWait { node, task, spawned_at, age, .. } = wait;
    let state = match state(wait) {
        State::Blocked => "blocked",
        State::Busy => "busy",
        State::Idle => "idle",
    };
    let node = if node.is_empty() { String::new() } else { format!("{node}: ") };
    let what = match (&wait.waits_for, wait.waits_at) {
        (Some(what), _) if wait.kind == WaitKind::Unnamed => format!("waits for {what}, in an unnamed await"),
        (Some(what), _) => format!("waits for {what}"),
        (None, Some(at)) => format!("does not run, and waits at {at}"),
        (None, None) if wait.kind == WaitKind::Idle => "sleeps".to_owned(),
        (None, None) => "waits in an unnamed await".to_owned(),
    };
    let alike = if alike == 0 { String::new() } else { format!(", and {alike} like it") };
    format!("{state:<7} {:8.3} s  {node}{task} {what} (task of {spawned_at}){alike}", age.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use std::panic::Location;

    use super::*;

    #[track_caller]
    fn wait(node: &str, task: &str, what: &str, age_s: u64) -> TaskWait {
        TaskWait {
            node: node.to_owned(),
            task: task.to_owned(),
            spawned_at: Location::caller(),
            waits_at: Some(Location::caller()),
            waits_for: Some(what.to_owned()),
            on_nodes: vec![],
            kind: WaitKind::Named,
            age: Duration::from_secs(age_s),
        }
    }

    #[test]
    fn blocked_tasks_come_first_and_idle_ones_last() {
        let lines = summarise(vec![
            TaskWait { kind: WaitKind::Idle, ..wait("broker-1", "accept", "a connection", 90) },
            wait("client-3", "client", "the reply to Produce", 85),
            wait("broker-1", "connection 7", "the answer of the partition", 84),
            wait("broker-2", "partition t0-1", "disk: sync /data/0/t0-1", 83),
            wait("broker-1", "partition t0-2", "disk: read /data/0/t0-2", 0),
        ]);
        let tasks: Vec<&str> = lines.iter().map(|line| line.split(" waits").next().unwrap()).collect();
        let expected = [
            "blocked   83.000 s  broker-2: partition t0-1",
            "blocked   84.000 s  broker-1: connection 7",
            "blocked   85.000 s  client-3: client",
            "busy       0.000 s  broker-1: partition t0-2",
            "idle      90.000 s  broker-1: accept",
        ];
        assert_eq!(tasks, expected);
    }

    #[test]
    fn waits_at_one_place_are_one_line() {
        let stuck = |n: u64| wait("", &format!("partition t0-{n}"), "disk: sync /data/0", 9 + n);
        let lines = summarise((0..5).map(stuck).collect());
        assert_eq!(lines.len(), 1);
        assert!(lines[0].contains("s  partition t0-4 ") && lines[0].ends_with(", and 4 like it"));
    }

    #[test]
    fn a_task_that_is_stuck_in_an_unnamed_await_comes_before_all_others() {
        let unnamed = |wait| TaskWait { waits_at: None, waits_for: None, kind: WaitKind::Unnamed, ..wait };
        let lines = summarise(vec![
            wait("broker-1", "partition t0-1", "disk: sync /data/0/t0-1", 83),
            unnamed(wait("broker-1", "controller", "", 0)),
            unnamed(wait("broker-2", "partition t0-2", "", 5)),
        ]);
        assert!(
            lines[0].starts_with("blocked    5.000 s  broker-2: partition t0-2 waits in an unnamed await")
        );
        assert!(lines[2].starts_with("busy       0.000 s  broker-1: controller"), "{lines:#?}");
    }
}
