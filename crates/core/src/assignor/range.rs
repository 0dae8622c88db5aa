//! The `range` assignor: the subscribers of a topic get consecutive ranges of its partitions, in one order for all topics.

use norn_protocol::PartitionIndex;

use super::input::{Assignment, Member, Subscriptions};

pub(super) fn assign(members: &[Member<'_>], subscriptions: &Subscriptions) -> Vec<Assignment> {
    // A static member returns with a new member id, and keeps its place by its instance id.
    let mut order: Vec<usize> = (0..members.len()).collect();
    order.sort_by_key(|at| (members[*at].instance_id.is_none(), members[*at].instance_id, members[*at].id));
    let mut ranks_of_class = vec![vec![]; subscriptions.classes.len()];
    for (rank, member) in order.iter().enumerate() {
        ranks_of_class[subscriptions.class_of[*member] as usize].push(rank);
    }

    let mut targets = vec![Assignment::new(); members.len()];
    for topic in subscriptions.topics.iter().filter(|topic| topic.subscribers > 0) {
        let count = topic.partitions as usize;
        let first_of = |class: &u32| ranks_of_class[*class as usize].iter().copied().take(count);
        let mut ranks: Vec<usize> = topic.classes.iter().flat_map(first_of).collect();
        ranks.sort_unstable();
        let share = count / topic.subscribers;
        let extra = count % topic.subscribers;
        let mut indexes = (0..count as i32).map(PartitionIndex);
        for (place, rank) in ranks.into_iter().take(count).enumerate() {
            let range = indexes.by_ref().take(share + usize::from(place < extra));
            targets[order[rank]].insert(topic.id, range.collect());
        }
    }
    targets
}
