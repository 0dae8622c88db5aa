use std::collections::BTreeSet;

use norn_protocol::PartitionIndex;
use proptest::collection::{btree_map, btree_set, vec};
use proptest::prelude::*;
use uuid::Uuid;

use super::*;

fn topic(number: u32) -> TopicId {
    TopicId(Uuid::from_u128(u128::from(number) + 1))
}

#[derive(Clone, Debug, Default)]
struct Consumer {
    id: String,
    instance_id: Option<String>,
    topics: BTreeSet<TopicId>,
    target: Assignment,
}

#[derive(Clone, Debug)]
struct Group {
    members: Vec<Consumer>,
    partitions: BTreeMap<TopicId, u32>,
}

impl Group {
    /// Members that subscribe to all topics, which have these partition counts.
    fn new(members: usize, counts: &[u32]) -> Group {
        let partitions = (0..).map(topic).zip(counts.iter().copied()).collect();
        let mut group = Group { members: vec![], partitions };
        for _ in 0..members {
            group.join();
        }
        group
    }

    fn join(&mut self) {
        let id = format!("m{:04}", self.members.len());
        let topics = self.partitions.keys().copied().collect();
        self.members.push(Consumer { id, topics, ..Consumer::default() });
    }

    /// Assigns, checks that each subscribed partition has exactly one member, and returns how many partitions left their members.
    fn assign(&mut self, assignor: Assignor) -> usize {
        let members = self.members.iter().map(|member| Member {
            id: &member.id,
            instance_id: member.instance_id.as_deref(),
            topics: &member.topics,
            target: &member.target,
        });
        let targets = assignor.assign(&members.collect::<Vec<_>>(), &self.partitions);
        assert_eq!(targets.len(), self.members.len());

        let mut assigned = vec![];
        let mut moved = 0;
        for (member, target) in self.members.iter_mut().zip(targets) {
            assert!(target.iter().all(|(id, indexes)| member.topics.contains(id) && !indexes.is_empty()));
            moved += flat(&member.target).difference(&flat(&target)).count();
            assigned.extend(flat(&target));
            member.target = target;
        }
        assigned.sort_unstable();

        let subscribed = self
            .partitions
            .iter()
            .filter(|(id, _)| self.members.iter().any(|member| member.topics.contains(id)));
        let all = subscribed.flat_map(|(id, count)| (0..*count as i32).map(|index| (*id, index)));
        assert_eq!(assigned, all.collect::<Vec<_>>());
        moved
    }

    fn loads(&self) -> Vec<usize> {
        self.members.iter().map(|member| member.target.values().map(BTreeSet::len).sum()).collect()
    }

    /// Whether no partition has a subscriber with two partitions fewer than its member.
    fn is_balanced(&self) -> bool {
        let members = || self.members.iter().zip(self.loads());
        members().all(|(member, load)| {
            let mut lighter = members().filter(|(_, other)| other + 2 <= load);
            lighter.all(|(other, _)| member.target.keys().all(|id| !other.topics.contains(id)))
        })
    }
}

fn flat(assignment: &Assignment) -> BTreeSet<(TopicId, i32)> {
    assignment.iter().flat_map(|(id, indexes)| indexes.iter().map(|index| (*id, index.0))).collect()
}

/// Any subscriptions, also to missing topics or to none, and any former targets, also overlapping ones.
fn any_group() -> impl Strategy<Value = Group> {
    let topics = || (0..6_u32).prop_map(topic);
    let target = btree_map(topics(), btree_set((-1..14).prop_map(PartitionIndex), 0..14), 0..5);
    let members = vec((btree_set(topics(), 0..5), target), 0..9).prop_map(|members| {
        let consumer = |(number, (topics, target)): (usize, _)| Consumer {
            id: format!("m{number}"),
            instance_id: None,
            topics,
            target,
        };
        members.into_iter().enumerate().map(consumer).collect::<Vec<_>>()
    });
    (members, btree_map(topics(), 0..13_u32, 0..6))
        .prop_map(|(members, partitions)| Group { members, partitions })
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn uniform_balances_any_subscriptions_and_then_moves_nothing(mut group in any_group()) {
        group.assign(Assignor::Uniform);
        prop_assert!(group.is_balanced(), "{:?}", group.loads());
        prop_assert_eq!(group.assign(Assignor::Uniform), 0);
    }

    #[test]
    fn uniform_moves_the_fewest_partitions_among_equal_subscriptions(
        counts in vec(1..20_u32, 1..4),
        owners in vec(0..9_usize, 60),
        size in 1..8_usize,
    ) {
        let mut group = Group::new(size, &counts);
        let all = group.partitions.iter().flat_map(|(id, count)| (0..*count as i32).map(|index| (*id, index)));
        for ((id, index), owner) in all.zip(owners) {
            if let Some(member) = group.members.get_mut(owner * owner / 8) {
                member.target.entry(id).or_default().insert(PartitionIndex(index));
            }
        }

        let total = counts.iter().sum::<u32>() as usize;
        let mut before = group.loads();
        before.sort_unstable_by(|one, other| other.cmp(one));
        let share = |place: usize| total / size + usize::from(place < total % size);
        let excess: usize = before.iter().enumerate().map(|(place, load)| load.saturating_sub(share(place))).sum();
        prop_assert_eq!(group.assign(Assignor::Uniform), excess);
        prop_assert!(group.is_balanced());
    }

    #[test]
    fn range_gives_the_subscribers_of_a_topic_equal_ranges_in_their_order(mut group in any_group()) {
        group.assign(Assignor::Range);
        for id in group.partitions.keys() {
            let subscribers = group.members.iter().filter(|member| member.topics.contains(id));
            let ranges: Vec<_> = subscribers.map(|member| member.target.get(id).cloned().unwrap_or_default()).collect();
            prop_assert!(ranges.iter().flatten().is_sorted());
            prop_assert!(ranges.is_sorted_by(|one, next| one.len() >= next.len()));
            prop_assert!(ranges.iter().all(|range| range.len() + 1 >= ranges[0].len()));
        }
    }

    #[test]
    fn a_quoted_text_matches_only_itself(text in "[ -\\[\\]-~]{0,12}", other in "[ -~]{0,3}") {
        let pattern = Pattern::compile(&format!(r"\Q{text}\E")).unwrap();
        prop_assert!(pattern.matches(&text));
        prop_assert_eq!(pattern.matches(&other), other == text);
    }
}

