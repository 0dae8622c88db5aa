//! Random histories of one store, with an original cluster, its clones, and a successor that takes its topic over.
//!
//! Each cluster has one broker and one partition. The real controller and the real cores decide. `keeper` and `copier` call them in
//! the order of the broker's tasks. Deletions have no delay, since ownership alone must protect the records.

mod copier;
mod keeper;
mod metadata;
mod site;
mod store;
mod world;

use std::collections::BTreeSet;

use norn_test_size::{cases, histories};
use world::World;

/// The number of histories at the full size.
const SEEDS: u32 = 40;
const ACTS: u32 = 16;

/// Returns the kinds of events that the histories have reached.
fn play(seeds: u32, history: fn(&mut World)) -> BTreeSet<&'static str> {
    let mut seen = BTreeSet::new();
    histories(seeds, |seed| {
        let mut world = World::new(seed);
        history(&mut world);
        seen.extend(world.store.seen);
        Ok(())
    });
    seen
}

#[test]
fn one_cluster_owns_the_store_and_keeps_all_its_records_in_any_history() {
    let seen = play(SEEDS, |world| {
        for _ in 0..ACTS {
            world.act();
        }
        world.leave_one_alone();
    });
    // A shorter run may miss some kinds.
    if cases(SEEDS) >= SEEDS {
        let all = ["adoption", "deletion", "fork", "inheritance", "reopening", "take-over"];
        assert_eq!(seen, BTreeSet::from(all));
    }
}

#[test]
fn neither_failures_nor_a_drill_make_the_only_cluster_resign() {
    play(SEEDS / 4, |world| {
        for _ in 0..ACTS {
            world.disturb(0);
            world.pass_time();
        }
        world.leave_one_alone();
        assert!(!world.store.seen.contains("inheritance"), "the cluster has resigned");
        world.drill();
    });
}
