//! The user's command while it runs: passes signals on to it, and ends it at its timeout.

use norn_env::clock::{self, Duration};

use super::process::{shell_status, status_of_signal, Child, Interrupts};
use crate::output::note;

/// How long the command may take to end after a signal. Docker kills a container after twice this time.
const GRACE: Duration = Duration::from_secs(5);
/// `timeout` of coreutils has the same status.
const TIMED_OUT: u8 = 124;

/// Waits for the command, and returns its status. The caller kills the processes that still run then.
pub(super) async fn wait(command: &Child, timeout_s: Option<u32>, interrupts: &mut Interrupts) -> u8 {
    norn_env::select! {
        status = command.exited() => shell_status(status),
        signal = interrupts.next_to_forward() => end(command, signal).await,
        seconds = elapsed(timeout_s) => {
            note(&format!("norn dev: the command has not ended within {seconds} s (--timeout)"));
            end(command, libc::SIGTERM).await;
            TIMED_OUT
        }
    }
}

async fn elapsed(timeout_s: Option<u32>) -> u32 {
    let Some(seconds) = timeout_s else { return std::future::pending().await };
    clock::idle_for(Duration::from_secs(seconds.into())).await;
    seconds
}

async fn end(command: &Child, signal: i32) -> u8 {
    command.signal(signal);
    match clock::wait_until(clock::now() + GRACE, command.exited()).await {
        Ok(status) => shell_status(status),
        Err(_) => status_of_signal(libc::SIGKILL),
    }
}
