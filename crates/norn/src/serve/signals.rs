//! SIGTERM and SIGINT: the first signal starts a clean shutdown, a later one ends the process immediately. SIGHUP is ignored.

use std::io;

use norn_env::clock::{self, Duration};
use norn_env::task::ShutdownTrigger;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::logging;

/// Signals within this time after the first one are ignored. They often belong to the same request: `timeout` signals its
/// child and then the whole process group, and a terminal and a supervisor may both send one.
const REPEAT_PERIOD: Duration = Duration::from_secs(1);

/// Ignores SIGHUP, so that closing the terminal does not kill the process in the middle of a write.
pub fn ignore_hangup() {
    // SAFETY: `SIG_IGN` installs no signal handler.
    unsafe { libc::signal(libc::SIGHUP, libc::SIG_IGN) };
}

/// The handlers of the signals.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    /// Installs the handlers, which replace the default of ending the process.
    pub fn catch() -> io::Result<Signals> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Starts the shutdown at the first signal, and ends the process at a signal after [`REPEAT_PERIOD`].
    pub async fn watch(self, trigger: ShutdownTrigger) {
        let second = watch(self, trigger, REPEAT_PERIOD).await;
        tracing::warn!(signal = second, "exiting immediately; the next startup will recover the logs");
        logging::flush();
        // The exit status that shells use for a process ended by this signal.
        std::process::exit(128 + second);
    }
}

/// A source of signals.
trait Source: Send {
    /// Returns the number of the next signal.
    fn next(&mut self) -> impl Future<Output = i32> + Send;
}

impl Source for Signals {
    async fn next(&mut self) -> i32 {
        loop {
            norn_env::select! {
                _ = self.terminate.recv() => return SignalKind::terminate().as_raw_value(),
                _ = self.interrupt.recv() => return SignalKind::interrupt().as_raw_value(),
                _ = self.hangup.recv() => {}
            }
            tracing::info!(
                "ignored SIGHUP: key files are reloaded when they change, and the settings file is read only at startup"
            );
        }
    }
}

/// Signals `trigger` at the first signal. Returns the next one that is received after `repeat_period`.
async fn watch(mut source: impl Source, trigger: ShutdownTrigger, repeat_period: Duration) -> i32 {
    let first = source.next().await;
    tracing::info!(
        signal = first,
        "shutting down; another signal after {repeat_period:?} ends the process immediately"
    );
    let repeats_end = clock::now() + repeat_period;
    trigger.signal();
    loop {
        let another = source.next().await;
        if clock::now() >= repeats_end {
            return another;
        }
        tracing::info!(
            signal = another,
            "ignored a signal shortly after the first one, the shutdown continues"
        );
    }
}

#[cfg(test)]
mod tests {
    use norn_env::task;
    use tokio::sync::mpsc;

    use super::*;

    struct Sent(mpsc::Receiver<i32>);

    impl Source for Sent {
        async fn next(&mut self) -> i32 {
            self.0.recv().await.unwrap()
        }
    }

    #[tokio::test]
    async fn signals_shortly_after_the_first_are_ignored() {
        const SHORT: Duration = Duration::from_millis(200);
        let (send, signals) = mpsc::channel(8);
        let (trigger, mut shutdown) = task::shutdown();
        let watching = task::spawn("signals", watch(Sent(signals), trigger, SHORT));
        for signal in [15, 16, 17] {
            send.send(signal).await.unwrap();
        }
        shutdown.signaled().await;
        clock::sleep(SHORT).await;
        assert!(!watching.is_finished(), "these signals followed the first one at once");
        send.send(18).await.unwrap();
        assert_eq!(watching.await.unwrap(), 18);
    }
}
