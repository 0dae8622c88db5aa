//! The user's processes in one run: the test command after `--`, and the application of `--app`.

use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::future::pending;
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::process::Command;

use norn_env::clock::{self, Duration};

use super::application::{Application, History};
use super::args::RunArgs;
use super::cluster::Nodes;
use super::error::DevError;
use super::faults::SharedSchedule;
use super::process::{Child, Children, Interrupts, shell_status, status_of_signal};
use crate::output::note;

/// How long a process may take to exit after a signal. Docker kills a container after twice this time.
pub(super) const GRACE: Duration = Duration::from_secs(5);
/// `timeout` of coreutils has the same status.
const TIMED_OUT: u8 = 124;

/// The variables that the user's processes get in addition to the inherited ones.
#[derive(Clone)]
pub(super) struct Environment(pub Vec<(&'static str, OsString)>);

impl Environment {
    pub fn apply_to(&self, command: &mut Command) {
        command.envs(self.0.iter().cloned());

        // That file has the TLS and SASL settings of another cluster. This one has neither.
        command.env_remove("NORN_COMMAND_CONFIG");
    }
}

pub(super) struct Workload<'a> {
    args: &'a RunArgs,
    environment: Environment,
    children: Children,
    nodes: Nodes,
    application: Option<Application>,
}

impl<'a> Workload<'a> {
    pub fn new(
        args: &'a RunArgs,
        environment: Environment,
        children: &Children,
        nodes: &Nodes,
        shared_schedule: &SharedSchedule,
    ) -> Self {
        let application = args.app.clone().map(|script| Application {
            script,
            restarts_max: args.restarts,
            environment: environment.clone(),
            children: children.clone(),
            nodes: nodes.clone(),
            shared_schedule: shared_schedule.clone(),
            process: RefCell::default(),
            history: Cell::default(),
        });
        Workload { args, environment, children: children.clone(), nodes: nodes.clone(), application }
    }

    /// Runs the test command in the process group `group`, and returns its status if it has one.
    /// Without a command, waits for a signal. A failure of the application ends either early.
    pub async fn run(&self, group: i32, interrupts: &mut Interrupts) -> Result<Option<u8>, DevError> {
        if self.args.command.is_empty() {
            norn_env::select! {
                _ = interrupts.next() => {}
                result = self.until_application_fails() => result?,
            }
            return Ok(None);
        }

        let mut timeout = pin!(self.until_timeout());
        if let (true, Some(application)) = (self.args.wait_for_app, &self.application) {
            norn_env::select! {
                signal = interrupts.next() => return Err(DevError::Interrupted(signal)),
                () = &mut timeout => return Ok(Some(TIMED_OUT)),
                result = application.run() => result?,
            }
            if application.history.get().has_failed() {
                return Ok(None);
            }
        }

        let command = self.spawn_command(group)?;
        let status = norn_env::select! {
            result = self.until_application_fails(), if !self.args.wait_for_app => {
                let status = self.end(&command, libc::SIGTERM).await;
                result?;
                status
            }
            status = command.exited() => shell_status(status),
            signal = interrupts.next_to_forward() => self.end(&command, signal).await,
            () = &mut timeout => {
                self.end(&command, libc::SIGTERM).await;
                TIMED_OUT
            }
        };

        // A leftover process of the command could write records while the report reads the logs.
        self.children.kill_all_except(|| self.other_pids()).await;
        Ok(Some(status))
    }

    pub async fn stop_application(&self) {
        if let Some(application) = &self.application {
            application.stop().await;
        }
    }

    pub fn application_history(&self) -> Option<History> {
        self.application.as_ref().map(|application| application.history.get())
    }

    fn spawn_command(&self, group: i32) -> Result<Child, DevError> {
        let (program, arguments) = self.args.command.split_first().expect("the run has a command");
        let mut command = Command::new(program);
        command.args(arguments).process_group(group);
        self.environment.apply_to(&mut command);
        let failed = |source| DevError::Command { program: program.to_string_lossy().into_owned(), source };
        self.children.spawn(command).map_err(failed)
    }

    /// Runs the application. Never returns if there is none, or if it exits with status 0.
    async fn until_application_fails(&self) -> Result<(), DevError> {
        let Some(application) = &self.application else { return pending().await };
        application.run().await?;
        if application.history.get().has_failed() {
            return Ok(());
        }
        pending().await
    }

    async fn until_timeout(&self) {
        let Some(seconds) = self.args.timeout else { return pending().await };
        clock::idle_for(Duration::from_secs(seconds.into())).await;
        note(&format!("norn dev: the command has not ended within {seconds} s (--timeout)"));
    }

    /// Signals all processes of the command, since a shell does not forward a signal to the test that it runs.
    async fn end(&self, command: &Child, signal: i32) -> u8 {
        let deadline = clock::now() + GRACE;
        self.children.signal_all_except(command, || self.other_pids(), signal, deadline).await;
        command.status().map_or(status_of_signal(libc::SIGKILL), shell_status)
    }

    /// The processes that do not belong to the test command.
    fn other_pids(&self) -> Vec<i32> {
        let mut pids = self.nodes.pids();
        pids.extend(self.application.iter().flat_map(Application::pids));
        pids
    }
}
