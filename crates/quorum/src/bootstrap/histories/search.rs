//! The breadth-first search over all states of the model.

use super::{Faults, Step, World};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Visits every state that can be reached. Gives how many there are, and in how many the cluster comes back.
pub(super) fn explore(faults: Faults) -> (usize, usize) {
    let first = World::new(faults);
    let mut known = BTreeSet::from([first.key()]);
    // How each state was reached: the one before it, and the step.
    let mut reached: Vec<(usize, Option<Step>)> = vec![(0, None)];
    let mut next = VecDeque::from([(0, first)]);
    let mut working = 0;
    let mut outcomes = BTreeMap::new();
    while let Some((at, world)) = next.pop_front() {
        let fail = |why: String, last: Option<Step>| {
            let mut steps = vec![last];
            let mut at = at;
            while at != 0 {
                steps.push(reached[at].1);
                at = reached[at].0;
            }
            let steps: Vec<Step> = steps.into_iter().rev().flatten().collect();
            panic!("history of state {}: {why}\nafter {steps:?}", reached.len());
        };
        match world.clone().heal(&mut outcomes) {
            Ok(works) => working += usize::from(works),
            Err(why) => fail(why, None),
        }
        let mut reached_here = vec![];
        for step in world.steps() {
            let mut after = world.clone();
            if let Err(why) = after.step(step) {
                fail(why, Some(step));
            }
            if known.insert(after.key()) {
                reached_here.push((step, after));
            }
        }
        for (step, after) in reached_here {
            next.push_back((reached.len(), after));
            reached.push((at, Some(step)));
        }
    }
    (reached.len(), working)
}
