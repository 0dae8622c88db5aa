//! Parses the command line, and runs the commands.

use std::future::Future;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use norn_broker::config;
use norn_core::metadata::TOPIC_CONFIGS;

use crate::client::{Client, ClientError};
use crate::columns::Columns;
use crate::debug::{self, WaitsError};
use crate::metadata::{self, MetadataError};
use crate::node::{self, BalanceArgs, NodeCommand, NodeError};
use crate::recover::{self, Recover};
use crate::serve::{self, LogFormat};
use crate::topic::NewTopic;
use crate::upgrade::{upgrade, UpgradeArgs};
use crate::{cluster, group, topic, transaction};

const EXAMPLES: &str = "\
Examples:
  norn serve                                  a broker on 127.0.0.1:9092, data in ./norn-data
  norn serve --config server.properties       with Kafka's configuration file
  norn topic create orders --partitions 6
  norn group describe billing                 members, offsets and lag
  norn cluster health                         what is wrong, if anything

`norn COMMAND --help` explains a command.";

const SERVE_HELP: &str = "\
Settings have Kafka's names. Their sources, lowest precedence first:
  --config FILE       TOML, or Kafka's server.properties without changes
  NORN_* variables    log.retention.ms is NORN_LOG_RETENTION_MS
  --set KEY=VALUE     may be repeated
`norn settings` lists all settings with their defaults. The most common ones:
  listeners             PLAINTEXT://127.0.0.1:9092   addresses to listen on; port 0 means any free one
  advertised.listeners  as listeners                 addresses to which clients connect
  log.dirs              ./norn-data                  data directories
  http.port             9644                         /metrics, /healthz, /readyz, /stoppablez; -1 for none
  flush.mode            sync                         async acknowledges records before they are on disk
  num.partitions        1                            default for new topics
  log.retention.hours   168                          -1 keeps records forever

NORN_LOG filters the log: error, warn, info (default), debug, trace, or target=level,...
When the broker has started, it prints the lines `kafka HOST:PORT` and `http HOST:PORT` to standard output.

Examples:
  norn serve --node-id 1 --cluster 1@a.example:5001,2@b.example:5001,3@c.example:5001
  norn serve --set listeners=PLAINTEXT://0.0.0.0:9092 \\
             --set advertised.listeners=PLAINTEXT://broker.example:9092
  NORN_LOG_DIRS=/var/lib/norn NORN_HTTP_PORT=0 norn serve --config norn.toml";

const METADATA_HELP: &str = "\
`log` and `image` read the disk of the node, change nothing there, and print one JSON object per line.

Example: all changes of partition 0 of a topic
  norn metadata log /var/lib/norn | \
    jq -c 'select(any(.records[].data; .topicId == \"ID\" and .partitionId == 0))'";

const BOOTSTRAP: &str = "127.0.0.1:9092";
const DATA_DIR: &str = "./norn-data";

/// A Kafka-compatible broker.
#[derive(Debug, Parser)]
#[command(name = "norn", version, after_help = EXAMPLES, disable_help_subcommand = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a broker
    #[command(after_help = SERVE_HELP)]
    Serve(ServeArgs),
    /// Create, list, describe and delete topics
    #[command(subcommand)]
    Topic(TopicCommand),
    /// List and describe consumer groups
    #[command(subcommand)]
    Group(GroupCommand),
    /// List and describe transactions
    #[command(subcommand)]
    Transaction(TransactionCommand),
    /// Show the brokers of a cluster, and what is wrong with it
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// List, add and remove the nodes of a cluster
    #[command(subcommand)]
    Node(NodeCommand),
    /// Show the metadata log of a node, or recover it after most voters are lost
    #[command(subcommand, after_help = METADATA_HELP)]
    Metadata(MetadataCommand),
    /// Look inside a running node
    #[command(subcommand)]
    Debug(DebugCommand),
    /// List the settings of a broker: name, default, meaning
    Settings {
        /// Only list settings whose names contain this text
        filter: Option<String>,
        /// List the settings of a topic instead
        #[arg(long)]
        topic: bool,
    },
    /// Print version and commit
    Version,
}

