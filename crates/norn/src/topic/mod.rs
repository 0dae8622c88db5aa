//! `norn topic`: the commands for topics and their records.

mod change;
mod consume;
mod describe;
mod elect;
// The module is public only for the fuzz target of its parser.
pub mod initial;
mod produce;
mod reassign;
mod separator;
mod trim;

use clap::Subcommand;

use crate::columns::Format;
use crate::configs::{ConfigArgs, Resource};
use crate::failed::Failed;
use crate::position::FORMS;
use crate::preview::Preview;
use crate::record_format;
use crate::target::Bootstrap;
use change::NewTopic;
use consume::ConsumeArgs;
use elect::ElectArgs;
use produce::ProduceArgs;
use reassign::ReassignArgs;
use trim::TrimArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// Create a topic
    #[command(after_help = "Example:\n  norn topic create orders --partitions 6 --config retention.ms=3d")]
    Create {
        #[command(flatten)]
        new: NewTopic,
        /// Succeed if the topic already exists
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        preview: Preview,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// List topics: with their sizes on a terminal, and otherwise one name per line
    List {
        /// Include internal topics, such as __consumer_offsets
        #[arg(long)]
        internal: bool,
        /// Show the sizes also in a pipe, and sort by the bytes on all disks, largest first
        #[arg(long)]
        sizes: bool,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Show settings, and the leader, replicas, size and offsets of each partition
    Describe {
        /// Topics to describe [default: all except internal ones]
        names: Vec<String>,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Send each line of standard input as a record
    #[command(after_help = produce::HELP)]
    Produce(ProduceArgs),
    /// Print records, one per line
    #[command(after_help = format!("{FORMS}\n\n{}\n\n{}", record_format::HELP, consume::EXAMPLES))]
    Consume(ConsumeArgs),
    /// Show or change the settings of a topic
    #[command(after_help = "Example:\n  norn topic config orders retention.ms=3d --unset segment.bytes")]
    Config {
        /// The topic
        name: String,
        #[command(flatten)]
        requested: ConfigArgs,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Add partitions to a topic; most keys then map to a different partition
    AddPartitions {
        /// The topic
        name: String,
        /// The new total number of partitions
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
        total: i32,
        #[command(flatten)]
        preview: Preview,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Change the replication factor of topics, move partitions to other brokers, or cancel their moves
    #[command(after_help = reassign::HELP)]
    Reassign(ReassignArgs),
    /// Elect the preferred leaders, or give a partition without a leader one that may lack records
    #[command(after_help = elect::HELP)]
    Elect(ElectArgs),
    /// Delete the records before an offset or a time
    #[command(after_help = format!("{FORMS}\n\nExample:\n  norn topic trim orders --before 7d --dry-run"))]
    Trim(TrimArgs),
    /// Delete topics with all their records
    Delete {
        /// Topics to delete
        #[arg(required = true)]
        names: Vec<String>,
        /// Succeed if a topic does not exist
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        preview: Preview,
        #[command(flatten)]
        at: Bootstrap,
    },
}

pub(crate) async fn run(command: TopicCommand) -> Result<String, Failed> {
    Ok(match command {
        TopicCommand::Create { new, if_not_exists, preview, at } => {
            change::create(&mut at.connect().await?, &new, if_not_exists, preview).await?
        }
        TopicCommand::List { internal, sizes, format, at } => {
            describe::list(&mut at.connect().await?, internal, sizes, format).await?
        }
        TopicCommand::Describe { names, format, at } => {
            describe::describe(&mut at.connect().await?, &names, format).await?
        }
        TopicCommand::Produce(requested) => produce::run(&requested).await?,
        TopicCommand::Consume(requested) => consume::run(&requested).await?,
        TopicCommand::Config { name, requested, at } => {
            requested.run(&mut at.connect().await?, Resource::Topic(&name)).await?
        }
        TopicCommand::AddPartitions { name, total, preview, at } => {
            change::add_partitions(&mut at.connect().await?, &name, total, preview).await?
        }
        TopicCommand::Reassign(requested) => reassign::run(&requested).await?,
        TopicCommand::Elect(requested) => elect::run(&requested).await?,
        TopicCommand::Trim(requested) => trim::run(&requested).await?,
        TopicCommand::Delete { names, if_exists, preview, at } => {
            change::delete(&mut at.connect().await?, &names, if_exists, preview).await?
        }
    })
}
