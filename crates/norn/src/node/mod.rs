//! `norn node` and `norn cluster balance`. The cluster does the work. A command starts the operation, and reports progress until
//! it finishes.

mod refusal;
mod report;
mod session;

use std::io;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use norn_core::metadata::{Balance, Departure};
use norn_core::nodes::{Command, NodesResponse};
use norn_env::clock::{self, Duration};
use norn_protocol::{ErrorCode, NodeId};

use crate::client::ClientError;
use crate::columns::Format;
use crate::target::Bootstrap;
use report::Progress;
use session::Session;

/// How long `add` waits for a node that was started a moment ago.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The bounds of the polling interval. The interval grows, so that a short operation returns quickly and a long one causes little
/// load.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(50);
const POLL_PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the nodes with their quorum roles and replica counts, and the reassignments in progress
    List {
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Promote a node to voter, after it has joined through controller.quorum.bootstrap.servers
    #[command(after_help = "To move replicas of existing topics to the node, run `norn cluster balance`.")]
    Add {
        /// The node's node.id
        #[arg(value_parser = clap::value_parser!(i32).range(0..))]
        id: i32,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Move all replicas off a live or dead node, then remove it from the quorum and unregister it
    #[command(
        after_help = "A node that still runs shuts down by itself at the end. If this command is\ninterrupted, the \
         removal continues: repeat the command to wait for it,\nor cancel it."
    )]
    Remove {
        /// The node's node.id
        #[arg(value_parser = clap::value_parser!(i32).range(0..))]
        id: i32,
        /// Cancel the removal, and revert the reassignments in progress
        #[arg(long)]
        cancel: bool,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Let a stopped node start again that was refused as a duplicate, or for lost data
    #[command(after_help = refusal::HELP)]
    ClearRefusal {
        /// All directories of the node's log.dirs
        #[arg(required = true, value_name = "DIR")]
        dirs: Vec<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct BalanceArgs {
    /// Show the planned moves without making them
    #[arg(long)]
    dry_run: bool,
    /// Cancel a running balance, and revert the reassignments in progress
    #[arg(long, conflicts_with = "dry_run")]
    cancel: bool,
    /// Print the moves of a dry run as JSON
    #[arg(long, requires = "dry_run")]
    json: bool,
    #[command(flatten)]
    at: Bootstrap,
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(
        "{address} does not know this command: check that it is a Norn broker whose version supports \
         adding and removing nodes"
    )]
    Unknown { address: String },
    #[error("{address} sent a malformed answer: {source}")]
    Malformed { address: String, source: serde_json::Error },
    #[error("{address} belongs to another cluster now")]
    OtherCluster { address: String },
    #[error("{message}")]
    Refused { code: ErrorCode, message: String },
    #[error(
        "gave up after {seconds} s: {last}\nThe cluster continues the operation: repeat the command to wait for it."
    )]
    Unanswered { seconds: u64, last: Box<NodeError> },
    #[error(
        "{address} reaches no controller, so nodes cannot be listed or changed: a majority of the voters \
         must be running, and `norn cluster health` lists the voters that are down. If they are \
         permanently lost, see `norn metadata recover`"
    )]
    NoController { address: String },
    #[error("{0} was cancelled")]
    Cancelled(String),
    #[error("{} is not a data directory: name the directories of the node's log.dirs", dir.display())]
    NoDataDirectory { dir: PathBuf },
    #[error("could not clear the refusal in {}: {source}", dir.display())]
    Clear { dir: PathBuf, source: io::Error },
}

pub(crate) async fn run(command: NodeCommand) -> Result<String, NodeError> {
    match command {
        NodeCommand::List { format, at } => {
            let (_, response) = Session::open(&at).await?;
            report::warn(&response);
            Ok(format.either(|| report::nodes_json(&response), || report::nodes(&response)))
        }
        NodeCommand::Add { id, at } => add(&at, NodeId(id)).await,
        NodeCommand::Remove { id, cancel: false, at } => remove(&at, NodeId(id)).await,
        NodeCommand::Remove { id, cancel: true, at } => cancel_removal(&at, NodeId(id)).await,
        NodeCommand::ClearRefusal { dirs } => refusal::clear(dirs).await,
    }
}

