//! TCP: the operating system's in production, and a simulated one with all its faults.
//!
//! No call needs a flush. A read returns the bytes that have arrived, split anywhere. A write waits until the peer
//! has space. Connecting has a deadline; callers of reads and writes set their own.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::clock::Instant;
use crate::descriptors::Share;
use crate::disk;
#[cfg(madsim)]
use crate::sim::net::socket as back;
use crate::task::{idle, wait};
mod dial;
#[cfg(not(madsim))]
mod real;
mod resolver;
#[cfg(not(madsim))]
use real as back;
pub(crate) use resolver::Resolver;

#[cfg(test)]
mod tests;

/// Space that a read reserves if the buffer has none.
const READ_RESERVE_BYTES: usize = 16 * 1024;

/// A reserved address that does not accept connections yet. Clients are refused, and know that they can try again.
/// With a listener that does not accept they would wait.
pub struct Port(back::Port);

impl Port {
    /// Reserves `addr`; port 0 selects a free one. `AddrInUse` if another socket listens there. The wildcard of
    /// either family stands for every address of both, if the machine has IPv6.
    pub fn bind(addr: SocketAddr) -> io::Result<Self> {
        back::Port::bind(addr).map(Self)
    }

    /// Begins to listen. `AddrInUse` if another process that had reserved the address listens by now.
    pub fn listen(self) -> io::Result<Listener> {
        self.0.listen().map(|listener| Listener(listener, Share::Connections))
    }

    /// The reserved address, with its port.
    pub fn local_addr(&self) -> SocketAddr {
        self.0.local_addr()
    }
}

/// A listening socket. Dropping it refuses new connections, and resets those that were not accepted.
pub struct Listener(back::Listener, Share);

impl Listener {
    /// Reserves `addr` and listens, as [`Port`] does in two steps.
    pub async fn bind(addr: SocketAddr) -> io::Result<Self> {
        Port::bind(addr)?.listen()
    }

    /// Lets the connections take this share of the descriptors, instead of that of clients.
    pub fn with_share(self, share: Share) -> Self {
        Listener(self.0, share)
    }

    /// Accepts the next connection, with its peer's address. Errors are temporary, as for lack of descriptors: log
    /// them, wait a little and accept again.
    pub async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let (stream, peer) =
            idle(|| format!("a connection to {}", self.local_addr()), self.0.accept()).await?;
        stream.check_share(self.1)?;
        Ok((Stream(stream), peer))
    }

    /// The address of the listener, with its port.
    pub fn local_addr(&self) -> SocketAddr {
        self.0.local_addr()
    }

    /// The operating system's listener, for servers that exist in production only.
    #[cfg(not(madsim))]
    pub fn into_tcp(self) -> tokio::net::TcpListener {
        self.0.into_tcp()
    }
}

/// A connection.
pub struct Stream(back::Stream);

impl Stream {
    /// Connects. `ConnectionRefused` if no process listens there, `TimedOut` if there was no response by `deadline`.
    pub async fn connect(addr: SocketAddr, deadline: Instant) -> io::Result<Self> {
        let connect = crate::clock::timeout_at(deadline, back::Stream::connect(addr));
        wait(|| format!("connect to {addr}"), connect).await?.map(Self)
    }

    /// Resolves the host, which may be a name or an IP address, and connects to the first of its addresses that accepts.
    /// While the name server is slow or fails, these are the last addresses that this process has got. Errors as of
    /// [`Stream::connect`], and if the name is unknown.
    pub async fn connect_to(host: &str, port: u16, deadline: Instant) -> io::Result<Self> {
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Self::connect(SocketAddr::new(ip.to_canonical(), port), deadline).await;
        }
        let resolver: Resolver = back::resolver();
        let stream = dial::connect_to_any(resolver.resolve(host, deadline).await?, port, deadline).await?;
        resolver.reached(host, stream.peer_addr().ip());
        Ok(stream)
    }

    /// Splits the connection into its two directions. It closes when both are dropped. Dropping the write half alone
    /// ends its direction, as [`WriteHalf::shutdown`] does.
    pub fn split(self) -> (ReadHalf, WriteHalf) {
        let peer = self.peer_addr();
        let (reader, writer) = self.0.split();
        (ReadHalf { half: reader, peer }, WriteHalf { half: writer, peer })
    }

    /// The peer's address.
    pub fn peer_addr(&self) -> SocketAddr {
        self.0.peer_addr()
    }

    /// Our own address.
    pub fn local_addr(&self) -> SocketAddr {
        self.0.local_addr()
    }
}

/// Both directions behind tokio's traits, which are the same in both builds and need no runtime: for protocols that are not
/// Norn's own.
pub struct Io {
    /// Bytes that were read from the connection before.
    first: Bytes,
    reader: ReadHalf,
    writer: WriteHalf,
}

impl Io {
    /// Joins the two directions. `first` is read before all else.
    pub fn new(first: Bytes, reader: ReadHalf, writer: WriteHalf) -> Io {
        Io { first, reader, writer }
    }
}

impl AsyncRead for Io {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.first.is_empty() && buf.remaining() > 0 {
            let len = self.first.len().min(buf.remaining());
            buf.put_slice(&self.first.split_to(len));
            return Poll::Ready(Ok(()));
        }
        self.reader.half.poll_read(cx, buf)
    }
}

impl AsyncWrite for Io {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer.half.poll_write(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer.half.poll_shutdown(cx)
    }
}

/// The direction from the peer.
pub struct ReadHalf {
    half: back::ReadHalf,
    peer: SocketAddr,
}

impl ReadHalf {
    /// Appends received bytes, at most the buffer's spare capacity, which is extended if there is none. Returns their
    /// number; 0 once the peer has ended its direction. Dropping the future loses nothing.
    pub async fn read_buf(&mut self, buf: &mut BytesMut) -> io::Result<usize> {
        if buf.len() == buf.capacity() {
            buf.reserve(READ_RESERVE_BYTES);
        }
        idle(|| format!("bytes from {}", self.peer), self.half.read_buf(buf)).await
    }
}

/// The direction to the peer.
pub struct WriteHalf {
    half: back::WriteHalf,
    peer: SocketAddr,
}

impl WriteHalf {
    /// Sends all of `bufs` with gathered writes, and removes what the kernel has taken. After an error, or if the
    /// future is dropped, `bufs` has the rest.
    pub async fn write_all(&mut self, bufs: &mut VecDeque<Bytes>) -> io::Result<()> {
        wait(|| format!("{} to take bytes", self.peer), self.half.write_all(bufs)).await
    }

    /// Sends `len` bytes of `file` from `pos`, in production with sendfile(2). The disk's threads first read what the
    /// page cache does not have, so that the executor never waits for the disk. `UnexpectedEof` if the file is
    /// shorter. After any error a part of the range may have been sent.
    pub async fn send_file(&mut self, file: &disk::File, pos: u64, len: u64) -> io::Result<()> {
        let send = self.half.send_file(file, pos, len);
        wait(|| format!("send {len} bytes of {} at {pos} to {}", file.path(), self.peer), send).await
    }

    /// Ends this direction: the peer reads everything that was written, then the end of file. The other direction
    /// remains open.
    pub async fn shutdown(&mut self) -> io::Result<()> {
        self.half.shutdown().await
    }
}
