//! Finds the records that a group has committed past without receiving them, and the ones it has fetched again. Pure.
//!
//! A Fetch names no group, and has another connection than the group's requests. Only the client id links them, and
//! many consumers may share one. So a record counts as received unless its recipients clearly belong to other groups,
//! and only a client id of this group alone proves where the group began.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::causes::Cause;
use super::check::Check;
use super::decode::Source;
use super::findings::{Party, Report, Tally, Violation, Violations};
use super::log::Log;
use super::moment::{Moment, Window};
use super::ranges::Ranges;
use super::traffic::{Commit, CommitKind, Start, Traffic};

pub fn check(check: &Check<'_>, violations: &mut Violations, report: &mut Report) {
    assert!(!check.recording.has_gaps, "an unrecorded fetch would look like skipped records");
    let mut names = check.history.committing_groups(check.window);
    names.retain(|name| check.reading.committed.contains_key(name));

    for (partition, log) in &check.reading.logs {
        let traffic = check.history.of_partition(*partition);
        let mut passed = Ranges::default();
        let mut passed_twice = Ranges::default();
        let mut groups = Vec::new();
        for name in &names {
            let group = Group::new(check, name, *partition, &traffic);
            let offsets = group.find_skipped(log, violations);
            for range in offsets.iter() {
                passed_twice.insert_all(passed.insert(range));
            }
            group.list_refetched(log, report);
            groups.push((group, offsets));
        }

        let fetched_twice = fetched_twice(&traffic);
        let contested = passed_twice.iter().flat_map(|range| log.visible_in(range));
        for offset in contested.filter(|offset| !fetched_twice.contains(*offset)) {
            for (group, passed) in &groups {
                if passed.contains(offset)
                    && group.received.contains(offset)
                    && !group.exclusive.contains(offset)
                {
                    violations.add(group.violation(Cause::SharedClientId), Some(offset));
                }
            }
        }
    }
    report.coverage.groups.extend(names);
}

/// The offsets that were delivered more than once, to any clients.
fn fetched_twice(traffic: &[&Traffic]) -> Ranges {
    let mut once = Ranges::default();
    let mut twice = Ranges::default();
    for deliveries in traffic.iter().flat_map(|traffic| traffic.deliveries.values()) {
        twice.insert_all(deliveries.repeated.iter());
        for range in deliveries.all.iter() {
            twice.insert_all(once.insert(range));
        }
    }
    twice
}

/// The offsets over which one commit has moved a group.
struct Step {
    offsets: Range<i64>,
    /// From the group's previous commit, or from its first fetch, to this commit.
    period: Window,
    is_first: bool,
    /// Whether the commit and the position before it certainly belong to a consumer of the group.
    is_proven: bool,
}

/// Removes the offsets from `end` on, since the group will fetch them again.
fn rewind(steps: &mut Vec<Step>, end: i64) {
    while steps.last().is_some_and(|step| step.offsets.start >= end) {
        steps.pop();
    }
    if let Some(step) = steps.last_mut() {
        step.offsets.end = end.min(step.offsets.end);
    }
}

/// A start of a client id that may belong to the group.
struct Fetch<'a> {
    client: &'a str,
    start: Start,
    /// Whether the client id had named this group by then, and never names another.
    is_exclusive: bool,
}

/// One group in one partition.
struct Group<'a> {
    check: &'a Check<'a>,
    name: &'a str,
    partition: i32,
    traffic: &'a [&'a Traffic],
    /// All offsets that may have reached the group.
    received: Ranges,
    /// The offsets that went to client ids of this group alone, and the ones that did so twice.
    exclusive: Ranges,
    repeated: Ranges,
    /// The starts, sorted by offset.
    fetches: Vec<Fetch<'a>>,
}

