//! The life of one cluster: its start, the user's command, the report, and its end.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use norn_env::clock::{self, Duration};

use super::application::Application;
use super::args::RunArgs;
use super::cluster::{DataDir, Launcher, Nodes};
use super::error::DevError;
use super::faults::Faults;
use super::outcome::{Outcome, FAILED};
use super::ports::{self, Ports};
use super::process::{Children, Interrupts};
use super::report::{Report, Reporter};
use super::seeds;
use crate::client::through_failover;
use crate::columns::count;
use crate::output::{note, print, warn};
use crate::topic::initial;

/// How long a cluster may take to become healthy at its start. That may include the recovery of `--data` on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs clusters, one after the other.
pub(super) struct Runner<'a> {
    pub args: &'a RunArgs,
    /// The directory for temporary data, which exists only without `--data`.
    pub scratch: &'a Path,
    /// This binary, which the nodes run too.
    pub program: PathBuf,
    /// The process group that the command joins.
    pub command_group: i32,
    pub children: Children,
    pub interrupts: Interrupts,
}

/// The nodes, with all that stands between them and the application.
struct Cluster {
    nodes: Nodes,
    faults: Faults,
    reporter: Reporter,
    control_url: String,
}

impl Runner<'_> {
    /// Runs a new cluster to its end, prints the outcome, and returns the exit status.
    pub async fn run(&mut self, seed: Option<u64>) -> Result<u8, DevError> {
        let Ports { listeners, addresses, control_url, reserved: _reserved } = ports::bind(self.args)?;
        let data = match &self.args.data {
            Some(path) => DataDir::kept(path, self.args.nodes)?,
            None => DataDir::temporary(self.scratch)?,
        };
        let launcher = Launcher {
            program: self.program.clone(),
            directory: data.path().to_owned(),
            overrides: self.args.set.clone(),
            children: self.children.clone(),
        };
        let nodes = Nodes::new(launcher, addresses);
        let (reporter, examiner) = Reporter::start();
        let faults = Faults::start(listeners, nodes.clone(), seed, reporter.clone());
        let examining = Box::pin(examiner.serve(nodes.clone(), faults.board()));
        let mut cluster = Cluster { nodes: nodes.clone(), faults, reporter, control_url };

        let result = norn_env::select! {
            error = nodes.unasked_exit() => Err(DevError::Node(error)),
            never = examining => match never {},
            result = self.test(&mut cluster, seed) => result,
        };

        if seed.is_some()
            && matches!(result, Err(DevError::Node(_) | DevError::Fault(_) | DevError::Client(_)))
        {
            self.print(cluster.outcome(seed, FAILED, None, Report::of_failed_cluster()));
        }

        // Only data that are kept need a clean shutdown, for which the nodes still need their relays.
        if result.is_ok() && self.args.data.is_some() {
            nodes.stop_all().await?;
        }
        drop(cluster);
        self.children.kill_all_except(Vec::new).await;
        result
    }

    async fn test(&mut self, cluster: &mut Cluster, seed: Option<u64>) -> Result<u8, DevError> {
        let args = self.args;
        let began = clock::now();
        norn_env::select! {
            signal = self.interrupts.next() => return Err(DevError::Interrupted(signal)),
            started = cluster.start(args) => started?,
        }
        let seconds = (clock::now() - began).as_secs_f64();
        let of_seed = seed.map(|seed| format!(", with the faults of seed {seed}")).unwrap_or_default();
        note(&format!("norn dev: {} ready in {seconds:.1} s{of_seed}", count(args.nodes.into(), "node")));

        let command_status = self.serve(cluster).await?;
        if (seed.is_some() || args.strict) && !cluster.reporter.has_seen_client() {
            warn("no client has connected, so nothing was tested: read the address from KAFKA_BOOTSTRAP_SERVERS");
        }
        let report = norn_env::select! {
            signal = self.interrupts.repeated() => return Err(DevError::Interrupted(signal)),
            finished = cluster.finish() => finished?,
        };

        let mut status = command_status.unwrap_or(0);
        if status == 0 && args.strict && report.has_findings() {
            status = FAILED;
        }
        if status == 0 && args.require_coverage && !report.is_covered() {
            warn("the report is incomplete or has checked nothing, which --require-coverage does not allow");
            status = FAILED;
        }
        self.print(cluster.outcome(seed, status, command_status, report));
        if status != 0 && self.interrupts.received().is_some() {
            note("norn dev: interrupted");
        }
        Ok(status)
    }

    fn print(&self, mut outcome: Outcome) {
        if outcome.status != 0 && self.interrupts.received().is_none() {
            let arguments = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned());
            outcome.repeat = outcome.seed.map(|seed| seeds::repeating(arguments, seed));
        }
        outcome.print(self.args.json);
    }

    /// Runs the command and returns its status. Without a command, waits for a signal.
    async fn serve(&mut self, cluster: &Cluster) -> Result<Option<u8>, DevError> {
        let servers = cluster.nodes.bootstrap_servers();
        let Some((program, arguments)) = self.args.command.split_first() else {
            print(&format!("KAFKA_BOOTSTRAP_SERVERS={servers}\nNORN_DEV_URL={}\n", cluster.control_url));
            self.interrupts.next().await;
            return Ok(None);
        };

        let mut command = Command::new(program);
        command.args(arguments).process_group(self.command_group);
        command.env("KAFKA_BOOTSTRAP_SERVERS", &servers);
        command.env("NORN_BOOTSTRAP_SERVER", &servers);
        command.env("NORN_DEV_URL", &cluster.control_url);
        let failed = |source| DevError::Command { program: program.to_string_lossy().into_owned(), source };
        let command = self.children.spawn(command).map_err(failed)?;
        let application = Application { command, children: &self.children, nodes: &cluster.nodes };
        Ok(Some(application.wait(self.args.timeout, &mut self.interrupts).await))
    }
}

impl Cluster {
    async fn start(&self, args: &RunArgs) -> Result<(), DevError> {
        let deadline = clock::now() + START_TIMEOUT;
        for id in self.nodes.ids() {
            self.nodes.start(id).await?;
        }
        self.nodes.until_healthy(deadline).await?;

        let mut client = self.nodes.client().await?;
        if !args.topics.is_empty() {
            through_failover(async || initial::create(&mut client, &args.topics).await).await?;
            self.nodes.until_healthy(deadline).await?;
        }
        if args.data.is_some() {
            through_failover(async || self.reporter.skip_earlier_data(&mut client).await).await?;
        }
        self.nodes.admit_clients();
        Ok(())
    }

    async fn finish(&mut self) -> Result<Report, DevError> {
        self.faults.finish().await?;
        Ok(self.reporter.since(0).await)
    }

    fn outcome(&self, seed: Option<u64>, status: u8, command_status: Option<u8>, report: Report) -> Outcome {
        let faults = self.faults.struck();
        let missed_faults = self.faults.missed();
        Outcome { seed, status, command_status, repeat: None, faults, missed_faults, report }
    }
}
