//! TCP, with or without TLS: the operating system's in production, and a simulated one with all its faults.
//!
//! Only [`Io`] needs a flush. A read returns the bytes that have arrived, split anywhere. A write waits until the peer
//! has space. Connecting has a deadline; callers of handshakes, reads and writes set their own.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::BoxFuture;
use rustls::{ClientConnection, Connection, ServerConnection};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::clock::Instant;
use crate::descriptors::{Scarcity, Share};
use crate::disk;
#[cfg(madsim)]
use crate::sim::net::socket as back;
use crate::task::{idle, wait};
use crate::tls::{self, CertificateDer, ClientTls, HandshakeError, ServerTls};
mod activity;
mod dial;
#[cfg(not(madsim))]
mod real;
mod records;
mod resolver;
pub use activity::Activity;
#[cfg(not(madsim))]
use real as back;
pub use records::TLS_BUFFER_BYTES;
use records::{Decrypter, Encrypter, Session};
pub(crate) use resolver::Resolver;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod tls_tests;

/// Space that a read reserves if the buffer has none.
const READ_RESERVE_BYTES: usize = 16 * 1024;

/// A bound socket that is not listening yet. Clients get a refused connection and can retry, whereas a listener that does not
/// accept would make them wait.
pub struct Port(back::Port);

impl Port {
    /// Reserves `addr`; port 0 selects a free one. `AddrInUse` if another socket listens there. The wildcard of either family
    /// stands for every address of both, if the machine has IPv6.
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

    /// Sets the share of file descriptors that this listener's connections may use. The default is the clients' share.
    pub fn with_share(self, share: Share) -> Self {
        Listener(self.0, share)
    }

    /// Accepts the next connection, with its peer's address. Errors are temporary, as for lack of descriptors: log
    /// them, wait a little and accept again.
    pub async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let (stream, peer) =
            idle(|| format!("a connection to {}", self.local_addr()), self.0.accept()).await?;
        stream.check_share(self.1)?;
        Ok((Stream::plain(stream), peer))
    }

    /// The address of the listener, with its port.
    pub fn local_addr(&self) -> SocketAddr {
        self.0.local_addr()
    }
}

/// Returns the addresses of a host, at least one. With this, a caller can also tell an unknown name from a failure of
/// [`Stream::connect_to`].
pub async fn look_up(host: &str, deadline: Instant) -> io::Result<Vec<IpAddr>> {
    let addresses = back::resolver().resolve(host, deadline).await?;
    Ok(addresses.all.iter().map(SocketAddr::ip).collect())
}

/// A connection.
pub struct Stream(Transport);

enum Transport {
    Plain(back::Stream),
    Tls { reader: ReadHalf, writer: WriteHalf, local: SocketAddr },
}

impl Stream {
    fn plain(stream: back::Stream) -> Stream {
        Stream(Transport::Plain(stream))
    }

    /// Connects. `ConnectionRefused` if no process listens there, `TimedOut` if there was no response by `deadline`.
    pub async fn connect(addr: SocketAddr, deadline: Instant) -> io::Result<Self> {
        let connect = crate::clock::timeout_at(deadline, back::Stream::connect(addr));
        wait(|| format!("connect to {addr}"), connect).await?.map(Self::plain)
    }

