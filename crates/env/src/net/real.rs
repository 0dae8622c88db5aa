//! The back end of production: tokio's TCP.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::{Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes, BytesMut};
use nix::poll::{PollFd, PollTimeout, poll};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest, ReadBuf};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::activity::Reporter;
use super::{Activity, Resolver};
use crate::descriptors::{self, Scarcity, Share};
use crate::{disk, os};

/// Connections that the kernel queues until they are accepted.
const BACKLOG: u32 = 1024;
/// Buffers in one gathered write.
const GATHER_MAX: usize = 64;
/// Bytes per sendfile(2), after which other tasks can run.
const SEND_FILE_MAX: u64 = 1 << 20;

pub(super) struct Port {
    socket: TcpSocket,
    addr: SocketAddr,
}

impl Port {
    pub(super) fn bind(addr: SocketAddr) -> io::Result<Self> {
        let socket = if addr.ip().is_unspecified() { bind_everywhere(addr) } else { bind_one(addr) }?;
        // Report the requested address, even if the socket is an IPv6 socket.
        let addr = SocketAddr::new(addr.ip(), socket.local_addr()?.port());
        Ok(Self { socket, addr })
    }

    pub(super) fn listen(self) -> io::Result<Listener> {
        Ok(Listener { inner: self.socket.listen(BACKLOG)?, addr: self.addr })
    }

    pub(super) fn local_addr(&self) -> SocketAddr {
        self.addr
    }
}

/// Binds to every address of this machine, of IPv4 and IPv6, as Java binds the wildcard. Binds to IPv4 alone if the
/// machine has no IPv6.
fn bind_everywhere(addr: SocketAddr) -> io::Result<TcpSocket> {
    let everywhere = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), addr.port());
    match bind_one(everywhere) {
        Err(error) if addr.is_ipv4() && is_ipv6_missing(&error) => bind_one(addr),
        bound => bound,
    }
}

fn bind_one(addr: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if addr.is_ipv6() && addr.ip().is_unspecified() {
        // Accept IPv4 connections too, whatever the system's default is (`net.ipv6.bindv6only`).
        SockRef::from(&socket).set_only_v6(false)?;
    }
    // A restarted broker must not wait for its old connections to leave TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    Ok(socket)
}

/// Returns whether binding an IPv6 address has failed because this machine has no IPv6.
fn is_ipv6_missing(error: &io::Error) -> bool {
    let none = [libc::EAFNOSUPPORT, libc::EPFNOSUPPORT, libc::EPROTONOSUPPORT, libc::EADDRNOTAVAIL];
    error.raw_os_error().is_some_and(|code| none.contains(&code))
}

/// Turns an IPv4 address in IPv6 form (`::ffff:127.0.0.1`) into a plain one.
fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

pub(super) struct Listener {
    inner: TcpListener,
    addr: SocketAddr,
}

impl Listener {
    pub(super) async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let (stream, peer) = self.inner.accept().await.map_err(descriptors::explain)?;
        let peer = canonical(peer);
        Ok((Stream::new(stream, peer)?, peer))
    }

    pub(super) fn local_addr(&self) -> SocketAddr {
        self.addr
    }
}

/// The resolver with the names that this process has looked up.
pub(super) fn resolver() -> Resolver {
    static RESOLVER: LazyLock<Resolver> = LazyLock::new(Resolver::default);
    RESOLVER.clone()
}

/// All addresses of a host, without a port.
pub(super) async fn resolve(host: &str) -> io::Result<Vec<SocketAddr>> {
    let plain = |addr: SocketAddr| if addr.ip().to_canonical().is_ipv4() { canonical(addr) } else { addr };
    Ok(tokio::net::lookup_host((host, 0)).await?.map(plain).collect())
}

pub(super) struct Stream {
    // The first field, so that it is dropped before the socket.
    reporter: Reporter,
    inner: TcpStream,
    local: SocketAddr,
    peer: SocketAddr,
}

impl Stream {
    fn new(inner: TcpStream, peer: SocketAddr) -> io::Result<Self> {
        inner.set_nodelay(true)?;
        // Keepalive is on as in Kafka, with the system's timings.
        SockRef::from(&inner).set_keepalive(true)?;
        let local = canonical(inner.local_addr()?);
        Ok(Self { reporter: Reporter::new(inner.as_raw_fd()), inner, local, peer })
    }

    pub(super) async fn connect(addr: SocketAddr) -> io::Result<Self> {
        Self::new(TcpStream::connect(addr).await?, addr)
    }

    pub(super) fn check_share(&self, share: Share) -> io::Result<()> {
        descriptors::check_socket(&self.inner, share)
    }

    pub(super) fn scarcity(&self) -> Option<Scarcity> {
        descriptors::scarcity(&self.inner)
    }

    pub(super) fn activity(&self) -> Activity {
        self.reporter.activity()
    }

    pub(super) fn split(self) -> (ReadHalf, WriteHalf) {
        let (reader, writer) = self.inner.into_split();
        (ReadHalf { reporter: self.reporter, inner: reader }, WriteHalf(writer))
    }

    pub(super) fn peer_addr(&self) -> SocketAddr {
        self.peer
    }

    pub(super) fn local_addr(&self) -> SocketAddr {
        self.local
    }
}

pub(super) struct ReadHalf {
    // The first field, so that it is dropped before the socket.
    reporter: Reporter,
    inner: OwnedReadHalf,
}

impl ReadHalf {
    pub(super) async fn read_buf(&mut self, buf: &mut BytesMut) -> io::Result<usize> {
        let read = self.inner.read_buf(buf).await;
        self.reporter.note_read();
        read
    }

