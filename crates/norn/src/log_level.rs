//! `norn node log-level`: shows and changes the log levels of a running broker (KIP-412).

use std::convert::Infallible;

use clap::Args;
use serde_json::json;

use crate::client::ClientError;
use crate::columns::Columns;
use crate::configs::{Edits, Resource};
use crate::preview::Preview;
use crate::target::Bootstrap;

pub const HELP: &str = "\
The levels are off, error, warn, info, debug and trace. A change lasts until
the node restarts.

Examples:
  norn node log-level 1
  norn node log-level 1 norn_broker.replication=debug
  norn node log-level 1 --unset norn_broker.replication";

/// Kafka's name for the logger from which all others inherit.
const ROOT: &str = "root";

#[derive(Debug, Args)]
pub struct LogLevelArgs {
    /// The broker's node.id
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    id: i32,
    /// Levels to set; a level alone is for the root logger [default: list the loggers]
    #[arg(value_name = "[LOGGER=]LEVEL", value_parser = logger_level)]
    set: Vec<(String, String)>,
    /// Restore a logger's level from the startup; may be repeated
    #[arg(long, value_name = "LOGGER")]
    unset: Vec<String>,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    at: Bootstrap,
}

pub async fn run(args: LogLevelArgs) -> Result<String, ClientError> {
    let mut client = args.at.connect().await?;
    let resource = Resource::Loggers(args.id);
    let edits = Edits::new(&args.set, &args.unset);
    if !edits.is_empty() {
        return resource.change(&mut client, &edits, args.preview).await;
    }

    let mut columns = Columns::new(&["LOGGER", "LEVEL"]);
    for logger in resource.settings(&mut client).await? {
        columns.values(json!([logger.name, logger.value]));
    }
    Ok(args.preview.format.table(&columns))
}

/// Parses a level with its logger. Brokers know loggers with dots, but `NORN_LOG` and the log itself name them with `::`.
fn logger_level(text: &str) -> Result<(String, String), Infallible> {
    let (logger, level) = text.split_once('=').unwrap_or((ROOT, text));
    Ok((logger.trim().replace("::", "."), level.trim().to_uppercase()))
}