    /// Resolves the host, which may be a name or an IP address, and connects to the first address that accepts. If DNS is slow or
    /// fails, this uses the last addresses that were resolved. Fails like [`Stream::connect`], and also if the name is unknown.
    pub async fn connect_to(host: &str, port: u16, deadline: Instant) -> io::Result<Self> {
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Self::connect(SocketAddr::new(ip.to_canonical(), port), deadline).await;
        }
        let resolver: Resolver = back::resolver();
        let stream = dial::connect_to_any(resolver.resolve(host, deadline).await?, port, deadline).await?;
        resolver.reached(host, stream.peer_addr().ip());
        Ok(stream)
    }

    /// Performs the server side of a TLS handshake. A TLS failure is a [`HandshakeError`]. Returns `UnexpectedEof` if the client
    /// closes the connection without sending a byte.
    pub async fn accept_tls(self, tls: &ServerTls) -> io::Result<Stream> {
        let local = self.local_addr();
        let (mut reader, mut writer) = self.split();
        accept_tls_after(BytesMut::new(), &mut reader, &mut writer, tls).await?;
        Ok(Stream(Transport::Tls { reader, writer, local }))
    }

    /// Performs the client side of a TLS handshake with `host`, a name or an IP address. With TLS 1.3, only the first read tells
    /// whether the server has accepted this end's certificate.
    pub async fn connect_tls(self, tls: &ClientTls, host: &str) -> io::Result<Stream> {
        let name =
            tls::server_name(host).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let connection = ClientConnection::new(tls.0.clone(), name).map_err(HandshakeError::Protocol)?;
        let local = self.local_addr();
        let (mut reader, mut writer) = self.split();
        secure(Connection::Client(connection), BytesMut::new(), &mut reader, &mut writer).await?;
        Ok(Stream(Transport::Tls { reader, writer, local }))
    }

    /// Returns whether file descriptors were scarce when this connection was accepted. Call it before the TLS handshake.
    pub fn scarcity(&self) -> Option<Scarcity> {
        match &self.0 {
            Transport::Plain(stream) => stream.scarcity(),
            Transport::Tls { .. } => None,
        }
    }

    /// Returns a view of the connection's incoming traffic, for another task. Call it before the TLS handshake.
    pub fn activity(&self) -> Activity {
        #[cfg(not(madsim))]
        if let Transport::Plain(stream) = &self.0 {
            return stream.activity();
        }
        Activity::default()
    }

    /// Returns whether a TLS handshake was made.
    pub fn is_tls(&self) -> bool {
        matches!(self.0, Transport::Tls { .. })
    }

    /// The peer's certificates, as in [`ReadHalf::peer_certificates`].
    pub fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        match &self.0 {
            Transport::Plain(_) => &[],
            Transport::Tls { reader, .. } => reader.peer_certificates(),
        }
    }

    /// Converts the stream into a value that implements tokio's I/O traits.
    pub fn into_io(self) -> Io {
        let (reader, writer) = self.split();
        Io::new(Bytes::new(), reader, writer)
    }

    /// Splits the connection into its two directions. It closes when both are dropped. Dropping the write half alone
    /// ends its direction, as [`WriteHalf::shutdown`] does.
    pub fn split(self) -> (ReadHalf, WriteHalf) {
        let peer = self.peer_addr();
        match self.0 {
            Transport::Plain(stream) => {
                let (reader, writer) = stream.split();
                (ReadHalf { half: reader, peer, tls: None }, WriteHalf { half: writer, peer, tls: None })
            }
            Transport::Tls { reader, writer, .. } => (reader, writer),
        }
    }

    /// The peer's address.
    pub fn peer_addr(&self) -> SocketAddr {
        match &self.0 {
            Transport::Plain(stream) => stream.peer_addr(),
            Transport::Tls { reader, .. } => reader.peer,
        }
    }

    /// Our own address.
    pub fn local_addr(&self) -> SocketAddr {
        match &self.0 {
            Transport::Plain(stream) => stream.local_addr(),
            Transport::Tls { local, .. } => *local,
        }
    }
}

/// Like [`Stream::accept_tls`], for a connection whose `first` bytes were already read to detect its protocol.
pub async fn accept_tls_after(
    first: BytesMut,
    reader: &mut ReadHalf,
    writer: &mut WriteHalf,
    tls: &ServerTls,
) -> io::Result<()> {
    let connection = ServerConnection::new(tls.config.clone()).map_err(HandshakeError::Protocol)?;
    secure(Connection::Server(connection), first, reader, writer).await
}

/// Performs a TLS handshake. The future is boxed, so that it adds nothing to the size of a connection's task.
fn secure<'a>(
    connection: Connection,
    first: BytesMut,
    reader: &'a mut ReadHalf,
    writer: &'a mut WriteHalf,
) -> BoxFuture<'a, io::Result<()>> {
    assert!(reader.tls.is_none(), "a connection has one handshake");
    let session = Session::new(connection);
    let peer = reader.peer;
    Box::pin(async move {
        let handshake = records::handshake(session, first, &mut reader.half, &mut writer.half);
        let (decrypter, encrypter) = wait(|| format!("the TLS handshake with {peer}"), handshake).await?;
        reader.tls = Some(Box::new(decrypter));
        writer.tls = Some(encrypter);
        Ok(())
    })
}

