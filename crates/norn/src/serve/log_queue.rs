//! The queue of log lines for standard error.
//!
//! Logging puts a line into a bounded queue and never blocks. One thread writes the lines. If a reader stalls, a pipe is
//! closed or a disk is full, lines are lost, but the broker continues. Lost lines are counted, and their number is logged
//! when lines can be written again.
//!
//! `tracing-appender` limits lines instead of bytes, and does not count failed writes. If its queue is full at exit, it prints to
//! standard output, which may be the same stalled pipe.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Condvar, PoisonError};
use std::time::Duration;

use norn_env::sync::{Mutex, MutexGuard};

/// The maximum size of the queue. It holds warnings of several minutes, and is small compared with a broker's memory.
const QUEUED_BYTES_MAX: usize = 4 << 20;

/// Pause before a retry if standard error is non-blocking and full.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

pub(super) struct LogQueue {
    state: Mutex<State>,
    /// Signaled when a line is added.
    added: Condvar,
    /// Signaled when all lines are written or lost.
    empty: Condvar,
}

struct State {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// Whether the thread is writing a line that it has removed.
    writing: bool,
    /// Lines lost since their number was last logged.
    lost: u64,
}

impl LogQueue {
    pub const fn new() -> LogQueue {
        let state = State { lines: VecDeque::new(), bytes: 0, writing: false, lost: 0 };
        LogQueue { state: Mutex::new(state), added: Condvar::new(), empty: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Adds a line, or drops it if the queue is full. Never blocks.
    fn push(&self, line: &[u8]) {
        let mut state = self.lock();
        if state.bytes + line.len() > QUEUED_BYTES_MAX {
            state.lost += 1;
            return;
        }
        state.bytes += line.len();
        state.lines.push_back(line.to_vec());
        drop(state);
        self.added.notify_one();
    }

    /// Waits until all lines are written or lost, or until the timeout.
    pub fn flush(&self, timeout: Duration) {
        let busy = |state: &mut State| state.writing || !state.lines.is_empty();
        let _result = self.empty.wait_timeout_while(self.lock(), timeout, busy);
    }

    /// Writes the lines forever, on the calling thread. `log_lost` logs the number of lost lines.
    pub fn write_to(&self, out: &mut impl Write, log_lost: impl Fn(u64)) -> ! {
        let mut is_mid_line = false;
        loop {
            let line = self.next();
            let written = write_line(out, &line, &mut is_mid_line);
            let mut state = self.lock();
            if !written {
                state.lost += 1;
                continue;
            }
            // While the queue is nearly full, the message about lost lines could be lost as well.
            if state.lost > 0 && state.bytes <= QUEUED_BYTES_MAX / 2 {
                let lost = std::mem::take(&mut state.lost);
                drop(state);
                log_lost(lost);
            }
        }
    }

    fn next(&self) -> Vec<u8> {
        let mut state = self.lock();
        state.writing = false;
        loop {
            if let Some(line) = state.lines.pop_front() {
                state.bytes -= line.len();
                state.writing = true;
                return line;
            }
            self.empty.notify_all();
            state = self.added.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

/// Writes one line. Returns false if it is lost. `is_mid_line` is set if the previous line was only written in part, so that
/// this one must start with a line end.
fn write_line(out: &mut impl Write, line: &[u8], is_mid_line: &mut bool) -> bool {
    if *is_mid_line {
        if write_some(out, b"\n") == 0 {
            return false;
        }
        *is_mid_line = false;
    }
    let written = write_some(out, line);
    *is_mid_line = (1..line.len()).contains(&written);
    written == line.len()
}

/// Writes until an error. Returns the number of written bytes.
fn write_some(out: &mut impl Write, bytes: &[u8]) -> usize {
    let mut written = 0;
    while written < bytes.len() {
        match out.write(&bytes[written..]) {
            Ok(0) => break,
            Ok(some) => written += some,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::sleep(RETRY_PAUSE),
            Err(_) => break,
        }
    }
    written
}

/// Adds each written line to the queue.
pub(super) struct LineWriter(&'static LogQueue);

impl Write for LineWriter {
    /// `tracing_subscriber` writes a complete line at once.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl tracing_subscriber::fmt::MakeWriter<'_> for &'static LogQueue {
    type Writer = LineWriter;

    fn make_writer(&self) -> LineWriter {
        LineWriter(self)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Instant;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// An output that accepts `space_left` bytes and then fails. While it is `stalled`, writes block.
    #[derive(Clone, Default)]
    struct Fake(Arc<(Mutex<FakeState>, Condvar)>);

    #[derive(Default)]
    struct FakeState {
        content: Vec<u8>,
        space_left: usize,
        stalled: bool,
    }

    impl Fake {
        fn set(&self, space_left: usize, stalled: bool) {
            let mut state = self.0.0.lock();
            state.space_left = space_left;
            state.stalled = stalled;
            self.0.1.notify_all();
        }

        fn content(&self) -> String {
            String::from_utf8(self.0.0.lock().content.clone()).unwrap()
        }
    }

    impl Write for Fake {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let mut state = self.0.1.wait_while(self.0.0.lock(), |state| state.stalled).unwrap();
            let written = bytes.len().min(state.space_left);
            state.space_left -= written;
            state.content.extend_from_slice(&bytes[..written]);
            match written {
                0 => Err(io::ErrorKind::StorageFull.into()),
                _ => Ok(written),
            }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// A queue whose thread writes to `file`, and ends with the test process.
    fn queue(file: &Fake) -> &'static LogQueue {
        let queue: &'static LogQueue = Box::leak(Box::new(LogQueue::new()));
        let mut out = file.clone();
        std::thread::spawn(move || {
            queue.write_to(&mut out, |lost| queue.push(format!("lost {lost}\n").as_bytes()))
        });
        queue
    }

    #[test]
    fn all_lines_are_written_when_the_flush_returns() {
        let file = Fake::default();
        file.set(usize::MAX, false);
        let queue = queue(&file);
        let logged: String = (0..1000).map(|i| format!("line {i}\n")).collect();
        for line in logged.split_inclusive('\n') {
            queue.push(line.as_bytes());
        }
        queue.flush(TIMEOUT);
        assert_eq!(file.content(), logged);
    }

    #[test]
    fn lines_are_lost_on_a_full_disk_and_their_number_is_logged_when_it_has_space() {
        let file = Fake::default();
        file.set(6, false);
        let queue = queue(&file);
        for line in ["one\n", "torn\n", "lost\n"] {
            queue.push(line.as_bytes());
        }
        queue.flush(TIMEOUT);
        assert_eq!(file.content(), "one\nto");
        file.set(usize::MAX, false);
        queue.push(b"two\n");
        queue.flush(TIMEOUT);
        assert_eq!(file.content(), "one\nto\ntwo\nlost 2\n");
    }

    #[test]
    fn a_stalled_reader_blocks_nobody_and_only_lines_above_the_limit_are_lost() {
        let file = Fake::default();
        file.set(usize::MAX, true);
        let queue = queue(&file);
        let line = [&[b'x'; 1023][..], b"\n"].concat();
        for _ in 0..3 * QUEUED_BYTES_MAX / line.len() {
            queue.push(&line);
        }
        assert!(queue.lock().bytes <= QUEUED_BYTES_MAX);

        let before = Instant::now();
        queue.flush(Duration::from_millis(20));
        assert!(before.elapsed() < TIMEOUT, "the flush has no timeout");
        file.set(usize::MAX, false);
        queue.flush(TIMEOUT);
        let content = file.content();
        let lost = content.lines().filter_map(|line| line.strip_prefix("lost ")?.parse::<usize>().ok());
        let whole = content.lines().filter(|line| line.len() == 1023).count();
        let lost = lost.sum::<usize>();
        assert_eq!(whole + lost, 3 * QUEUED_BYTES_MAX / line.len());
        assert!(lost > 0 && whole >= QUEUED_BYTES_MAX / line.len());
    }
}
