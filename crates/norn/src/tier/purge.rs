//! `norn tier purge`: skips the deletion delay, and waits until the objects are deleted.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use norn_core::tier::api::{Command, Detail, Source, TopicState, Waiting};
use norn_env::clock::{self, Duration};
use norn_protocol::types::TopicId;
use serde_json::json;

use super::ask::{ask, cluster_id};
use super::catalog::Catalog;
use super::outcome;
use super::waiting::{self, WaitingRows};
use crate::client::{Client, ClientError};
use crate::columns::{Columns, Format, count};
use crate::failed::Failed;
use crate::output::{Meter, note, printable};
use crate::target::Bootstrap;

const COLUMNS: [&str; 4] = ["TOPIC", "TOPIC-ID", "STATE", "BYTES"];
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// The maximum pause between requests. Each request adds an entry to the metadata log and a line to the audit log.
const PAUSE_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(crate) struct PurgeArgs {
    /// Names or ids of topics; a name also selects deleted topics with that name
    #[arg(required_unless_present = "all")]
    topics: Vec<String>,
    /// Purge all topics of this cluster, including deleted topics but not forks
    #[arg(long, conflicts_with = "topics")]
    all: bool,
    /// The id of the fork's cluster, when purging a fork of a topic that this cluster has taken over
    #[arg(long, value_name = "CLUSTER", allow_hyphen_values = true, conflicts_with = "all")]
    from: Option<String>,
    /// How long to wait for the deletions
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    timeout: u32,
    /// Show what would be removed without removing it
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    at: Bootstrap,
}

/// A topic whose purge is under way.
struct Target {
    name: String,
    state: TopicState,
    /// The bytes that were known to await deletion when the command started.
    bytes: u64,
    /// The partitions of a tiered topic that have had objects awaiting deletion at every check so far. A partition is done once
    /// it has none, because retention can add more at any time.
    partitions: BTreeSet<i32>,
}

type Targets = BTreeMap<TopicId, Target>;

pub(super) async fn run(args: &PurgeArgs) -> Result<String, Failed> {
    let client = &mut args.at.connect().await?;
    let cluster = match &args.from {
        Some(cluster) => cluster.clone(),
        None => cluster_id(client).await?,
    };
    let mut targets = targets(client, &cluster, args).await?;
    if args.dry_run {
        return dry_run(client, &cluster, targets, args.format).await;
    }

    let deadline = clock::now() + Duration::from_secs(args.timeout.into());
    let mut columns = Columns::new(&COLUMNS);
    let mut errors = vec![];
    let mut meter = Meter::start();
    let mut pause = PAUSE_MIN;
    // Repeat the request, because a leader assigns deletion times by its own clock, and only when it writes its next manifest.
    while !targets.is_empty() {
        let gone = request(client, &cluster, &mut targets, &mut errors).await;
        clock::sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);

        let rows = waiting::read(client).await?;
        for (id, mut target) in std::mem::take(&mut targets) {
            let name = printable(&target.name);
            if rows.range((id, None)..=(id, Some(i32::MAX))).any(|(_, row)| target.has_ended(row.state)) {
                let advice = "repeat the command only if you want to remove all its records from the store";
                errors.push(format!(
                    "topic {name} was deleted or switched off meanwhile, so its purge has stopped: {advice}"
                ));
            } else if gone.contains(&id) || target.is_done(id, &rows) {
                columns.values(json!([target.name, id.to_string(), target.state, target.bytes]));
            } else if clock::now() < deadline {
                targets.insert(id, target);
            } else {
                let advice = "the brokers continue deleting, and `norn tier status` and `norn cluster health` show \
                     their problems";
                errors.push(format!("topic {name} ({id}) still has objects to delete: {advice}"));
            }
        }
        if !targets.is_empty() {
            meter.show(|| format!("waiting for {}", count(targets.len(), "topic")));
        }
    }
    outcome(args.format.table(&columns), errors)
}

async fn dry_run(
    client: &mut Client,
    cluster: &str,
    targets: Targets,
    format: Format,
) -> Result<String, Failed> {
    let mut columns = Columns::new(&COLUMNS);
    let mut errors = vec![];
    for (topic_id, target) in targets {
        let source = Source { cluster: cluster.to_owned(), topic_id };
        match ask::<bool>(client, None, &Command::CheckPurge { source }).await {
            Ok(_) => {
                columns.values(json!([target.name, topic_id.to_string(), target.state, target.bytes]));
            }
            Err(error) => errors.push(error.to_string()),
        }
    }

    note("This was a dry run: nothing was removed.");
    outcome(format.table(&columns), errors)
}

