//! `norn group`: the commands for consumer groups and share groups.

mod delete;
mod describe;
mod read;
mod reset;
mod start_offsets;

use clap::Subcommand;

use crate::columns::Format;
use crate::configs::{ConfigArgs, Resource};
use crate::failed::Failed;
use crate::position::FORMS;
use crate::target::Bootstrap;
use reset::ResetArgs;

const RESET_EXAMPLES: &str = "\
Examples:
  norn group reset-offsets billing --to 2h --dry-run
  norn group reset-offsets billing --topic orders:0,3 --shift-by 1";

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List groups with their states and types
    List {
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Show members, committed offsets and lag
    Describe {
        /// Groups to describe
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Reset the offsets of a group that has no active members
    #[command(after_help = format!("{FORMS}\n\n{RESET_EXAMPLES}"))]
    ResetOffsets(ResetArgs),
    /// Show or change the settings of a consumer group or share group, even before the group exists
    #[command(after_help = "Example:\n  norn group config workers share.auto.offset.reset=earliest")]
    Config {
        /// The group
        name: String,
        #[command(flatten)]
        requested: ConfigArgs,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Delete empty groups and their committed offsets
    Delete {
        /// Groups to delete
        #[arg(required = true)]
        names: Vec<String>,
        /// Show what would be deleted without deleting it
        #[arg(long)]
        dry_run: bool,
        /// Succeed if a group does not exist
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        at: Bootstrap,
    },
}

pub(crate) async fn run(command: GroupCommand) -> Result<String, Failed> {
    Ok(match command {
        GroupCommand::List { format, at } => describe::list(&mut at.connect().await?, format).await?,
        GroupCommand::Describe { names, format, at } => {
            describe::describe(&mut at.connect().await?, &names, format).await?
        }
        GroupCommand::ResetOffsets(requested) => reset::run(&requested).await?,
        GroupCommand::Config { name, requested, at } => {
            requested.run(&mut at.connect().await?, Resource::Group(&name)).await?
        }
        GroupCommand::Delete { names, dry_run, if_exists, at } => {
            delete::run(&mut at.connect().await?, &names, dry_run, if_exists).await?
        }
    })
}
