//! The state of the network: hosts, listeners and connections, with the operations of processes on them.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes};

use super::conn::{Ack, Conn, Item, Side};
use super::connect::Listening;
use super::ctl::{Segment, Stats, Tap};
use super::events::Event;
use super::hold::AwaitedWrite;
use super::link::Links;
use super::{NetConfig, Stream};
use crate::net::Resolver;
use crate::seeded::mix;
use crate::sim::recording::Recorded;
use crate::sim::trace::Trace;

/// The most places at which one write is split.
const CUTS_MAX: usize = 6;
/// The payload of one Ethernet frame. Any connection may split a longer write or read.
const PACKET_BYTES: usize = 1_460;
/// The number of pieces that a throttled link delivers each second, unless they would have less than a byte.
const THROTTLED_PIECES_PER_S: u64 = 10;

/// A host, which survives its processes.
pub(super) struct Host {
    pub(super) ip: IpAddr,
    pub(super) powered: bool,
    pub(super) listeners: BTreeMap<u16, Listening>,
    pub(super) next_port: u16,
    /// Until when `accept` fails, as it does without a free descriptor.
    pub(super) accept_fails_until: Option<Instant>,
    /// The names that the host's process has looked up.
    pub(super) resolver: Resolver,
    /// How long its lookups take, and until when.
    pub(super) slow_lookups: Option<(Duration, Instant)>,
    /// Until when the host's name has a first address that does not answer.
    pub(super) dead_address_until: Option<Instant>,
}

pub(super) struct State {
    pub(super) config: NetConfig,
    /// One in this many connections also splits data that would fit into one packet.
    pub(super) splits_one_in: NonZeroU64,
    pub(super) random: Stream,
    pub(super) trace: Arc<Trace>,
    pub(super) now: Instant,
    pub(super) hosts: BTreeMap<u64, Host>,
    /// The hosts outside of the cluster under test.
    pub(super) foreign: Vec<u64>,
    pub(super) links: Links,
    pub(super) conns: BTreeMap<u64, Conn>,
    pub(super) events: BTreeMap<(Instant, u64), Event>,
    /// Numbers for connections, listeners, events and stalls.
    last_id: u64,
    pub(super) stats: Stats,
    pub(super) tap: Option<Tap>,
    pub(super) awaited_writes: Vec<AwaitedWrite>,
    /// The wakers to call when the state is unlocked.
    pub(super) woken: Vec<Waker>,
    /// The wakers to drop when the state is unlocked.
    pub(super) dropped: Vec<Waker>,
}

/// Returns whether the connection `id` may split a write or a read of `len` bytes.
fn may_split(id: u64, len: usize, one_in: NonZeroU64) -> bool {
    len > PACKET_BYTES || mix(id).is_multiple_of(one_in.get())
}

/// How the kernel closes a connection that has no unread bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Closing {
    Fin,
    Reset,
}

impl State {
    pub(super) fn new(config: NetConfig, random: Stream, trace: Arc<Trace>, now: Instant) -> Self {
        let mut state = Self {
            config,
            splits_one_in: NonZeroU64::MIN,
            random,
            trace,
            now,
            hosts: BTreeMap::new(),
            foreign: vec![],
            links: Links::default(),
            conns: BTreeMap::new(),
            events: BTreeMap::new(),
            last_id: 0,
            stats: Stats::default(),
            tap: None,
            awaited_writes: vec![],
            woken: vec![],
            dropped: vec![],
        };
        state.add_host(0);
        state
    }

    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn add_host(&mut self, node: u64) {
        let ip = Ipv4Addr::new(10, 0, (node >> 8) as u8, node as u8).into();
        let next_port = super::connect::first_port(&self.random);
        let host = Host {
            ip,
            powered: true,
            accept_fails_until: None,
            listeners: BTreeMap::new(),
            next_port,
            resolver: Resolver::default(),
            slow_lookups: None,
            dead_address_until: None,
        };
        self.hosts.entry(node).or_insert(host);
    }

