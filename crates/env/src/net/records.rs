//! TLS records over the two directions of a connection, on either back end.
//!
//! Both directions share one session, which each locks only while it computes or makes a call that cannot block. Only the
//! [`Encrypter`] writes, so a peer that does not read never stops the reading side. An idle connection has no large buffer.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, BufRead, IoSlice, Write};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::future::{BoxFuture, MaybeDone};
use rustls::Connection;

use super::back;
use crate::disk;
use crate::sync::{Mutex, MutexGuard};
use crate::tls::{ALERT, CertificateDer, HANDSHAKE, HandshakeError};

/// Bytes that are encrypted for one write, or received in one read. They still fit the CPU's cache.
pub const TLS_BUFFER_BYTES: usize = 128 << 10;
/// The longest record with its overhead. A read has space for at least one.
const RECORD_BYTES_MAX: usize = 17 << 10;
/// Bytes of one read during the handshake.
const HANDSHAKE_READ_BYTES: usize = 4 << 10;
/// Buffers that are encrypted together.
const GATHER_MAX: usize = 64;

#[derive(Clone)]
pub(super) struct Session(Arc<Mutex<Connection>>);

impl Session {
    pub(super) fn new(mut connection: Connection) -> Session {
        connection.set_buffer_limit(Some(TLS_BUFFER_BYTES));
        Session(Arc::new(Mutex::new(connection)))
    }

    fn lock(&self) -> MutexGuard<'_, Connection> {
        self.0.lock()
    }
}

/// Completes the handshake. `first` are bytes that were read from `reader` before.
///
/// A client that closes without a byte, as a probe of the port does, gives `UnexpectedEof`.
pub(super) async fn handshake(
    session: Session,
    first: BytesMut,
    reader: &mut back::ReadHalf,
    writer: &mut back::WriteHalf,
) -> io::Result<(Decrypter, Encrypter)> {
    let is_server = matches!(*session.lock(), Connection::Server(_));
    let encrypter = Encrypter(session.clone());
    let mut decrypter =
        Decrypter { session, received: first, failure: None, refusal: None, peer_certificates: vec![] };
    let mut has_heard = false;
    while decrypter.is_handshaking() {
        poll_fn(|cx| encrypter.poll_flush(writer, cx)).await?;
        if decrypter.received.is_empty() {
            let read = poll_fn(|cx| decrypter.poll_receive(reader, HANDSHAKE_READ_BYTES, cx)).await;
            if !read.is_ok_and(|len| len > 0) {
                return Err(match (has_heard, is_server) {
                    (true, _) => HandshakeError::Abandoned.into(),
                    (false, true) => io::ErrorKind::UnexpectedEof.into(),
                    (false, false) => HandshakeError::PlaintextServer.into(),
                });
            }
        }
        // Send no TLS alert to a plaintext client: the Java client would read it as a response size, and run out of memory.
        if !has_heard {
            has_heard = true;
            match decrypter.received[0] {
                HANDSHAKE => {}
                _ if is_server => return Err(HandshakeError::PlaintextClient.into()),
                ALERT => {}
                _ => return Err(HandshakeError::PlaintextServer.into()),
            }
        }
        if let Err(error) = decrypter.continue_handshake() {
            encrypter.try_flush(writer);
            return Err(error.into());
        }
    }
    poll_fn(|cx| encrypter.poll_flush(writer, cx)).await?;

    let certificates = decrypter.session.lock().peer_certificates().unwrap_or_default().to_vec();
    decrypter.peer_certificates = certificates;
    Ok((decrypter, encrypter))
}

/// The TLS state of the receiving side.
pub(super) struct Decrypter {
    session: Session,
    /// Bytes from the socket that the session has not seen yet.
    received: BytesMut,
    /// A TLS failure, which is reported once the records before it are read.
    failure: Option<HandshakeError>,
    /// Resolves with the reason for which reads must fail. The mutex only makes the future `Sync`.
    refusal: Option<Mutex<MaybeDone<BoxFuture<'static, String>>>>,
    pub(super) peer_certificates: Vec<CertificateDer<'static>>,
}

