//! The breadth-first search over all states of the model, and the tests that run it.

use super::{Faults, Step, World};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Visits every state that can be reached. Gives how many there are, and in how many the cluster comes back.
fn explore(faults: Faults) -> (usize, usize) {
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

/// Explores with the given numbers of faults, or with as many as `NORN_CRASHES` and `NORN_WIPES` say.
fn explore_all(crashes: u8, wipes: u8, late_answers: usize) -> (usize, usize) {
    let number = |name, default| {
        std::env::var(name).ok().and_then(|value| value.parse::<u8>().ok()).unwrap_or(default)
    };
    let faults =
        Faults { crashes: number("NORN_CRASHES", crashes), wipes: number("NORN_WIPES", wipes), late_answers };
    explore(faults)
}

#[test]
fn no_order_of_starts_and_wipes_ends_in_two_clusters_or_a_forgotten_vote() {
    let (states, working) = explore_all(2, 2, 0);
    assert!(working > 1000 && working < states, "{working} of {states}");
}

#[test]
fn nor_does_one_with_a_late_answer() {
    let (states, working) = explore_all(1, 1, 1);
    assert!(working > 1000, "{working} of {states}");
}
