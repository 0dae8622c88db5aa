//! Ctrl-C and SIGTERM for commands that have something to finish: a commit of offsets, or the abort of a transaction.

use norn_env::clock::{self, Duration};
use norn_env::task::{self, Handle, Shutdown};
use tokio::signal::unix::{signal, SignalKind};

use crate::failed::Failed;

/// How long a command may take to finish after a signal.
const GRACE: Duration = Duration::from_secs(20);
/// A terminal and a supervisor may both send a signal for one request, so only a later one ends the process at once.
const REPEAT_PERIOD: Duration = Duration::from_secs(1);
/// The status that shells give a process that Ctrl-C has ended.
const INTERRUPTED: i32 = 130;

/// Catches both signals while the handle exists. The first one is passed on, and the next ends the process.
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
