//! One run: starts a cluster, runs the user's workload against it, builds the report, and removes the cluster.

use std::path::{Path, PathBuf};

use norn_env::clock::{self, Duration};

use super::application::History;
use super::args::RunArgs;
use super::cluster::{DataDir, Launcher, Nodes};
use super::error::DevError;
use super::faults::{Faults, Schedule};
use super::outcome::{FAILED, Outcome};
use super::ports::{self, Ports};
use super::process::{Children, Interrupts};
use super::report::{Report, Reporter};
use super::seeds;
use super::workload::{Environment, Workload};
use crate::client::through_failover;
use crate::columns::count;
use crate::output::{note, print, warn};
use crate::topic::initial;

/// How long a cluster may take to become healthy at startup. That may include the recovery of `--data` on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs one cluster at a time.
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

/// The nodes with their relays and their control port.
struct Cluster {
    seed: Option<u64>,
    nodes: Nodes,
    faults: Faults,
    reporter: Reporter,
    control_url: String,
}

impl Runner<'_> {
    /// Runs a new cluster to its end, and prints the outcome.
    pub async fn run(&mut self, seed: Option<u64>) -> Result<Outcome, DevError> {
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
        let faults = Faults::start(listeners, nodes.clone(), self.schedule(seed), reporter.clone());
        let examining = Box::pin(examiner.serve(nodes.clone(), faults.shared_schedule()));
        let mut cluster = Cluster { seed, nodes: nodes.clone(), faults, reporter, control_url };

        let result = norn_env::select! {
            error = nodes.unrequested_exit() => Err(DevError::Node(error)),
            never = examining => match never {},
            result = self.test(&mut cluster, &data) => result,
        };

        if seed.is_some() && result.as_ref().is_err_and(DevError::is_of_cluster) {
            let mut outcome = cluster.outcome(Report::of_failed_cluster());
            outcome.fail(FAILED, "the cluster failed".to_owned());
            self.print(&mut outcome);
        }

        // Only kept data need a clean shutdown, during which the nodes still use their relays.
        if result.is_ok() && self.args.data.is_some() {
            nodes.stop_all().await?;
        }
        drop(cluster);
        self.children.kill_all_except(Vec::new).await;
        result
    }

    /// The command line that runs only this seed.
    pub fn repeat_command(&self, seed: Option<u64>) -> Option<String> {
        let arguments = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned());
        seed.map(|seed| seeds::repeating(arguments, seed))
    }

    fn schedule(&self, seed: Option<u64>) -> Schedule {
        let of_seed = |seed| Schedule::of_seed(seed, self.args.nodes.into(), &self.args.choice());
        let mut schedule = seed.map(of_seed).unwrap_or_default();
        schedule.has_app = self.args.app.is_some();
        schedule
    }

    async fn test(&mut self, cluster: &mut Cluster, data: &DataDir) -> Result<Outcome, DevError> {
        let args = self.args;
        let began = clock::now();
        norn_env::select! {
            signal = self.interrupts.next() => return Err(DevError::Interrupted(signal)),
            started = cluster.start(args) => started?,
        }
        let seconds = (clock::now() - began).as_secs_f64();
        let of_seed =
            cluster.seed.map(|seed| format!(", with the faults of seed {seed}")).unwrap_or_default();
        note(&format!("norn dev: {} ready in {seconds:.1} s{of_seed}", count(args.nodes.into(), "node")));

        let mut environment = cluster.environment();
        if args.app.is_some() {
            environment.0.push(("NORN_DEV_DIR", data.create_app_directory()?.into()));
        }
        if args.command.is_empty() {
            let servers = cluster.nodes.bootstrap_servers();
            print(&format!("KAFKA_BOOTSTRAP_SERVERS={servers}\nNORN_DEV_URL={}\n", cluster.control_url));
        }
        let workload = Workload::new(
            args,
            environment,
            &self.children,
            &cluster.nodes,
            &cluster.faults.shared_schedule(),
        );
        let command_status = workload.run(self.command_group, &mut self.interrupts).await?;

        let report = norn_env::select! {
            signal = self.interrupts.repeated() => return Err(DevError::Interrupted(signal)),
            finished = cluster.finish(&workload) => finished?,
        };
        let mut outcome = cluster.outcome(report);
        outcome.command_status = command_status;
        outcome.application = workload.application_history();
        self.warn_of_gaps(cluster, &outcome);
        apply_failures(args, &mut outcome);

        self.print(&mut outcome);
        if outcome.status != 0 && self.interrupts.received().is_some() {
            note("norn dev: interrupted");
        }
        Ok(outcome)
    }

    /// Warns of a run that has tested less than the user has asked for.
    fn warn_of_gaps(&self, cluster: &Cluster, outcome: &Outcome) {
        if (cluster.seed.is_some() || self.args.strict) && !cluster.reporter.has_seen_client() {
            warn(
                "no client has connected, so nothing was tested: read the address from KAFKA_BOOTSTRAP_SERVERS",
            );
        }
        if self.args.crash && !outcome.faults.iter().any(|fault| fault.spec.fault.is_crash()) {
            warn(
                "this seed did not crash the application: the processes of --app sent too few matching requests",
            );
        }
    }

    fn print(&self, outcome: &mut Outcome) {
        if outcome.status != 0 && self.interrupts.received().is_none() {
            outcome.repeat = self.repeat_command(outcome.seed);
        }
        outcome.print(self.args.json);
    }
}

/// Fails the outcome for the first reason that applies.
fn apply_failures(args: &RunArgs, outcome: &mut Outcome) {
    // A failed application comes first, since it has ended the command.
    if let Some(History { restarts, status: Some(status @ 1..) }) = outcome.application {
        let restarts = count(restarts as usize, "restart");
        outcome.fail(
            FAILED,
            format!("the application exited with status {status} after {restarts} (--restarts)"),
        );
    } else if let Some(status @ 1..) = outcome.command_status {
        outcome.fail(status, format!("the command ended with status {status}"));
    } else if args.strict && outcome.report.has_findings_except(&args.allowed_findings) {
        outcome.fail(FAILED, "the report has findings (--strict)".to_owned());
    } else if args.require_coverage && !outcome.report.is_covered() {
        outcome
            .fail(FAILED, "the report is incomplete, or has checked nothing (--require-coverage)".to_owned());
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

    fn environment(&self) -> Environment {
        let servers = self.nodes.bootstrap_servers();
        Environment(vec![
            ("KAFKA_BOOTSTRAP_SERVERS", servers.clone().into()),
            ("NORN_BOOTSTRAP_SERVER", servers.into()),
            ("NORN_DEV_URL", self.control_url.clone().into()),
        ])
    }

    async fn finish(&mut self, workload: &Workload<'_>) -> Result<Report, DevError> {
        // The application needs a healthy cluster to flush its records and to end its transactions.
        self.faults.finish().await?;
        workload.stop_application().await;
        Ok(self.reporter.since(0).await)
    }

    /// An outcome that has not failed yet.
    fn outcome(&self, report: Report) -> Outcome {
        Outcome {
            seed: self.seed,
            status: 0,
            command_status: None,
            failure: None,
            application: None,
            repeat: None,
            faults: self.faults.struck(),
            missed_faults: self.faults.missed(),
            report,
        }
    }
}