#[derive(Debug, Args)]
pub struct ServeArgs {
    /// Configuration file: TOML or Kafka's server.properties
    #[arg(long, value_name = "FILE", env = "NORN_CONFIG")]
    pub config: Option<PathBuf>,
    /// Id of this node: node.id
    #[arg(long, value_name = "ID")]
    pub node_id: Option<u32>,
    /// All voters of a cluster, the same on each node: controller.quorum.voters
    #[arg(long, value_name = "ID@HOST:PORT,...")]
    pub cluster: Option<String>,
    /// Change a setting; overrides the file and the environment
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Format of the log
    #[arg(long, value_enum, default_value_t = LogFormat::Text, env = "NORN_LOG_FORMAT")]
    pub log_format: LogFormat,
}

#[derive(Debug, Args)]
pub(crate) struct Bootstrap {
    /// Addresses of brokers, as HOST:PORT, separated by commas
    #[arg(long, short, value_name = "ADDRESSES", default_value = BOOTSTRAP, env = "NORN_BOOTSTRAP_SERVER")]
    pub bootstrap_server: String,
}

#[derive(Debug, Subcommand)]
enum TopicCommand {
    /// Create a topic
    #[command(
        after_help = "Example:\n  norn topic create orders --partitions 6 --config retention.ms=3600000"
    )]
    Create {
        name: String,
        /// Number of partitions [default: the broker's num.partitions]
        #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
        partitions: Option<i32>,
        /// Replicas of each partition [default: the broker's default.replication.factor]
        #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
        replication_factor: Option<i16>,
        /// Setting of the topic, instead of the broker's default; may be repeated
        #[arg(long, short, value_name = "KEY=VALUE", value_parser = key_value)]
        config: Vec<(String, String)>,
        /// Succeed if the topic already exists
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// List topics, one per line
    List {
        /// Include internal topics, such as __consumer_offsets
        #[arg(long)]
        internal: bool,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Show partitions, leaders, replicas and settings
    Describe {
        /// Topics to describe [default: all except internal ones]
        names: Vec<String>,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Delete topics with all their records
    Delete {
        #[arg(required = true)]
        names: Vec<String>,
        /// Succeed if a topic does not exist
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        at: Bootstrap,
    },
}

#[derive(Debug, Subcommand)]
enum GroupCommand {
    /// List groups with their states
    List {
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Show members, committed offsets and lag
    Describe {
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        at: Bootstrap,
    },
}

#[derive(Debug, Subcommand)]
enum TransactionCommand {
    /// List transactional ids with their states
    List {
        /// Only those with an open transaction
        #[arg(long)]
        open: bool,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Show producer, timeout, and the age and partitions of an open transaction
    Describe {
        #[arg(required = true)]
        transactional_ids: Vec<String>,
        #[command(flatten)]
        at: Bootstrap,
    },
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Show brokers, controller, and how many partitions each broker leads and replicates
    Describe {
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Exit with status 0 if all brokers serve and all replicas are in sync; otherwise say what is wrong
    Health {
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Raise the feature level once all nodes run the new build; no node can return to an older one then
    Upgrade {
        #[command(flatten)]
        asked: UpgradeArgs,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Move replicas and leaders until the brokers carry equal shares, such as after a node has joined
    Balance(BalanceArgs),
}

#[derive(Debug, Subcommand)]
enum MetadataCommand {
    /// Print the entries of the metadata log: index, term, and records
    Log {
        /// First directory of the node's log.dirs
        #[arg(default_value = DATA_DIR)]
        dir: PathBuf,
    },
    /// Print the cluster's metadata: the records that make them, without what they have replaced
    Image {
        /// First directory of the node's log.dirs
        #[arg(default_value = DATA_DIR)]
        dir: PathBuf,
        /// Show the metadata after this entry [default: the last one, which may not be committed yet]
        #[arg(long, value_name = "INDEX")]
        at: Option<u64>,
    },
    /// Make a stopped survivor the only voter, after a majority of the voters is lost for good
    #[command(after_help = recover::HELP)]
    Recover(Recover),
}

#[derive(Debug, Subcommand)]
enum DebugCommand {
    /// Show what the node's tasks wait for, and for how long; the likeliest cause comes first
    Waits {
        /// Address of the node's HTTP server, with its http.port
        #[arg(value_name = "HOST:PORT", default_value = "127.0.0.1:9644")]
        address: String,
        /// Include tasks that only wait for work
        #[arg(long)]
        idle: bool,
    },
}

fn key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("use key=value, such as retention.ms=3600000")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

/// Parses the command line and runs the command.
pub fn main() -> ExitCode {
    match Cli::parse().command {
        Command::Serve(args) => serve::run(&args),
        Command::Topic(command) => run(run_topic(command)),
        Command::Group(command) => run(run_group(command)),
        Command::Transaction(command) => run(run_transaction(command)),
        Command::Cluster(command) => run(run_cluster(command)),
        Command::Node(command) => run(node::run(command)),
        Command::Metadata(command) => run_metadata(command),
        Command::Debug(DebugCommand::Waits { address, idle }) => run(debug::waits(&address, idle)),
        Command::Settings { filter, topic } => {
            print(&settings(filter.as_deref().unwrap_or_default(), topic));
            ExitCode::SUCCESS
        }
        Command::Version => {
            print(&version());
            ExitCode::SUCCESS
        }
    }
}

/// The version, and the commit if `NORN_COMMIT` was set during the build.
fn version() -> String {
    let commit = option_env!("NORN_COMMIT")
        .filter(|commit| !commit.is_empty())
        .map(|commit| format!(" (commit {commit})"));
    format!("norn {}{}\n", env!("CARGO_PKG_VERSION"), commit.unwrap_or_default())
}

fn settings(filter: &str, of_topic: bool) -> String {
    let mut listed: Vec<_> =
        if of_topic { TOPIC_CONFIGS.defs.iter().collect() } else { config::settings().collect() };
    listed.retain(|setting| !setting.hidden && setting.name.contains(filter));
    listed.sort_unstable_by_key(|setting| setting.name);
    let mut columns = Columns::new(&["SETTING", "DEFAULT", "MEANING"]);
    for setting in listed {
        let default = setting.default.unwrap_or_default().to_owned();
        let without = setting.without_effect.map(|reason| format!(" Has no effect: {reason}."));
        let meaning = format!("{}{}", setting.doc, without.unwrap_or_default());
        columns.row([setting.name.to_owned(), default, meaning]);
    }
    columns.to_string()
}

async fn run_topic(command: TopicCommand) -> Result<String, ClientError> {
    match command {
        TopicCommand::Create { name, partitions, replication_factor, config, if_not_exists, at } => {
            let new = NewTopic { name, partitions, replication_factor, configs: config };
            topic::create(&mut at.connect().await?, &new, if_not_exists).await
        }
        TopicCommand::List { internal, at } => topic::list(&mut at.connect().await?, internal).await,
        TopicCommand::Describe { names, at } => topic::describe(&mut at.connect().await?, &names).await,
        TopicCommand::Delete { names, if_exists, at } => {
            topic::delete(&mut at.connect().await?, &names, if_exists).await
        }
    }
}

async fn run_group(command: GroupCommand) -> Result<String, ClientError> {
    match command {
        GroupCommand::List { at } => group::list(&mut at.connect().await?).await,
        GroupCommand::Describe { names, at } => group::describe(&mut at.connect().await?, &names).await,
    }
}

async fn run_transaction(command: TransactionCommand) -> Result<String, ClientError> {
    match command {
        TransactionCommand::List { open, at } => transaction::list(&mut at.connect().await?, open).await,
        TransactionCommand::Describe { transactional_ids, at } => {
            transaction::describe(&mut at.connect().await?, &transactional_ids).await
        }
    }
}

async fn run_cluster(command: ClusterCommand) -> Result<String, Failed> {
    Ok(match command {
        ClusterCommand::Describe { at } => cluster::describe(&mut at.connect().await?).await?,
        ClusterCommand::Health { at } => cluster::health(&mut at.connect().await?).await?,
        ClusterCommand::Upgrade { asked, at } => upgrade(&mut at.connect().await?, &asked).await?,
        ClusterCommand::Balance(args) => node::balance(args).await?,
    })
}

fn run_metadata(command: MetadataCommand) -> ExitCode {
    match command {
        MetadataCommand::Log { dir } => run(metadata::log(&dir)),
        MetadataCommand::Image { dir, at } => run(metadata::image(&dir, at)),
        MetadataCommand::Recover(asked) => recover::run(&asked),
    }
}

impl Bootstrap {
    async fn connect(&self) -> Result<Client, ClientError> {
        Client::connect(&self.bootstrap_server).await
    }
}

/// What is printed of a command that failed.
pub(crate) struct Failed {
    /// What it did before; may be empty.
    pub output: String,
    pub error: String,
}

impl From<ClientError> for Failed {
    fn from(error: ClientError) -> Self {
        let text = error.to_string();
        match error {
            ClientError::Partial { output, .. } => Failed { output, error: text },
            _ => Failed { output: String::new(), error: text },
        }
    }
}

impl From<MetadataError> for Failed {
    fn from(error: MetadataError) -> Self {
        Failed { output: String::new(), error: error.to_string() }
    }
}

impl From<NodeError> for Failed {
    fn from(error: NodeError) -> Self {
        Failed { output: String::new(), error: error.to_string() }
    }
}

impl From<WaitsError> for Failed {
    fn from(error: WaitsError) -> Self {
        Failed { output: String::new(), error: error.to_string() }
    }
}

/// Runs a command, and prints its output or error.
pub(crate) fn run<E: Into<Failed>>(command: impl Future<Output = Result<String, E>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = match runtime {
        Ok(runtime) => runtime.block_on(command).map_err(E::into),
        Err(error) => {
            Err(Failed { output: String::new(), error: format!("could not start the runtime: {error}") })
        }
    };
    match result {
        Ok(text) => {
            print(&text);
            ExitCode::SUCCESS
        }
        Err(Failed { output, error }) => {
            print(&output);
            print_error(&error);
            ExitCode::FAILURE
        }
    }
}

/// Prints to standard output. Errors are ignored, since a reader such as `head` may close it early.
pub(crate) fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}

/// Prints to standard error. If that fails, the exit status still reports the error.
pub(crate) fn print_error(text: &str) {
    let _ = std::io::stderr().write_all(format!("error: {text}\n").as_bytes());
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn serve_and_list_need_no_arguments() {
        assert!(matches!(Cli::parse_from(["norn", "serve"]).command, Command::Serve(_)));
        let Command::Topic(TopicCommand::List { internal: false, at }) =
            Cli::parse_from(["norn", "topic", "list"]).command
        else {
            panic!("not a list")
        };
        assert_eq!(at.bootstrap_server, BOOTSTRAP);
    }

    #[test]
    fn the_setting_of_a_topic_consists_of_key_and_value() {
        assert_eq!(key_value("retention.ms = 5"), Ok(("retention.ms".to_owned(), "5".to_owned())));
        assert!(key_value("retention.ms").is_err());
    }

    #[test]
    fn the_help_contains_existing_settings_with_their_defaults() {
        let list = SERVE_HELP.lines().skip_while(|line| !line.contains("most common ones")).skip(1);
        for line in list.take_while(|line| line.starts_with("  ")) {
            let mut words = line.split_whitespace();
            let (name, default) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
            let values = config::Config::default();
            let shown = values.values().value(name).unwrap_or("as");
            assert!(config::setting(name).is_some(), "{name}");
            assert!(default == shown || name == "log.dirs", "{name}: {default} is not {shown}");
        }
    }
}
