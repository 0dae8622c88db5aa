//! Lists the topics in the object store, for `norn tier list` and for commands that look up topics by name.

use norn_core::tier::StoredTopic;
use norn_core::tier::api::{Command, Detail, Entry, PAGE, Source};
use norn_protocol::ErrorCode;
use norn_protocol::types::{TopicId, parse_uuid};
use serde_json::json;
use time::OffsetDateTime;

use super::ask::ask;
use super::outcome;
use crate::client::{Client, ClientError};
use crate::columns::{Columns, Format, count};
use crate::failed::Failed;
use crate::output::{Meter, printable, warn};

/// The topics of one cluster, sorted by name.
pub(super) struct Catalog {
    pub topics: Vec<Entry>,
    /// An error for each topic with a corrupt manifest.
    pub errors: Vec<String>,
}

impl Catalog {
    pub async fn read(client: &mut Client, cluster: &str, detail: Detail) -> Result<Catalog, ClientError> {
        let mut topics = vec![];
        let mut errors = vec![];
        let mut meter = Meter::start();
        for id in folders(client, Some(cluster)).await?.iter().filter_map(|id| parse_uuid(id)) {
            let source = Source { cluster: cluster.to_owned(), topic_id: TopicId(id) };
            match inspect(client, source, detail).await {
                Ok(entry) => topics.extend(entry),
                Err(error) if error.code() == Some(ErrorCode::CorruptMessage) => {
                    errors.push(error.to_string())
                }
                Err(error) => return Err(error),
            }
            meter.show(|| format!("found {}", count(topics.len(), "topic")));
        }
        topics.sort_by(|one, other| one.topic.name.cmp(&other.topic.name));
        Ok(Catalog { topics, errors })
    }

    /// Lists all topics of a cluster, and fails if one of the `named` topics is missing. The offset and byte counts in the result
    /// are incomplete.
    pub async fn having(client: &mut Client, cluster: &str, named: &[String]) -> Result<Catalog, Failed> {
        let mut catalog = Catalog::read(client, cluster, Detail::Brief).await?;
        let missing = |what: &str| {
            let text =
                format!("the store has no {what} of cluster {cluster}: `norn tier list` shows what it has");
            Failed::because(printable(&text))
        };
        if !named.is_empty() {
            for error in catalog.errors.drain(..) {
                warn(&error);
            }
        }
        match named.iter().find(|word| !catalog.topics.iter().any(|topic| is_called(topic, word))) {
            Some(word) => Err(missing(&format!("topic {word}"))),
            None if catalog.topics.is_empty() && catalog.errors.is_empty() => Err(missing("topics")),
            None => Ok(catalog),
        }
    }
}

/// Returns whether the word is the topic's name or its id.
pub(super) fn is_called(entry: &Entry, word: &str) -> bool {
    entry.topic.name == word || parse_uuid(word) == Some(entry.source.topic_id.0)
}

async fn inspect(client: &mut Client, source: Source, detail: Detail) -> Result<Option<Entry>, ClientError> {
    let mut entries: Vec<Entry> = ask(client, None, &Command::Inspect { source, detail }).await?;
    Ok(entries.pop())
}

/// Returns the ids of all clusters in the store, or with `cluster` the ids of its topics.
async fn folders(client: &mut Client, cluster: Option<&str>) -> Result<Vec<String>, ClientError> {
    let mut all: Vec<String> = vec![];
    loop {
        let command = Command::Folders { cluster: cluster.map(str::to_owned), after: all.last().cloned() };
        let page: Vec<String> = ask(client, None, &command).await?;
        let is_last = page.len() < PAGE;
        all.extend(page);
        if is_last {
            return Ok(all);
        }
    }
}

pub(super) async fn list(
    client: &mut Client,
    from: Option<String>,
    format: Format,
) -> Result<String, Failed> {
    let clusters = match from {
        Some(cluster) => vec![cluster],
        None => folders(client, None).await?,
    };
    let mut columns = Columns::new(&[
        "CLUSTER",
        "TOPIC",
        "TOPIC-ID",
        "OWN",
        "PARTITIONS",
        "OFFSETS",
        "BYTES",
        "WRITTEN",
        "STATE",
        "TAKEN-BY",
    ]);
    let mut errors = vec![];
    for cluster in clusters {
        let catalog = Catalog::read(client, &cluster, Detail::Full).await?;
        for Entry { source, topic, is_own, state, successor, .. } in catalog.topics {
            let StoredTopic { name, partitions, offsets, bytes, written_ms, .. } = topic;
            let id = source.topic_id.to_string();
            let written = if partitions > 0 { in_utc(written_ms) } else { None };
            let taken_by = successor.map(|successor| format!("{}/{}", successor.cluster, successor.topic_id));
            columns.values(json!([
                cluster, name, id, is_own, partitions, offsets, bytes, written, state, taken_by
            ]));
        }
        errors.extend(catalog.errors);
    }
    outcome(format.table(&columns), errors)
}

fn in_utc(unix_ms: i64) -> Option<String> {
    let at = OffsetDateTime::from_unix_timestamp(unix_ms / 1000).ok()?;
    Some(format!("{}T{:02}:{:02}:{:02}Z", at.date(), at.hour(), at.minute(), at.second()))
}