    pub(super) fn set_ip(&mut self, node: u64, ip: IpAddr) {
        let taken = self.hosts.iter().any(|(other, host)| *other != node && host.ip == ip);
        assert!(!taken, "two hosts with the address {ip}");
        self.hosts.get_mut(&node).expect("madsim reports each new node").ip = ip;
    }

    pub(super) fn ip_of(&self, node: u64) -> Option<IpAddr> {
        self.hosts.get(&node).map(|host| host.ip)
    }

    pub(super) fn schedule(&mut self, at: Instant, event: Event) {
        let id = self.next_id();
        self.events.insert((at, id), event);
    }

    pub(super) fn next_event(&self) -> Option<Instant> {
        self.events.first_key_value().map(|(key, _)| key.0)
    }

    /// Returns whether a packet sent now gets through.
    pub(super) fn passes(&self, src: u64, dst: u64) -> bool {
        let powered = |node| self.hosts.get(node).is_some_and(|host: &Host| host.powered);
        powered(&src) && powered(&dst) && !self.links.is_cut(src, dst)
    }

    /// Returns whether a packet that the end at `side` sends now gets through.
    pub(super) fn passes_from(&self, id: u64, side: Side) -> bool {
        let conn = &self.conns[&id];
        let (src, dst) = conn.route(side);
        self.passes(src, dst) && !conn.pipes[side].is_blocked
    }

    pub(super) fn delay(&self, src: u64, dst: u64) -> Duration {
        self.links.delay(src, dst, &self.config, &self.random)
    }

    /// Writes for the process at `side`: takes as many bytes from `bufs` as fit in the window.
    pub(super) fn write(
        &mut self,
        id: u64,
        side: Side,
        bufs: &mut VecDeque<Bytes>,
        cx: &Context<'_>,
    ) -> Poll<io::Result<()>> {
        let Some(conn) = self.conns.get_mut(&id) else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        let end = &mut conn.ends[side];
        let pipe = &mut conn.pipes[side];
        if let Some(error) = end.error.take() {
            return Poll::Ready(Err(error.into()));
        }
        if !end.open || !end.held || pipe.fin_sent {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }

        let total: usize = bufs.iter().map(Bytes::len).sum();
        let n = total.min(pipe.capacity - pipe.used);
        if n == 0 && total > 0 {
            self.dropped.extend(end.writer.replace(cx.waker().clone()));
            return Poll::Pending;
        }
        pipe.used += n;
        self.hold_if_awaited(id, side, bufs);
        self.send(id, side, bufs, n);
        Poll::Ready(Ok(()))
    }

    /// Sends the first `n` bytes of `bufs`, in pieces.
    fn send(&mut self, id: u64, side: Side, bufs: &mut VecDeque<Bytes>, n: usize) {
        let (src, dst) = self.conns[&id].route(side);
        self.trace.record(|| Recorded::Sent { conn: id, side, src, dst, len: n as u64 });
        let piece =
            self.links.throttled_to(src, dst).map(|rate| (rate / THROTTLED_PIECES_PER_S).max(1) as usize);
        let cuts = piece.map_or_else(|| self.cuts(id, n), |piece| (piece..n).step_by(piece).collect());

        let connection = self.conns[&id].info(id);
        let mut at = 0;
        for cut in cuts.into_iter().chain([n]) {
            let arrival = self.arrival(id, side, cut - at);
            let pipe =
                &mut self.conns.get_mut(&id).expect("the caller checked that the connection exists").pipes
                    [side];
            while at < cut {
                let head = bufs.front_mut().expect("there are n bytes");
                let piece = head.split_to(head.len().min(cut - at));
                if head.is_empty() {
                    bufs.pop_front();
                }
                at += piece.len();
                if !piece.is_empty() {
                    if let Some(tap) = &mut self.tap {
                        tap(Segment { connection, side, bytes: &piece });
                    }
                    pipe.flight.push_back((arrival, Item::Data(piece)));
                }
            }
        }
        self.schedule_delivery(id, side);
    }