/// A connection that implements tokio's I/O traits, for third-party protocol libraries. The traits are the same in both builds,
/// and need no runtime.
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
        let ReadHalf { half, tls, .. } = &mut self.reader;
        match tls {
            None => half.poll_read(cx, buf),
            Some(tls) => tls.poll_read(half, buf, cx).map_ok(drop),
        }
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
        let WriteHalf { half, tls, .. } = &mut self.writer;
        match tls {
            None => half.poll_write(cx, bufs),
            Some(tls) => tls.poll_write(half, bufs, cx),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let WriteHalf { half, tls, .. } = &mut self.writer;
        tls.as_ref().map_or(Poll::Ready(Ok(())), |tls| tls.poll_flush(half, cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let WriteHalf { half, tls, .. } = &mut self.writer;
        match tls {
            None => half.poll_shutdown(cx),
            Some(tls) => tls.poll_shutdown(half, cx),
        }
    }
}

/// The receiving half of a connection.
pub struct ReadHalf {
    half: back::ReadHalf,
    peer: SocketAddr,
    tls: Option<Box<Decrypter>>,
}

impl ReadHalf {
    /// Appends received bytes to `buf`, up to its spare capacity, and grows a full buffer first. Returns the number of bytes, or
    /// 0 at end of stream. Cancel-safe.
    pub async fn read_buf(&mut self, buf: &mut BytesMut) -> io::Result<usize> {
        if buf.len() == buf.capacity() {
            buf.reserve(READ_RESERVE_BYTES);
        }
        let ReadHalf { half, peer, tls } = self;
        let what = || format!("bytes from {peer}");
        let Some(tls) = tls else { return idle(what, half.read_buf(buf)).await };
        let spare = buf.capacity() - buf.len();
        let mut out = buf.limit(spare);
        idle(what, poll_fn(|cx| tls.poll_read(half, &mut out, cx))).await
    }

    /// Returns whether the peer is known to have shut down its sending side, even if unread bytes remain.
    pub fn has_ended(&self) -> bool {
        self.half.has_ended()
    }

    /// Makes reads fail once `refusal` resolves, with its output as the message. The refusal concerns the peer's certificate, so
    /// it is ignored without TLS.
    pub fn fail_after(&mut self, refusal: impl Future<Output = String> + Send + 'static) {
        if let Some(tls) = &mut self.tls {
            tls.fail_after(Box::pin(refusal));
        }
    }

    /// The peer's verified certificate, and then those of its issuers. Empty if it has presented none.
    pub fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.tls.as_ref().map(|tls| tls.peer_certificates.as_slice()).unwrap_or_default()
    }
}

/// The sending half of a connection.
pub struct WriteHalf {
    half: back::WriteHalf,
    peer: SocketAddr,
    tls: Option<Encrypter>,
}

impl WriteHalf {
    /// Sends all of `bufs` with vectored writes, and removes the bytes that the kernel has accepted. After an error or a
    /// cancellation, `bufs` holds the unsent rest: it is empty only if everything was sent.
    pub async fn write_all(&mut self, bufs: &mut VecDeque<Bytes>) -> io::Result<()> {
        let WriteHalf { half, peer, tls } = self;
        let what = || format!("{peer} to accept more bytes");
        match tls {
            None => wait(what, half.write_all(bufs)).await,
            Some(tls) => wait(what, tls.write_all(half, bufs)).await,
        }
    }

    /// Sends `len` bytes of `file` from `pos`, in production and without TLS by sendfile(2). The disk's threads first read what the
    /// page cache does not have, so that the executor never waits for the disk. `UnexpectedEof` if the file is
    /// shorter. After any error a part of the range may have been sent.
    pub async fn send_file(&mut self, file: &disk::File, pos: u64, len: u64) -> io::Result<()> {
        let WriteHalf { half, peer, tls } = self;
        let what = || format!("send {len} bytes of {} at {pos} to {peer}", file.path());
        match tls {
            None => wait(what, half.send_file(file, pos, len)).await,
            Some(tls) => wait(what, tls.send_file(half, file, pos, len)).await,
        }
    }

    /// Like [`WriteHalf::send_file`], for bytes that the page cache has.
    pub async fn send_cached(&mut self, range: &disk::CachedRange) -> io::Result<()> {
        #[cfg(madsim)]
        return self.write_all(&mut VecDeque::from([range.bytes.clone()])).await;
        #[cfg(not(madsim))]
        {
            let (file, pos) = &range.at;
            let len = range.len();
            if self.is_tls() {
                return self.send_file(file, *pos, len as u64).await;
            }
            // Earlier writes may have blocked for long, so check the page cache again. One probe costs far less than sampling the
            // whole range.
            let is_cached = file.cached_range(*pos, len).is_some();
            let WriteHalf { half, peer, .. } = self;
            wait(
                || format!("{peer} to accept more bytes"),
                half.send_range(file, *pos, len as u64, is_cached),
            )
            .await
        }
    }

    /// Returns whether the connection uses TLS. If so, a write buffers up to [`TLS_BUFFER_BYTES`] in memory, even when it sends a
    /// file.
    pub fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Shuts down the sending side: the peer reads everything that was written, and then end of file. The receiving side stays
    /// open.
    pub async fn shutdown(&mut self) -> io::Result<()> {
        let WriteHalf { half, peer, tls } = self;
        match tls {
            None => half.shutdown().await,
            Some(tls) => {
                wait(
                    || format!("{peer} to accept the TLS close_notify"),
                    poll_fn(|cx| tls.poll_shutdown(half, cx)),
                )
                .await
            }
        }
    }
}

impl Drop for WriteHalf {
    fn drop(&mut self) {
        if let Some(tls) = &self.tls {
            tls.close(&mut self.half);
        }
    }
}
