//! `norn metadata recover`: recovers one stopped node after a majority of the voters is lost.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use norn_broker::{CarriedOut, RecoveryError, Survivor};
use norn_config::Config;
use norn_core::recovery::{Outlook, Plan, Rebootstrap, Report, ReportError};
use norn_protocol::types::NodeId;

use crate::cli::{self, Failed, ServeArgs};
use crate::columns::Columns;
use crate::serve;

pub const HELP: &str = "\
Use this only if a majority of the voters is permanently lost. Data that only
the lost nodes had cannot be recovered.
Stop all nodes first, and pass the same settings as to `norn serve`.
The command prints its plan, carries it out, and can be repeated.

With one surviving node:
  norn metadata recover --config server.properties

With several surviving nodes, run on each of them:
  norn metadata recover --config server.properties --report > node-1.report
and then, with all reports:
  norn metadata recover --config server.properties \\
        --survivor node-1.report --survivor node-4.report

On a former node that returns later, the command lets it join
the recovered cluster.";

/// The arguments of `norn metadata recover`.
#[derive(Debug, clap::Args)]
pub struct Recover {
    /// Print a report of this node's data, as input for the other surviving nodes
    #[arg(long, conflicts_with_all = ["survivor", "dry_run", "force", "accept_loss"])]
    report: bool,
    /// The report file of a surviving node; may be repeated
    #[arg(long, value_name = "FILE", num_args = 1..)]
    survivor: Vec<PathBuf>,
    /// Print the plan, but do not carry it out
    #[arg(long)]
    dry_run: bool,
    /// Bootstrap a new quorum even if the survivors seem to be a majority, or know of an earlier recovery whose nodes are lost
    /// too
    #[arg(long)]
    force: bool,
    /// Recover even if a survivor has logs or data directories that it cannot read, whose records may then be lost
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    node: ServeArgs,
}

#[derive(Debug, thiserror::Error)]
enum RecoverError {
    #[error("could not read {}: {source}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{}: {source}", path.display())]
    Report { path: PathBuf, source: ReportError },
    #[error(
        "the plan ignores the data named in the warnings above, and the next startup may truncate its records, so nothing was \
         changed. Repair or mount it, and write that node's report again if you use reports. If it is lost, add --accept-loss"
    )]
    Unreadable,
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
}

impl From<RecoverError> for Failed {
    fn from(error: RecoverError) -> Failed {
        Failed { output: String::new(), error: error.to_string() }
    }
}

/// Runs the command.
pub fn run(requested: &Recover) -> ExitCode {
    serve::with_settings(&requested.node, |config| cli::run(recover(requested, config)))
}

#[expect(clippy::disallowed_methods, reason = "Disk::open would create the directory")]
async fn recover(requested: &Recover, config: Config) -> Result<String, RecoverError> {
    let reports = requested.survivor.iter().map(|path| read_report(path)).collect::<Result<Vec<_>, _>>()?;
    let dirs = &config.storage.log_dirs;
    if !dirs.iter().any(|dir| dir.is_dir()) {
        let dirs = dirs.iter().map(|dir| dir.display().to_string()).collect::<Vec<_>>().join(",");
        return Err(RecoveryError::NoData { dirs }.into());
    }

    let mut survivor = Survivor::open(&config).await?;
    let outcome = if requested.report {
        Ok(survivor.report().encode())
    } else {
        plan_and_carry_out(requested, &mut survivor, reports).await
    };
    survivor.close().await;
    outcome
}

#[expect(clippy::disallowed_methods, reason = "a report is in no data directory")]
fn read_report(path: &Path) -> Result<Report, RecoverError> {
    let text = std::fs::read(path).and_then(|bytes| Ok(norn_env::text::decode(&bytes)?));
    let text = text.map_err(|source| RecoverError::Read { path: path.to_owned(), source })?;
    Report::decode(text.as_bytes()).map_err(|source| RecoverError::Report { path: path.to_owned(), source })
}

