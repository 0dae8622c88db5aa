//! Properties of the `simple` assignor.

use std::collections::BTreeMap;

use norn_protocol::types::{PartitionId, PartitionIndex, TopicId};
use proptest::prelude::*;
use uuid::Uuid;

use crate::assignor::Assignment;
use crate::group::share::assignor::{Subscriber, assign};

fn topic(number: usize) -> TopicId {
    TopicId(Uuid::from_u128(number as u128 + 1))
}

fn assignable(counts: &[i32]) -> Assignment {
    let existing = counts.iter().enumerate().filter(|(_, count)| **count > 0);
    existing.map(|(number, count)| (topic(number), (0..*count).map(PartitionIndex).collect())).collect()
}

fn pairs(assignment: &Assignment) -> Vec<PartitionId> {
    let ids = assignment.iter().flat_map(|(id, all)| all.iter().map(|index| PartitionId::new(*id, *index)));
    ids.collect()
}

/// Each member's topics are the bits of a number.
fn run(subscriptions: &[u8], former: &[Assignment], assignable: &Assignment) -> Vec<Assignment> {
    let none = Assignment::new();
    let members = subscriptions.iter().enumerate().map(|(member, bits)| {
        (
            (0..4).filter(|bit| (bits >> bit) & 1 == 1).map(topic).collect(),
            former.get(member).unwrap_or(&none),
        )
    });
    assign(&members.collect::<Vec<Subscriber>>(), assignable)
}

fn is_level(counts: impl Iterator<Item = usize> + Clone) -> bool {
    counts.clone().max().unwrap_or(0) <= counts.min().unwrap_or(0) + 1
}

proptest! {
    #![proptest_config(norn_test_size::config(400))]

    #[test]
    fn partitions_and_members_all_have_a_partner_and_keep_it(
        earlier in proptest::collection::vec(0..16_u8, 0..12),
        subscriptions in proptest::collection::vec(0..16_u8, 0..12),
        counts in any::<[[u8; 4]; 2]>(),
    ) {
        let [before, all] = counts.map(|counts| assignable(&counts.map(|count| i32::from(count % 7))));
        let assigned = run(&subscriptions, &run(&earlier, &[], &before), &all);
        let subscribes = |bits: u8, id: TopicId| (0..4).any(|bit| (bits >> bit) & 1 == 1 && topic(bit) == id);
        for (bits, own) in subscriptions.iter().zip(&assigned) {
            prop_assert!(pairs(own).iter().all(|pair| subscribes(*bits, pair.topic) && pairs(&all).contains(pair)));
            prop_assert_eq!(own.is_empty(), !all.keys().any(|id| subscribes(*bits, *id)));
        }
        for partition in pairs(&all) {
            let is_wanted = subscriptions.iter().any(|bits| subscribes(*bits, partition.topic));
            prop_assert_eq!(assigned.iter().any(|own| pairs(own).contains(&partition)), is_wanted);
        }
        prop_assert_eq!(run(&subscriptions, &assigned, &all), assigned);
    }

    #[test]
    fn equal_subscribers_are_level_and_a_new_one_moves_only_its_own_part(members in 1..30_usize, count in 1..30_i32) {
        let all = assignable(&[count, count / 2]);
        let before = run(&vec![3; members], &[], &all);
        let after = run(&vec![3; members + 1], &before, &all);
        let mut sharers = BTreeMap::new();
        for partition in after.iter().flat_map(pairs) {
            *sharers.entry(partition).or_insert(0_usize) += 1;
        }
        prop_assert!(is_level(after.iter().map(|own| pairs(own).len())) && is_level(sharers.values().copied()));
        prop_assert_eq!(sharers.values().sum::<usize>(), sharers.len().max(members + 1));
        for (old, new) in before.iter().zip(&after) {
            prop_assert!(pairs(new).iter().all(|partition| pairs(old).contains(partition)));
        }
    }
}