    pub(super) fn has_ended(&self) -> bool {
        let socket: &TcpStream = self.inner.as_ref();
        let mut polled = [PollFd::new(socket.as_fd(), os::POLL_PEER_CLOSED)];
        poll(&mut polled, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
    }
}

pub(super) struct WriteHalf(OwnedWriteHalf);

impl ReadHalf {
    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.inner).poll_read(cx, buf);
        if read.is_ready() {
            self.reporter.note_read();
        }
        read
    }
}

impl WriteHalf {
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, bufs)
    }

    pub(super) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }

    pub(super) async fn write_all(&mut self, bufs: &mut VecDeque<Bytes>) -> io::Result<()> {
        loop {
            while bufs.front().is_some_and(Bytes::is_empty) {
                bufs.pop_front();
            }
            if bufs.is_empty() {
                return Ok(());
            }

            let mut slices = [IoSlice::new(&[]); GATHER_MAX];
            let mut gathered = 0;
            for (slice, buf) in slices.iter_mut().zip(bufs.iter()) {
                *slice = IoSlice::new(buf);
                gathered += 1;
            }

            let written = self.0.write_vectored(&slices[..gathered]).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            take(bufs, written);
        }
    }

    pub(super) async fn send_file(&mut self, file: &disk::File, pos: u64, len: u64) -> io::Result<()> {
        let is_cached = false;
        let Some(mut split) = file.split_at_tail(pos, len) else {
            return self.send_range(file, pos, len, is_cached).await;
        };
        self.send_range(file, pos, split.written, is_cached).await?;
        let unwritten: usize = split.unwritten.iter().map(Bytes::len).sum();
        // The file was truncated after the range was found.
        if split.written + (unwritten as u64) < len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.write_all(&mut split.unwritten).await
    }

    /// Sends a range of a file. `is_cached` means that the caller has just found the range in the page cache.
    pub(super) async fn send_range(
        &mut self,
        file: &disk::File,
        pos: u64,
        len: u64,
        is_cached: bool,
    ) -> io::Result<()> {
        let socket: &TcpStream = self.0.as_ref();
        let mut at = pos;
        let end = pos + len;
        // The open file, and the position up to which its bytes were recently found in the page cache.
        let open = if is_cached { file.if_open()? } else { None };
        let mut at_hand = open.map(|open| (open, end.min(at + SEND_FILE_MAX)));
        while at < end {
            let (open, until) = match at_hand.take().filter(|(_, until)| at < *until) {
                Some(known) => known,
                None => {
                    let until = end.min(at + SEND_FILE_MAX);
                    (file.bring_in(at, until - at).await?, until)
                }
            };
            open.check_trusted()?;
            let send = || send_file_once(socket.as_fd(), open.fd(), at, until - at);
            match socket.try_io(Interest::WRITABLE, send) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(sent) => {
                    at += sent;
                    at_hand = Some((open, until));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // While the peer is slow, the file may be closed and its bytes evicted.
                    drop(open);
                    socket.writable().await?;
                }
                Err(error) => return Err(error),
            }
            tokio::task::consume_budget().await;
        }
        Ok(())
    }

    pub(super) async fn shutdown(&mut self) -> io::Result<()> {
        self.0.shutdown().await
    }
}

/// Drops the first `n` bytes.
fn take(bufs: &mut VecDeque<Bytes>, mut n: usize) {
    while n > 0 {
        let front = bufs.front_mut().expect("no more bytes were written than the buffers contain");
        let step = n.min(front.len());
        front.advance(step);
        n -= step;
        if front.is_empty() {
            bufs.pop_front();
        }
    }
}

fn send_file_once(to: BorrowedFd, from: BorrowedFd, at: u64, count: u64) -> io::Result<u64> {
    let at = libc::off_t::try_from(at).map_err(|_| io::ErrorKind::InvalidInput)?;
    loop {
        match os::send_file(to, from, at, count) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "clients that are not ours")]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    /// Whether this machine has IPv6 at all.
    fn has_ipv6() -> bool {
        TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
    }

    #[test]
    fn the_wildcard_listens_for_ipv4_and_ipv6() {
        crate::testing::run(|| async {
            for wildcard in [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)] {
                if !has_ipv6() {
                    continue;
                }
                let listener = Port::bind(SocketAddr::new(wildcard, 0)).unwrap().listen().unwrap();
                let at = listener.local_addr();
                assert_eq!(at.ip(), wildcard, "as it was asked for");
                for host in [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)] {
                    let client = TcpStream::connect((host, at.port())).unwrap();
                    let (accepted, peer) = listener.accept().await.unwrap();
                    assert_eq!(peer, client.local_addr().unwrap(), "of the client's own family");
                    assert_eq!(accepted.local_addr().ip(), host);
                }
            }
        });
    }

    #[test]
    fn one_address_listens_for_nothing_else() {
        crate::testing::run(|| async {
            let listener = Port::bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap().listen().unwrap();
            let port = listener.local_addr().port();
            assert!(TcpStream::connect((Ipv6Addr::LOCALHOST, port)).is_err());
        });
    }

    #[test]
    fn ipv6_is_skipped_only_where_it_is_missing() {
        let lacks = |code| is_ipv6_missing(&io::Error::from_raw_os_error(code));
        assert!(lacks(libc::EAFNOSUPPORT) && lacks(libc::EADDRNOTAVAIL));
        assert!(!lacks(libc::EADDRINUSE) && !lacks(libc::EACCES));
    }
}