async fn plan_and_carry_out(
    requested: &Recover,
    survivor: &mut Survivor,
    reports: Vec<Report>,
) -> Result<String, RecoverError> {
    let node = survivor.report().node;
    let mut has_unreadable_data = false;
    for report in reports.iter().filter(|report| report.node != node).chain([survivor.report()]) {
        for problem in &report.problems {
            cli::print(&format!("warning: node {}: {problem}\n", report.node));
            has_unreadable_data = true;
        }
    }

    let plan = survivor.plan(reports, requested.force).await?;
    cli::print(&describe(&plan));
    if requested.dry_run && !plan.is_done(survivor.report()) {
        return Ok("This was a dry run: the plan is not carried out.\n".to_owned());
    }
    if has_unreadable_data && !requested.accept_loss && !plan.is_done(survivor.report()) {
        return Err(RecoverError::Unreadable);
    }
    Ok(match survivor.carry_out(&plan).await? {
        Some(done) => next_steps(&plan, node, &done),
        None => format!("Node {node} has nothing to do. Start it.\n"),
    })
}

fn describe(plan: &Plan) -> String {
    let mut lines = match &plan.rebootstrap {
        Some(bootstrap) => describe_rebootstrap(bootstrap),
        None if plan.recovery == 0 => {
            vec!["The survivors are a majority of the voters, and need no recovery.".to_owned()]
        }
        None => vec!["The cluster has been recovered.".to_owned()],
    };
    for node in &plan.joiners {
        lines.push(format!("Node {node} discards its metadata log, and joins as a learner."));
    }
    for (node, strays) in plan.strays.iter().filter(|(_, strays)| !strays.is_empty()) {
        let names: Vec<_> = strays.iter().map(|log| format!("{}-{}", log.topic, log.partition)).collect();
        lines.push(format!(
            "Node {node} renames logs that are not in the metadata to *-stray: {}.",
            names.join(", ")
        ));
    }
    lines.join("\n") + "\n\n"
}

fn describe_rebootstrap(bootstrap: &Rebootstrap) -> Vec<String> {
    let Rebootstrap { node, last_term, last_index, former_level, lost, partitions, state } = bootstrap;
    let mut lines = vec![
        format!(
            "Node {node} has the newest metadata, up to entry {last_index} of term {last_term}, and becomes the only voter."
        ),
        format!(
            "Nodes that count as lost: {}.",
            if lost.is_empty() { "none".to_owned() } else { list(lost) }
        ),
    ];
    let level = state.image().feature_level();
    if level > *former_level {
        lines.push(format!("The feature level rises from {former_level} to {level}."));
    }

    let mut columns = Columns::new(&["TOPIC", "PARTITION", "LEADER", "END-OFFSET", "STATE"]);
    let mut in_sync = 0;
    for partition in partitions {
        let state = match partition.outlook {
            Outlook::InSync => {
                in_sync += 1;
                continue;
            }
            Outlook::Behind => "was not in sync: acknowledged records may be lost",
            Outlook::Offline => "no survivor: offline until a replica returns, or until an unclean election",
        };
        let end = partition.end.map(|end| end.offset.to_string()).unwrap_or_default();
        let topic = partition.topic.to_string();
        let index = partition.index.to_string();
        columns.row([topic, index, list(&partition.in_sync), end, state.to_owned()]);
    }
    lines.push(format!("Partitions with a survivor that was in sync: {in_sync} of {}.", partitions.len()));
    if in_sync < partitions.len() {
        lines.push(format!("\n{}", columns.to_string().trim_end()));
    }
    lines
}

fn next_steps(plan: &Plan, node: NodeId, done: &CarriedOut) -> String {
    let mut lines = vec![format!("Node {node} is recovered.")];
    if let Some(path) = &done.former_log {
        lines.push(format!("Its former metadata log is kept in {path}."));
    }
    if plan.rebootstrap.as_ref().is_none_or(|bootstrap| bootstrap.node != node) {
        lines.push(
            "Start it. Its controller.quorum.voters or controller.quorum.bootstrap.servers must name a node of the recovered cluster."
                .to_owned(),
        );
        return lines.join("\n") + "\n";
    }
    lines.push(if plan.joiners.is_empty() {
        "Start it.".to_owned()
    } else {
        format!("Run the same command on the other survivors ({}), and start all.", list(&plan.joiners))
    });
    lines.push("Then start new nodes, make them voters with `norn node add`, and remove the lost nodes with `norn node remove`.".to_owned());
    lines.push(
        "Until a partition has min.insync.replicas in sync again, it commits no records and no offsets."
            .to_owned(),
    );
    lines.join("\n") + "\n"
}

fn list(nodes: &BTreeSet<NodeId>) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(",")
}