async fn add(at: &Bootstrap, node: NodeId) -> Result<String, NodeError> {
    let (mut session, _) = Session::open(at).await?;
    let mut progress = Progress::default();
    let deadline = clock::now() + JOIN_TIMEOUT;
    loop {
        match session.ask(Command::Add { node }, &mut progress).await {
            Err(NodeError::Refused { code: ErrorCode::BrokerIdNotRegistered, .. })
                if clock::now() < deadline =>
            {
                progress.show(format!("waiting for node {node} to join"));
                clock::sleep(POLL_PAUSE_MIN).await;
            }
            Err(error) => return Err(error),
            Ok(response) => {
                report::warn(&response);
                return Ok(format!("node {node} votes; {}\n", report::voters(&response)));
            }
        }
    }
}

async fn remove(at: &Bootstrap, node: NodeId) -> Result<String, NodeError> {
    let (mut session, _) = Session::open(at).await?;
    let mut progress = Progress::default();
    let mut response = session.ask(Command::Remove { node }, &mut progress).await?;
    report::warn(&response);
    let mut pause = POLL_PAUSE_MIN;
    let mut was_stopping = false;
    while let Some(status) = response.nodes.iter().find(|status| status.id == node) {
        match status.departure {
            Some(departure) => was_stopping = departure == Departure::Stopping,
            // Another node has taken the removed node's id.
            None if was_stopping => break,
            None => return Err(NodeError::Cancelled(format!("the removal of node {node}"))),
        }
        progress.show(report::removal(status, &response));
        response = poll(&mut session, &mut pause, &mut progress).await?;
    }
    Ok(format!("node {node} is removed; {}\n", report::voters(&response)))
}

async fn cancel_removal(at: &Bootstrap, node: NodeId) -> Result<String, NodeError> {
    let (mut session, _) = Session::open(at).await?;
    let response = session.ask(Command::CancelRemoval { node }, &mut Progress::default()).await?;
    Ok(format!(
        "node {node} stays; {}\nRun `norn cluster balance` to move replicas back to it.\n",
        report::voters(&response)
    ))
}

pub(crate) async fn balance(args: BalanceArgs) -> Result<String, NodeError> {
    let (mut session, _) = Session::open(&args.at).await?;
    let mut progress = Progress::default();
    if args.cancel {
        session.ask(Command::CancelBalance {}, &mut progress).await?;
        return Ok("no balance is running now\n".to_owned());
    }

    let plan = session.ask(Command::PlanBalance {}, &mut progress).await?;
    report::warn(&plan);
    if args.dry_run {
        return Ok(
            Format { json: args.json }.either(|| report::moves_json(&plan.moves), || report::plan(&plan))
        );
    }
    progress.show(report::plan_summary(&plan));

    let mut response = session.ask(Command::Balance {}, &mut progress).await?;
    let mut pause = POLL_PAUSE_MIN;
    while response.balance == Balance::Running {
        progress.show(report::balance(&response));
        response = poll(&mut session, &mut pause, &mut progress).await?;
    }
    match response.balance {
        Balance::Cancelled => Err(NodeError::Cancelled("the balance".to_owned())),
        _ => Ok(format!("{}the balance is done\n", report::nodes(&response))),
    }
}

async fn poll(
    session: &mut Session,
    pause: &mut Duration,
    progress: &mut Progress,
) -> Result<NodesResponse, NodeError> {
    clock::sleep(*pause).await;
    *pause = POLL_PAUSE_MAX.min(*pause + *pause / 10);
    session.ask(Command::List {}, progress).await
}
