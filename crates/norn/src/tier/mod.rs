//! `norn tier`: shows and checks what the object store holds, and restores topics from it. A broker reads the store for it.

mod catalog;
mod restore;
mod status;
mod verify;

use clap::Subcommand;
use norn_core::acl::Operation;
use norn_core::tier::api::{Answer, Command};
use norn_env::clock::{self, Duration};
use serde::de::DeserializeOwned;

use crate::client::{Client, ClientError, Grant};
use crate::columns::Format;
use crate::failed::Failed;
use crate::target::Bootstrap;

/// How long a broker may take for a command that reads the store. It gives up earlier by itself.
const STORE_TIMEOUT: Duration = Duration::from_secs(930);
const STATUS_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Subcommand)]
pub(crate) enum TierCommand {
    /// List the topics in the object store, also those of other clusters
    List {
        /// Only those of the cluster with this id
        #[arg(long, value_name = "CLUSTER", allow_hyphen_values = true)]
        from: Option<String>,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Show the offsets of tiered partitions, how far their copies lag, and why
    Status {
        /// [default: all tiered topics]
        topics: Vec<String>,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Download and check all objects; exit with status 0 if none is missing or corrupt
    Verify {
        /// [default: all tiered topics]
        topics: Vec<String>,
        /// Check what a restore from the cluster with this id would get
        #[arg(long, value_name = "CLUSTER", allow_hyphen_values = true)]
        from: Option<String>,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Create topics from what another cluster has left in the object store, with the same offsets
    #[command(after_help = restore::HELP)]
    Restore(restore::RestoreArgs),
}

pub(crate) async fn run(command: TierCommand) -> Result<String, Failed> {
    match command {
        TierCommand::List { from, format, at } => catalog::list(&mut at.connect().await?, from, format).await,
        TierCommand::Status { topics, format, at } => {
            status::show(&mut at.connect().await?, &topics, format).await
        }
        TierCommand::Verify { topics, from, format, at } => {
            verify::run(&mut at.connect().await?, from.as_deref(), &topics, format).await
        }
        TierCommand::Restore(asked) => restore::run(&asked).await,
    }
}

/// Sends a command to this broker, or to any.
async fn ask<T: DeserializeOwned>(
    client: &mut Client,
    broker: Option<i32>,
    command: &Command,
) -> Result<T, ClientError> {
    let (what, operation, timeout) = match command {
        Command::Status { .. } => {
            ("read the state of tiered topics".to_owned(), Operation::Describe, STATUS_TIMEOUT)
        }
        Command::Verify { .. } => ("verify the store".to_owned(), Operation::Alter, STORE_TIMEOUT),
        Command::Restore(asked) => (format!("restore topic {}", asked.name), Operation::Alter, STORE_TIMEOUT),
        _ => ("read the store".to_owned(), Operation::Describe, STORE_TIMEOUT),
    };
    let connection = match broker {
        Some(id) => client.broker(id).await?,
        None => client.any().await?,
    };
    let address = connection.address().to_owned();
    let advice = "is it a broker of Norn 0.4 or later, and does it still run?";
    let unknown = || ClientError::NotAdmitted { address: address.clone(), advice };
    let request = serde_json::to_vec(command).expect("a command has a form in JSON");
    let response = match clock::timeout_at(clock::now() + timeout, connection.call_private(&request)).await {
        Ok(Err(ClientError::Closed { .. })) => return Err(unknown()),
        Ok(response) => response?,
        Err(elapsed) => return Err(ClientError::Lost { address, source: elapsed.into() }),
    };
    let answer: Answer<T> = serde_json::from_slice(&response).map_err(|_| unknown())?;
    Grant::cluster(operation).check(
        || format!("could not {what}"),
        answer.error_code,
        Some(&answer.error),
    )?;
    answer.result.ok_or_else(unknown)
}

/// The result of a command that has gone on after errors.
fn outcome(output: String, errors: Vec<String>) -> Result<String, Failed> {
    if errors.is_empty() {
        Ok(output)
    } else {
        Err(ClientError::Partial { output, errors }.into())
    }
}
