//! The implementation of `sometimes!` and `buggify!` in a simulation.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Mutex;

use tokio::sync::oneshot;

use super::world::{try_world, world};
use crate::seeded::{derive, mix, Stream};

/// The fraction of `buggify!` points that a seed switches on.
const POINTS_ON: f64 = 0.25;
/// The default probability of a point that is on.
const SAYS_YES: f64 = 0.05;

pub(crate) struct Probes {
    hits: Mutex<BTreeMap<&'static str, u64>>,
    /// The callers of [`next_hit`].
    waiting: Mutex<Vec<(String, oneshot::Sender<u64>)>>,
    buggify: AtomicBool,
    seed: u64,
    random: Stream,
}

impl Probes {
    pub(crate) fn new(buggify: bool, seed: u64, random: Stream) -> Self {
        Self {
            hits: Mutex::default(),
            waiting: Mutex::default(),
            buggify: AtomicBool::new(buggify),
            seed,
            random,
        }
    }

    /// Whether a seed has the point on. In swarm testing each seed has some points on and the others off, instead of
    /// a little of each.
    fn is_on(&self, name: &str) -> bool {
        (mix(derive(self.seed, name)) >> 11) as f64 / ((1u64 << 53) as f64) < POINTS_ON
    }
}

/// The number of hits of each probe, and of each `buggify!` point that was true.
pub fn probes() -> BTreeMap<&'static str, u64> {
    world().probes.hits.lock().expect("no holder panics").clone()
}

/// Counts a hit of a probe. Does nothing outside of a world.
pub fn hit(name: &'static str) {
    if let Some(world) = try_world() {
        *world.probes.hits.lock().expect("no holder panics").entry(name).or_default() += 1;
        let mut waiting = world.probes.waiting.lock().expect("no holder panics");
        for (_, waiter) in waiting.extract_if(.., |(probe, _)| probe == name) {
            let _has_left = waiter.send(super::node::current());
        }
    }
}

/// Waits until a probe is hit, and returns the node on which it was.
pub async fn next_hit(name: &str) -> u64 {
    let (waiter, hit) = oneshot::channel();
    world().probes.waiting.lock().expect("no holder panics").push((name.to_owned(), waiter));
    hit.await.expect("the world keeps the sender until the hit")
}

/// Makes all `buggify!` points false from now on, so that later operations take their normal time.
pub fn stop_buggify() {
    world().probes.buggify.store(false, Ordering::Relaxed);
}

/// Whether the rare but legal behaviour `name` happens now. `probability` counts in seeds that have the point on.
pub fn buggify(name: &'static str, probability: Option<f64>) -> bool {
    let Some(world) = try_world() else { return false };
    let probes = &world.probes;
    let yes = probes.buggify.load(Ordering::Relaxed)
        && probes.is_on(name)
        && probes.random.chance(probability.unwrap_or(SAYS_YES));
    if yes {
        *probes.hits.lock().expect("no holder panics").entry(name).or_default() += 1;
    }
    yes
}
