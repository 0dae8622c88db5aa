//! Detects that the pipe on standard output is closed.

use std::io;
use std::os::fd::AsFd;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Returns whether the reader has closed standard output. A failed write would also show this, but there may be nothing to write
/// for hours.
pub fn is_output_closed() -> bool {
    let output = io::stdout();
    let mut polled = [PollFd::new(output.as_fd(), PollFlags::empty())];
    let is_ready = poll(&mut polled, PollTimeout::ZERO).is_ok_and(|ready| ready > 0);
    let events = polled[0].revents().unwrap_or(PollFlags::empty());
    is_ready && events.intersects(PollFlags::POLLERR | PollFlags::POLLHUP)
}
