//! The network's own events: arrivals, acknowledgements, resets and aborts.

use std::io;

use super::conn::{Ack, Item, Side};
use super::state::State;
use crate::sim::recording::Recorded;
use crate::sim::trace::{self, Event as TraceEvent};

pub(super) enum Event {
    /// The bytes in transit of the pipe of `side` arrive, as far as they are due.
    Deliver { id: u64, side: Side },
    /// The sender at `side` gets an acknowledgement of what was read.
    Ack { id: u64, side: Side },
    /// A reset arrives at `to`.
    Reset { id: u64, to: Side },
    /// The retransmissions of the sender at `side` time out, if the same stall is still in effect.
    GiveUp { id: u64, side: Side, stall: u64 },
}

impl State {
    pub(super) fn run_due(&mut self) {
        while self.next_event().is_some_and(|at| at <= self.now) {
            let (_, event) = self.events.pop_first().expect("seen above");
            let id = match event {
                Event::Deliver { id, side } => {
                    self.deliver(id, side);
                    id
                }
                Event::Ack { id, side } => {
                    self.ack(id, side);
                    id
                }
                Event::Reset { id, to } => {
                    self.reset(id, to);
                    id
                }
                Event::GiveUp { id, side, stall } => {
                    self.give_up(id, side, stall);
                    id
                }
            };
            self.reap(id);
        }
    }

    fn deliver(&mut self, id: u64, side: Side) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.pipes[side].delivery = false;
        let (src, dst) = conn.route(side);
        if !self.passes_from(id, side) {
            return self.stall(id, side);
        }
        let is_foreign = self.foreign.contains(&src) || self.foreign.contains(&dst);
        if src != dst && !is_foreign && self.random.chance(self.config.reset_probability) {
            self.stats.random_resets += 1;
            return self.break_both(id);
        }