    /// The places at which to split a write of `n` bytes: often none, sometimes within the first few bytes, where
    /// headers are.
    fn cuts(&self, id: u64, n: usize) -> Vec<usize> {
        if n < 2 || !may_split(id, n, self.splits_one_in) {
            return vec![];
        }

        let count = match self.random.below(16) {
            0..=8 => 0,
            9..=12 => 1,
            13..=14 => 2,
            _ => CUTS_MAX,
        };
        let mut cuts: Vec<usize> = (0..count)
            .map(|i| {
                let reach = if i % 2 == 0 { n.min(64) } else { n };
                1 + self.random.below(reach as u64 - 1) as usize
            })
            .collect();
        cuts.sort_unstable();
        cuts.dedup();
        cuts
    }

    /// The arrival time of a piece of `len` bytes that is sent now, which is after all earlier pieces.
    fn arrival(&mut self, id: u64, side: Side, len: usize) -> Instant {
        let (src, dst) = self.conns[&id].route(side);
        let mut delay = self.delay(src, dst);
        let bandwidth =
            if src == dst { None } else { self.links.throttled_to(src, dst).or(self.config.bandwidth) };
        let pipe = &mut self.conns.get_mut(&id).expect("looked up above").pipes[side];
        if let Some(bandwidth) = bandwidth {
            let on_wire = Duration::from_secs_f64(len as f64 / bandwidth.max(1) as f64);
            pipe.wire_free = pipe.wire_free.max(self.now) + on_wire;
            delay += pipe.wire_free - self.now;
        }
        pipe.last_arrival = pipe.last_arrival.max(self.now + delay);
        pipe.last_arrival
    }

    /// Reschedules the throttled bytes from `src` to `dst`, so that they arrive as on an unthrottled link.
    pub(super) fn hurry(&mut self, src: u64, dst: u64) {
        for (id, side) in self.ends_of(src) {
            if self.conns[&id].route(side).1 != dst {
                continue;
            }
            let by = self.now + self.delay(src, dst);
            let pipe = &mut self.conns.get_mut(&id).expect("listed above").pipes[side];
            for (arrival, _) in &mut pipe.flight {
                *arrival = by.min(*arrival);
            }
            pipe.last_arrival = pipe.last_arrival.min(by);
            pipe.wire_free = self.now;
            pipe.delivery = false;
            self.schedule_delivery(id, side);
        }
    }

    /// Ensures that an event delivers the bytes in transit.
    pub(super) fn schedule_delivery(&mut self, id: u64, side: Side) {
        let pipe =
            &mut self.conns.get_mut(&id).expect("the caller checked that the connection exists").pipes[side];
        if pipe.delivery || pipe.stalled.is_some() {
            return;
        }
        if let Some((at, _)) = pipe.flight.front() {
            pipe.delivery = true;
            let at = *at;
            self.schedule(at, Event::Deliver { id, side });
        }
    }

    /// Reads at most `len` bytes for the process at `side`.
    pub(super) fn read(
        &mut self,
        id: u64,
        side: Side,
        len: usize,
        buf: &mut impl BufMut,
        cx: &Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let Some(conn) = self.conns.get_mut(&id) else { return Poll::Ready(Ok(0)) };
        let there = conn.pipes[1 - side].unread().min(len);
        if there > 0 {
            let is_split = may_split(id, there, self.splits_one_in) && self.random.below(8) == 0;
            let n = if is_split { 1 + self.random.below(there as u64) as usize } else { there };
            conn.pipes[1 - side].take(n, buf);
            self.acknowledge(id, 1 - side);
            return Poll::Ready(Ok(n));
        }

        let end = &mut conn.ends[side];
        if let Some(error) = end.error.take() {
            return Poll::Ready(Err(error.into()));
        }
        if conn.pipes[1 - side].fin_received || !end.open || !end.held {
            return Poll::Ready(Ok(0));
        }
        self.dropped.extend(end.reader.replace(cx.waker().clone()));
        Poll::Pending
    }

    /// Informs the sender of a pipe about free window. If it has enough window anyway, it is informed at once, which
    /// makes no visible difference and saves an event per read.
    fn acknowledge(&mut self, id: u64, side: Side) {
        let (src, dst) = self.conns[&id].route(side);
        let passes = self.passes_from(id, 1 - side);
        let pipe = &mut self.conns.get_mut(&id).expect("looked up above").pipes[side];
        if pipe.ack != Ack::None {
            return;
        }
        if passes && pipe.used * 2 < pipe.capacity {
            pipe.used -= std::mem::take(&mut pipe.freed);
            return;
        }
        pipe.ack = Ack::Travels;
        let at = self.now + self.delay(dst, src);
        self.schedule(at, Event::Ack { id, side });
    }

