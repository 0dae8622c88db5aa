//! `group-exclusive`: within a generation of a group, each partition has one owner. No member commits in a generation
//! after a later one has been assigned. `group_handovers` has the rule for groups without generations.
//!
//! Generations are checked only from a group's first commit on. As in Kafka, a coordinator deletes a group that has neither
//! members nor offsets, and the next member then starts at generation 1 again.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CheckContext, Event, Log, group_handovers};

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let may_lose = |from, to| log.topic_may_lose(ctx, OFFSETS_TOPIC, from, to);
    let mut found = group_handovers::check(log, ctx, may_lose);
    let mut owners: BTreeMap<(&str, i32, &str, i32), &str> = BTreeMap::new();
    // When a member first received each generation.
    let mut given: BTreeMap<&str, BTreeMap<i32, Duration>> = BTreeMap::new();
    let mut sent = BTreeMap::new();

    // A coordinator that has lost unsynced records may assign the same generations again.
    let forgets = |at: Duration| may_lose(at, Duration::MAX);
    let first_commits = first_commits(log, forgets);
    let has_offsets = |group: &str, at| first_commits.get(group).is_some_and(|first| *first <= at);
    for event in log.events {
        match event {
            Event::Assigned { group, generation, member, partitions, at }
                if !forgets(*at) && has_offsets(group, *at) =>
            {
                given.entry(group).or_default().entry(*generation).or_insert(*at);
                for (topic, partition) in partitions {
                    let owner = owners.entry((group, *generation, topic, *partition)).or_insert(member);
                    if *owner != member {
                        let at = at.as_secs_f64();
                        found.push(format!(
                            "group {group} generation {generation}: {topic}-{partition} has two owners, {owner} and \
                             {member} (at {at:.3} s)"
                        ));
                    }
                }
            }
            Event::CommitSent { commit, group, generation, at, .. } if *generation >= 0 => {
                sent.insert(*commit, (group, *generation, *at));
            }
            Event::CommitDone { commit, acked: true, at } if !forgets(*at) => {
                let Some((group, generation, at)) = sent.get(commit) else { continue };
                let later = given.get(&***group).into_iter().flatten();
                let Some((later, since)) =
                    later.filter(|(later, _)| *later > generation).min_by_key(|(_, at)| **at)
                else {
                    continue;
                };
                if since <= at {
                    let at = at.as_secs_f64();
                    let since = since.as_secs_f64();
                    found.push(format!(
                        "group {group}: a commit of generation {generation}, sent at {at:.3} s, was accepted, but \
                         generation {later} had been assigned by {since:.3} s"
                    ));
                }
            }
            _ => {}
        }
    }
    found
}

/// Returns when each group sent its first acknowledged commit that cannot have been lost.
fn first_commits<'a>(log: &Log<'a>, forgets: impl Fn(Duration) -> bool) -> BTreeMap<&'a str, Duration> {
    let mut sent = BTreeMap::new();
    let mut first = BTreeMap::new();
    for event in log.events {
        match event {
            Event::CommitSent { commit, group, at, .. } if !forgets(*at) => {
                sent.insert(*commit, (&**group, *at));
            }
            Event::CommitDone { commit, acked: true, .. } => {
                if let Some((group, at)) = sent.remove(commit) {
                    first.entry(group).or_insert(at);
                }
            }
            _ => {}
        }
    }
    first
}

/// The topic that contains groups and their offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    fn commit(commit: u64, generation: i32, at: u64) -> [Event; 2] {
        [
            Event::CommitSent { commit, group: "g".into(), tp: tp(), offset: 1, generation, at: secs(at) },
            Event::CommitDone { commit, acked: true, at: secs(at + 1) },
        ]
    }

    /// The findings for a group that has offsets from the start, with these assignments and then commits.
    fn found(assignments: &[Event], commits: &[Event]) -> usize {
        verdict(check, &[&[offsets_topic(true)][..], &commit(0, -1, 0), assignments, commits].concat())
    }

    #[test]
    fn a_partition_has_one_owner_in_a_generation() {
        let first = || assigned(1, "a", &[0, 1], 1);
        assert_eq!(found(&[first(), assigned(1, "b", &[2], 1), assigned(2, "b", &[0], 2)], &[]), 0);
        assert_eq!(found(&[first(), assigned(1, "b", &[1], 1)], &[]), 1);
    }

    #[test]
    fn only_a_group_without_offsets_may_begin_anew() {
        let anew = [assigned(1, "a", &[0], 1), assigned(2, "a", &[0], 2), assigned(1, "b", &[0], 5)];
        assert_eq!(verdict(check, &[&[offsets_topic(true)][..], &anew, &commit(7, 1, 6)].concat()), 0);
        assert_eq!(found(&anew, &commit(7, 1, 6)), 2);
    }

    #[test]
    fn a_commit_of_a_past_generation_is_not_accepted() {
        let generations = [assigned(1, "a", &[0], 1), assigned(2, "b", &[0], 5)];
        assert_eq!(found(&generations[..1], &commit(7, 1, 2)), 0);
        assert_eq!([6, 4].map(|at| found(&generations, &commit(7, 1, at))), [1, 0]);
    }
}
