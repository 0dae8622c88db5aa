//! Parses the command line, and runs the commands.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use norn_core::metadata::TOPIC_CONFIGS;
use serde_json::json;

use crate::acl::{self, AclCommand};
use crate::cluster;
use crate::columns::{Columns, Format};
use crate::configs::{ConfigArgs, Resource};
use crate::debug::{self, WaitsError};
use crate::dev::{self, DevArgs};
pub(crate) use crate::failed::Failed;
use crate::group::{self, GroupCommand};
use crate::log::{self, LogCommand};
use crate::log_level::{self, LogLevelArgs};
use crate::metadata::{self, MetadataError};
use crate::mirror::{self, MirrorCommand};
use crate::node::{self, BalanceArgs, NodeCommand, NodeError};
pub(crate) use crate::output::{print, print_error};
use crate::quota::{self, QuotaCommand};
use crate::recover::{self, Recover};
use crate::serve::{self, LogFormat};
use crate::target::{Bootstrap, CommandConfig};
use crate::tier::{self, TierCommand};
use crate::topic::{self, TopicCommand};
use crate::transaction::{self, TransactionCommand};
use crate::upgrade::{UpgradeArgs, upgrade};
use crate::user::{self, UserCommand};
use crate::voter::{self, DemoteArgs};

const EXAMPLES: &str = "\
Examples:
  norn serve                               127.0.0.1:9092, data in ./norn-data
  norn serve --config server.properties    with Kafka's configuration file
  norn dev --nodes 3 -- pytest             test against a temporary cluster
  norn topic create orders --partitions 6
  echo hello | norn topic produce orders   a record for each line
  norn topic consume orders -e             print the records, and then exit
  norn group describe billing              members, offsets and lag
  norn cluster health                      check the cluster for problems

`norn COMMAND --help` explains a command.";

const SERVE_HELP: &str = "\
Settings have Kafka's names. Their sources, lowest precedence first:
  --config FILE       TOML, or Kafka's server.properties without changes
  KAFKA_* variables   as in Apache's, Confluent's and Bitnami's images of Kafka
  NORN_* variables    log.retention.ms is NORN_LOG_RETENTION_MS
  --set KEY=VALUE     may be repeated
`norn settings` lists all settings with their defaults. The most common ones:
  listeners             PLAINTEXT://127.0.0.1:9092
                                      addresses to listen on; port 0 picks one
  advertised.listeners  as listeners  addresses to which clients connect
  log.dirs              ./norn-data   data directories
  http.port             9644          /metrics, /healthz, /readyz, /stoppablez;
                                      -1 for none
  flush.mode            sync          async acknowledges records before they
                                      are on disk
  num.partitions        1             default for new topics
  log.retention.hours   168           -1 keeps records forever

NORN_LOG filters the log: error, warn, info (default), debug,
trace, or target=level,...

When the broker has started, it prints the lines `kafka HOST:PORT` and
`http HOST:PORT` to standard output.

Examples:
  norn serve --node-id 1 \\
             --cluster 1@a.example:5001,2@b.example:5001,3@c.example:5001
  norn serve --set listeners=PLAINTEXT://0.0.0.0:9092 \\
             --set advertised.listeners=PLAINTEXT://broker.example:9092
  NORN_LOG_DIRS=/var/lib/norn NORN_HTTP_PORT=0 norn serve --config norn.toml";

const METADATA_HELP: &str = "\
`log` and `image` read the node's disk without modifying it, and print
one JSON object per line.

Example: all changes of partition 0 of a topic
  norn metadata log /var/lib/norn | jq -c \\
        'select(any(.records[].data; .topicId == \"ID\" and .partitionId == 0))'";

