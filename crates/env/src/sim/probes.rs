//! The implementation of `sometimes!`, `buggify!`, `fail_point!` and `observe!` in a simulation.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::world::{try_world, world};
use crate::seeded::{derive, mix, Stream};

/// The fraction of `buggify!` points that a seed switches on.
const POINTS_ON: f64 = 0.25;
/// The default probability of a point that is on.
const SAYS_YES: f64 = 0.05;

/// Receives each value of `observe!`, on the node and in the task that shows it.
type Observer = Box<dyn Fn(&dyn Any) + Send + Sync>;

/// Lets a `fail_point!` strike on one node.
#[derive(Clone, Debug)]
pub struct FailRule {
    pub node: u64,
    pub point: String,
    /// For each pass of the point.
    pub probability: f64,
    /// How often it may still strike.
    pub count: u64,
    /// The time of each strike is drawn below this, and ends by `until`.
    pub delay_max: Duration,
    pub until: Instant,
}

pub(crate) struct Probes {
    observer: OnceLock<Observer>,
    fail_rules: Mutex<Vec<FailRule>>,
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
            observer: OnceLock::new(),
            fail_rules: Mutex::default(),
            hits: Mutex::default(),
            waiting: Mutex::default(),
            buggify: AtomicBool::new(buggify),
            seed,
            random,
        }
    }

    /// Counts a hit, and wakes the callers of [`next_hit`].
    fn hit(&self, name: &'static str) {
        *self.hits.lock().expect("no holder panics").entry(name).or_default() += 1;
        let mut waiting = self.waiting.lock().expect("no holder panics");
        for (_, waiter) in waiting.extract_if(.., |(probe, _)| probe == name) {
            let _has_left = waiter.send(super::node::current());
        }
    }

    /// Whether a seed has the point on. In swarm testing each seed has some points on and the others off, instead of
    /// a little of each.
    fn is_on(&self, name: &str) -> bool {
        (mix(derive(self.seed, name)) >> 11) as f64 / ((1u64 << 53) as f64) < POINTS_ON
    }
}

/// The number of hits of each probe, and of each `buggify!` point and fail point that took effect.
pub fn probes() -> BTreeMap<&'static str, u64> {
    world().probes.hits.lock().expect("no holder panics").clone()
}

/// Counts a hit of a probe. Does nothing outside of a world.
pub fn hit(name: &'static str) {
    if let Some(world) = try_world() {
        world.probes.hit(name);
    }
}

/// Waits until a probe is hit or a fail point strikes, and returns the node on which it was.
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

/// Adds a rule, and returns its number.
pub fn add_fail_rule(rule: FailRule) -> usize {
    let world = world();
    let mut rules = world.probes.fail_rules.lock().expect("no holder panics");
    rules.push(rule);
    rules.len() - 1
}

/// How often the rule with this number may still strike.
pub fn strikes_left(rule: usize) -> u64 {
    world().probes.fail_rules.lock().expect("no holder panics")[rule].count
}

/// The time for which the fail point `name` strikes now, if it does.
pub fn fail_point(name: &'static str) -> Option<Duration> {
    let world = try_world()?;
    let probes = &world.probes;
    let mut rules = probes.fail_rules.lock().expect("no holder panics");
    let now = world.time().now_instant();
    let mut active = rules.iter_mut().filter(|rule| rule.until > now && rule.count > 0 && rule.point == name);
    let rule =
        active.find(|rule| rule.node == super::node::current() && probes.random.chance(rule.probability))?;
    rule.count -= 1;
    probes.hit(name);
    Some(rule.delay_max.min(rule.until - now).mul_f64(probes.random.unit()))
}

/// Sets the world's only observer.
pub fn set_observer(observer: impl Fn(&dyn Any) + Send + Sync + 'static) {
    assert!(world().probes.observer.set(Box::new(observer)).is_ok(), "a world has one observer");
}

/// Passes a value to the observer, if there is one.
pub fn observe(value: &dyn Any) {
    if let Some(observer) = try_world().as_ref().and_then(|world| world.probes.observer.get()) {
        observer(value);
    }
}
