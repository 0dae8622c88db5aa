//! Listening, connecting and accepting.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::Stream;
use super::conn::{Conn, End, Pipe};
use super::state::State;

/// Ports that the kernel gives out (Linux's default range).
const PORT_FIRST: u16 = 32_768;
const PORT_LAST: u16 = 60_999;

/// The first port that a host assigns.
pub(super) fn first_port(random: &Stream) -> u16 {
    PORT_FIRST + random.below(u64::from(PORT_LAST - PORT_FIRST)) as u16
}

/// A socket with a reserved address, which listens there once it is open.
pub(super) struct Listening {
    pub(super) id: u64,
    ip: IpAddr,
    open: bool,
    queue: VecDeque<u64>,
    pub(super) wakers: Vec<Waker>,
}

/// The outcome of a SYN at its destination.
pub(super) enum Syn {
    Accepted(u64),
    Refused,
    /// There is no response.
    Lost,
}

impl State {
    /// Reserves an address. Returns the listener's id and the address.
    pub(super) fn bind(&mut self, node: u64, mut addr: SocketAddr) -> io::Result<(u64, SocketAddr)> {
        let host = &self.hosts[&node];
        if !addr.ip().is_unspecified() && !addr.ip().is_loopback() && addr.ip() != host.ip {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        if addr.port() == 0 {
            addr.set_port(self.free_port(node)?);
        } else if host.listeners.contains_key(&addr.port()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }

        let id = self.next_id();
        let listening = Listening { id, ip: addr.ip(), open: false, queue: VecDeque::new(), wakers: vec![] };
        let host = self.hosts.get_mut(&node).expect("looked up above");
        host.listeners.insert(addr.port(), listening);
        Ok((id, addr))
    }

    /// Listens at a reserved address.
    pub(super) fn listen(&mut self, node: u64, port: u16, id: u64) {
        let host = self.hosts.get_mut(&node).expect("the node has bound this address");
        if let Some(listening) = host.listeners.get_mut(&port).filter(|listening| listening.id == id) {
            listening.open = true;
        }
    }

    /// The next free port of the host.
    fn free_port(&mut self, node: u64) -> io::Result<u16> {
        let ends = self.ends_of(node);
        let used: Vec<u16> = ends.iter().map(|(id, side)| self.conns[id].ends[*side].addr.port()).collect();
        let host = self.hosts.get_mut(&node).expect("madsim reports each new node");
        for _ in PORT_FIRST..=PORT_LAST {
            let port = host.next_port;
            host.next_port = if port == PORT_LAST { PORT_FIRST } else { port + 1 };
            if !host.listeners.contains_key(&port) && !used.contains(&port) {
                return Ok(port);
            }
        }
        Err(io::ErrorKind::AddrNotAvailable.into())
    }

    /// Removes the listener, unless another process listens there by now.
    pub(super) fn unbind(&mut self, node: u64, port: u16, id: u64) {
        let host = self.hosts.get_mut(&node).expect("the node has bound this address");
        if host.listeners.get(&port).is_some_and(|listening| listening.id == id) {
            let listening = host.listeners.remove(&port).expect("seen above");
            self.dropped.extend(listening.wakers);
            for conn in listening.queue {
                self.refuse_queued(conn);
            }
        }
    }

    /// Resets the connections that were not accepted.
    fn refuse_queued(&mut self, id: u64) {
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.ends[1].held = false;
            conn.ends[1].open = false;
            self.send_reset(id, 0);
            self.reap(id);
        }
    }

    /// The next connection of a listener, with the peer's address.
    pub(super) fn accept(
        &mut self,
        node: u64,
        local: SocketAddr,
        id: u64,
        cx: &Context<'_>,
    ) -> Poll<io::Result<(u64, SocketAddr)>> {
        let host = self.hosts.get_mut(&node).expect("it listens");
        let Some(listening) = host.listeners.get_mut(&local.port()).filter(|l| l.id == id) else {
            return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
        };
        if host.accept_fails_until.is_some_and(|until| self.now < until) {
            return Poll::Ready(Err(io::Error::from_raw_os_error(libc::EMFILE)));
        }
        while let Some(conn) = listening.queue.pop_front() {
            if let Some(accepted) = self.conns.get(&conn) {
                return Poll::Ready(Ok((conn, accepted.ends[0].addr)));
            }
        }
        if !listening.wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
            listening.wakers.push(cx.waker().clone());
        }
        Poll::Pending
    }

    /// The source address of a connection from `node` to `to`.
    pub(super) fn local_addr_for(&mut self, node: u64, to: SocketAddr) -> io::Result<SocketAddr> {
        let ip = if to.ip().is_loopback() { to.ip() } else { self.hosts[&node].ip };
        Ok(SocketAddr::new(ip, self.free_port(node)?))
    }

    /// The host with that address, as seen from `node`.
    pub(super) fn host_at(&self, node: u64, ip: IpAddr) -> Option<u64> {
        if ip.is_loopback() {
            return Some(node);
        }
        self.hosts.iter().find(|(_, host)| host.ip == ip).map(|(key, _)| *key)
    }

    /// The latency of a packet sent now; `None` if it is lost.
    pub(super) fn travel(&self, src: u64, dst: u64) -> Option<Duration> {
        self.passes(src, dst).then(|| self.delay(src, dst))
    }

    /// Handles a SYN that arrives at the address `to` of node `dst`.
    pub(super) fn syn(&mut self, src: u64, from: SocketAddr, dst: u64, to: SocketAddr) -> Syn {
        if !self.passes(src, dst) {
            return Syn::Lost;
        }

        let listeners = &self.hosts[&dst].listeners;
        let hears = |listening: &&Listening| {
            listening.open && (listening.ip.is_unspecified() || listening.ip == to.ip())
        };
        let Some(listening) = listeners.get(&to.port()).filter(hears) else {
            return Syn::Refused;
        };
        if listening.queue.len() >= self.config.backlog {
            return Syn::Lost;
        }

        let id = self.next_id();
        let window = |state: &Self| state.random.range(state.config.window.clone()).max(1) as usize;
        let pipes = [Pipe::new(window(self), self.now), Pipe::new(window(self), self.now)];
        let conn = Conn { ends: [End::new(src, from), End::new(dst, to)], pipes };
        self.conns.insert(id, conn);
        self.trace.with_activity(|all| *all.connections_opened.entry((src, dst)).or_default() += 1);

        let host = self.hosts.get_mut(&dst).expect("looked up above");
        let listening = host.listeners.get_mut(&to.port()).expect("looked up above");
        listening.queue.push_back(id);
        self.woken.append(&mut listening.wakers);
        Syn::Accepted(id)
    }
}
