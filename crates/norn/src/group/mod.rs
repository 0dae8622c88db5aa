//! `norn group`: the commands for consumer groups and share groups.

mod ages;
mod delete;
mod delete_offsets;
mod describe;
pub(crate) mod lag;
mod list;
pub(crate) mod read;
mod reset;
mod start_offsets;
#[cfg(test)]
mod tests;

use clap::Subcommand;

use crate::columns::Format;
use crate::configs::{ConfigArgs, Resource};
use crate::failed::Failed;
use crate::position::FORMS;
use crate::preview::Preview;
use crate::target::Bootstrap;
use delete_offsets::DeleteOffsetsArgs;
use reset::ResetArgs;

const RESET_EXAMPLES: &str = "\
Examples:
  norn group reset-offsets billing --to 2h --dry-run
  norn group reset-offsets billing --topic orders:0,3 --shift-by 1";

const LAG_HELP: &str = "\
LAG counts the offsets from the committed one to the end, or from the log
start offset if a member has committed none. LOST is the number of offsets
that were deleted before the group read them. AGE is the age of the oldest
unread record, and needs READ on its topic.";

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List groups with their lag, worst first
    #[command(after_help = LAG_HELP)]
    List {
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Show members, offsets, lag, lost records, and the open transactions that hold a group up
    #[command(after_help = LAG_HELP)]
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
    /// Delete a group's offsets in topics that it no longer reads
    #[command(after_help = "Example:\n  norn group delete-offsets billing --topic old-orders --dry-run")]
    DeleteOffsets(DeleteOffsetsArgs),
    /// Delete empty groups and their committed offsets
    Delete {
        /// Groups to delete
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        preview: Preview,
        /// Succeed if a group does not exist
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        at: Bootstrap,
    },
}

pub(crate) async fn run(command: GroupCommand) -> Result<String, Failed> {
    Ok(match command {
        GroupCommand::List { format, at } => list::run(&mut at.connect().await?, format).await?,
        GroupCommand::Describe { names, format, at } => {
            describe::run(&mut at.connect().await?, &names, format).await?
        }
        GroupCommand::ResetOffsets(requested) => reset::run(&requested).await?,
        GroupCommand::Config { name, requested, at } => {
            requested.run(&mut at.connect().await?, Resource::Group(&name)).await?
        }
        GroupCommand::DeleteOffsets(requested) => delete_offsets::run(&requested).await?,
        GroupCommand::Delete { names, preview, if_exists, at } => {
            delete::run(&mut at.connect().await?, &names, preview, if_exists).await?
        }
    })
}

fn topic_with_partitions(text: &str) -> Result<(String, Vec<i32>), String> {
    let Some((topic, list)) = text.split_once(':') else { return Ok((text.to_owned(), Vec::new())) };
    let indexes: Result<Vec<i32>, _> = list.split(',').map(str::parse).collect();
    Ok((topic.to_owned(), indexes.map_err(|_| "use a name, or a name with partitions, such as orders:0,3")?))
}
