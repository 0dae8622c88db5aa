//! Terminal and pipe operations that the standard library lacks.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;

/// The longest line that a terminal passes on.
const LINE_BYTES_MAX: usize = 4096;

/// Returns whether the reader has closed standard output. A failed write would also show this, but there may be nothing to write
/// for hours.
pub fn is_output_closed() -> bool {
    let mut polled = libc::pollfd { fd: libc::STDOUT_FILENO, events: 0, revents: 0 };
    // SAFETY: `polled` is one valid entry, and the call does not wait.
    let ready = unsafe { libc::poll(&mut polled, 1, 0) };
    ready > 0 && polled.revents & (libc::POLLERR | libc::POLLHUP) != 0
}

/// Reads a line from the terminal without showing it.
#[expect(clippy::disallowed_methods, reason = "the terminal is no file of a node")]
pub fn ask_secret(prompt: &str) -> io::Result<Vec<u8>> {
    let mut terminal = File::options().read(true).write(true).open("/dev/tty")?;
    // SAFETY: all zeros are a valid `termios`, and `tcgetattr` only writes to it.
    let mut usual: libc::termios = unsafe { std::mem::zeroed() };
    // SAFETY: the descriptor is open.
    if unsafe { libc::tcgetattr(terminal.as_raw_fd(), &mut usual) } != 0 {
        return Err(io::Error::last_os_error());
    }

    // Make Ctrl-C end the line instead of killing the process, which would leave the terminal's echo disabled.
    let mut hidden = usual;
    hidden.c_lflag = (usual.c_lflag | libc::ICANON | libc::ECHONL) & !(libc::ECHO | libc::ISIG);
    hidden.c_cc[libc::VEOL] = usual.c_cc[libc::VINTR];
    set_mode(&terminal, &hidden)?;
    let mut line = vec![0; LINE_BYTES_MAX];
    let read = terminal.write_all(prompt.as_bytes()).and_then(|()| terminal.read(&mut line));
    set_mode(&terminal, &usual)?;
    line.truncate(read?);
    match line.pop() {
        Some(b'\n') => Ok(line),
        _ => Err(io::ErrorKind::Interrupted.into()),
    }
}

fn set_mode(terminal: &File, mode: &libc::termios) -> io::Result<()> {
    // SAFETY: the descriptor is open, and `tcsetattr` only reads `mode`.
    match unsafe { libc::tcsetattr(terminal.as_raw_fd(), libc::TCSANOW, mode) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