impl Decrypter {
    pub(super) fn fail_after(&mut self, refusal: BoxFuture<'static, String>) {
        self.refusal = Some(Mutex::new(MaybeDone::Future(refusal)));
    }

    fn check_refusal(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Some(refusal) = &mut self.refusal else { return Ok(()) };
        let mut refusal = std::pin::Pin::new(refusal.get_mut());
        let _has_output = refusal.as_mut().poll(cx);
        match refusal.output_mut() {
            Some(reason) => Err(io::Error::other(reason.clone())),
            None => Ok(()),
        }
    }

    fn is_handshaking(&self) -> bool {
        self.session.lock().is_handshaking()
    }

    fn continue_handshake(&mut self) -> Result<(), HandshakeError> {
        process(&mut self.session.lock(), &mut self.received)
    }

    /// Reads up to `len` bytes from the socket. All earlier ones are processed.
    fn poll_receive(
        &mut self,
        half: &mut back::ReadHalf,
        len: usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let mut buf = BytesMut::with_capacity(len);
        let len = ready!(pin!(half.read_buf(&mut buf)).poll(cx))?;
        self.received = buf;
        Poll::Ready(Ok(len))
    }

    /// Appends decrypted bytes to `out`, and returns their number. 0 is the end, also without a close_notify: many clients send
    /// none, and the protocols above know whether a message is complete.
    pub(super) fn poll_read(
        &mut self,
        half: &mut back::ReadHalf,
        out: &mut impl BufMut,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        self.check_refusal(cx)?;
        loop {
            // Records may have arrived with the handshake or an earlier read, in which case the socket does not become readable
            // again.
            if let Some(len) = self.decrypt(out)? {
                return Poll::Ready(Ok(len));
            }
            let len = out.remaining_mut().clamp(RECORD_BYTES_MAX, TLS_BUFFER_BYTES);
            if ready!(self.poll_receive(half, len, cx))? == 0 {
                return Poll::Ready(Ok(0));
            }
        }
    }

    /// Fills `out` from what was received. `None` if that has no complete record.
    fn decrypt(&mut self, out: &mut impl BufMut) -> io::Result<Option<usize>> {
        let mut session = self.session.lock();
        let mut copied = 0;
        while out.has_remaining_mut() {
            match session.reader().into_first_chunk() {
                Ok([]) => break,
                Ok(chunk) => {
                    let len = chunk.len().min(out.remaining_mut());
                    out.put_slice(&chunk[..len]);
                    session.reader().consume(len);
                    copied += len;
                }
                Err(_) if self.failure.is_none() && !self.received.is_empty() => {
                    self.failure = process(&mut session, &mut self.received).err();
                }
                Err(_) if copied > 0 => break,
                Err(_) => match self.failure.clone() {
                    Some(failure) => return Err(failure.into()),
                    None => return Ok(None),
                },
            }
        }
        Ok(Some(copied))
    }
}

/// Passes a part of `received` to the session.
fn process(session: &mut Connection, received: &mut BytesMut) -> Result<(), HandshakeError> {
    let taken = session.read_tls(&mut &received[..]);
    match taken.map_err(|_| HandshakeError::Protocol(rustls::Error::PeerSentOversizedRecord))? {
        len if len > 0 && len < received.len() => received.advance(len),
        // After a close_notify the session takes nothing.
        _ => *received = BytesMut::new(),
    }
    session.process_new_packets().map(drop).map_err(HandshakeError::Protocol)
}

/// The TLS state of the sending side.
pub(super) struct Encrypter(Session);