    /// Ends the direction of the process at `side`.
    pub(super) fn shutdown(&mut self, id: u64, side: Side) -> io::Result<()> {
        match self.conns.get(&id) {
            Some(conn) if conn.ends[side].open && conn.ends[side].held => {
                self.send_fin(id, side);
                Ok(())
            }
            _ => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    pub(super) fn send_fin(&mut self, id: u64, side: Side) {
        if self.conns[&id].pipes[side].fin_sent {
            return;
        }
        let arrival = self.arrival(id, side, 0);
        let pipe = &mut self.conns.get_mut(&id).expect("looked up above").pipes[side];
        pipe.fin_sent = true;
        pipe.flight.push_back((arrival, Item::Fin));
        self.schedule_delivery(id, side);
    }

    /// Closes the connection for the process at `side`. As in Linux, unread bytes cause a reset; otherwise the kernel
    /// still sends what was written, then an end of file.
    pub(super) fn close(&mut self, id: u64, side: Side) {
        self.release(id, side, Closing::Fin);
    }

    fn release(&mut self, id: u64, side: Side, closing: Closing) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let end = &mut conn.ends[side];
        if !end.held {
            return;
        }
        end.held = false;
        self.dropped.extend(end.reader.take());
        self.dropped.extend(end.writer.take());

        let unread = conn.pipes[1 - side].unread();
        conn.pipes[1 - side].forget_received();
        if end.open {
            if closing == Closing::Fin && unread == 0 {
                self.send_fin(id, side);
            } else {
                end.open = false;
                self.send_reset(id, 1 - side);
            }
        }
        self.reap(id);
    }

    /// Removes a connection that no process can notice.
    pub(super) fn reap(&mut self, id: u64) {
        if self.conns.get(&id).is_some_and(Conn::is_over) {
            self.conns.remove(&id);
        }
    }

    /// Implements [`super::Net::process_killed`].
    pub(super) fn process_killed(&mut self, node: u64) {
        let Some(host) = self.hosts.get_mut(&node) else { return };
        let powered = host.powered;
        host.resolver = Resolver::default();
        for listening in std::mem::take(&mut host.listeners).into_values() {
            self.dropped.extend(listening.wakers);
        }
        for (id, side) in self.ends_of(node) {
            if powered {
                let sends_fin = self.random.chance(self.config.kill_fin_probability);
                self.release(id, side, if sends_fin { Closing::Fin } else { Closing::Reset });
            } else {
                self.vanish(id, side);
            }
        }
    }

    /// Removes an end whose host has lost its power, without any packet.
    pub(super) fn vanish(&mut self, id: u64, side: Side) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let end = &mut conn.ends[side];
        end.open = false;
        end.held = false;
        self.dropped.extend(end.reader.take());
        self.dropped.extend(end.writer.take());
        conn.pipes[1 - side].forget_received();
        let pipe = &mut conn.pipes[side];
        pipe.flight.clear();
        pipe.stalled = None;
        self.reap(id);
    }

    /// All ends at a node, oldest connection first.
    pub(super) fn ends_of(&self, node: u64) -> Vec<(u64, Side)> {
        let ends =
            self.conns.iter().flat_map(|(id, conn)| [(*id, 0, &conn.ends[0]), (*id, 1, &conn.ends[1])]);
        ends.filter(|(_, _, end)| end.node == node).map(|(id, side, _)| (id, side)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_connections_split_short_writes_and_all_split_long_ones() {
        let splitting = |len, one_in| {
            let one_in = NonZeroU64::new(one_in).unwrap();
            (0..1_000).filter(|id| may_split(*id, len, one_in)).count()
        };
        assert!((50..150).contains(&splitting(PACKET_BYTES, 10)));
        assert_eq!([splitting(2, 1), splitting(PACKET_BYTES + 1, 10)], [1_000; 2]);
    }
}
