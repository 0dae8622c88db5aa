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
use uuid::Uuid;
use world::World;

/// The number of histories at the full size.
const HISTORIES: u32 = 1_000;

fn seeds() -> std::ops::Range<u64> {
    norn_test_size::seeds(HISTORIES)
}

/// Runs one history, and fails with its seed.
fn run<T>(world: &mut World, seed: u64, history: fn(&mut World) -> Result<T, String>) -> T {
    let failure = match std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| history(world))) {
        Ok(Ok(outcome)) => return outcome,
        Ok(Err(failure)) => failure,
        Err(_) => "a node panicked".to_owned(),
    };
    let trace = world.trace.join("\n");
    panic!("history of seed {seed}: {failure}\n{trace}\nagain: NORN_SEED={seed} NORN_HISTORIES=1");
}

#[test]
fn raft_is_safe_and_recovers_from_faults_in_every_history() {
    let mut totals = world::Totals::default();
    for seed in seeds() {
        let mut world = World::new(seed);
        run(&mut world, seed, World::run);
        totals.add(&world.totals);
    }
    // A run without these events would prove nothing. A shorter run may lack some.
    if seeds().end - seeds().start >= u64::from(HISTORIES) {
        assert!(totals.all_met(), "something never happened: {totals:?}");
    }
}

#[test]
fn members_change_safely_among_the_faults_of_every_history() {
    // Each takes longer than one above.
    let count = (seeds().end - seeds().start).div_ceil(5) as usize;
    let made: u64 =
        seeds().take(count).map(|seed| run(&mut World::new(seed), seed, World::run_with_changes)).sum();
    assert!(count < 200 || made > 500, "only {made} changes were made among the faults");
}

#[test]
fn a_seed_always_gives_the_same_history() {
    let run = |seed| {
        let mut world = World::new(seed);
        let ended = world.run();
        (ended, format!("{:?}", world.totals), world.digest)
    };
    for seed in 1..=u64::from(norn_test_size::cases(19)) {
        assert_eq!(run(seed), run(seed), "seed {seed}");
    }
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
