//! `norn tier restore`: chooses the topics, makes sure that a cluster is gone before it is taken over, and restores each topic.

use std::collections::BTreeSet;

use clap::Args;
use norn_core::metadata::TIERED_SETTING;
use norn_core::tier::api::{Command, Entry, Leases, Restore, Restored, RestoredGroups, TopicState};
use norn_core::tier::store_folder;
use norn_env::clock::{self, Duration};
use norn_protocol::ErrorCode;
use serde_json::json;

use super::ask::{ask, cluster_id};
use super::catalog::Catalog;
use super::{choice, outcome};
use crate::client::{Client, ClientError};
use crate::columns::{Columns, Format, count};
use crate::failed::Failed;
use crate::output::{Meter, note, printable, warn};
use crate::target::Bootstrap;

pub(super) const HELP: &str = "\
The brokers need the old cluster's remote.log.storage.url. `norn tier list`
shows that cluster's id. Stop the topics' consumers first. Repeat the command
if it was interrupted.

Examples:
  # A topic that was deleted within remote.log.delete.delay.ms
  norn tier restore orders
  # Records that were trimmed within that time, into a new topic
  norn tier restore orders --with-deleted --as orders-before
  # A drill: the old cluster may keep running
  norn tier restore --from CLUSTER orders
  # All topics of a cluster that is lost
  norn tier restore --from CLUSTER --take-over";

/// The number of intervals without a lease renewal after which a cluster is considered gone. Up to three intervals pass before
/// another broker takes over from a broker that has lost access to the store.
const SILENT_INTERVALS: u64 = 5;
const LEASES_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Names or ids of topics [default: all topics of --from, except deleted topics and forks]
    #[arg(required_unless_present = "from")]
    topics: Vec<String>,
    /// Id of the cluster that wrote the topics [default: this cluster]
    #[arg(long, value_name = "CLUSTER", allow_hyphen_values = true)]
    from: Option<String>,
    /// Take ownership of the old cluster's objects, and fence that cluster from the store; also works after an earlier restore
    #[arg(long)]
    take_over: bool,
    /// Restore a single topic under this name
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Also restore trimmed and expired records that have not been deleted yet
    #[arg(long)]
    with_deleted: bool,
    /// Restore a topic even if some of its records are known to be missing from the store
    #[arg(long)]
    accept_loss: bool,
    /// Replication factor [default: the original one, capped at the number of brokers]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Replace a stored setting of the topics; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = setting)]
    config: Vec<(String, String)>,
    /// Check the store and the topics without writing anything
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

pub(super) async fn run(args: &RestoreArgs) -> Result<String, Failed> {
    if args.new_name.is_some() && args.topics.len() != 1 {
        return Err(Failed::because("--as needs exactly one topic"));
    }
    let client = &mut args.at.connect().await?;
    let cluster = match &args.from {
        Some(cluster) => cluster.clone(),
        None => cluster_id(client).await?,
    };
    let Catalog { topics: entries, mut errors } = Catalog::having(client, &cluster, &args.topics).await?;
    let topics = choose(args, &entries, &mut errors);
    if topics.is_empty() && errors.is_empty() {
        return Err(Failed::because(
            "these topics are this cluster's own: name a deleted topic to restore it",
        ));
    }
    if args.take_over && !args.dry_run {
        await_silence(client, &cluster, &topics).await?;
    }

    let mut has_topics = false;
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
            errors.push(format!(
                "the store has several topics {name}: compare them in `norn tier list`, and name one of {ids}"
            ));
            continue;
        };
        meter.show(|| format!("restoring {name}"));
        match restore(client, args, found).await {
            Ok(Restored { topic: restored, warnings }) => {
                has_topics = true;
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
            Err(error) => {
                // An earlier run may have been interrupted after restoring the topic, but before restoring its group offsets.
                has_topics |= error.code() == Some(ErrorCode::TopicAlreadyExists);
                errors.push(error.to_string());
            }
        }
    }

    if has_topics && !args.dry_run {
        errors.extend(restore_groups(client).await);
    }
    if has_topics {
        note(if topics.iter().all(|entry| entry.is_own) {
            "A restore does not bring back the records that were not uploaded yet."
        } else {
            "A restore does not bring back users, ACLs, quotas, the settings of groups and brokers, topics without tiering, or the \
             records that were not uploaded yet."
        });
    }
    if args.dry_run {
        note("This was a dry run: no topic was created.");
    }
    outcome(args.format.table(&columns), errors)
}