impl Encrypter {
    /// Writes all that is encrypted.
    pub(super) fn poll_flush(
        &self,
        half: &mut back::WriteHalf,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut session = self.0.lock();
        let mut socket = Socket { half, cx };
        while session.wants_write() {
            match session.write_tls(&mut socket) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Writes as much as the socket takes without waiting, before the connection closes.
    fn try_flush(&self, half: &mut back::WriteHalf) {
        let _may_fail = self.poll_flush(half, &mut Context::from_waker(Waker::noop()));
    }

    /// Encrypts up to [`TLS_BUFFER_BYTES`] of `bufs`, and returns their number.
    fn encrypt(&self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.lock().writer().write_vectored(bufs)
    }

    /// Accepts more bytes once all earlier ones are written. The accepted bytes may need a flush.
    pub(super) fn poll_write(
        &self,
        half: &mut back::WriteHalf,
        bufs: &[IoSlice<'_>],
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_flush(half, cx))?;
        let taken = self.encrypt(bufs)?;
        if let Poll::Ready(Err(error)) = self.poll_flush(half, cx) {
            return Poll::Ready(Err(error));
        }
        Poll::Ready(Ok(taken))
    }

    pub(super) async fn write_all(
        &self,
        half: &mut back::WriteHalf,
        bufs: &mut VecDeque<Bytes>,
    ) -> io::Result<()> {
        loop {
            poll_fn(|cx| self.poll_flush(half, cx)).await?;
            while bufs.front().is_some_and(Bytes::is_empty) {
                bufs.pop_front();
            }
            if bufs.is_empty() {
                return Ok(());
            }
            self.encrypt_front(bufs)?;
            if bufs.is_empty() {
                // If the future is cancelled now, this empty buffer tells the caller that encrypted bytes are still unsent.
                bufs.push_back(Bytes::new());
            }
        }
    }

    /// Encrypts the first bytes of `bufs`, and removes them.
    fn encrypt_front(&self, bufs: &mut VecDeque<Bytes>) -> io::Result<()> {
        let slices: Vec<IoSlice<'_>> = bufs.iter().take(GATHER_MAX).map(|buf| IoSlice::new(buf)).collect();
        let mut taken = self.encrypt(&slices)?;
        if taken == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        while let Some(front) = bufs.front_mut() {
            if taken < front.len() {
                front.advance(taken);
                break;
            }
            taken -= front.len();
            bufs.pop_front();
        }
        Ok(())
    }

    /// Reads, encrypts and writes the range, [`TLS_BUFFER_BYTES`] at a time.
    pub(super) async fn send_file(
        &self,
        half: &mut back::WriteHalf,
        file: &disk::File,
        pos: u64,
        len: u64,
    ) -> io::Result<()> {
        let mut at = pos;
        let end = pos + len;
        while at < end {
            let len = (end - at).min(TLS_BUFFER_BYTES as u64) as usize;
            let chunk = match file.read_cached(at, len) {
                Some(cached) => cached?,
                None => file.read_at(at, len).await?,
            };
            if chunk.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            at += chunk.len() as u64;
            self.write_all(half, &mut VecDeque::from([chunk])).await?;
        }
        Ok(())
    }

    /// Sends a close_notify, and ends the direction.
    pub(super) fn poll_shutdown(
        &self,
        half: &mut back::WriteHalf,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.lock().send_close_notify();
        ready!(self.poll_flush(half, cx))?;
        half.poll_shutdown(cx)
    }

    /// Sends a close_notify or an error alert, if that is possible without blocking.
    pub(super) fn close(&self, half: &mut back::WriteHalf) {
        self.0.lock().send_close_notify();
        self.try_flush(half);
    }
}

/// A socket as `rustls` writes to it: `WouldBlock` stands for `Pending`.
struct Socket<'a, 'b> {
    half: &'a mut back::WriteHalf,
    cx: &'a mut Context<'b>,
}

impl Write for Socket<'_, '_> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(buf)])
    }

    fn write_vectored(&mut self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        match self.half.poll_write(self.cx, bufs) {
            Poll::Ready(written) => written,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