        let conn = self.conns.get_mut(&id).expect("looked up above");
        let pipe = &mut conn.pipes[side];
        let end = &mut conn.ends[1 - side];
        let has_data = pipe.flight.iter().any(|(_, item)| matches!(item, Item::Data(_)));
        if !end.open || (!end.held && has_data) {
            return self.respond_with_reset(id, side);
        }
        while let Some((_, item)) = pipe.flight.pop_front_if(|(at, _)| *at <= self.now) {
            match item {
                Item::Data(bytes) => {
                    let len = bytes.len() as u64;
                    let digest = trace::digest(&bytes);
                    self.trace.fold(TraceEvent::Chunk { src, dst, conn: id, len, digest });
                    self.trace.record(|| Recorded::Arrived { conn: id, side, len });
                    self.stats.bytes += len;
                    pipe.receive(bytes);
                }
                Item::Fin => pipe.fin_received = true,
            }
            self.woken.extend(end.reader.take());
        }
        self.schedule_delivery(id, side);
    }

    /// Data has arrived for a closed connection. If the reset cannot pass, the sender will try again.
    fn respond_with_reset(&mut self, id: u64, sender: Side) {
        if !self.passes_from(id, 1 - sender) {
            return self.stall(id, sender);
        }
        let conn = self.conns.get_mut(&id).expect("the caller checked that the connection exists");
        conn.ends[1 - sender].open = false;
        conn.pipes[sender].flight.clear();
        self.send_reset(id, sender);
    }

    /// Sends a reset to the end at `to`, if that is open.
    pub(super) fn send_reset(&mut self, id: u64, to: Side) {
        let conn = &self.conns[&id];
        if conn.ends[to].open {
            let (from, to_node) = conn.route(1 - to);
            let at = self.now + self.delay(from, to_node);
            self.schedule(at, Event::Reset { id, to });
        }
    }

    fn reset(&mut self, id: u64, to: Side) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        if !conn.ends[to].open {
            return;
        }
        if self.passes_from(id, 1 - to) {
            self.stats.resets += 1;
            // As in Linux (tcp_reset): after an end of file, a reset is no connection error.
            let ended = self.conns[&id].pipes[1 - to].fin_received;
            let error = if ended { io::ErrorKind::BrokenPipe } else { io::ErrorKind::ConnectionReset };
            self.fail(id, to, error);
        } else if self.conns[&id].pipes[to].used > 0 {
            // The reset is lost. An end that still sends gets another one, the others never notice.
            self.stall(id, to);
        }
    }

    /// The kernel closes the end at `side`: unsent bytes are lost, received ones can still be read.
    fn fail(&mut self, id: u64, side: Side, error: io::ErrorKind) {
        let conn = self.conns.get_mut(&id).expect("the caller checked that the connection exists");
        let end = &mut conn.ends[side];
        let pipe = &mut conn.pipes[side];
        end.open = false;
        end.error = Some(error);
        pipe.flight.clear();
        pipe.stalled = None;
        self.woken.extend(end.reader.take());
        self.woken.extend(end.writer.take());
    }

    /// A device between the two ends resets the connection at both.
    pub(super) fn break_both(&mut self, id: u64) {
        for side in [0, 1] {
            if self.conns[&id].ends[side].open {
                self.stats.resets += 1;
                self.fail(id, side, io::ErrorKind::ConnectionReset);
            }
        }
    }

    fn ack(&mut self, id: u64, side: Side) {
        if !self.conns.contains_key(&id) {
            return;
        }
        let passes = self.passes_from(id, 1 - side);
        let conn = self.conns.get_mut(&id).expect("looked up above");
        let pipe = &mut conn.pipes[side];
        if passes {
            pipe.ack = Ack::None;
            pipe.used -= std::mem::take(&mut pipe.freed);
            self.woken.extend(conn.ends[side].writer.take());
        } else {
            pipe.ack = Ack::Stuck;
        }
    }

    /// Suspends the bytes in transit until the link has healed or the sender gives up.
    fn stall(&mut self, id: u64, side: Side) {
        let stall = self.next_id();
        let pipe =
            &mut self.conns.get_mut(&id).expect("the caller checked that the connection exists").pipes[side];
        if pipe.stalled.is_none() {
            pipe.stalled = Some(stall);
            let at = self.now + self.random.duration(self.config.abort_after.clone());
            self.schedule(at, Event::GiveUp { id, side, stall });
        }
    }

    fn give_up(&mut self, id: u64, side: Side, stall: u64) {
        if self.conns.get(&id).is_some_and(|conn| conn.pipes[side].stalled == Some(stall)) {
            self.fail(id, side, io::ErrorKind::TimedOut);
        }
    }

    /// Resumes stalled pipes after a fault between two hosts, or of one, has ended (`None` stands for any). They
    /// stall again if another fault remains.
    pub(super) fn resume(&mut self, a: Option<u64>, b: Option<u64>) {
        let concerned = |(src, dst): (u64, u64)| {
            let is = |want: Option<u64>, node| want.is_none_or(|want| want == node);
            (is(a, src) && is(b, dst)) || (is(a, dst) && is(b, src))
        };
        let routes =
            self.conns.iter().flat_map(|(id, conn)| [(*id, 0, conn.route(0)), (*id, 1, conn.route(1))]);
        let pipes: Vec<_> = routes.filter(|(_, _, route)| concerned(*route)).collect();
        for (id, side, (src, dst)) in pipes {
            let pipe = &mut self.conns.get_mut(&id).expect("listed above").pipes[side];
            let ack_stuck = pipe.ack == Ack::Stuck;
            if pipe.stalled.take().is_some() {
                let at =
                    self.now + self.random.duration(self.config.retransmit.clone()) + self.delay(src, dst);
                let pipe = &mut self.conns.get_mut(&id).expect("listed above").pipes[side];
                pipe.last_arrival = pipe.last_arrival.max(at);
                for (arrival, _) in &mut pipe.flight {
                    *arrival = at.max(*arrival);
                }
                pipe.delivery = true;
                self.schedule(at, Event::Deliver { id, side });
            }
            if ack_stuck {
                let at =
                    self.now + self.random.duration(self.config.retransmit.clone()) + self.delay(dst, src);
                self.conns.get_mut(&id).expect("listed above").pipes[side].ack = Ack::Travels;
                self.schedule(at, Event::Ack { id, side });
            }
        }
    }
}
