//! The user's command while it runs: passes signals on to it, and ends it at its timeout.

use norn_env::clock::{self, Duration};

use super::cluster::Nodes;
use super::process::{shell_status, status_of_signal, Child, Children, Interrupts};
use crate::output::note;

/// How long the command may take to end after a signal. Docker kills a container after twice this time.
const GRACE: Duration = Duration::from_secs(5);
/// `timeout` of coreutils has the same status.
const TIMED_OUT: u8 = 124;

pub(super) struct Application<'a> {
    pub command: Child,
    pub children: &'a Children,
    pub nodes: &'a Nodes,
}

impl Application<'_> {
    /// Waits for the command, and returns its status. Kills the processes that it has left behind.
    pub async fn wait(self, timeout_s: Option<u32>, interrupts: &mut Interrupts) -> u8 {
        let status = norn_env::select! {
            status = self.command.exited() => shell_status(status),
            signal = interrupts.next_to_forward() => self.end(signal).await,
            seconds = elapsed(timeout_s) => {
                note(&format!("norn dev: the command has not ended within {seconds} s (--timeout)"));
                self.end(libc::SIGTERM).await;
                TIMED_OUT
            }
        };

        // A process that the command has left behind could go on writing records while the report reads the logs.
        self.children.kill_all_except(|| self.nodes.pids()).await;
        status
    }

    /// Signals all processes of the command, since a shell passes no signal on to the test that it runs.
    async fn end(&self, signal: i32) -> u8 {
        let deadline = clock::now() + GRACE;
        self.children.signal_all_except(&self.command, || self.nodes.pids(), signal, deadline).await;
        self.command.status().map_or(status_of_signal(libc::SIGKILL), shell_status)
    }
}

async fn elapsed(timeout_s: Option<u32>) -> u32 {
    let Some(seconds) = timeout_s else { return std::future::pending().await };
    clock::idle_for(Duration::from_secs(seconds.into())).await;
    seconds
}