impl<'a> Group<'a> {
    fn new(check: &'a Check<'a>, name: &'a str, partition: i32, traffic: &'a [&'a Traffic]) -> Group<'a> {
        let mut group = Group {
            check,
            name,
            partition,
            traffic,
            received: Ranges::default(),
            exclusive: Ranges::default(),
            repeated: Ranges::default(),
            fetches: Vec::new(),
        };
        for (client, deliveries) in traffic.iter().flat_map(|traffic| &traffic.deliveries) {
            let groups = check.recording.groups_of.get(client);
            if groups.is_some_and(|groups| !groups.contains_key(name)) {
                continue;
            }
            let exclusive_since =
                groups.filter(|groups| groups.len() == 1).and_then(|groups| groups.get(name));
            for start in &deliveries.starts {
                let is_exclusive = exclusive_since.is_some_and(|named_at| *named_at < start.sent_at);
                group.fetches.push(Fetch { client, start: *start, is_exclusive });
            }
            group.received.insert_all(deliveries.all.iter());
            if exclusive_since.is_none() {
                continue;
            }

            if deliveries.repeated_at >= check.window.since {
                group.repeated.insert_all(deliveries.repeated.iter());
            }
            for range in deliveries.all.iter() {
                group.repeated.insert_all(group.exclusive.insert(range));
            }
        }
        group.fetches.sort_by_key(|fetch| fetch.start.offset);
        group
    }

    fn violation(&self, cause: Cause) -> Violation {
        Violation {
            cause,
            is_proven: false,
            evidence: None,
            partition: self.partition,
            party: Party::group(self.name),
        }
    }

    fn list_refetched(&self, log: &Log, report: &mut Report) {
        let mut tally = Tally::default();
        for offset in self.repeated.iter().flat_map(|range| log.visible_in(range)) {
            tally.add(Some(offset));
        }
        if !tally.is_empty() {
            report.add_refetched(self.name, tally.in_partition(&self.check.topic.name, self.partition));
        }
    }

    /// Returns the offsets that the group has certainly passed.
    fn find_skipped(&self, log: &Log, violations: &mut Violations) -> Ranges {
        let mut passed = Ranges::default();
        for step in self.steps().iter().filter(|step| step.period.until >= self.check.window.since) {
            for offset in log.visible_in(step.offsets.clone()) {
                if !self.received.contains(offset) && !passed.contains(offset) {
                    violations.add(self.skip(step, offset), Some(offset));
                }
            }
            if step.is_proven {
                passed.insert(step.offsets.clone());
            }
        }
        passed
    }

    fn skip(&self, step: &Step, offset: i64) -> Violation {
        let behind = &self.fetches[self.fetches.partition_point(|fetch| fetch.start.offset <= offset)..];
        let mut within =
            behind.iter().map(|fetch| fetch.start).take_while(|start| start.offset <= step.offsets.end);
        let jump = within.find(|start| start.sent_at < step.period.until);

        let mut violation = self.violation(Cause::CommittedAhead);
        violation.is_proven = step.is_proven;
        let Some(jump) = jump else { return violation };
        let is_listed = self.traffic.iter().any(|traffic| traffic.listed.contains_key(&jump.offset));
        if step.is_first && is_listed {
            let period = Window { since: step.period.since, until: jump.sent_at };
            violation.cause = Cause::RestartedAtEnd;
            violation.evidence = self.check.incidents.behind_restart(self.name, period);
        } else {
            violation.cause = Cause::Jumped;
        }
        violation
    }

    /// The group's commits in their order. A deletion of its offsets counts as a commit of no offset.
    fn commits(&self) -> Vec<Commit> {
        let recorded = self.traffic.iter().filter_map(|traffic| traffic.commits.get(self.name)).flatten();
        let mut commits: Vec<Commit> = recorded.cloned().collect();
        if let Some(group) = self.check.recording.groups.get(self.name) {
            let deletion = |sent_at: &Moment| Commit { sent_at: *sent_at, offset: -1, kind: CommitKind::Own };
            commits.extend(group.deletions.iter().map(deletion));
        }
        commits.retain(|commit| commit.sent_at <= self.check.window.until);
        commits.sort_by_key(|commit| commit.sent_at);
        commits
    }

    /// The steps by which the commits of its own consumers have moved the group.
    fn steps(&self) -> Vec<Step> {
        let mut senders = Senders::new(self);
        let mut before_deletion = Vec::new();
        let mut steps = Vec::new();
        let mut position = None;
        let mut moved_at = Moment(0);
        let mut tolerated_end = 0;
        for commit in self.commits() {
            if commit.kind == CommitKind::UnconfirmedOutside {
                tolerated_end = commit.offset.max(tolerated_end);
                continue;
            }
            let period = Window { since: moved_at, until: commit.sent_at };
            moved_at = commit.sent_at;
            if commit.offset < 0 {
                before_deletion.append(&mut steps);
                position = None;
                continue;
            }

            let sender = senders.classify(&commit, position);
            let is_proven = sender == Sender::Consumer;
            let mut moves = match position {
                Some(from) => vec![Step { offsets: from..commit.offset, period, is_first: false, is_proven }],
                None => self.first_steps(&commit, period, is_proven),
            };
            rewind(&mut steps, commit.offset);
            for step in &mut moves {
                step.offsets.start = tolerated_end.max(step.offsets.start);
            }
            if sender != Sender::Administrator {
                steps.extend(moves.into_iter().filter(|step| !step.offsets.is_empty()));
            }
            position = Some(commit.offset);
        }

        // The group will still get the records from its final offset on.
        let key = (self.check.topic.name.clone(), self.partition);
        let last = self.check.reading.committed.get(self.name).and_then(|offsets| offsets.get(&key));
        rewind(&mut steps, last.copied().unwrap_or(0));
        before_deletion.extend(steps);
        before_deletion
    }

    /// The steps from the group's first position to its first commit.
    ///
    /// Other consumers may share the group's client ids. The group then began at one of several positions, and only the
    /// step from the latest of them is certain.
    fn first_steps(&self, commit: &Commit, period: Window, is_proven: bool) -> Vec<Step> {
        let mut earlier: Vec<&Fetch<'_>> =
            self.fetches.iter().filter(|fetch| period.contains(fetch.start.sent_at)).collect();
        earlier.sort_by_key(|fetch| fetch.start.sent_at);
        let latest = self.latest_start(commit);
        let certain = match earlier.iter().find(|fetch| fetch.is_exclusive) {
            Some(first) => first.start.offset.min(latest),
            None => latest,
        };

        let named_at =
            |fetch: &Fetch<'_>| self.check.recording.groups_of.get(fetch.client)?.get(self.name).copied();
        let first_possible =
            earlier.iter().find(|fetch| named_at(fetch).is_some_and(|at| at < fetch.start.sent_at));
        let possible = first_possible.map_or(certain, |fetch| fetch.start.offset);
        let period =
            Window { since: first_possible.map_or(period.since, |fetch| fetch.start.sent_at), ..period };
        vec![
            Step { offsets: possible..certain, period, is_first: true, is_proven: false },
            Step { offsets: certain..commit.offset, period, is_first: true, is_proven },
        ]
    }

    /// The latest offset at which a group with this first commit may have begun, as with `auto.offset.reset=latest`.
    fn latest_start(&self, first: &Commit) -> i64 {
        let listed = self.traffic.iter().flat_map(|traffic| traffic.listed.range(..=first.offset));
        let listed = listed.filter(|(_, at)| **at < first.sent_at).map(|(offset, _)| *offset).max();

        // A later fetch continues from the commit, so it says nothing about the start.
        let mut starts = self.fetches.iter().rev().map(|fetch| fetch.start);
        let fetched = starts.find(|start| start.offset <= first.offset && start.sent_at < first.sent_at);
        listed.max(fetched.map(|start| start.offset)).unwrap_or(first.offset)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sender {
    Consumer,
    /// A consumer that assigns its own partitions, or an administrator with the same client id.
    Unknown,
    Administrator,
}

/// Tells the commits of consumers from resets. Without membership, both send the same request.
struct Senders<'a> {
    received: &'a Ranges,
    has_members: bool,
    /// The first fetch of each client id.
    fetched_at: BTreeMap<&'a str, Moment>,
    /// The connections that have fetched, or have committed the offset behind records that the group received.
    of_consumers: BTreeSet<Source>,
}

impl<'a> Senders<'a> {
    fn new(group: &'a Group<'a>) -> Senders<'a> {
        let mut fetched_at = BTreeMap::new();
        for fetch in &group.fetches {
            let first = fetched_at.entry(fetch.client).or_insert(fetch.start.sent_at);
            *first = fetch.start.sent_at.min(*first);
        }
        Senders {
            received: &group.received,
            has_members: group.check.recording.groups.get(group.name).is_some_and(|known| known.has_members),
            fetched_at,
            of_consumers: group.fetches.iter().map(|fetch| fetch.start.source).collect(),
        }
    }

    fn classify(&mut self, commit: &Commit, position: Option<i64>) -> Sender {
        let CommitKind::Outside { client, source } = &commit.kind else { return Sender::Consumer };
        let has_fetched = self.fetched_at.get(client.as_str()).is_some_and(|at| *at < commit.sent_at);
        if self.has_members || !has_fetched {
            return Sender::Administrator;
        }
        if self.of_consumers.contains(source) {
            return Sender::Consumer;
        }
        if position < Some(commit.offset) && self.received.contains(commit.offset - 1) {
            self.of_consumers.insert(*source);
        }
        Sender::Unknown
    }
}
