//! Controls the simulated network.

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::NetConfig;
use super::hold::AwaitedWrite;
use super::state::State;
use crate::sim::world::{World, world};

/// The statistics of the network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    pub bytes: u64,
    /// Ends of connections that were reset.
    pub resets: u64,
    /// Connections that broke by [`NetConfig::reset_probability`].
    pub random_resets: u64,
}

/// A cut link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    pub from: u64,
    pub to: u64,
    /// Virtual time.
    pub since: Duration,
}

/// A connection that a process can still notice. Each array has the client first, and then the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionInfo {
    pub id: u64,
    pub nodes: [u64; 2],
    pub ends: [SocketAddr; 2],
}

/// Bytes that a process sends.
pub struct Segment<'a> {
    pub connection: ConnectionInfo,
    /// The index of the sender in the connection's arrays.
    pub side: usize,
    pub bytes: &'a [u8],
}

pub(super) type Tap = Box<dyn FnMut(Segment<'_>) + Send>;

/// Controls the network of a world. Nodes are keys, see [`crate::sim::node`].
pub struct NetCtl(Arc<World>);

impl NetCtl {
    /// The network of the current world.
    pub fn current() -> Self {
        Self(world())
    }

    fn with<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        self.0.net.with(f)
    }

    /// Changes the configuration of the network from now on.
    pub fn configure(&self, change: impl FnOnce(&mut NetConfig)) {
        self.with(|state| change(&mut state.config));
    }

    /// Limits the splitting of short writes and reads to about one in this many connections, since each fragment costs several
    /// events.
    pub fn split_one_in(&self, connections: NonZeroU64) {
        self.with(|state| state.splits_one_in = connections);
    }

    /// Shows `tap` all bytes that are sent from now on. It must not use the network.
    pub fn tap(&self, tap: impl FnMut(Segment<'_>) + Send + 'static) {
        self.with(|state| state.tap = Some(Box::new(tap)));
    }

    /// Cuts the link from `a` to `b`. Its sender keeps what it sends, which arrives after the link has healed.
    pub fn cut(&self, a: u64, b: u64) {
        self.with(|state| state.links.cut(a, b, state.now));
    }

    /// Cuts the links in both directions.
    pub fn cut_both(&self, a: u64, b: u64) {
        self.cut(a, b);
        self.cut(b, a);
    }

    /// Heals the link from `a` to `b`.
    pub fn heal(&self, a: u64, b: u64) {
        self.with(|state| {
            state.links.heal(a, b);
            state.resume(Some(a), Some(b));
        });
    }

    /// Heals the links in both directions.
    pub fn heal_both(&self, a: u64, b: u64) {
        self.heal(a, b);
        self.heal(b, a);
    }

    /// Stops the packets that the end at `side` sends on one connection. Neither end is told, and other connections work.
    pub fn hold(&self, conn: u64, side: usize) {
        self.with(|state| state.hold(conn, side));
    }

    /// Holds the next write that `is_wanted` accepts, and all later packets of its sender on that connection. The receiver
    /// gets the connection, and dropping it ends the search. `is_wanted` must not use the network.
    pub fn hold_next(
        &self,
        is_wanted: impl FnMut(Segment<'_>) -> bool + Send + 'static,
    ) -> oneshot::Receiver<ConnectionInfo> {
        let (held, receiver) = oneshot::channel();
        self.with(|state| state.awaited_writes.push(AwaitedWrite { is_wanted: Box::new(is_wanted), held }));
        receiver
    }

    /// Delivers the held packets of a connection.
    pub fn release(&self, conn: u64) {
        self.with(|state| state.release_held(conn));
    }

    /// Removes the faults of all links and connections, and those of the network as a whole.
    pub fn heal_all(&self) {
        self.with(|state| {
            state.config.heal();
            state.links.clear();
            for pipe in state.conns.values_mut().flat_map(|conn| &mut conn.pipes) {
                pipe.is_blocked = false;
            }
            state.resume(None, None);
        });
    }

    /// Multiplies the latency from `a` to `b`.
    pub fn slow(&self, a: u64, b: u64, factor: f64) {
        self.with(|state| state.links.slow(a, b, factor));
    }

    /// Sets the probability that a piece from `a` to `b` is lost and has to be sent again. It is never below that of
    /// the whole network.
    pub fn lose(&self, a: u64, b: u64, probability: f64) {
        self.with(|state| state.links.lose(a, b, probability));
    }

    /// Lets each connection from `a` to `b` deliver only `bytes_per_s` bytes per second, in small pieces.
    pub fn throttle(&self, a: u64, b: u64, bytes_per_s: u64) {
        self.with(|state| state.links.throttle(a, b, Some(bytes_per_s)));
    }

    /// Ends the throttle from `a` to `b`, also for the bytes in transit.
    pub fn unthrottle(&self, a: u64, b: u64) {
        self.with(|state| {
            state.links.throttle(a, b, None);
            state.hurry(a, b);
        });
    }

    /// Lets each lookup of a name on this host take `delay`. All are answered by `until`.
    pub fn slow_lookups(&self, node: u64, delay: Duration, until: Instant) {
        self.with(|state| {
            state.hosts.get_mut(&node).expect("no such node").slow_lookups = Some((delay, until))
        });
    }

    /// Makes this host's name resolve to an unresponsive address first, until `until`.
    pub fn add_dead_address(&self, node: u64, until: Instant) {
        self.with(|state| state.hosts.get_mut(&node).expect("no such node").dead_address_until = Some(until));
    }

    /// The links that are cut.
    pub fn cuts(&self) -> Vec<Cut> {
        let elapsed = self.0.elapsed();
        self.with(|state| {
            let cuts = state.links.cuts();
            cuts.map(|((from, to), at)| Cut { from, to, since: elapsed.saturating_sub(state.now - at) })
                .collect()
        })
    }

    /// Resets all connections of `node`, or only those with `peer`, at both ends at once.
    pub fn reset_connections(&self, node: u64, peer: Option<u64>) {
        self.with(|state| {
            let between = |ends: [u64; 2]| {
                ends.contains(&node) && peer.is_none_or(|peer| ends == [node, peer] || ends == [peer, node])
            };
            let conns = state.conns.iter().filter(|(_, c)| between(c.ends.each_ref().map(|end| end.node)));
            let ids: Vec<u64> = conns.map(|(id, _)| *id).collect();
            for id in ids {
                state.break_both(id);
                state.reap(id);
            }
        });
    }

    /// Makes `accept` fail with EMFILE on this host until then. New connections stay in their listener's queue.
    pub fn fail_accepts(&self, node: u64, until: Instant) {
        self.with(|state| {
            let host = state.hosts.get_mut(&node).expect("no such node");
            host.accept_fails_until = host.accept_fails_until.max(Some(until));
        });
    }

    /// Switches a host off: nothing leaves or reaches it any more. The caller kills the node right after; its peers
    /// notice only by their own deadlines.
    pub fn host_power_off(&self, node: u64) {
        self.with(|state| {
            state.hosts.get_mut(&node).expect("no such node").powered = false;
            for (id, side) in state.ends_of(node) {
                // A connection of the host to itself is listed twice, and may have vanished with its first end.
                let Some(conn) = state.conns.get(&id) else { continue };
                if !conn.ends[side].held {
                    state.vanish(id, side);
                }
            }
        });
    }

    /// Switches a host on, before the node is restarted. From now on the host answers packets of its old connections
    /// with resets.
    pub fn host_power_on(&self, node: u64) {
        self.with(|state| {
            state.hosts.get_mut(&node).expect("no such node").powered = true;
            state.resume(Some(node), None);
        });
    }

    /// When all packets that are in transit now will have arrived. `None` while some wait for a link or a host.
    pub fn drained_by(&self) -> Option<Instant> {
        self.with(|state| state.drained_by(&[]))
    }

    /// Like [`NetCtl::drained_by`], without the connections of foreign hosts.
    pub fn drained_locally_by(&self) -> Option<Instant> {
        self.with(|state| state.drained_by(&state.foreign))
    }

    /// Declares that a host is outside of the cluster under test. Its connections are not reset at random.
    pub fn mark_foreign(&self, node: u64) {
        self.with(|state| state.foreign.push(node));
    }

    /// The connections that a process can still notice, oldest first.
    pub fn connections(&self) -> Vec<ConnectionInfo> {
        self.with(|state| state.conns.iter().map(|(id, conn)| conn.info(*id)).collect())
    }

    /// The statistics of the network so far.
    pub fn stats(&self) -> Stats {
        self.with(|state| state.stats)
    }
}
