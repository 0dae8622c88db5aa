//! Runs whole clusters of cores in memory. Random schedules drop, delay, reorder and duplicate messages, slow down
//! disks, replace them by empty ones, and crash and partition nodes, while clients propose and read. A history depends on its seed alone. Each
//! one checks Raft's safety properties, linearizable reads, and liveness after the faults.

mod changes;
mod check;
mod disk;
mod failover;
mod healing;
mod late_responses;
mod machine;
mod timeouts;
mod unreadable_snapshots;
mod wipes;
mod world;

use crate::config::QuorumConfig;
use norn_test_size::{cases, histories};
use uuid::Uuid;
use world::World;

/// The number of histories at the full size.
const HISTORIES: u32 = 1_000;

#[test]
fn raft_is_safe_and_recovers_from_faults_in_every_history() {
    let mut totals = world::Totals::default();
    histories(HISTORIES, |seed| {
        let mut world = World::new(seed);
        world.run().map(|()| totals.add(&world.totals))
    });
    // A run without these events would prove nothing. A shorter run may lack some.
    if cases(HISTORIES) >= HISTORIES {
        assert!(totals.all_met(), "something never happened: {totals:?}");
    }
}

#[test]
fn members_change_safely_among_the_faults_of_every_history() {
    // Each takes longer than one above.
    let full = HISTORIES / 5;
    let mut made = 0;
    histories(full, |seed| World::new(seed).run_with_changes().map(|changes| made += changes));
    assert!(cases(full) < full || made > 500, "only {made} changes were made among the faults");
}

#[test]
fn a_seed_always_gives_the_same_history() {
    let run = |seed| {
        let mut world = World::new(seed);
        let ended = world.run();
        (ended, format!("{:?}", world.totals), world.digest)
    };
    histories(19, |seed| {
        assert_eq!(run(seed), run(seed));
        Ok(())
    });
}

#[test]
fn a_leader_whose_disk_hangs_is_replaced_in_time() {
    let limit = QuorumConfig::new(1, Uuid::nil()).write_stall_ticks() + 50;
    for mut world in (1..60).map(World::new).filter(|world| world.size() >= 3) {
        let ticks = world.ticks_with_a_hung_leader().expect("no property is violated");
        assert!(ticks < limit, "after {ticks} ticks");
    }
}

#[test]
fn a_leader_whose_end_is_reported_is_replaced_sooner() {
    let ticks = |is_reported| -> u64 {
        let worlds = (1..60).map(World::new).filter(|world| world.size() >= 3);
        worlds
            .map(|mut world| world.ticks_without_leader(is_reported).expect("no property is violated"))
            .sum()
    };
    let reported = ticks(true);
    let unreported = ticks(false);
    assert!(reported * 3 < unreported * 2, "{reported} and {unreported} ticks");
}

#[test]
fn a_follower_whose_campaign_came_too_early_tries_again_before_its_timeout() {
    for mut world in (1..30).map(World::new).filter(|world| world.size() == 3) {
        assert_eq!(world.ticks_after_an_ignored_campaign(), Ok(4));
    }
}
