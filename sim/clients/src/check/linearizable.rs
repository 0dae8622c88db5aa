//! `metadata-linearizable`: the operations of several clients on one topic name are linearizable, through any brokers and under
//! any faults. That is, one sequential order explains all responses, and an operation that ended before another began comes first
//! in it.
//!
//! The search is that of Wing and Gong, with Lowe's cache of visited states ("Testing for linearizability", 2017). Names are
//! independent of each other, and clients use each for a few seconds only, which keeps a search small.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{CheckContext, Event, Log, Violation};
use crate::broker_name;

/// The name of the check.
pub const NAME: &str = "metadata-linearizable";

/// An operation on a topic with one setting, which is a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TopicOp {
    /// Creates the topic with one partition and an empty list.
    Create,
    Delete,
    /// Raises the number of partitions to this one.
    Grow(usize),
    Append(u64),
    Subtract(u64),
    /// Replaces all settings. The list then has only this entry, or with `None` is empty.
    Replace(Option<u64>),
    DescribeList,
    DescribePartitions,
}

/// The definite response to a [`TopicOp`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TopicOutcome {
    Done,
    UnknownTopic,
    /// The topic or the partitions exist already.
    Exists,
    List(Vec<u64>),
    Partitions(usize),
}

/// The number of partitions and the list, if the topic exists.
type State = Option<(usize, Vec<u64>)>;

/// Applies an operation to the sequential model.
fn apply(state: &mut State, op: TopicOp) -> TopicOutcome {
    match (op, state.as_mut()) {
        (TopicOp::Create, None) => *state = Some((1, vec![])),
        (_, None) => return TopicOutcome::UnknownTopic,
        (TopicOp::Delete, _) => *state = None,
        (TopicOp::Grow(count), Some((partitions, _))) if count > *partitions => *partitions = count,
        (TopicOp::Create | TopicOp::Grow(_), _) => return TopicOutcome::Exists,
        (TopicOp::Append(entry), Some((_, list))) if list.contains(&entry) => {}
        (TopicOp::Append(entry), Some((_, list))) => list.push(entry),
        (TopicOp::Subtract(entry), Some((_, list))) => list.retain(|other| *other != entry),
        (TopicOp::Replace(entry), Some((_, list))) => *list = entry.into_iter().collect::<Vec<_>>(),
        (TopicOp::DescribeList, Some((_, list))) => return TopicOutcome::List(list.clone()),
        (TopicOp::DescribePartitions, Some((partitions, _))) => return TopicOutcome::Partitions(*partitions),
    }
    TopicOutcome::Done
}

struct Call<'a> {
    op: TopicOp,
    broker: usize,
    sent: Duration,
    /// Without a response, the operation may take effect at any later time, or never.
    response: Option<(&'a TopicOutcome, Duration)>,
}

pub fn check(log: &Log<'_>, _: &CheckContext) -> Vec<String> {
    check_events(log.events)
}

/// Runs only this check, for operations that are not in the history of the run. Returns the first violation.
pub fn linearizability_violation(events: &[Event]) -> Option<Violation> {
    let detail = check_events(events).into_iter().next()?;
    Some(Violation { checker: NAME, detail })
}

fn check_events(events: &[Event]) -> Vec<String> {
    let mut responses = BTreeMap::new();
    let mut topics: BTreeMap<&str, Vec<Call<'_>>> = BTreeMap::new();
    for event in events.iter().rev() {
        match event {
            Event::TopicOpDone { call, response, at } => {
                responses.insert(call, (response, *at));
            }
            Event::TopicOpSent { call, topic, op, broker, at } => {
                let call = Call { op: *op, broker: *broker, sent: *at, response: responses.remove(call) };
                topics.entry(topic).or_default().push(call);
            }
            _ => {}
        }
    }
    let finding = |(topic, calls): (&&str, &Vec<Call<'_>>)| {
        let (Call { op, broker, sent, response }, state) = first_unexplained(calls)?;
        Some(format!(
            "{topic}: no order of operations explains that {} answered {op:?}, sent at {:.3} s, with {:?}; \
             one possible state before it (partition count, list) is {state:?}",
            broker_name(*broker),
            sent.as_secs_f64(),
            response.as_ref()?.0
        ))
    };
    topics.iter().filter_map(finding).collect()
}