const COMPLETIONS_HELP: &str = "\
Examples:
  source <(norn completions bash)                                  in ~/.bashrc
  norn completions fish > ~/.config/fish/completions/norn.fish";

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
    /// Run a temporary cluster, and test an application with fault injection
    #[command(after_help = dev::HELP)]
    Dev(Box<DevArgs>),
    /// Manage topics, and produce and consume their records
    #[command(subcommand)]
    Topic(TopicCommand),
    /// List, describe, configure and delete consumer groups and share groups, and reset their offsets
    #[command(subcommand)]
    Group(GroupCommand),
    /// List, describe and abort transactions
    #[command(subcommand)]
    Transaction(TransactionCommand),
    /// Show a cluster's brokers and health, and change its settings
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// List, add and remove the nodes of a cluster, and change their log levels
    #[command(subcommand)]
    Node(NodeSubcommand),
    /// Replicate topics from Kafka or another Norn cluster with the same offsets, and promote them
    #[command(subcommand)]
    Mirror(MirrorCommand),
    /// Show and verify the object store of tiered topics, and restore topics from it
    #[command(subcommand)]
    Tier(TierCommand),
    /// Create, list and delete the users that log in with a password
    #[command(subcommand)]
    User(UserCommand),
    /// Manage ACLs, and check why an operation is allowed or denied
    #[command(subcommand)]
    Acl(AclCommand),
    /// Manage the quotas of users, client ids and IP addresses
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Print and verify the records on the disk of a stopped node
    #[command(subcommand)]
    Log(LogCommand),
    /// Show the metadata log of a node, or recover it after most voters are lost
    #[command(subcommand, after_help = METADATA_HELP)]
    Metadata(MetadataCommand),
    /// Inspect a running node
    #[command(subcommand)]
    Debug(DebugCommand),
    /// List the broker settings with their defaults and descriptions
    Settings {
        /// Only list settings whose names contain this text
        filter: Option<String>,
        /// List the settings of a topic instead
        #[arg(long)]
        topic: bool,
        #[command(flatten)]
        format: Format,
    },
    /// Print the completions for a shell
    #[command(after_help = COMPLETIONS_HELP)]
    Completions {
        /// The shell to generate completions for
        shell: Shell,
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
    /// The initial voters of the cluster, the same on every node: controller.quorum.voters
    #[arg(long, value_name = "ID@HOST:PORT,...")]
    pub cluster: Option<String>,
    /// Change a setting; overrides the file and the environment
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Format of the log
    #[arg(long, value_enum, default_value_t = LogFormat::Text, env = "NORN_LOG_FORMAT")]
    pub log_format: LogFormat,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Show brokers, controller, and how many partitions each broker leads and replicates
    Describe {
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Exit with status 0 if all brokers are serving and all replicas are in sync; otherwise list the problems
    Health {
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Show or change dynamic settings, for all brokers or for one broker
    #[command(after_help = "Example:\n  norn cluster config log.retention.ms=1d --unset message.max.bytes")]
    Config {
        #[command(flatten)]
        requested: ConfigArgs,
        /// Show or change this broker's settings, which override the cluster-wide settings
        #[arg(long, value_name = "ID", value_parser = clap::value_parser!(i32).range(0..))]
        broker: Option<i32>,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Raise the feature level once all nodes run the new build; afterwards no node can be downgraded
    Upgrade {
        #[command(flatten)]
        requested: UpgradeArgs,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Spread replicas and leaders evenly across the brokers, for example after adding a node
    Balance(BalanceArgs),
}

#[derive(Debug, Subcommand)]
enum NodeSubcommand {
    #[command(flatten)]
    Membership(NodeCommand),
    /// Remove a node's vote in the metadata quorum; the node keeps running, and keeps its replicas
    Demote(DemoteArgs),
    /// Show or change the log levels of a running broker
    #[command(after_help = log_level::HELP)]
    LogLevel(LogLevelArgs),
}

#[derive(Debug, Subcommand)]
enum MetadataCommand {
    /// Print the entries of the metadata log: index, term, and records
    Log {
        /// First directory of the node's log.dirs
        #[arg(default_value = DATA_DIR)]
        dir: PathBuf,
    },
    /// Print the cluster's metadata as a snapshot, without superseded records
    Image {
        /// First directory of the node's log.dirs
        #[arg(default_value = DATA_DIR)]
        dir: PathBuf,
        /// Show the metadata after this entry [default: the last one, which may not be committed yet]
        #[arg(long, value_name = "INDEX")]
        at: Option<u64>,
    },
    /// Make a stopped surviving node the only voter, after a majority of the voters is permanently lost
    #[command(after_help = recover::HELP)]
    Recover(Recover),
}

#[derive(Debug, Subcommand)]
enum DebugCommand {
    /// Show what the node's tasks are waiting for and for how long, most likely cause first
    Waits {
        /// Address of the node's HTTP server (see http.port); with TLS, use https://HOST:PORT
        #[arg(value_name = "HOST:PORT", default_value = "127.0.0.1:9644")]
        address: String,
        /// Include idle tasks, which are only waiting for work
        #[arg(long)]
        idle: bool,
        #[command(flatten)]
        config: CommandConfig,
    },
}

/// Hides an unexpected argument if the command line contains a secret setting, because the argument may be part of an unquoted
/// secret.
fn without_secret(mut error: clap::Error) -> clap::Error {
    let names_secret = |argument: std::ffi::OsString| {
        let argument = argument.to_string_lossy();
        argument.split('=').take(2).any(norn_config::is_secret)
    };
    let is_flag =
        error.get(ContextKind::InvalidArg).is_some_and(|argument| argument.to_string().starts_with('-'));
    if error.kind() == ErrorKind::UnknownArgument && !is_flag && std::env::args_os().any(names_secret) {
        error.insert(ContextKind::InvalidArg, ContextValue::String("(hidden)".to_owned()));
    }
    error
}

/// Parses the command line and runs the command.
pub fn main() -> ExitCode {
    match Cli::try_parse().unwrap_or_else(|error| without_secret(error).exit()).command {
        Command::Serve(args) => serve::run(&args),
        Command::Dev(args) => dev::main(*args),
        Command::Topic(command) => run(topic::run(command)),
        Command::Group(command) => run(group::run(command)),
        Command::Transaction(command) => run(transaction::run(command)),
        Command::Cluster(command) => run(run_cluster(command)),
        Command::Node(NodeSubcommand::Membership(command)) => run(node::run(command)),
        Command::Node(NodeSubcommand::Demote(args)) => run(voter::demote(args)),
        Command::Node(NodeSubcommand::LogLevel(args)) => run(log_level::run(args)),
        Command::Mirror(command) => run(mirror::run(command)),
        Command::Tier(command) => run(tier::run(command)),
        Command::User(command) => run(user::run(command)),
        Command::Acl(command) => run(acl::run(command)),
        Command::Quota(command) => run(quota::run(command)),
        Command::Log(command) => run(log::run(command)),
        Command::Metadata(command) => run_metadata(command),
        Command::Debug(DebugCommand::Waits { address, idle, config }) => {
            run(debug::waits(&address, idle, &config))
        }
        Command::Settings { filter, topic, format } => {
            print(&settings(filter.as_deref().unwrap_or_default(), topic, format));
            ExitCode::SUCCESS
        }
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "norn", &mut script);
            print(&String::from_utf8_lossy(&script));
            ExitCode::SUCCESS
        }
        Command::Version => {
            print(&version());
            ExitCode::SUCCESS
        }
    }
}

/// Returns the version, and the commit if `NORN_COMMIT` was set during the build.
fn version() -> String {
    let commit = option_env!("NORN_COMMIT")
        .filter(|commit| !commit.is_empty())
        .map(|commit| format!(" (commit {commit})"));
    format!("norn {}{}\n", env!("CARGO_PKG_VERSION"), commit.unwrap_or_default())
}

fn settings(filter: &str, of_topic: bool, format: Format) -> String {
    let mut listed: Vec<_> =
        if of_topic { TOPIC_CONFIGS.defs.iter().collect() } else { norn_config::settings().collect() };
    listed.retain(|setting| !setting.hidden && setting.name.contains(filter));
    listed.sort_unstable_by_key(|setting| setting.name);
    let mut columns = Columns::new(&["SETTING", "DEFAULT", "MEANING"]);
    for setting in listed {
        let without = setting.without_effect.map(|reason| format!(" Has no effect: {reason}."));
        let meaning = format!("{}{}", setting.doc, without.unwrap_or_default());
        columns.values(json!([setting.name, setting.default, meaning]));
    }
    format.table(&columns)
}

async fn run_cluster(command: ClusterCommand) -> Result<String, Failed> {
    Ok(match command {
        ClusterCommand::Describe { format, at } => {
            cluster::describe(&mut at.connect().await?, format).await?
        }
        ClusterCommand::Health { format, at } => cluster::health(&mut at.connect().await?, format).await?,
        ClusterCommand::Config { requested, broker, at } => {
            requested
                .run(&mut at.connect().await?, broker.map_or(Resource::Cluster, Resource::Broker))
                .await?
        }
        ClusterCommand::Upgrade { requested, at } => upgrade(&mut at.connect().await?, &requested).await?,
        ClusterCommand::Balance(args) => node::balance(args).await?,
    })
}

fn run_metadata(command: MetadataCommand) -> ExitCode {
    match command {
        MetadataCommand::Log { dir } => run(metadata::log(&dir)),
        MetadataCommand::Image { dir, at } => run(metadata::image(&dir, at)),
        MetadataCommand::Recover(requested) => recover::run(&requested),
    }
}

impl From<MetadataError> for Failed {
    fn from(error: MetadataError) -> Self {
        Failed::because(error)
    }
}

impl From<NodeError> for Failed {
    fn from(error: NodeError) -> Self {
        Failed::because(error)
    }
}

impl From<WaitsError> for Failed {
    fn from(error: WaitsError) -> Self {
        Failed::because(error)
    }
}

/// Runs a command, and prints its output or error.
pub(crate) fn run<E: Into<Failed>>(command: impl Future<Output = Result<String, E>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = match runtime {
        Ok(runtime) => {
            let result = runtime.block_on(command).map_err(E::into);
            // A read of standard input may never return.
            runtime.shutdown_background();
            result
        }
        Err(error) => Err(Failed::because(format!("could not start the runtime: {error}"))),
    };
    match result {
        Ok(text) => {
            print(&text);
            ExitCode::SUCCESS
        }
        Err(Failed { output, error }) => {
            print(&output);
            if !error.is_empty() {
                print_error(&error);
            }
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    /// Clap wraps each line by itself, so a longer one leaves its last words alone on the next line.
    #[test]
    fn the_text_below_each_help_fits_a_terminal_of_80_columns() {
        let mut commands = vec![Cli::command()];
        let mut checked = 0;
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands().cloned());
            let Some(text) = command.get_after_help().map(ToString::to_string) else { continue };

            let shown = command.term_width(80).render_long_help().to_string();
            assert!(shown.contains(&text), "clap wraps the text below the options:\n{shown}");
            for line in text.lines() {
                let is_heading = line.ends_with(':');
                assert!(is_heading || line.split_whitespace().count() != 1, "a line of one word: {line}");
            }
            checked += 1;
        }
        assert!(checked > 1, "no subcommand was checked");
    }

    #[test]
    fn serve_and_list_need_no_arguments() {
        assert!(matches!(Cli::parse_from(["norn", "serve"]).command, Command::Serve(_)));
        let listing = Cli::parse_from(["norn", "topic", "list"]).command;
        assert!(matches!(listing, Command::Topic(TopicCommand::List { internal: false, .. })));
    }

    #[test]
    fn the_help_contains_existing_settings_with_their_defaults() {
        let list = SERVE_HELP.lines().skip_while(|line| !line.contains("most common ones")).skip(1);
        let rows = list.take_while(|line| line.starts_with("  "));
        // A line with a deeper indent continues the meaning of the setting above it.
        for line in rows.filter(|line| !line.starts_with("   ")) {
            let mut words = line.split_whitespace();
            let name = words.next().unwrap_or_default();
            let default = words.next().unwrap_or_default();
            let values = norn_config::Config::default();
            let shown = values.values().value(name).unwrap_or("as");
            assert!(norn_config::setting(name).is_some(), "{name}");
            assert!(default == shown || name == "log.dirs", "{name}: {default} is not {shown}");
        }
    }
}
