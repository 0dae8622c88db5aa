//! Evens out the replicas or the leaders of the available brokers: first those of each topic, and then the totals.
//!
//! The broker with the most always gives to the one with the least that can take. So a broker seldom receives what it has to
//! pass on later, and little more than the surplus is copied.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::exchange::{self, exchange};
use super::layout::{Mobility, Role};
use super::loads::{Amount, Loads, Step, Unit};

/// The number of partitions among which a step chooses the one of the best size.
const CHOICES_MAX: usize = 24;

/// The replicas and leaders that may move for the sake of evenness.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Freedom {
    /// Only those that the plan changes anyway.
    Undecided,
    All,
}

/// Takes one round of steps. Returns whether it has changed anything.
pub(super) fn spread(loads: &mut Loads<'_>, freedom: Freedom) -> bool {
    let mut has_changed = false;
    for topic in 0..loads.topics.len() {
        if loads.topic_count_max(topic) < 2 {
            continue;
        }
        let mut pool = Pool::new(loads, Some(topic), freedom);
        has_changed |= pool.level_counts();
        while pool.loads.unit == Unit::Leader && pool.pass_on() {
            has_changed = true;
        }
    }

    let mut pool = Pool::new(loads, None, freedom);
    has_changed |= pool.level_counts();
    has_changed |= pool.level_bytes();
    has_changed
}

/// The replicas or the leaders of one topic, or of all topics.
pub(super) struct Pool<'a, 'b> {
    pub loads: &'a mut Loads<'b>,
    is_topic: bool,
    /// What each broker has of this pool.
    amounts: Vec<Amount>,
    /// The partitions that each broker may give away. An entry stays after its partition has left the broker.
    pub movable: Vec<Vec<usize>>,
}

impl<'a, 'b> Pool<'a, 'b> {
    fn new(loads: &'a mut Loads<'b>, topic: Option<usize>, freedom: Freedom) -> Pool<'a, 'b> {
        let partitions = match topic {
            Some(topic) => loads.topics[topic].clone(),
            None => (0..loads.partitions.len()).collect(),
        };
        let mut amounts = vec![Amount::default(); loads.brokers.len()];
        let mut movable = vec![vec![]; loads.brokers.len()];
        for partition in partitions {
            let is_free = match loads.mobility(partition) {
                Mobility::Free => true,
                // The counts of a topic do not depend on sizes, so these steps come to an end.
                Mobility::Moved => loads.unit == Unit::Leader && topic.is_some(),
                Mobility::Pinned | Mobility::Leaderless => false,
            };
            for &broker in loads.holders(partition) {
                amounts[broker].add(loads.bytes(partition));
                let may_move = (is_free && freedom == Freedom::All) || loads.is_undecided(partition, broker);
                if may_move && loads.brokers[broker].role == Role::Available {
                    movable[broker].push(partition);
                }
            }
        }
        // Passing on a replica that has yet to be copied adds no work, so those come first.
        for (broker, partitions) in movable.iter_mut().enumerate() {
            partitions.sort_by_key(|partition| loads.is_original(*partition, broker));
        }
        Pool { loads, is_topic: topic.is_some(), amounts, movable }
    }

    /// Takes the steps if they improve the placement together.
    pub fn try_steps(&mut self, steps: &[Step]) -> bool {
        if !self.loads.try_steps(steps) {
            return false;
        }
        for step in steps {
            let bytes = self.loads.bytes(step.partition);
            self.amounts[step.from].remove(bytes);
            self.amounts[step.to].add(bytes);
            self.movable[step.to].push(step.partition);
        }
        true
    }

