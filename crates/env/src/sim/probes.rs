//! The implementation of `sometimes!`, `buggify!`, `limit!`, `fail_point!` and `observe!` in a simulation.

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::world::{try_world, world};
use crate::seeded::{Stream, derive, mix};
use crate::sync::Mutex;

/// The fraction of `buggify!` points that a seed enables.
const POINTS_ON: f64 = 0.25;
/// The default probability that an enabled point fires.
const SAYS_YES: f64 = 0.05;

/// Receives each value of `observe!`, on the node and in the task that shows it.
type Observer = Box<dyn Fn(&dyn Any) + Send + Sync>;

/// A rule that makes a `fail_point!` fire on one node.
#[derive(Clone, Debug)]
pub struct FailRule {
    pub node: u64,
    pub point: String,
    /// The probability that the point fires each time it is reached.
    pub probability: f64,
    /// The number of times that the point may still fire.
    pub count: u64,
    /// The upper bound of each injected delay. A delay also ends by `until`.
    pub delay_max: Duration,
    pub until: Instant,
}

pub(crate) struct Probes {
    observers: Mutex<Vec<Observer>>,
    pub(super) pending: super::pending::Registry,
    has_small_limits: AtomicBool,
    fail_rules: Mutex<Vec<FailRule>>,
    hits: Mutex<BTreeMap<&'static str, u64>>,
    /// The hits by node, of the probes that [`hits_on`] was asked for.
    hits_by_node: Mutex<BTreeMap<&'static str, BTreeMap<u64, u64>>>,
    /// The callers of [`next_hit`].
    waiting: Mutex<Vec<(String, oneshot::Sender<u64>)>>,
    buggify: AtomicBool,
    /// The nodes on which all `buggify!` points are false.
    exempt: Mutex<Vec<u64>>,
    seed: u64,
    random: Stream,
}

impl Probes {
    pub(crate) fn new(buggify: bool, seed: u64, random: Stream) -> Self {
        Self {
            observers: Mutex::default(),
            pending: super::pending::Registry::default(),
            has_small_limits: AtomicBool::new(false),
            fail_rules: Mutex::default(),
            hits: Mutex::default(),
            hits_by_node: Mutex::default(),
            waiting: Mutex::default(),
            buggify: AtomicBool::new(buggify),
            exempt: Mutex::default(),
            seed,
            random,
        }
    }

    /// Counts a hit, and wakes the callers of [`next_hit`].
    fn hit(&self, name: &'static str) {
        *self.hits.lock().entry(name).or_default() += 1;
        if let Some(by_node) = self.hits_by_node.lock().get_mut(name) {
            *by_node.entry(super::node::current()).or_default() += 1;
        }

        let mut waiting = self.waiting.lock();
        for (_, waiter) in waiting.extract_if(.., |(probe, _)| probe == name) {
            let _has_left = waiter.send(super::node::current());
        }
    }

    /// Returns whether the seed enables the point. In swarm testing, each seed enables a subset of the points instead of all of
    /// them.
    fn is_on(&self, name: &str) -> bool {
        (mix(derive(self.seed, name)) >> 11) as f64 / ((1u64 << 53) as f64) < POINTS_ON
    }
}

/// The number of hits of each probe, and of each `buggify!` point and fail point that took effect.
pub fn probes() -> BTreeMap<&'static str, u64> {
    world().probes.hits.lock().clone()
}

/// Counts a hit of a probe. Does nothing outside of a world.
pub fn hit(name: &'static str) {
    if let Some(world) = try_world() {
        world.probes.hit(name);
    }
}

/// Waits until a probe is hit or a fail point fires, and returns the node on which that happened.
pub async fn next_hit(name: &str) -> u64 {
    let (waiter, hit) = oneshot::channel();
    world().probes.waiting.lock().push((name.to_owned(), waiter));
    hit.await.expect("the world keeps the sender until the hit")
}

/// Makes all `buggify!` points false from now on, so that later operations take their normal time.
pub fn stop_buggify() {
    world().probes.buggify.store(false, Ordering::Relaxed);
}

/// Makes all `buggify!` points false on this node.
pub fn exempt_from_buggify(node: u64) {
    world().probes.exempt.lock().push(node);
}

/// Returns whether the rare but legal behaviour `name` happens now. `probability` counts in seeds that have the point on.
pub fn buggify(name: &'static str, probability: Option<f64>) -> bool {
    let Some(world) = try_world() else { return false };
    let probes = &world.probes;
    let yes = probes.buggify.load(Ordering::Relaxed)
        && probes.is_on(name)
        && probes.exempt.lock().iter().all(|node| *node != super::node::current())
        && probes.random.chance(probability.unwrap_or(SAYS_YES));
    if yes {
        *probes.hits.lock().entry(name).or_default() += 1;
    }
    yes
}

/// Makes half of the `limit!`s small. Call it before the first broker starts.
pub fn use_small_limits() {
    world().probes.has_small_limits.store(true, Ordering::Relaxed);
}

/// The value of the limit `name`, which is the same on all nodes and at all times.
pub fn limit(name: &'static str, usual: usize, small: Range<usize>) -> usize {
    let Some(world) = try_world() else { return usual };
    let drawn = mix(derive(world.probes.seed, name)) as usize;
    if !world.probes.has_small_limits.load(Ordering::Relaxed) || drawn.is_multiple_of(2) {
        return usual;
    }
    world.probes.hits.lock().insert(name, 1);
    small.start + drawn / 2 % small.len()
}

/// How often a probe was hit, or a `buggify!` point took effect.
pub fn hits(name: &str) -> u64 {
    world().probes.hits.lock().get(name).copied().unwrap_or_default()
}

/// How often a node has hit a probe since the first call for that probe.
pub fn hits_on(node: u64, name: &'static str) -> u64 {
    world().probes.hits_by_node.lock().entry(name).or_default().get(&node).copied().unwrap_or_default()
}

/// Adds a rule, and returns its number.
pub fn add_fail_rule(rule: FailRule) -> usize {
    let world = world();
    let mut rules = world.probes.fail_rules.lock();
    rules.push(rule);
    rules.len() - 1
}

/// Returns how many more times the rule with this number may fire.
pub fn strikes_left(rule: usize) -> u64 {
    world().probes.fail_rules.lock()[rule].count
}

/// Returns the injected delay if the fail point `name` fires now.
pub fn fail_point(name: &'static str) -> Option<Duration> {
    let world = try_world()?;
    let probes = &world.probes;
    let mut rules = probes.fail_rules.lock();
    let now = world.time().now_instant();
    let mut active = rules.iter_mut().filter(|rule| rule.until > now && rule.count > 0 && rule.point == name);
    let rule =
        active.find(|rule| rule.node == super::node::current() && probes.random.chance(rule.probability))?;
    rule.count -= 1;
    probes.hit(name);
    Some(rule.delay_max.min(rule.until - now).mul_f64(probes.random.unit()))
}

/// Adds an observer to the world.
pub fn add_observer(observer: impl Fn(&dyn Any) + Send + Sync + 'static) {
    world().probes.observers.lock().push(Box::new(observer));
}

/// Passes a value to all observers.
pub fn observe(value: &dyn Any) {
    if let Some(world) = try_world() {
        for observer in world.probes.observers.lock().iter() {
            observer(value);
        }
    }
}
