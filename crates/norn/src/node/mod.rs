//! `norn node` and `norn cluster balance`. The cluster does the work. A command starts the operation, and reports progress until
//! it finishes.

mod drain;
pub(crate) mod moves;
mod plan;
mod refusal;
mod report;
mod session;

use std::io;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use norn_core::metadata::{Balance, Departure};
use norn_core::nodes::Command;
use norn_env::clock::{self, Duration};
use norn_protocol::{ErrorCode, NodeId};

use crate::client::ClientError;
use crate::columns::Format;
use crate::preview::Preview;
use crate::target::Bootstrap;
use moves::Polling;
use plan::PlanFlags;
use report::Progress;
use session::Session;

/// How long `add` waits for a node that was started a moment ago.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the nodes with their quorum roles, replicas and disk space, and the reassignments in progress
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
        preview: Preview,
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
        flags: PlanFlags,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Move the leadership of all partitions off a broker, for maintenance
    #[command(after_help = drain::HELP)]
    Drain {
        /// The broker's node.id
        #[arg(value_parser = clap::value_parser!(i32).range(0..))]
        id: i32,
        #[command(flatten)]
        preview: Preview,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Let a drained broker lead again, and elect it where it is the preferred leader
    Undrain {
        /// The broker's node.id
        #[arg(value_parser = clap::value_parser!(i32).range(0..))]
        id: i32,
        #[command(flatten)]
        preview: Preview,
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
    /// Cancel a running balance, and revert the reassignments in progress
    #[arg(long)]
    cancel: bool,
    #[command(flatten)]
    flags: PlanFlags,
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
        NodeCommand::Add { id, preview, at } => add(&at, NodeId(id), preview).await,
        NodeCommand::Remove { id, cancel: false, flags, at } => remove(&at, NodeId(id), flags).await,
        NodeCommand::Remove { id, cancel: true, flags, at } => {
            cancel_removal(&at, NodeId(id), flags.preview).await
        }
        NodeCommand::Drain { id, preview, at } => drain::drain(&at, NodeId(id), preview).await,
        NodeCommand::Undrain { id, preview, at } => drain::undrain(&at, NodeId(id), preview).await,
        NodeCommand::ClearRefusal { dirs } => refusal::clear(dirs).await,
    }
}

async fn add(at: &Bootstrap, node: NodeId, preview: Preview) -> Result<String, NodeError> {
    let (mut session, _) = Session::open(at).await?;
    let mut progress = Progress::new(preview.format);
    let deadline = clock::now() + JOIN_TIMEOUT;
    let mut polling = Polling::start();
    loop {
        match session.ask(Command::Add { node, dry_run: preview.dry_run }, &mut progress).await {
            Err(NodeError::Refused { code: ErrorCode::BrokerIdNotRegistered, .. })
                if clock::now() < deadline =>
            {
                progress.show(format!("waiting for node {node} to join"));
                polling.pause().await;
            }
            Err(error) => return Err(error),
            Ok(response) => {
                report::warn(&response);
                let text =
                    format!("node {node} {}; {}\n", preview.verb("vote", "votes"), report::voters(&response));
                return Ok(report::outcome(preview, &response, text));
            }
        }
    }
}

async fn remove(at: &Bootstrap, node: NodeId, flags: PlanFlags) -> Result<String, NodeError> {
    let preview = flags.preview;
    let (mut session, _) = Session::open(at).await?;
    let mut progress = Progress::new(preview.format);
    let mut response = session.ask(Command::Remove { node, dry_run: preview.dry_run }, &mut progress).await?;
    report::warn(&response);
    if preview.dry_run {
        return Ok(flags.show(&response));
    }

    let mut polling = Polling::start();
    let mut was_stopping = false;
    while let Some(status) = response.nodes.iter().find(|status| status.id == node) {
        match status.departure {
            Some(departure) => was_stopping = departure == Departure::Stopping,
            // Another node has taken the removed node's id.
            None if was_stopping => break,
            None => return Err(NodeError::Cancelled(format!("the removal of node {node}"))),
        }
        progress.show(report::removal(status, &response));
        polling.pause().await;
        response = session.ask(Command::List {}, &mut progress).await?;
    }
    let text = format!("node {node} is removed; {}\n", report::voters(&response));
    Ok(report::outcome(preview, &response, text))
}

async fn cancel_removal(at: &Bootstrap, node: NodeId, preview: Preview) -> Result<String, NodeError> {
    let (mut session, _) = Session::open(at).await?;
    let command = Command::CancelRemoval { node, dry_run: preview.dry_run };
    let response = session.ask(command, &mut Progress::new(preview.format)).await?;
    if preview.dry_run {
        return Ok(plan::reverted(preview.format, &response));
    }
    let text = format!(
        "node {node} stays; {}\nRun `norn cluster balance` to move replicas back to it.\n",
        report::voters(&response)
    );
    Ok(report::outcome(preview, &response, text))
}

pub(crate) async fn balance(args: BalanceArgs) -> Result<String, NodeError> {
    let preview = args.flags.preview;
    let (mut session, _) = Session::open(&args.at).await?;
    let mut progress = Progress::new(preview.format);
    if args.cancel {
        let response =
            session.ask(Command::CancelBalance { dry_run: preview.dry_run }, &mut progress).await?;
        if preview.dry_run {
            return Ok(plan::reverted(preview.format, &response));
        }
        return Ok(report::outcome(preview, &response, "no balance is running now\n".to_owned()));
    }

    let planned = session.ask(Command::PlanBalance {}, &mut progress).await?;
    report::warn(&planned);
    if preview.dry_run {
        return Ok(args.flags.show(&planned));
    }
    progress.show(plan::totals(&planned));

    let mut response = session.ask(Command::Balance {}, &mut progress).await?;
    let mut polling = Polling::start();
    while response.balance == Balance::Running {
        progress.show(report::balance(&response));
        polling.pause().await;
        response = session.ask(Command::List {}, &mut progress).await?;
    }
    if response.balance == Balance::Cancelled {
        return Err(NodeError::Cancelled("the balance".to_owned()));
    }
    let text = format!("{}the balance is done\n", report::nodes(&response));
    Ok(report::outcome(preview, &response, text))
}
