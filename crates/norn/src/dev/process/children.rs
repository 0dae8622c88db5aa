//! The worker's child processes. One task reaps them all, with the orphans that the worker adopts.
//!
//! All of this runs on one thread. A child is therefore never reaped between the check that it runs and a signal to it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus};
use std::sync::Arc;

use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::Mutex;
use norn_env::task::{self, Handle};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use super::{KILL_PAUSE, KILL_TIMEOUT, os, system};

/// The pause between two checks whether signalled processes have ended.
const END_PAUSE: Duration = Duration::from_millis(50);
/// How long a signal goes to no process whose parent still runs. Without adoption, such a process could not be found later.
const PARENTS_FIRST_FOR: Duration = Duration::from_secs(if os::CAN_ADOPT_ORPHANS { 2 } else { 0 });

type Exit = watch::Sender<Option<ExitStatus>>;

#[derive(Clone)]
pub struct Children {
    /// The spawned processes that have not ended, by their ids.
    running: Arc<Mutex<BTreeMap<i32, Exit>>>,
    /// The user's limit of open files, if the worker has raised its own. A command that calls `select` relies on a low one.
    descriptor_limit: Option<u64>,
}

impl Children {
    /// Starts the task that reaps. Each child gets `descriptor_limit` as its limit of open files.
    pub fn start(descriptor_limit: Option<u64>) -> io::Result<(Children, Handle<()>)> {
        let exits = signal(SignalKind::child())?;
        let children = Children { running: Arc::default(), descriptor_limit };
        let reaper = task::spawn("reaper", children.clone().reap(exits));
        Ok((children, reaper))
    }

    async fn reap(self, mut exits: Signal) {
        while exits.recv().await.is_some() {
            while let Some((pid, status)) = system::reap() {
                if let Some(exit) = self.running.lock().remove(&pid) {
                    exit.send_replace(Some(status));
                }
            }
        }
    }

    /// Starts a process that Linux kills when the worker ends.
    pub fn spawn(&self, mut command: Command) -> io::Result<Child> {
        let worker = std::process::id();
        let descriptor_limit = self.descriptor_limit;
        let prepare = move || {
            if let Some(limit) = descriptor_limit {
                system::set_descriptor_limit(limit)?;
            }
            system::set_ignored(libc::SIGTTOU, false);
            os::kill_at_end_of(worker)
        };
        // SAFETY: the closure only makes system calls, and allocates nothing.
        unsafe { command.pre_exec(prepare) };

        let pid = command.spawn().map(|child| child.id().cast_signed())?;
        let exit = Exit::new(None);
        self.running.lock().insert(pid, exit.clone());
        Ok(Child { pid, exit })
    }

    /// Signals each descendant but the `spared` children once, and waits until they have ended or the deadline has passed.
    ///
    /// The command comes first, and then each process whose parent has ended. A parent may pass the signal on itself, or need
    /// its children while it cleans up. A shell may also just wait for them, so the rest follows after [`PARENTS_FIRST_FOR`].
    pub async fn signal_all_except(
        &self,
        command: &Child,
        spared: impl Fn() -> Vec<i32>,
        signal: i32,
        deadline: Instant,
    ) {
        let rest_at = clock::now() + PARENTS_FIRST_FOR;
        let mut unsignalled: BTreeSet<i32> = system::descendants(&spared()).into_iter().collect();

        // The worker adopts orphans, so a descendant always has an ancestor among its children.
        let has_others = || system::children().iter().any(|pid| !spared().contains(pid));
        while has_others() && clock::now() < deadline {
            let due = match command.pid() {
                _ if clock::now() >= rest_at => system::descendants(&spared()),
                Some(pid) => vec![pid],
                None => system::children(),
            };
            for pid in due {
                if unsignalled.remove(&pid) {
                    system::send(pid, signal);
                }
            }
            clock::sleep(END_PAUSE).await;
        }
    }

    /// Kills all descendants but the `spared` children, and waits for their end. A fault may restart a spared node meanwhile.
    pub async fn kill_all_except(&self, spared: impl Fn() -> Vec<i32>) {
        let deadline = clock::now() + KILL_TIMEOUT;
        while system::kill_children(&spared()) && clock::now() < deadline {
            clock::sleep(KILL_PAUSE).await;
        }
    }
}

/// A spawned process, which may have ended.
#[derive(Clone)]
pub struct Child {
    pid: i32,
    exit: Exit,
}

impl Child {
    /// The id of the process, unless it has ended.
    pub fn pid(&self) -> Option<i32> {
        self.status().is_none().then_some(self.pid)
    }

    pub fn status(&self) -> Option<ExitStatus> {
        *self.exit.borrow()
    }

    pub fn signal(&self, signal: i32) {
        if let Some(pid) = self.pid() {
            system::send(pid, signal);
        }
    }

    pub async fn exited(&self) -> ExitStatus {
        let mut changes = self.exit.subscribe();
        loop {
            if let Some(status) = self.status() {
                return status;
            }
            changes.changed().await.expect("this child holds a sender");
        }
    }
}