/// Returns the topics with these names or ids, or all if none is named.
async fn targets(client: &mut Client, cluster: &str, args: &PurgeArgs) -> Result<Targets, Failed> {
    let named = &args.topics;
    let mut targets = Targets::new();
    for row in waiting::read(client).await?.into_values() {
        let target = targets.entry(row.topic_id).or_insert_with(|| Target::new(row.topic.clone(), row.state));
        target.bytes += row.bytes.unwrap_or(0);
        target.partitions.extend(row.partition);
    }
    if named.is_empty() {
        return Ok(targets);
    }

    let is_called =
        |id: &TopicId, target: &Target, word: &String| target.name == *word || id.to_string() == *word;
    let missing = |targets: &Targets| {
        named.iter().find(|word| !targets.iter().any(|(id, target)| is_called(id, target, word)))
    };
    // Forks, and the name of a topic that was just deleted, can only be found by reading the store.
    if missing(&targets).is_some() || targets.values().any(|target| target.name.is_empty()) {
        // A dry run needs the bytes of all partitions.
        let detail = if args.dry_run { Detail::Full } else { Detail::Brief };
        for entry in Catalog::read(client, cluster, detail).await?.topics {
            let id = entry.source.topic_id;
            if let Some(target) = targets.get_mut(&id) {
                // In the store, a topic without manifests has its id in place of a name.
                if entry.topic.manifests > 0 || target.name.is_empty() {
                    target.name = entry.topic.name;
                }
            } else if named.contains(&id.to_string()) || (entry.is_own && entry.state == TopicState::Deleted)
            {
                let bytes = if detail == Detail::Brief { 0 } else { entry.topic.bytes };
                targets.insert(id, Target { bytes, ..Target::new(entry.topic.name, entry.state) });
            }
        }
    }
    if let Some(word) = missing(&targets) {
        let word = printable(word);
        return Err(Failed::because(format!(
            "this cluster has no topic {word} in the store: `norn tier list` shows what it has"
        )));
    }
    targets.retain(|id, target| named.iter().any(|word| is_called(id, target, word)));
    Ok(targets)
}

/// Sends a purge request for each target, and drops the targets whose request fails. Returns the topics that are gone from the
/// store.
async fn request(
    client: &mut Client,
    cluster: &str,
    targets: &mut Targets,
    errors: &mut Vec<String>,
) -> BTreeSet<TopicId> {
    let mut gone = BTreeSet::new();
    for (topic_id, target) in std::mem::take(targets) {
        let source = Source { cluster: cluster.to_owned(), topic_id };
        match request_one(client, source, &target).await {
            Ok(is_gone) => {
                if is_gone {
                    gone.insert(topic_id);
                }
                targets.insert(topic_id, target);
            }
            Err(error) => errors.push(error.to_string()),
        }
    }
    gone
}

async fn request_one(client: &mut Client, source: Source, target: &Target) -> Result<bool, ClientError> {
    // The topic may have been deleted during the requests for others.
    if target.has_existed() {
        let state = waiting::state_of(client, source.topic_id).await?;
        if state.is_none_or(|state| target.has_ended(state)) {
            return Ok(false);
        }
    }
    ask(client, None, &Command::Purge { source }).await
}

impl Target {
    fn new(name: String, state: TopicState) -> Target {
        Target { name, state, bytes: 0, partitions: BTreeSet::new() }
    }

    fn has_existed(&self) -> bool {
        !self.partitions.is_empty()
    }

    /// Returns whether the topic was deleted, or had tiering disabled, since the command started. Such a topic keeps its deletion
    /// delay.
    fn has_ended(&self, state: TopicState) -> bool {
        self.has_existed() && state != self.state && state != TopicState::Tiered
    }

    fn is_done(&mut self, id: TopicId, rows: &WaitingRows) -> bool {
        if self.partitions.is_empty() {
            return !rows.contains_key(&(id, None));
        }
        let waits = |row: &Waiting| row.bytes != Some(0) || row.is_trimmed;
        self.partitions.retain(|partition| rows.get(&(id, Some(*partition))).is_some_and(waits));
        self.partitions.is_empty()
    }
}
