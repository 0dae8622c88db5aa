//! The application of `--app`: starts it, restarts it after a crash or an error, and stops it.

use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use norn_env::clock::{self, Duration};
use serde::Serialize;

use super::cluster::Nodes;
use super::error::{DevError, NOT_EXECUTABLE, NOT_FOUND};
use super::faults::{self, AppExit, Member, SharedSchedule};
use super::process::{Child, Children, app_tree, shell_status};
use super::workload::{Environment, GRACE};
use crate::output::{note, warn};

/// The pause before a restart. It also lets the relays finish with the last requests of the former process.
pub(super) const RESTART_PAUSE: Duration = Duration::from_millis(200);
/// How long the removal of the former process's group members may delay a restart.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(15);

/// The history of the application in one run. Its crashes are among the faults.
#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct History {
    /// The restarts after an exit with an error.
    pub restarts: u32,
    /// The exit status, if the application has exited by itself and was not restarted.
    pub status: Option<u8>,
}

impl History {
    pub fn has_failed(self) -> bool {
        self.status.is_some_and(|status| status != 0)
    }
}

pub(super) struct Application {
    /// A command line for `sh -c`.
    pub script: OsString,
    pub restarts_max: u32,
    pub environment: Environment,
    pub children: Children,
    pub nodes: Nodes,
    pub shared_schedule: SharedSchedule,
    /// The first process of the latest start.
    pub process: RefCell<Option<Child>>,
    pub history: Cell<History>,
}

impl Application {
    /// Runs the application until it exits with status 0, or with an error after its last restart.
    /// Dropping the future leaves the application running, without further restarts.
    pub async fn run(&self) -> Result<(), DevError> {
        loop {
            let (status, exit) = self.run_once().await?;
            if !exit.is_crash && !self.restarts_after(status)? {
                self.shared_schedule.update(|schedule| schedule.has_app_finished = true);
                return Ok(());
            }
            clock::sleep(RESTART_PAUSE).await;
            self.remove_members(&exit.members).await;
        }
    }

    async fn run_once(&self) -> Result<(u8, AppExit), DevError> {
        let mut command = Command::new("sh");
        command.arg("-c").arg(&self.script).stdin(Stdio::null()).process_group(0);
        self.environment.apply_to(&mut command);
        let failed = |source| DevError::Command { program: "sh".to_owned(), source };
        let child = self.children.spawn(command).map_err(failed)?;

        let pid = child.pid().expect("no task reaps the child before the next await");
        self.process.replace(Some(child.clone()));
        self.shared_schedule.update(|schedule| schedule.app_started(pid));

        let status = shell_status(child.exited().await);
        let mut exit = AppExit::default();
        self.shared_schedule.update(|schedule| exit = schedule.app_exited());
        app_tree::kill(pid).await;
        Ok((status, exit))
    }

    /// Records an exit that no fault has caused, and returns whether a restart follows.
    fn restarts_after(&self, status: u8) -> Result<bool, DevError> {
        // These statuses are the shell's, and no restart would help.
        if status == NOT_EXECUTABLE || status == NOT_FOUND {
            return Err(DevError::App { script: self.script.to_string_lossy().into_owned(), status });
        }

        let mut history = self.history.get();
        if status != 0 && history.restarts < self.restarts_max {
            history.restarts += 1;
            let progress = format!("restart {} of {}", history.restarts, self.restarts_max);
            note(&format!("norn dev: the application exited with status {status}; {progress}"));
        } else {
            history.status = Some(status);
        }
        self.history.set(history);
        Ok(history.status.is_none())
    }

    /// Saves the next process the wait for the session timeout, which is 45 s by default.
    async fn remove_members(&self, members: &[Member]) {
        let removal = Box::pin(faults::remove_members(&self.nodes, members));
        let reason = match clock::timeout_at(clock::now() + REMOVAL_TIMEOUT, removal).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the coordinator did not respond in time".to_owned(),
        };
        warn(&format!(
            "the restarted application may wait for the session timeout of its former members: {reason}"
        ));
    }

    /// The ids of the application's processes.
    pub fn pids(&self) -> Vec<i32> {
        let leader = self.process.borrow().as_ref().and_then(Child::pid);
        leader.into_iter().flat_map(app_tree::pids).collect()
    }

    /// Sends SIGTERM, and kills the processes that outlast the grace period. The test command must have ended.
    pub async fn stop(&self) {
        let Some(child) = self.process.take() else { return };
        let nodes = || self.nodes.pids();
        self.children.signal_all_except(&child, nodes, libc::SIGTERM, clock::now() + GRACE).await;
        self.children.kill_all_except(nodes).await;
    }
}
