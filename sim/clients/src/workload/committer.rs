//! A client that commits rising and falling offsets without being a member. Many commits are in flight on one connection, and the
//! last must take effect. After each restart the client checks its earlier commits.

use std::sync::Arc;
use std::time::Duration;

use super::commits::{Committer, REWINDING, fetch_committed, send_commit};
use super::{Actor, Role};
use crate::check::TopicPartition;

/// The minimum time per commit. Without it, a fast broker would make the seed many times more expensive than others, and commits
/// beyond the first thousand find no new bugs.
const TIME_PER_COMMIT: Duration = Duration::from_millis(30);

/// Commits until the end of the faults, and once more. Then all commits must be present.
pub async fn run(actor: &mut Actor) {
    let Role::Committer { partitions, .. } = actor.me.role else { return };
    let topic = &actor.plan.topics[0];
    let partitions = TopicPartition::all(&topic.name, partitions.min(topic.partitions));
    let client = actor.cluster.client();
    let name = |process: u32| -> Arc<str> { format!("{REWINDING}{client}-{process}").into() };
    for process in 0..actor.process {
        check_committed(actor, &name(process), &partitions).await;
    }

    let by = Committer { group: name(actor.process), generation: -1, member: String::new(), instance: None };
    let mut next = 1;
    while actor.goes_on().await {
        commit(actor, &by, &partitions, &mut next).await;
        if actor.cluster.rng().chance(0.3) {
            check_committed(actor, &by.group, &partitions).await;
        }
    }

    let _op = actor.begin(format!("commit to {}", by.group));
    let mut is_acknowledged = false;
    while !is_acknowledged {
        is_acknowledged = commit(actor, &by, &partitions, &mut next).await;
    }
    for process in 0..=actor.process {
        check_committed(actor, &name(process), &partitions).await;
    }
}

/// Sends several commits. Returns whether all were acknowledged.
async fn commit(actor: &mut Actor, by: &Committer, partitions: &[TopicPartition], next: &mut i64) -> bool {
    let Role::Committer { window, .. } = actor.me.role else { return true };
    let connection = actor.cluster.coordinator(&by.group).await;
    let mut in_flight = vec![];
    let mut well = true;
    let commits = actor.cluster.rng().range(1..3 * window as u64 + 1);
    for _ in 0..commits {
        let offsets: Vec<(TopicPartition, i64)> = partitions.iter().map(|tp| (tp.clone(), *next)).collect();
        *next += 1;
        match send_commit(actor, &connection, by, &offsets).await {
            Ok(commit) => in_flight.push(commit),
            Err(_) => {
                well = false;
                break;
            }
        }
        if in_flight.len() >= window {
            well &= in_flight.remove(0).record_response(actor).await == Ok(0);
        }
    }
    for commit in in_flight {
        well &= commit.record_response(actor).await == Ok(0);
    }
    if well {
        actor.cluster.worked();
        actor.think().await;
        actor.rest(TIME_PER_COMMIT * commits as u32).await;
    } else {
        actor.cluster.pause().await;
    }
    well
}

/// Fetches a group's committed offsets. Retries until the coordinator responds.
pub async fn check_committed(actor: &mut Actor, group: &Arc<str>, partitions: &[TopicPartition]) {
    loop {
        let connection = actor.cluster.coordinator(group).await;
        if let Ok(Some(_)) = fetch_committed(actor, &connection, group, partitions).await {
            return;
        }
        actor.cluster.pause().await;
    }
}
