//! `norn tier restore`: chooses the topics, makes sure that a cluster is gone before it is taken over, and restores each topic.

use clap::Args;
use norn_core::metadata::TIERED_SETTING;
use norn_core::tier::api::{Claims, Command, Restore, Restored};
use norn_env::clock::{self, Duration};
use serde_json::json;

use super::catalog::{Catalog, Found};
use super::{ask, outcome};
use crate::client::Client;
use crate::columns::{Columns, Format};
use crate::failed::Failed;
use crate::output::{note, printable, warn, Meter};
use crate::target::Bootstrap;

pub(super) const HELP: &str = "\
The brokers need the old cluster's remote.log.storage.url. `norn tier list`
shows that cluster's id.

Examples:
  # A drill: the old cluster may go on running
  norn tier restore --from CLUSTER orders
  # All topics of a cluster that is lost
  norn tier restore --from CLUSTER --take-over";

/// The number of intervals without a renewal of its leases after which a cluster counts as gone. Up to three pass until
/// another broker stands in for one that has lost the store.
const SILENT_INTERVALS: u64 = 5;
const CLAIMS_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Names or ids of topics [default: all]
    topics: Vec<String>,
    /// Id of the cluster that wrote them
    #[arg(long, value_name = "CLUSTER", allow_hyphen_values = true)]
    from: String,
    /// Let retention and deletions remove the old cluster's objects; that cluster must never run again
    #[arg(long)]
    take_over: bool,
    /// Replicas of each partition [default: as before, but at most one on each broker]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Replace a stored setting of the topics; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = setting)]
    config: Vec<(String, String)>,
    /// Check the store and the topics, but create none
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    at: Bootstrap,
}

fn setting(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once('=') {
        None => Err("use KEY=VALUE"),
        Some((TIERED_SETTING, _)) => Err("a restored topic is always tiered"),
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
    }
}

pub(super) async fn run(asked: &RestoreArgs) -> Result<String, Failed> {
    let client = &mut asked.at.connect().await?;
    let Catalog { mut topics, mut errors } = Catalog::select(client, &asked.from, &asked.topics).await?;
    // A new cluster may have the id of the old one.
    topics.retain(|topic| !topic.is_own);
    if topics.is_empty() && errors.is_empty() {
        return Err(Failed::because("these topics are this cluster's own, or it is deleting them"));
    }
    if asked.take_over && !asked.dry_run {
        await_silence(client, &asked.from).await?;
    }

    let mut columns = Columns::new(&["TOPIC", "PARTITIONS", "REPLICAS", "OFFSETS", "BYTES"]);
    let mut meter = Meter::start();
    for namesakes in topics.chunk_by(|one, other| one.topic.name == other.topic.name) {
        let name = printable(&namesakes[0].topic.name);
        let [found] = namesakes else {
            let ids = namesakes
                .iter()
                .map(|namesake| namesake.source.topic_id.to_string())
                .collect::<Vec<_>>()
                .join(", ");
            errors.push(format!("the store has several topics {name}: compare them in `norn tier list`, and name one of {ids}"));
            continue;
        };
        meter.show(|| format!("restoring {name}"));
        match ask(client, None, &command(asked, found)).await {
            Ok(Restored { topic: restored, warnings }) => {
                for warning in &warnings {
                    warn(&format!("topic {name}: {warning}"));
                }
                columns.values(json!([
                    restored.name,
                    restored.partitions,
                    restored.replication_factor,
                    restored.offsets,
                    restored.bytes
                ]));
            }
            Err(error) => errors.push(error.to_string()),
        }
    }
    if asked.dry_run {
        note("This was a dry run: no topic was created.");
    }
    outcome(asked.format.table(&columns), errors)
}

fn command(asked: &RestoreArgs, found: &Found) -> Command {
    Command::Restore(Restore {
        source: found.source.clone(),
        name: found.topic.name.clone(),
        replication_factor: asked.replication_factor,
        configs: asked.config.iter().cloned().collect(),
        takes_over: asked.take_over,
        is_dry_run: asked.dry_run,
    })
}

/// Fails if the cluster renews its lease on the store. Two owners would delete each other's objects.
async fn await_silence(client: &mut Client, cluster: &str) -> Result<(), Failed> {
    let command = Command::Claims { cluster: cluster.to_owned() };
    let cluster = printable(cluster);
    let first: Claims = ask(client, None, &command).await?;
    let began = clock::now();
    let silence = Duration::from_millis(first.interval_ms.saturating_mul(SILENT_INTERVALS));
    note(&format!("watching the store for {} s, to see that cluster {cluster} is gone", silence.as_secs()));
    while clock::now() - began < silence {
        clock::sleep(CLAIMS_PAUSE).await;
        if ask::<Claims>(client, None, &command).await?.names != first.names {
            return Err(Failed::because(format!(
                "cluster {cluster} still runs and writes to the store: stop it for good, or restore without --take-over"
            )));
        }
    }
    Ok(())
}