fn choose<'a>(args: &RestoreArgs, entries: &'a [Entry], errors: &mut Vec<String>) -> Vec<&'a Entry> {
    let choice = if args.topics.is_empty() {
        choice::all(entries, args.take_over)
    } else {
        choice::named(entries, &args.topics, args.new_name.as_deref(), args.with_deleted)
    };
    for skipped in &choice.skipped {
        if args.topics.is_empty() && !choice.chosen.is_empty() {
            warn(skipped);
        } else {
            errors.push(printable(skipped));
        }
    }
    choice.chosen
}

async fn restore(client: &mut Client, args: &RestoreArgs, entry: &Entry) -> Result<Restored, ClientError> {
    let restore = Restore {
        source: entry.source.clone(),
        name: entry.topic.name.clone(),
        replication_factor: args.replication_factor,
        configs: args.config.iter().cloned().collect(),
        takes_over: args.take_over,
        is_dry_run: args.dry_run,
        new_name: args.new_name.clone(),
        with_deleted: args.with_deleted,
        with_groups: true,
        accepts_loss: args.accept_loss,
    };
    ask(client, None, &Command::RestoreTopic(restore)).await
}

/// Restores the committed offsets of groups. Returns the errors.
async fn restore_groups(client: &mut Client) -> Vec<String> {
    let restored = match ask::<RestoredGroups>(client, None, &Command::RestoreGroups {}).await {
        Ok(restored) => restored,
        Err(error) => return vec![error.to_string()],
    };
    for warning in &restored.warnings {
        warn(warning);
    }
    note(&format!("Restored {} of {}.", count(restored.offsets, "offset"), count(restored.groups, "group")));
    restored.errors.iter().map(|error| printable(error)).collect()
}

/// Watches the leases of the cluster that wrote these topics, and fails if one is renewed. A running cluster would keep deleting
/// objects until it noticed the take-over.
async fn await_silence(client: &mut Client, cluster: &str, topics: &[&Entry]) -> Result<(), Failed> {
    let mut folders: BTreeSet<String> = BTreeSet::new();
    for entry in topics {
        let is_free = entry.successor.is_none() || entry.is_taken_here;
        if is_free && !entry.is_own && entry.state != TopicState::Fork {
            // Without a store id, the empty prefix matches the leases of every cluster with this cluster id.
            folders.insert(entry.store.map(|store| store_folder(cluster, store)).unwrap_or_default());
        }
    }
    if folders.is_empty() {
        return Ok(());
    }

    let command = Command::Leases { cluster: cluster.to_owned() };
    let cluster = printable(cluster);
    let first: Leases = ask(client, None, &command).await?;
    let is_renewal = |name: &String| {
        !first.names.contains(name) && folders.iter().any(|folder| name.starts_with(folder.as_str()))
    };
    let began = clock::now();
    let silence = Duration::from_millis(first.interval_ms.saturating_mul(SILENT_INTERVALS));
    note(&format!("watching the store for {} s, to see that cluster {cluster} is gone", silence.as_secs()));
    while clock::now() - began < silence {
        clock::sleep(LEASES_PAUSE).await;
        if ask::<Leases>(client, None, &command).await?.names.iter().any(is_renewal) {
            return Err(Failed::because(format!(
                "cluster {cluster} still runs and writes to the store: stop it, or restore without --take-over"
            )));
        }
    }
    Ok(())
}
