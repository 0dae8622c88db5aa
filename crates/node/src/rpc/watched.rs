//! Closes a connection on which no bytes have arrived for too long.
//!
//! `hyper` has a timeout for the response to each ping. On a slow link that response is queued behind a large message, although
//! bytes keep arriving. So pings only generate traffic on an idle connection, and any received byte counts as a sign of life.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures::{FutureExt, future::BoxFuture};
use hyper_util::rt::TokioIo;
use norn_env::{
    clock::{self, Duration, Instant},
    net::Io,
    stall::{Awaited, Kind, Work},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// `hyper`'s own limit for the response to a ping. It ends a connection that `hyper` does not read because it cannot write.
pub(super) const PING_TIMEOUT: Duration = Duration::from_secs(600);

/// A connection whose reads fail if no byte arrives for too long.
pub(super) struct Watched {
    io: Io,
    silence_max: Duration,
    heard_at: Instant,
    /// Fires at the end of the allowed silence, or earlier, since it is not reset for each read.
    alarm: BoxFuture<'static, ()>,
}

/// The connection for `hyper`.
pub(super) fn watch(io: Io, silence_max: Duration) -> TokioIo<Watched> {
    let heard_at = clock::now();
    TokioIo::new(Watched {
        io,
        silence_max,
        heard_at,
        alarm: clock::idle_until(heard_at + silence_max).boxed(),
    })
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(read) = Pin::new(&mut self.io).poll_read(cx, buf) {
            self.heard_at = clock::now();
            return Poll::Ready(read);
        }
        loop {
            ready!(self.alarm.poll_unpin(cx));
            let deadline = self.heard_at + self.silence_max;
            self.alarm = clock::idle_until(deadline).boxed();
            if deadline <= clock::now() {
                Work::new("hear from a node", Awaited::Anything).report(Kind::Expired, self.silence_max);
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
    }
}

impl AsyncWrite for Watched {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
