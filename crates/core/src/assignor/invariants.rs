//! Invariants of the assignors' results, checked for small groups in builds with debug assertions.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::{PartitionId, PartitionIndex, TopicId};

use super::{Assignment, Assignor, Member};

/// A group with more members, topics or partitions is not checked.
const ENTRIES_MAX: usize = 64;

pub(super) fn assert_assigned(
    assignor: Assignor,
    members: &[Member<'_>],
    counts: &BTreeMap<TopicId, u32>,
    targets: &[Assignment],
) {
    let total: usize = counts.values().map(|count| *count as usize).sum();
    if members.len().max(counts.len()).max(total) > ENTRIES_MAX {
        return;
    }
    let check = |holds: bool, rule: &str| assert!(holds, "{rule}\n{members:?}\n{counts:?}\n{targets:?}");
    let mut wanted = Vec::new();
    for (topic, count) in counts {
        let subscribers = members.iter().zip(targets).filter(|(member, _)| member.topics.contains(topic));
        let shares: Vec<usize> =
            subscribers.map(|(_, target)| target.get(topic).map_or(0, BTreeSet::len)).collect();
        if !shares.is_empty() {
            wanted.extend((0..*count as i32).map(|index| PartitionId::new(*topic, PartitionIndex(index))));
            check(
                shares.iter().sum::<usize>() == *count as usize,
                "all partitions of a topic must be assigned to its subscribers",
            );
            check(
                assignor != Assignor::Range || is_even(&shares),
                "the range assignor's partition counts per member must differ by at most one for each topic",
            );
        }
    }
    check(sorted(targets) == wanted, "each subscribed partition must be assigned to exactly one member");

    let is_alike = |member: &Member<'_>| members.first().is_some_and(|first| first.topics == member.topics);
    if assignor != Assignor::Uniform || !members.iter().all(is_alike) {
        return;
    }
    let loads: Vec<usize> = targets.iter().map(|target| target.values().map(BTreeSet::len).sum()).collect();
    check(
        is_even(&loads),
        "members with equal subscriptions must have partition counts that differ by at most one",
    );
    let were_disjoint =
        sorted(members.iter().map(|member| member.target)).is_sorted_by(|one, next| one < next);
    if were_disjoint {
        for (member, target) in members.iter().zip(targets) {
            let old = sorted([member.target]);
            let new = sorted([target]);
            let loses = old.iter().any(|partition| wanted.contains(partition) && !new.contains(partition));
            let gains = new.iter().any(|partition| !old.contains(partition));
            check(!(loses && gains), "no member trades one partition for another");
        }
    }
}

fn is_even(counts: &[usize]) -> bool {
    counts.iter().max().zip(counts.iter().min()).is_none_or(|(most, fewest)| most - fewest <= 1)
}

fn sorted<'a>(assignments: impl IntoIterator<Item = &'a Assignment>) -> Vec<PartitionId> {
    let mut all = Vec::new();
    for (topic, indexes) in assignments.into_iter().flatten() {
        all.extend(indexes.iter().map(|index| PartitionId::new(*topic, *index)));
    }
    all.sort_unstable();
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "no member trades one partition for another")]
    fn a_needless_move_is_found() {
        let only = |index| Assignment::from([(TopicId::NONE, BTreeSet::from([PartitionIndex(index)]))]);
        let topics = BTreeSet::from([TopicId::NONE]);
        let former = [only(0), only(1)];
        let members =
            former.each_ref().map(|target| Member { id: "m", instance_id: None, topics: &topics, target });
        assert_assigned(
            Assignor::Uniform,
            &members,
            &BTreeMap::from([(TopicId::NONE, 2)]),
            &[only(1), only(0)],
        );
    }
}
