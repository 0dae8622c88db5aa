//! A simulated TCP with the faults of the real one, in virtual time.
//!
//! A connection is two pipes of bytes ([`conn`]). Writes are split at random into pieces. Each piece has its own
//! delay, arrives in order, and goes into a window that fills when the reader is slow. [`NetCtl`] cuts, slows and
//! heals links. Connections of a killed process end with a reset or an end of file; a host without power is silent.
//! Hosts are nodes by their key (see [`super::node`]). Each has one address: 10.0.x.y for node 256x+y, unless it gets
//! another.

mod backlog;
mod conn;
mod connect;
mod ctl;
mod events;
mod hold;
mod link;
mod names;
pub(crate) mod socket;
mod state;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use crate::sync::Mutex;
pub use ctl::{ConnectionInfo, Cut, NetCtl, Segment, Stats};
use madsim::time::TimeHandle;
use serde::{Deserialize, Serialize};
use state::State;

use super::alarm::Alarm;
use super::trace::Trace;
use super::world::World;
use crate::seeded::Stream;

/// The configuration of the network. All durations are drawn uniformly from their range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetConfig {
    /// The one-way latency between two hosts.
    pub latency: Range<Duration>,
    /// The probability that a piece takes `spike` longer.
    pub spike_probability: f64,
    pub spike: Range<Duration>,
    /// The probability that a piece is lost and arrives after a retransmission timeout, on links without a higher one
    /// from `NetCtl`.
    pub loss: f64,
    /// The bandwidth of each direction of a connection, in bytes per second.
    pub bandwidth: Option<u64>,
    /// The window: bytes in transit or unread before a writer blocks. Drawn per connection.
    pub window: Range<u64>,
    /// The time from the healing of a link until stalled pieces arrive.
    pub retransmit: Range<Duration>,
    /// The time that a sender tries before its connection fails with `TimedOut`.
    pub abort_after: Range<Duration>,
    /// The probability that an arriving piece breaks its connection at both ends.
    pub reset_probability: f64,
    /// The probability that a connection of a killed process ends with an end of file instead of a reset, if the
    /// process had read everything.
    pub kill_fin_probability: f64,
    /// The most connections that wait to be accepted. Further ones get no response.
    pub backlog: usize,
}

impl Default for NetConfig {
    fn default() -> Self {
        Self {
            latency: Duration::from_micros(100)..Duration::from_millis(2),
            spike_probability: 0.002,
            spike: Duration::from_millis(2)..Duration::from_millis(40),
            loss: 0.0,
            bandwidth: None,
            window: 32 << 10..96 << 10,
            retransmit: Duration::from_millis(5)..Duration::from_millis(1500),
            abort_after: Duration::from_secs(60)..Duration::from_secs(900),
            reset_probability: 0.0,
            kill_fin_probability: 0.5,
            backlog: 128,
        }
    }
}

impl NetConfig {
    /// Removes the network's random faults.
    pub fn heal(&mut self) {
        self.loss = 0.0;
        self.reset_probability = 0.0;
    }
}

/// The network of one world.
pub(crate) struct Net {
    time: TimeHandle,
    alarm: Alarm,
    state: Mutex<State>,
}

impl Net {
    pub(crate) fn new(config: NetConfig, random: Stream, time: TimeHandle, trace: Arc<Trace>) -> Self {
        let state = Mutex::new(State::new(config, random, trace, time.now_instant()));
        Self { alarm: Alarm::new(&time), time, state }
    }

    /// Spawns the task that moves the bytes on the current (the main) node, which is never killed or paused.
    pub(crate) fn start(&self, world: &Arc<World>) {
        let world = world.clone();
        madsim::task::spawn(poll_fn(move |cx| {
            world.net.alarm.drive(cx.waker());
            world.net.with(State::run_due);
            Poll::<()>::Pending
        }));
    }

    /// Changes the state, then wakes the affected tasks once it is unlocked.
    fn with<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let now = self.time.now_instant();
        state.now = now;
        let result = f(&mut state);
        let woken = std::mem::take(&mut state.woken);
        let dropped = std::mem::take(&mut state.dropped);
        let next = state.next_event();
        drop(state);
        woken.into_iter().for_each(std::task::Waker::wake);
        drop(dropped);
        if let Some(at) = next {
            self.alarm.arm(at, now);
        }
        result
    }

    pub(crate) fn add_host(&self, node: u64) {
        self.with(|state| state.add_host(node));
    }

    pub(crate) fn set_ip(&self, node: u64, ip: IpAddr) {
        self.with(|state| state.set_ip(node, ip));
    }

    /// Handles the death of the node's process. If its host has power, the kernel closes the process's sockets.
    pub(crate) fn process_killed(&self, node: u64) {
        self.with(|state| state.process_killed(node));
    }
}
