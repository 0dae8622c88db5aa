//! Handles Ctrl-C and SIGTERM for commands that must clean up, by committing offsets or aborting a transaction.

use norn_env::clock::{self, Duration};
use norn_env::task::{self, Handle, Shutdown};
use tokio::signal::unix::{SignalKind, signal};

use crate::failed::Failed;

/// How long a command may take to finish after a signal.
const GRACE: Duration = Duration::from_secs(20);
/// The period in which a repeated signal is ignored. A terminal and a supervisor may both send a signal for the same stop
/// request.
const REPEAT_PERIOD: Duration = Duration::from_secs(1);
/// The exit status that shells report for a process killed by Ctrl-C.
const INTERRUPTED: i32 = 130;

/// Catches both signals while the returned handle exists. The first signal triggers the returned `Shutdown`, and a later one
/// exits the process.
pub fn catch() -> Result<(Handle<()>, Shutdown), Failed> {
    let listen =
        |kind| signal(kind).map_err(|error| Failed::because(format!("could not catch signals: {error}")));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let (trigger, interrupted) = task::shutdown();
    let watch = task::spawn::<()>("signals", async move {
        norn_env::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        trigger.signal();
        let since = clock::now();
        loop {
            norn_env::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
                () = clock::sleep_until(since + GRACE) => {}
            }
            if clock::now() >= since + REPEAT_PERIOD {
                std::process::exit(INTERRUPTED);
            }
        }
    });
    Ok((watch, interrupted))
}
