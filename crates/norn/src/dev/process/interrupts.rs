//! The signals that the worker gets from the supervisor.

use std::io;

use libc::{SIGINT, SIGTERM};
use norn_env::clock::{self, Duration, Instant};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Stands for Ctrl-C, which the terminal has sent to the command too.
pub(super) const KEYBOARD: i32 = libc::SIGUSR1;
/// The worker gets this signal when the supervisor has ended.
pub(super) const ORPHANED: i32 = libc::SIGUSR2;
/// Signals within this time count as one request: `timeout` signals its child and then the whole group.
const REPEAT_PERIOD: Duration = Duration::from_secs(1);

/// Catches the signal that the supervisor was killed.
pub fn catch_orphaning() -> io::Result<Signal> {
    signal(SignalKind::from_raw(ORPHANED))
}

#[derive(Clone, Copy)]
struct Interrupt {
    signal: i32,
    is_from_keyboard: bool,
    at: Instant,
}

/// The user's requests to end.
pub struct Interrupts {
    keyboard: Signal,
    interrupt: Signal,
    terminate: Signal,
    first: Option<Interrupt>,
}

impl Interrupts {
    pub fn catch() -> io::Result<Interrupts> {
        Ok(Interrupts {
            keyboard: signal(SignalKind::from_raw(KEYBOARD))?,
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            first: None,
        })
    }

    /// The first signal that any of the waits has seen.
    pub fn received(&self) -> Option<i32> {
        self.first.map(|first| first.signal)
    }

    /// Waits for any signal.
    pub async fn next(&mut self) -> i32 {
        self.receive().await.signal
    }

    /// Waits for a signal that is not from the keyboard. The command decides what Ctrl-C means: a shell or a debugger goes on.
    pub async fn next_to_forward(&mut self) -> i32 {
        loop {
            let interrupt = self.receive().await;
            if !interrupt.is_from_keyboard {
                return interrupt.signal;
            }
        }
    }

    /// Waits for a second request, from a user who does not want to wait for the report.
    pub async fn repeated(&mut self) -> i32 {
        loop {
            let interrupt = self.receive().await;
            if self.first.is_some_and(|first| interrupt.at >= first.at + REPEAT_PERIOD) {
                return interrupt.signal;
            }
        }
    }

    async fn receive(&mut self) -> Interrupt {
        let caught = norn_env::select! {
            _ = self.terminate.recv() => SIGTERM,
            _ = self.interrupt.recv() => SIGINT,
            _ = self.keyboard.recv() => KEYBOARD,
        };
        let is_from_keyboard = caught == KEYBOARD;
        let signal = if is_from_keyboard { SIGINT } else { caught };
        let interrupt = Interrupt { signal, is_from_keyboard, at: clock::now() };
        self.first = self.first.or(Some(interrupt));
        interrupt
    }
}
