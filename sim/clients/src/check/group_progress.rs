//! `group-progress`: after the faults, each group's committed offsets reach the end offsets that its partitions had at that time.
//! The time limit covers a session timeout, the rebalances, and some slack. A consumer group must also become stable in that
//! time, with an owner for each subscribed partition.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CheckContext, Event, GroupEvent, Log, TopicPartition};

/// The time allowed in addition to a session timeout, for members that leave one after another and for the remaining records.
const SLACK: Duration = Duration::from_secs(45);

/// The observed commits of each group and partition, with their times.
type Observations<'a> = BTreeMap<(&'a str, &'a TopicPartition), Vec<(Duration, i64)>>;

/// A group's newest generation, and the owner of each partition in it.
type Owners<'a> = (i32, BTreeMap<(&'a str, i32), &'a str>);

pub fn check(log: &Log<'_>, _: &CheckContext) -> Vec<String> {
    let mut observations: Observations<'_> = BTreeMap::new();
    // The latest generation of each group, with the owners of its partitions.
    let mut owners: BTreeMap<&str, Owners<'_>> = BTreeMap::new();
    for event in log.events {
        match event {
            Event::Committed { group, tp, offset, span, .. } => {
                observations.entry((group, tp)).or_default().push((span.done, *offset));
            }
            Event::Assigned { group, generation, member, partitions, .. } => {
                let (latest, of) = owners.entry(group).or_default();
                if latest != generation {
                    *latest = *generation;
                    *of = BTreeMap::new();
                }
                of.extend(
                    partitions.iter().map(|(topic, partition)| ((topic.as_str(), *partition), &**member)),
                );
            }
            _ => {}
        }
    }

    let mut found = vec![];
    for event in log.events {
        let Event::GroupGoal { group, ends, session, at } = event else { continue };
        let bound = *at + *session + SLACK;
        found.extend(unstable(log, group, *at, bound));
        for (tp, end) in ends {
            let seen = observations.get(&(&**group, tp)).map(Vec::as_slice).unwrap_or_default();
            if seen.iter().any(|(when, offset)| offset >= end && *when <= bound) {
                continue;
            }

            let last = seen.iter().rfind(|(when, _)| *when <= bound);
            let owner = owners
                .get(&**group)
                .and_then(|(generation, of)| Some((generation, *of.get(&(&*tp.topic, tp.partition))?)));
            let owner = match owner {
                Some((generation, owner)) => format!("its owner in generation {generation} is {owner}"),
                None => "it has no owner".to_owned(),
            };
            let at = at.as_secs_f64();
            let bound = bound.as_secs_f64();
            let had = last.map_or("nothing".to_owned(), |(when, offset)| {
                format!("{offset} at {:.3} s", when.as_secs_f64())
            });
            found.push(format!(
                "group {group}: {tp} had end offset {end} at {at:.3} s, but no commit had reached it by {bound:.3} s \
                 (last committed: {had}); {owner}"
            ));
        }
    }
    found
}

/// Returns why the group was not stable in its last description between the two times. Returns `None` if any description found it
/// stable.
fn unstable(log: &Log<'_>, group: &str, from: Duration, to: Duration) -> Option<String> {
    let mut last = None;
    for event in log.events {
        match event {
            Event::Group(GroupEvent::Described { group: of, lack, at })
                if **of == *group && (from..=to).contains(at) =>
            {
                last = Some((lack.as_ref()?, at.as_secs_f64()));
            }
            _ => {}
        }
    }
    last.map(|(lack, at)| format!("group {group} is not stable by {at:.3} s: {lack}"))
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    fn goal() -> Event {
        Event::GroupGoal { group: "g".into(), ends: vec![(tp(), 9)], session: secs(5), at: secs(100) }
    }

    fn committed(offset: i64, at: u64) -> Event {
        Event::Committed { group: "g".into(), tp: tp(), offset, broker: 0, span: span(at - 1, at) }
    }

    fn found(events: &[Event]) -> Vec<String> {
        check(&Log::new(events), &ctx())
    }

    #[test]
    fn commits_reach_the_end_in_time() {
        assert!(found(&[goal(), committed(3, 101), committed(9, 150)]).is_empty());
        assert_eq!(found(&[goal(), committed(9, 151)]).len(), 1);
        assert_eq!(found(&[goal(), committed(8, 101)]).len(), 1);
        assert_eq!(found(&[goal()]).len(), 1);
    }

    #[test]
    fn a_consumer_group_settles_in_time() {
        let described = |lack: Option<&str>, at| {
            let lack = lack.map(str::to_owned);
            Event::Group(GroupEvent::Described { group: "g".into(), lack, at: secs(at) })
        };
        let stable_at = |at| {
            found(&[goal(), committed(9, 101), described(Some("t-1 has no owner"), 102), described(None, at)])
        };
        assert!(stable_at(150).is_empty());
        assert_eq!(stable_at(151), ["group g is not stable by 102.000 s: t-1 has no owner"]);
    }

    #[test]
    fn the_owner_of_the_partition_is_reported() {
        let owned = found(&[assigned(1, "m", &[1], 90), assigned(2, "m", &[0], 90), goal()]);
        assert!(owned[0].contains("its owner in generation 2 is m"));
        let orphaned = found(&[assigned(1, "m", &[0], 90), assigned(2, "m", &[1], 90), goal()]);
        assert!(orphaned[0].contains("no owner"));
    }
}
