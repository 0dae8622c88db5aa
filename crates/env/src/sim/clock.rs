//! Clock skew for simulated nodes: each node's wall clock has an offset and a drift, which survive restarts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::node;
use super::world::{World, world};
use crate::sync::Mutex;

#[derive(Clone, Copy, Default)]
struct NodeClock {
    offset_ms: i64,
    drift_ppm: i64,
    /// The virtual time from which the drift counts.
    since: Duration,
    /// The largest error before `since`.
    error_ms_max: i64,
}

impl NodeClock {
    /// The clock's error at virtual time `now`.
    fn error_ms(&self, now: Duration) -> i64 {
        let drifting = now.saturating_sub(self.since).as_millis() as i64;
        self.offset_ms + drifting * self.drift_ppm / 1_000_000
    }

    /// The largest error up to `now`.
    fn error_ms_max(&self, now: Duration) -> i64 {
        self.error_ms_max.max(self.offset_ms).max(self.error_ms(now))
    }
}

#[derive(Default)]
pub(crate) struct Clocks(Mutex<BTreeMap<u64, NodeClock>>);

pub(crate) fn wall_ms() -> i64 {
    let world = world();
    let since_epoch = world.time().now_time().duration_since(SystemTime::UNIX_EPOCH);
    let true_ms = since_epoch.expect("simulated clocks start in 2022").as_millis() as i64;
    let clocks = world.clocks.0.lock();
    true_ms + clocks.get(&node::current()).map_or(0, |clock| clock.error_ms(world.elapsed()))
}

/// Controls the wall clocks of the world's nodes.
pub struct ClockCtl(Arc<World>);

impl ClockCtl {
    /// The clocks of the current world.
    pub fn current() -> Self {
        Self(world())
    }

    fn change(&self, node: u64, f: impl FnOnce(&mut NodeClock)) {
        let now = self.0.elapsed();
        let mut clocks = self.0.clocks.0.lock();
        let clock = clocks.entry(node).or_default();
        clock.error_ms_max = clock.error_ms_max(now);
        clock.offset_ms = clock.error_ms(now);
        clock.since = now;
        f(clock);
    }

    /// Sets the node's clock this far ahead of true time. Negative offsets are behind.
    pub fn set_offset(&self, node: u64, offset_ms: i64) {
        self.change(node, |clock| clock.offset_ms = offset_ms);
    }

    /// Moves the node's clock by this much, at once.
    pub fn jump(&self, node: u64, by_ms: i64) {
        self.change(node, |clock| clock.offset_ms += by_ms);
    }

    /// Makes the node's clock gain this many microseconds per second from now on, or lose them if negative.
    pub fn set_drift(&self, node: u64, drift_ppm: i64) {
        self.change(node, |clock| clock.drift_ppm = drift_ppm);
    }

    /// How far any clock has ever been ahead of true time.
    pub fn error_ms_max(&self) -> i64 {
        let clocks = self.0.clocks.0.lock();
        clocks.values().map(|clock| clock.error_ms_max(self.0.elapsed())).max().unwrap_or(0)
    }

    /// The offset of the node's clock from true time now.
    pub fn error_ms(&self, node: u64) -> i64 {
        let clocks = self.0.clocks.0.lock();
        clocks.get(&node).map_or(0, |clock| clock.error_ms(self.0.elapsed()))
    }
}
