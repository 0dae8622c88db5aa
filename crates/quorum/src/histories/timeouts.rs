//! Elections and commits on disks whose syncs take longer than the timeouts, and with other timeouts than the default ones.

use super::world::{Node, World};
use crate::core::Event;
use norn_env::clock::Duration;

/// A sync of a second.
const SLOW_TICKS: u64 = 20;

/// Lets the syncs of each node take some ticks.
struct SlowDisks {
    sync_ticks: Vec<u64>,
    waited: Vec<u64>,
}

impl SlowDisks {
    fn new(sync_ticks: Vec<u64>) -> SlowDisks {
        SlowDisks { waited: vec![0; sync_ticks.len()], sync_ticks }
    }

    fn round(&mut self, world: &mut World) -> Result<(), String> {
        for (at, node) in world.nodes.iter_mut().enumerate() {
            let waited = &mut self.waited[at];
            *waited = if node.disk.is_busy() { *waited + 1 } else { 0 };
            node.disk.hangs = *waited < self.sync_ticks[at];
            *waited %= self.sync_ticks[at].max(1);
        }
        world.round()
    }

    /// Proposes on all nodes until `commands` more commands are committed. Returns the ticks.
    fn commit(&mut self, world: &mut World, commands: u64) -> Result<u64, String> {
        let goal = world.totals.answered + commands;
        for ticks in 0..2_000 {
            if world.totals.answered >= goal {
                return Ok(ticks);
            }
            (0..world.size()).try_for_each(|at| world.propose(at, None))?;
            self.round(world)?;
        }
        Err(format!("liveness: nothing is committed, and the term is {}", world.term()))
    }
}

impl World {
    fn term(&self) -> u64 {
        self.nodes.iter().filter_map(|node| Some(node.core.as_ref()?.status().term)).max().unwrap_or(0)
    }

    /// Ends the first leader's process, and tells the others.
    fn end_first_leader(&mut self) -> Result<(), String> {
        let former = self.first_leader()?;
        (0..3).try_for_each(|_| self.round())?;
        self.nodes[former].core = None;
        let ended = self.nodes[former].id;
        (0..self.size()).try_for_each(|at| self.event(at, Event::PeerEnded(ended)))
    }
}

fn clusters() -> impl Iterator<Item = World> {
    (1..40).map(World::new).filter(|world| world.size() >= 3)
}

#[test]
fn with_slow_disks_on_all_nodes_one_election_suffices_and_its_leader_stays() {
    for mut world in clusters() {
        // Installing a snapshot would take a follower out for several syncs.
        world.configure = |config| config.snapshot_entries = u64::MAX;
        world.end_first_leader().unwrap();
        let term = world.term();
        let mut disks = SlowDisks::new(vec![SLOW_TICKS; world.size()]);
        let ticks = disks.commit(&mut world, 1).unwrap();
        assert!(ticks < 5 * SLOW_TICKS, "after {ticks} ticks");
        disks.commit(&mut world, 100).unwrap();
        assert_eq!(world.term(), term + 1);
    }
}

#[test]
fn any_mix_of_slow_and_fast_disks_elects_a_leader() {
    for mut world in clusters() {
        world.end_first_leader().unwrap();
        let sync_ticks = (0..world.size()).map(|_| SLOW_TICKS * world.random.below(2)).collect();
        let ticks = SlowDisks::new(sync_ticks).commit(&mut world, 1).unwrap();
        assert!(ticks < 20 * SLOW_TICKS, "after {ticks} ticks");
    }
}

#[test]
fn a_silent_leader_is_replaced_after_the_fetch_timeout_and_an_ended_one_at_once() {
    let ticks = |is_reported| {
        clusters().map(move |mut world| {
            world.configure = |config| config.fetch_timeout = Duration::from_secs(2);
            world.ticks_without_leader(is_reported).unwrap()
        })
    };
    for ticks in ticks(false) {
        assert!((35..110).contains(&ticks), "after {ticks} ticks");
    }
    for ticks in ticks(true) {
        assert!(ticks < 6, "after {ticks} ticks");
    }
}

#[test]
fn a_voter_without_a_leader_campaigns_after_the_election_timeout() {
    for mut world in clusters() {
        world.configure = |config| config.election_timeout = Duration::from_secs(1);
        world.loss = 0;
        (0..world.size()).try_for_each(|at| world.start(at)).unwrap();
        (0..19).try_for_each(|_| world.round()).unwrap();
        assert_eq!(world.term(), 1);
        (0..100).try_for_each(|_| world.round()).unwrap();
        assert!(world.nodes.iter().any(Node::leads));
    }
}

#[test]
fn a_leader_that_resigns_does_not_wait_for_the_fetch_timeout() {
    for mut world in clusters() {
        world.configure = |config| config.fetch_timeout = Duration::from_secs(60);
        let leader = world.first_leader().unwrap();
        let is_resigning = |world: &World| world.nodes[leader].core.as_ref().unwrap().is_resigning();
        world.event(leader, Event::Resign).unwrap();
        assert!(is_resigning(&world));
        (0..6).try_for_each(|_| world.event(leader, Event::Tick)).unwrap();
        assert!(!is_resigning(&world));
    }
}
