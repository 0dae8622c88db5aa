//! Finds the records that a group has committed past without receiving them, and the ones it has fetched again. Pure.
//!
//! A Fetch names no group, and has another connection than the group's requests. Only the client id links them, and
//! many consumers may share one. So a record counts as received unless its recipients clearly belong to other groups.

use super::findings::{Finding, Report, Tally};
use super::ledger::{Commit, CommitKind, Deliveries, Ledger, Traffic};
use super::log::{Logs, Topic};
use super::ranges::Ranges;
use crate::client::offsets::Offsets;

/// Checks a group in one topic. `committed` has the group's final offsets.
pub fn check(
    ledger: &Ledger,
    group: &str,
    committed: &Offsets,
    topic: &Topic,
    logs: &Logs,
    report: &mut Report,
) {
    assert!(ledger.knows_consumers, "an unrecorded fetch would look like skipped records");
    for (partition, log) in logs {
        let traffic = ledger.traffic(topic, *partition);
        let deliveries = deliveries_to(group, &traffic, ledger);
        let mut passed = passed_offsets(group, &traffic, &deliveries);

        // The group will still get the records from its final offset on.
        passed.truncate(committed.get(&(topic.name.clone(), *partition)).copied().unwrap_or(0));

        let mut skipped = Tally::default();
        let mut repeated = Tally::default();
        for offset in log.visible().map(|stored| stored.offset) {
            if passed.contains(offset) && !deliveries.all.contains(offset) {
                skipped.add(Some(offset));
            }
            if deliveries.repeated.contains(offset) {
                repeated.add(Some(offset));
            }
        }
        if !skipped.is_empty() {
            report.add(Finding::skipped(group, skipped.in_partition(&topic.name, *partition)));
        }
        if !repeated.is_empty() {
            report.add_refetched(group, repeated.in_partition(&topic.name, *partition));
        }
    }
}

/// All offsets that may have reached the group, and the ones that went twice to client ids of this group alone.
fn deliveries_to(group: &str, traffic: &[&Traffic], ledger: &Ledger) -> Deliveries {
    let mut merged = Deliveries::default();
    let mut exclusive = Ranges::default();
    for (client, deliveries) in traffic.iter().flat_map(|traffic| &traffic.deliveries) {
        let groups = ledger.groups_of.get(client);
        if groups.is_some_and(|groups| !groups.contains(group)) {
            continue;
        }
        merged.starts.extend(&deliveries.starts);
        merged.all.insert_all(deliveries.all.iter());
        if groups.is_some_and(|groups| groups.len() == 1) {
            merged.repeated.insert_all(deliveries.repeated.iter());
            for range in deliveries.all.iter() {
                merged.repeated.insert_all(exclusive.insert(range));
            }
        }
    }
    merged
}

/// The offsets over which the group's own commits have moved it.
fn passed_offsets(group: &str, traffic: &[&Traffic], received: &Deliveries) -> Ranges {
    let mut commits: Vec<&Commit> =
        traffic.iter().filter_map(|traffic| traffic.commits.get(group)).flatten().collect();
    commits.sort_by_key(|commit| commit.sent_at);

    let mut passed = Ranges::default();
    let mut position = None;
    let mut excused_end = 0;
    for commit in commits {
        // A negative offset means that the group has none.
        if commit.offset < 0 {
            position = None;
            continue;
        }
        if commit.kind == CommitKind::UnconfirmedReset {
            excused_end = commit.offset.max(excused_end);
            continue;
        }
        let from = position.unwrap_or_else(|| latest_start(commit, traffic, received));
        if commit.offset < from {
            passed.truncate(commit.offset);
        } else if commit.kind == CommitKind::Own {
            passed.insert(from.max(excused_end)..commit.offset);
        }
        position = Some(commit.offset);
    }
    passed
}

/// The latest offset at which a group with this first commit may have started, as with `auto.offset.reset=latest`.
fn latest_start(first: &Commit, traffic: &[&Traffic], received: &Deliveries) -> i64 {
    let listed = traffic.iter().flat_map(|traffic| traffic.listed.range(..=first.offset));
    let listed = listed.filter(|(_, at)| **at < first.sent_at).map(|(offset, _)| *offset).max();

    // A later fetch continues from the commit, so it says nothing about the start.
    let starts = received.starts.iter().filter(|(offset, at)| *offset <= first.offset && *at < first.sent_at);
    let start = starts.map(|(offset, _)| *offset).max();
    let fetched = start.and_then(|offset| received.all.last_from(offset)).map(|range| range.start);
    listed.max(fetched).unwrap_or(first.offset)
}