#[test]
fn range_co_partitions_and_keeps_the_partitions_of_a_static_member() {
    let mut group = Group::new(4, &[10, 10]);
    group.members[1].instance_id = Some("b".to_owned());
    group.members[2].instance_id = Some("a".to_owned());
    group.assign(Assignor::Range);
    assert!(group.members.iter().all(|member| member.target[&topic(0)] == member.target[&topic(1)]));
    group.members[1].id = "returned".to_owned();
    group.members[2].id = "z".to_owned();
    assert_eq!(group.assign(Assignor::Range), 0);
}

#[test]
fn a_thousand_members_share_ten_thousand_partitions() {
    for assignor in [Assignor::Range, Assignor::Uniform] {
        let mut group = Group::new(1, &[1000; 10]);
        group.assign(assignor);
        for _ in 1..1000 {
            group.join();
        }
        assert_eq!(group.assign(assignor), 9990);
        assert_eq!(group.loads(), [10; 1000]);
    }
}

#[test]
fn a_member_that_joins_a_large_group_takes_only_its_share() {
    let mut group = Group::new(999, &[100; 100]);
    group.assign(Assignor::Uniform);
    group.join();
    assert_eq!(group.assign(Assignor::Uniform), 10);
}

#[test]
fn a_thousand_differing_subscriptions_are_balanced() {
    let mut group = Group::new(1, &[100; 100]);
    group.assign(Assignor::Uniform);
    for number in 1..1000_u32 {
        let topics = [number % 100, number / 10, number * 7 % 97].map(topic).into();
        group.members.push(Consumer { id: number.to_string(), topics, ..Consumer::default() });
    }
    group.assign(Assignor::Uniform);
    assert!(group.loads().iter().all(|load| (8..=12).contains(load)), "{:?}", group.loads());
    assert_eq!(group.assign(Assignor::Uniform), 0);
}

#[test]
fn a_pattern_matches_whole_names() {
    let matches = |pattern: &str, name: &str| Pattern::compile(pattern).unwrap().matches(name);
    assert!(
        matches("orders-.*", "orders-eu") && !matches("orders", "orders-eu") && !matches("eu", "orders-eu")
    );
    assert!(matches("a|ab", "ab") && !matches("a|b", "ab"));
    assert!(matches(r"(^a\d+)|(^(?i)B$)", "b") && matches(r"\Qa.\E.+", "a.b") && !matches(r"\Qa.", "ab"));
    let names: Vec<String> = (0..200).map(|number| format!("{number:030}")).collect();
    assert!(matches(&names.join("|"), &names[199]));
}

#[test]
fn an_invalid_or_huge_pattern_is_rejected() {
    for text in ["[", "a)|(b", "*", "(?=a)", r"(a)\1", "\\", "((a{999}){999}){999}", &"a".repeat(20_000)] {
        assert!(Pattern::compile(text).is_err(), "{text}");
    }
}

#[test]
fn only_capturing_groups_are_limited() {
    assert!(Pattern::compile(&"(a)".repeat(200)).is_ok() && Pattern::compile(&"(?:a)".repeat(201)).is_ok());
    let error = Pattern::compile(&"(a)".repeat(201)).unwrap_err();
    assert!(error.to_string().contains("201 capturing groups"), "{error}");
}
