//! Whole partitions in memory: replicas with simulated logs, connections that lose messages and break, and the real
//! controller. Random schedules of crashes, controlled shutdowns, power losses, replaced disks, failing and hanging writes,
//! fences, late images, and the [`conditions`] of running replicas.
//! Each third seed runs once more with reassignments. A history depends on its seed alone.
//!
//! Checked are: `committed-prefix`, `log-matching`, `one-leader-per-epoch`, `hw-monotonic`, `acked-durable`, `log-start`,
//! `isr-subset`, `disk-health`: a leader whose disk hangs or is full gives way, and `liveness`: once the faults have ended all
//! replicas are in sync and equal, and new records are committed.

mod check;
mod cluster;
mod conditions;
pub(crate) mod dice;
mod disk;
mod faults;
mod heal;
mod links;
mod moves;
mod node;
mod requests;
mod task;
mod world;

use std::collections::BTreeSet;

use norn_test_size::{cases, histories};
use strum::VariantNames;
use world::World;

use super::Event;

/// The number of histories at the full size.
const HISTORIES: u32 = 2_000;

#[test]
fn committed_records_survive_and_partitions_go_on_after_faults_in_every_history() {
    let mut totals = world::Totals::default();
    let cluster = cluster::InitialClusters::new();
    histories(HISTORIES, |seed| {
        let mut run = |has_moves| {
            let mut world = World::new(seed, &cluster);
            world.has_moves = has_moves;
            world.run().map(|()| totals.add(&world.totals))
        };
        run(false)?;
        if seed % 3 == 0 { run(true) } else { Ok(()) }
    });
    // A run that meets none of these proves nothing. A shorter run may miss some.
    if cases(HISTORIES) >= HISTORIES {
        assert!(totals.all_met(), "something never happened: {totals:?}");
    }
}

#[test]
fn the_histories_draw_every_event() {
    let cluster = cluster::InitialClusters::new();
    let mut missing: BTreeSet<&str> = Event::VARIANTS.iter().copied().collect();
    for seed in 1..=u64::from(HISTORIES) {
        let mut world = World::new(seed, &cluster);
        assert_eq!(world.run(), Ok(()), "seed {seed}");
        missing.retain(|name| !world.drawn.contains(name));
        if missing.is_empty() {
            return;
        }
    }
    panic!("no history draws {missing:?}");
}

#[test]
fn a_history_is_the_same_each_time() {
    let cluster = cluster::InitialClusters::new();
    let run = |seed| {
        let mut world = World::new(seed, &cluster);
        let ended = world.run();
        (ended, format!("{:?}", world.totals), world.digest)
    };
    histories(19, |seed| {
        assert_eq!(run(seed), run(seed));
        Ok(())
    });
}
