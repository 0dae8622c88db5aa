//! The `uniform` assignor. Members keep their previous partitions, and each remaining partition goes to the subscriber with the
//! fewest. Then a partition moves whenever another subscriber has at least two partitions fewer than its owner.
//!
//! With equal subscriptions, the counts then differ by at most one, and no assignment with that property moves fewer partitions.

use std::collections::{BTreeSet, BinaryHeap};

use norn_protocol::PartitionIndex;

use super::input::{Assignment, Member, Subscriptions};

/// The maximum number of balancing rounds. Equal subscriptions need one round, and differing ones a few. The limit bounds the
/// time for subscriptions that overlap in a long chain. The next assignment continues the balancing.
const ROUNDS_MAX: usize = 64;

/// A partition, with the position of its topic. The index sorts first, so that a member gives up some partitions of each topic
/// instead of all of one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Partition {
    index: PartitionIndex,
    topic: usize,
}

pub(super) fn assign(members: &[Member<'_>], subscriptions: &Subscriptions) -> Vec<Assignment> {
    let (mut held, free) = keep(members, subscriptions);
    let mut loads = Loads::new(subscriptions, held.iter().map(Vec::len).collect());
    for partition in free {
        let (load, member) = loads.lightest(partition.topic);
        loads.set(member, load + 1);
        held[member].push(partition);
    }
    for _ in 0..ROUNDS_MAX {
        if !balance(&mut held, &mut loads) {
            break;
        }
    }

    let assignment = |partitions: Vec<Partition>| {
        let mut assignment = Assignment::new();
        for Partition { index, topic } in partitions {
            assignment.entry(subscriptions.topics[topic].id).or_default().insert(index);
        }
        assignment
    };
    held.into_iter().map(assignment).collect()
}

/// The former partitions that each member may keep, and all other partitions that have a subscriber. Of the latter, those with the
/// fewest subscribers come first, since they leave the least choice.
fn keep(members: &[Member<'_>], subscriptions: &Subscriptions) -> (Vec<Vec<Partition>>, Vec<Partition>) {
    let topics = &subscriptions.topics;
    let counts = topics.iter().map(|topic| if topic.subscribers > 0 { topic.partitions as usize } else { 0 });
    let mut is_free: Vec<Vec<bool>> = counts.map(|count| vec![true; count]).collect();
    let mut held = Vec::with_capacity(members.len());
    for (at, member) in members.iter().enumerate() {
        let mut kept = vec![];
        for (id, indexes) in member.target {
            let Some(topic) = subscriptions.subscribed(at, *id) else { continue };
            for &index in indexes {
                let Ok(position) = usize::try_from(index.0) else { continue };
                if is_free[topic].get(position) == Some(&true) {
                    is_free[topic][position] = false;
                    kept.push(Partition { index, topic });
                }
            }
        }
        kept.sort_unstable();
        held.push(kept);
    }

    let mut free = vec![];
    for (topic, is_free) in is_free.iter().enumerate() {
        let indexes = (0..).zip(is_free).filter(|(_, is_free)| **is_free);
        free.extend(indexes.map(|(index, _)| Partition { index: PartitionIndex(index), topic }));
    }
    free.sort_by_key(|partition| topics[partition.topic].subscribers);
    (held, free)
}

/// Offers each partition once to its least loaded subscriber. Returns whether any partition moved. The most loaded member always
/// offers next, starting with its newest partition, since any other order would move partitions needlessly.
fn balance(held: &mut [Vec<Partition>], loads: &mut Loads<'_>) -> bool {
    let mut unoffered: Vec<Vec<Partition>> = held.iter_mut().map(std::mem::take).collect();
    let mut received = vec![vec![]; held.len()];
    let mut givers: BinaryHeap<(usize, usize)> = loads.of_member.iter().copied().zip(0..).collect();
    while let Some((_, giver)) = givers.pop() {
        let Some(partition) = unoffered[giver].pop() else { continue };
        let (load, lightest) = loads.lightest(partition.topic);
        if load + 2 <= loads.of_member[giver] {
            loads.set(lightest, load + 1);
            loads.set(giver, loads.of_member[giver] - 1);
            received[lightest].push(partition);
        } else {
            held[giver].push(partition);
        }
        givers.push((loads.of_member[giver], giver));
    }

    let has_moved = received.iter().any(|partitions| !partitions.is_empty());
    for (held, received) in held.iter_mut().zip(received) {
        held.reverse();
        held.extend(received);
    }
    has_moved
}

/// How many partitions each member has.
struct Loads<'a> {
    subscriptions: &'a Subscriptions,
    of_member: Vec<usize>,
    /// The members of each class, as pairs of partition count and member index.
    of_class: Vec<BTreeSet<(usize, usize)>>,
    /// The first entry of each set in `of_class`.
    lightest: Vec<(usize, usize)>,
}

impl<'a> Loads<'a> {
    fn new(subscriptions: &'a Subscriptions, of_member: Vec<usize>) -> Loads<'a> {
        let sorted = |class: &Vec<usize>| class.iter().map(|member| (of_member[*member], *member)).collect();
        let of_class: Vec<BTreeSet<(usize, usize)>> = subscriptions.classes.iter().map(sorted).collect();
        let lightest = of_class
            .iter()
            .map(|class| *class.first().expect("each subscription class has at least one member"))
            .collect();
        Loads { subscriptions, of_member, of_class, lightest }
    }

    /// Returns the partition count and the index of the topic's subscriber with the fewest partitions.
    fn lightest(&self, topic: usize) -> (usize, usize) {
        let classes = self.subscriptions.topics[topic].classes.iter();
        classes
            .map(|class| self.lightest[*class as usize])
            .min()
            .expect("only subscribed topics are assigned")
    }

    fn set(&mut self, member: usize, load: usize) {
        let class = self.subscriptions.class_of[member] as usize;
        let members = &mut self.of_class[class];
        let former_load = std::mem::replace(&mut self.of_member[member], load);
        members.remove(&(former_load, member));
        members.insert((load, member));
        self.lightest[class] = *members.first().expect("each subscription class has at least one member");
    }
}
