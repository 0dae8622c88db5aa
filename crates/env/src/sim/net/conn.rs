//! The data of a connection: two ends, and a pipe from each to the other.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::task::Waker;
use std::time::Instant;

use bytes::{Buf, BufMut, Bytes};

use super::ConnectionInfo;

/// The index of a connection's end: 0 is the client, and 1 is the server. A pipe is indexed by the side of its sender.
pub(super) type Side = usize;

/// One end, as its kernel sees it.
pub(super) struct End {
    pub(super) node: u64,
    pub(super) addr: SocketAddr,
    /// Whether the kernel knows the connection. Data for an unknown connection is answered with a reset.
    pub(super) open: bool,
    /// Whether a process or a listener's accept queue owns the connection.
    pub(super) held: bool,
    /// The error that the next read or write gets, once.
    pub(super) error: Option<io::ErrorKind>,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
}

impl End {
    pub(super) fn new(node: u64, addr: SocketAddr) -> Self {
        Self { node, addr, open: true, held: true, error: None, reader: None, writer: None }
    }
}

pub(super) enum Item {
    Data(Bytes),
    /// The sender's direction ends.
    Fin,
}

/// An acknowledgement frees window at the sender.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ack {
    None,
    Travels,
    /// The acknowledgement is stuck at a cut link, and is sent again when that heals.
    Stuck,
}

pub(super) struct Pipe {
    pub(super) capacity: usize,
    /// Bytes sent and not yet acknowledged as read.
    pub(super) used: usize,
    /// Read, not yet acknowledged.
    pub(super) freed: usize,
    pub(super) ack: Ack,
    /// The items in transit, each with its time of arrival.
    pub(super) flight: VecDeque<(Instant, Item)>,
    pub(super) last_arrival: Instant,
    /// The time at which the sender can send the next bytes.
    pub(super) wire_free: Instant,
    /// Whether an event is scheduled to deliver the head of `flight`.
    pub(super) delivery: bool,
    /// Set while the link is cut or the host has no power. The number identifies the stall for the timer that aborts
    /// the connection.
    pub(super) stalled: Option<u64>,
    /// Whether the network delivers no packet of this direction, although the link is up.
    pub(super) is_blocked: bool,
    pub(super) fin_sent: bool,
    received: VecDeque<Bytes>,
    received_len: usize,
    pub(super) fin_received: bool,
}

impl Pipe {
    pub(super) fn new(capacity: usize, now: Instant) -> Self {
        Self {
            capacity,
            used: 0,
            freed: 0,
            ack: Ack::None,
            flight: VecDeque::new(),
            last_arrival: now,
            wire_free: now,
            delivery: false,
            stalled: None,
            is_blocked: false,
            fin_sent: false,
            received: VecDeque::new(),
            received_len: 0,
            fin_received: false,
        }
    }

    pub(super) fn unread(&self) -> usize {
        self.received_len
    }

    pub(super) fn receive(&mut self, bytes: Bytes) {
        self.received_len += bytes.len();
        self.received.push_back(bytes);
    }

    /// Moves `n` received bytes, which are there, into `buf`.
    pub(super) fn take(&mut self, mut n: usize, buf: &mut impl BufMut) {
        self.received_len -= n;
        self.freed += n;
        while n > 0 {
            let head = self.received.front_mut().expect("received_len equals the number of buffered bytes");
            let step = n.min(head.len());
            buf.put_slice(&head[..step]);
            head.advance(step);
            n -= step;
            if head.is_empty() {
                self.received.pop_front();
            }
        }
    }

    pub(super) fn forget_received(&mut self) {
        self.received.clear();
        self.received_len = 0;
    }

    /// Returns whether nothing is in transit.
    pub(super) fn is_idle(&self) -> bool {
        self.flight.is_empty() && self.stalled.is_none()
    }
}

pub(super) struct Conn {
    pub(super) ends: [End; 2],
    pub(super) pipes: [Pipe; 2],
}

impl Conn {
    pub(super) fn info(&self, id: u64) -> ConnectionInfo {
        let nodes = self.ends.each_ref().map(|end| end.node);
        let ends = self.ends.each_ref().map(|end| end.addr);
        ConnectionInfo { id, nodes, ends }
    }

    /// The nodes that the pipe of `side` leads from and to.
    pub(super) fn route(&self, side: Side) -> (u64, u64) {
        (self.ends[side].node, self.ends[1 - side].node)
    }

    /// Returns whether no process can notice the connection any more.
    pub(super) fn is_over(&self) -> bool {
        let over = |side: Side| !self.ends[side].held && self.pipes[side].is_idle();
        over(0) && over(1)
    }
}