    /// Lets the broker with the highest `rank` `give` to the lowest one that can take, for as long as any two are uneven.
    fn level<Rank: Ord>(
        &mut self,
        rank: impl Fn(&Self, usize) -> Rank,
        is_uneven: impl Fn(Amount, Amount) -> bool,
        mut give: impl FnMut(&mut Self, usize, usize) -> bool,
    ) -> bool {
        let mut order = self.loads.available.clone();
        // Failures are tried again only in the next round.
        let mut failed_pairs = BTreeSet::new();
        let mut open_racks = BTreeMap::new();
        let mut is_spent = vec![false; self.amounts.len()];
        let mut has_changed = false;
        'steps: loop {
            order.sort_by_key(|broker| rank(self, *broker));
            for &from in order.iter().rev() {
                for &to in &order {
                    if is_spent[from] || !is_uneven(self.amounts[from], self.amounts[to]) {
                        break;
                    }
                    if failed_pairs.contains(&(from, to)) {
                        continue;
                    }
                    let rack = self.loads.brokers[to].rack;
                    let is_open =
                        *open_racks.entry((from, rack)).or_insert_with(|| self.reaches_rack(from, to));
                    if is_open && give(self, from, to) {
                        has_changed = true;
                        continue 'steps;
                    }
                    failed_pairs.insert((from, to));
                }
                is_spent[from] = true;
            }
            return has_changed;
        }
    }

    /// Whether the racks let any partition move from one broker to the rack of the other.
    fn reaches_rack(&self, from: usize, to: usize) -> bool {
        let keeps_racks =
            |partition: &usize| self.loads.rack_pairs(Step { partition: *partition, from, to }) <= 0;
        self.loads.unit == Unit::Leader || self.movable[from].iter().any(keeps_racks)
    }

    fn level_counts(&mut self) -> bool {
        let rank = |pool: &Self, broker: usize| {
            let total = pool.loads.brokers[broker].amount;
            (pool.amounts[broker].count, total.count, total.bytes)
        };
        let mut cursors: BTreeMap<(usize, usize), usize> = BTreeMap::new();
        self.level(
            rank,
            |from, to| from.count > to.count + 1,
            |pool, from, to| pool.give_one(from, to, cursors.entry((from, to)).or_default()),
        )
    }

    /// Moves the partition whose size evens out the bytes along with the counts. `cursor` skips the partitions that could not move
    /// between these brokers earlier.
    fn give_one(&mut self, from: usize, to: usize, cursor: &mut usize) -> bool {
        let step = |partition: usize| Step { partition, from, to };
        let helps = |partition: &usize| {
            // Bytes yield to the counts of a topic, but not to the total counts.
            let suits_bytes =
                self.is_topic || self.loads.byte_effect(self.loads.bytes(*partition), from, to) <= 0;
            suits_bytes
                && self.loads.permits(step(*partition))
                && self.loads.effect(step(*partition)).improves()
        };
        let Some(skipped) = self.movable[from][*cursor..].iter().position(helps) else { return false };
        *cursor += skipped;

        let surplus_bytes = self.amounts[from].bytes.saturating_sub(self.amounts[to].bytes);
        let best_size = surplus_bytes / (self.amounts[from].count - self.amounts[to].count) as u64;
        let nearby = self.movable[from][*cursor..].iter().take(CHOICES_MAX).copied();
        let best = nearby.filter(helps).min_by_key(|partition| {
            (self.loads.is_original(*partition, from), self.loads.bytes(*partition).abs_diff(best_size))
        });
        best.is_some_and(|partition| self.try_steps(&[step(partition)]))
    }

    fn level_bytes(&mut self) -> bool {
        let bytes = || self.loads.available.iter().map(|broker| self.amounts[*broker].bytes);
        if !exchange::is_due(bytes().max().unwrap_or(0), bytes().min().unwrap_or(0)) {
            return false;
        }
        let mut wasted = vec![0; self.amounts.len()];
        self.level(
            |pool, broker| pool.amounts[broker].bytes,
            |from, to| exchange::is_uneven(from.bytes, to.bytes),
            |pool, from, to| exchange(pool, from, to, &mut wasted[from]),
        )
    }

    /// Moves one leader to a broker that has at least two fewer, through a chain of leader changes. A leader can only move to
    /// another replica, so single steps do not suffice. Returns false if there is no such chain.
    fn pass_on(&mut self) -> bool {
        let mut sources = self.loads.available.clone();
        sources.sort_by_key(|broker| Reverse(self.amounts[*broker].count));
        // A broker that an earlier source has reached in vain is of no use to a source with fewer leaders.
        let mut reached_by: BTreeMap<usize, Option<Step>> = BTreeMap::new();
        for source in sources {
            if self.amounts[source].count < 2 || reached_by.contains_key(&source) {
                continue;
            }
            let Some(mut end) = self.search(source, &mut reached_by) else { continue };
            let mut chain = vec![];
            while let Some(step) = reached_by[&end] {
                chain.push(step);
                end = step.from;
            }
            return self.try_steps(&chain);
        }
        false
    }

    /// Searches breadth-first for a broker with at least two leaders fewer than `source`.
    fn search(&self, source: usize, reached_by: &mut BTreeMap<usize, Option<Step>>) -> Option<usize> {
        reached_by.insert(source, None);
        let mut queue = VecDeque::from([source]);
        while let Some(from) = queue.pop_front() {
            for &partition in &self.movable[from] {
                for &to in &self.loads.partitions[partition].replicas {
                    let step = Step { partition, from, to };
                    let is_new =
                        self.loads.brokers[to].role == Role::Available && !reached_by.contains_key(&to);
                    if is_new && self.loads.permits(step) {
                        reached_by.insert(to, Some(step));
                        if self.amounts[to].count + 1 < self.amounts[source].count {
                            return Some(to);
                        }
                        queue.push_back(to);
                    }
                }
            }
        }
        None
    }
}
