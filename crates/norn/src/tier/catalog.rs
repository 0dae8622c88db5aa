//! The topics in the store: `norn tier list`, and those that another command names.

use norn_core::tier::api::{Command, Described, Source, PAGE};
use norn_core::tier::StoredTopic;
use norn_protocol::types::{parse_uuid, TopicId};
use norn_protocol::ErrorCode;
use serde_json::json;
use time::OffsetDateTime;

use super::{ask, outcome};
use crate::client::{Client, ClientError};
use crate::columns::{count, Columns, Format};
use crate::failed::Failed;
use crate::output::{printable, warn, Meter};

pub(super) struct Found {
    pub source: Source,
    pub topic: StoredTopic,
    pub is_own: bool,
}

/// The topics of one cluster, sorted by name.
pub(super) struct Catalog {
    pub topics: Vec<Found>,
    /// An error for each topic with a corrupt manifest.
    pub errors: Vec<String>,
}

impl Catalog {
    async fn read(client: &mut Client, cluster: &str, is_brief: bool) -> Result<Catalog, ClientError> {
        let mut topics = vec![];
        let mut errors = vec![];
        let mut meter = Meter::start();
        for id in folders(client, Some(cluster)).await?.iter().filter_map(|id| parse_uuid(id)) {
            let source = Source { cluster: cluster.to_owned(), topic_id: TopicId(id) };
            match ask(client, None, &Command::Describe { source: source.clone(), is_brief }).await {
                Ok(Described { topic: Some(topic), is_own }) => topics.push(Found { source, topic, is_own }),
                Ok(_) => {}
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

    /// The topics with these names or ids, or all if none is named. Of each, only the name and the partitions are complete.
    pub async fn select(client: &mut Client, cluster: &str, named: &[String]) -> Result<Catalog, Failed> {
        let is_brief = true;
        let mut catalog = Catalog::read(client, cluster, is_brief).await?;
        let is_called = |found: &Found, word: &String| {
            found.topic.name == *word || found.source.topic_id.to_string() == *word
        };
        let missing = |what: &str| {
            let text =
                format!("the store has no {what} of cluster {cluster}: `norn tier list` shows what it has");
            Failed::because(printable(&text))
        };
        if !named.is_empty() {
            for error in catalog.errors.drain(..) {
                warn(&error);
            }
            catalog.topics.retain(|topic| named.iter().any(|word| is_called(topic, word)));
        }
        match named.iter().find(|word| !catalog.topics.iter().any(|topic| is_called(topic, word))) {
            Some(word) => Err(missing(&format!("topic {word}"))),
            None if catalog.topics.is_empty() && catalog.errors.is_empty() => Err(missing("topics")),
            None => Ok(catalog),
        }
    }
}

/// The ids of all clusters in the store, or with `cluster` the ids of its topics.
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
    let mut columns =
        Columns::new(&["CLUSTER", "TOPIC", "TOPIC-ID", "OWN", "PARTITIONS", "OFFSETS", "BYTES", "WRITTEN"]);
    let mut errors = vec![];
    for cluster in clusters {
        let is_brief = false;
        let catalog = Catalog::read(client, &cluster, is_brief).await?;
        for Found { source, topic, is_own } in catalog.topics {
            let StoredTopic { name, partitions, offsets, bytes, written_ms, .. } = topic;
            let id = source.topic_id.to_string();
            let written = in_utc(written_ms);
            columns.values(json!([cluster, name, id, is_own, partitions, offsets, bytes, written]));
        }
        errors.extend(catalog.errors);
    }
    outcome(format.table(&columns), errors)
}

fn in_utc(unix_ms: i64) -> Option<String> {
    let at = OffsetDateTime::from_unix_timestamp(unix_ms / 1000).ok()?;
    Some(format!("{}T{:02}:{:02}:{:02}Z", at.date(), at.hour(), at.minute(), at.second()))
}