/// Returns the first call whose response no order can explain, and one possible state before it. Returns `None` if the calls are
/// linearizable.
fn first_unexplained<'a>(calls: &'a [Call<'a>]) -> Option<(&'a Call<'a>, State)> {
    let mut stack: Vec<(Vec<usize>, State)> = vec![((0..calls.len()).collect(), None)];
    let mut visited = BTreeSet::new();
    let mut furthest = None;
    while let Some((left, state)) = stack.pop() {
        let (done, first) = left.iter().filter_map(|at| Some((calls[*at].response?.1, *at))).min()?;
        for at in left.iter().filter(|at| calls[**at].sent <= done) {
            let mut next = state.clone();
            let expected = apply(&mut next, calls[*at].op);
            // An unanswered call is worth applying only if it changes the state.
            if calls[*at].response.map_or(next != state, |(response, _)| *response == expected) {
                let step = (left.iter().copied().filter(|other| other != at).collect::<Vec<_>>(), next);
                if visited.insert(step.clone()) {
                    stack.push(step);
                }
            }
        }
        furthest = furthest.max(Some((done, first, state)));
    }
    furthest.map(|(_, first, state)| (&calls[first], state))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{ctx, secs};
    use super::TopicOp::*;
    use super::TopicOutcome::*;
    use super::*;

    /// The findings for a topic that was created at first. A response at second 0 never came.
    fn findings(calls: &[(u64, TopicOp, u64, TopicOutcome)]) -> Vec<String> {
        let mut events = vec![];
        for (call, (sent, op, done, response)) in (0..).zip([&[(0, Create, 1, Done)], calls].concat()) {
            events.push(Event::TopicOpSent { call, topic: "t".into(), op, broker: 0, at: secs(sent) });
            if done > 0 {
                events.push(Event::TopicOpDone { call, response, at: secs(done) });
            }
        }
        check(&Log::new(&events), &ctx())
    }

    #[test]
    fn only_concurrent_operations_may_change_places() {
        let read = (8, DescribeList, 9, List(vec![2, 1]));
        assert!(findings(&[(2, Append(1), 5, Done), (4, Append(2), 6, Done), read.clone()]).is_empty());
        let found = findings(&[(2, Append(1), 3, Done), (4, Append(2), 6, Done), read]);
        assert!(
            found[0].contains("DescribeList, sent at 8.000 s") && found[0].contains("[1, 2]"),
            "{found:?}"
        );
    }

    #[test]
    fn one_of_two_concurrent_deletions_succeeds() {
        let second = |response| findings(&[(2, Delete, 5, Done), (3, Delete, 4, response)]).len();
        assert_eq!([UnknownTopic, Done].map(second), [0, 1]);
        assert_eq!(findings(&[(2, Delete, 3, UnknownTopic)]).len(), 1);
    }

    #[test]
    fn an_unanswered_operation_takes_effect_late_or_never_but_is_not_undone() {
        let reads = |(first, second)| {
            let read = |at, count| (at, DescribePartitions, at + 1, Partitions(count));
            findings(&[(2, Grow(3), 0, Done), read(4, first), read(6, second)]).len()
        };
        assert_eq!([(1, 1), (1, 3), (3, 3), (3, 1)].map(reads), [0, 0, 0, 1]);
    }

    #[test]
    fn an_unanswered_operation_does_not_take_effect_twice() {
        let calls = [(2, Delete, 0, Done), (3, Create, 4, Done), (5, Create, 6, Done)];
        assert_eq!((findings(&calls[..2]).len(), findings(&calls).len()), (0, 1));
    }
}
