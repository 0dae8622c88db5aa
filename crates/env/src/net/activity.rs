//! Lets another task see whether a connection is waiting for its peer, or for this process.

use std::os::fd::RawFd;
use std::sync::Arc;

use crate::clock::Instant;
use crate::sync::Mutex;

/// The incoming traffic of one connection. The default shows none, and so does a simulated connection.
#[derive(Clone, Default)]
pub struct Activity(Arc<Mutex<Traffic>>);

#[derive(Default)]
struct Traffic {
    /// Cleared before the socket is closed.
    socket: Option<RawFd>,
    read_at: Option<Instant>,
}

impl Activity {
    /// Returns whether bytes have arrived that this process has not read yet.
    pub fn has_unread(&self) -> bool {
        let traffic = self.0.lock();
        let Some(fd) = traffic.socket else { return false };
        let mut requested = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
        // SAFETY: the lock keeps the descriptor open, and the one entry is a local. The call does not wait.
        unsafe { libc::poll(&mut requested, 1, 0) > 0 }
    }

    /// Returns the time at which this process last read from the connection.
    pub fn read_at(&self) -> Option<Instant> {
        self.0.lock().read_at
    }
}

/// The socket's end of an [`Activity`]. Its owner drops it before the socket.
#[cfg(not(madsim))]
pub(super) struct Reporter(Activity);

#[cfg(not(madsim))]
impl Reporter {
    pub fn new(socket: RawFd) -> Self {
        let traffic = Traffic { socket: Some(socket), read_at: None };
        Reporter(Activity(Arc::new(Mutex::new(traffic))))
    }

    pub fn activity(&self) -> Activity {
        self.0.clone()
    }

    pub fn note_read(&self) {
        let Activity(traffic) = &self.0;
        let is_watched = Arc::strong_count(traffic) > 1;
        if is_watched {
            traffic.lock().read_at = Some(crate::clock::now());
        }
    }
}

#[cfg(not(madsim))]
impl Drop for Reporter {
    fn drop(&mut self) {
        let Activity(traffic) = &self.0;
        traffic.lock().socket = None;
    }
}
