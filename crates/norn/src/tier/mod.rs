//! `norn tier`: shows and checks what the object store holds, and restores topics from it. The commands access the store through
//! a broker.

mod ask;
mod catalog;
mod choice;
mod purge;
mod restore;
mod status;
mod verify;
mod waiting;

use clap::Subcommand;
use norn_core::tier::api::Command;
use serde_json::json;

use self::ask::ask;
pub(crate) use self::status::error_of;
use crate::client::{Client, ClientError};
use crate::columns::Format;
use crate::failed::Failed;
use crate::target::Bootstrap;

#[derive(Debug, Subcommand)]
pub(crate) enum TierCommand {
    /// List the topics in the object store, including topics of other clusters
    List {
        /// List only the topics of the cluster with this id
        #[arg(long, value_name = "CLUSTER", allow_hyphen_values = true)]
        from: Option<String>,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Show the offsets of tiered partitions, their upload lag, and the bytes awaiting deletion
    Status {
        /// Topics to show [default: all tiered topics]
        topics: Vec<String>,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Download and check all objects; exit with status 0 if none is missing or corrupt
    Verify {
        /// Topics to verify [default: all tiered topics]
        topics: Vec<String>,
        /// Verify the topics that a restore from the cluster with this id would read
        #[arg(long, value_name = "CLUSTER", allow_hyphen_values = true)]
        from: Option<String>,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Restore a deleted topic, or the topics of a lost cluster, with their groups' offsets
    #[command(after_help = restore::HELP)]
    Restore(restore::RestoreArgs),
    /// Remove deleted records and topics from the object store now; they can no longer be restored
    Purge(purge::PurgeArgs),
    /// Let this cluster write to the object store again after a take-over, a clone or an address change
    Reclaim {
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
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
        TierCommand::Restore(requested) => restore::run(&requested).await,
        TierCommand::Purge(requested) => purge::run(&requested).await,
        TierCommand::Reclaim { format, at } => reclaim(&mut at.connect().await?, format).await,
    }
}

async fn reclaim(client: &mut Client, format: Format) -> Result<String, Failed> {
    let is_owner: bool = ask(client, None, &Command::Reclaim {}).await?;
    let when =
        if is_owner { "" } else { " once all other leases are no longer renewed: see `norn cluster health`" };
    let text = format!(
        "This cluster owns its folder in the store{when}.\nTopics that were taken over stay with their new owners.\n"
    );
    Ok(format.either(|| json!({ "owner": is_owner }), || text))
}

/// Returns the result of a command that continues after errors: its output, together with any errors.
fn outcome(output: String, errors: Vec<String>) -> Result<String, Failed> {
    if errors.is_empty() { Ok(output) } else { Err(ClientError::Partial { output, errors }.into()) }
}
