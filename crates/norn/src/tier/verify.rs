//! `norn tier verify`: has a broker verify the objects of a few partitions at a time, in short requests.

use std::collections::BTreeMap;

use norn_core::tier::api::{Command, Source, TopicState, VERIFIED_AT_ONCE, Verified};
use norn_protocol::types::Offset;
use serde_json::json;

use super::ask::ask;
use super::catalog::{Catalog, is_called};
use super::{choice, outcome, status};
use crate::client::{Client, ClientError, through_failover};
use crate::columns::{Columns, Format};
use crate::failed::Failed;
use crate::output::{Meter, printable, size, warn};

struct Target {
    name: String,
    source: Source,
    partitions: i32,
}

pub(super) async fn run(
    client: &mut Client,
    from: Option<&str>,
    topics: &[String],
    format: Format,
) -> Result<String, Failed> {
    // The client learns the addresses of all brokers, so that another broker can continue after a failure.
    client.brokers().await?;
    let mut errors = vec![];
    let targets = match from {
        Some(cluster) => stored(client, cluster, topics, &mut errors).await?,
        None => own(client, topics).await?,
    };

    let mut columns = Columns::new(&["TOPIC", "PARTITION", "OBJECTS", "BYTES", "PROBLEMS"]);
    let mut meter = Meter::start();
    for target in targets {
        let mut totals = BTreeMap::new();
        let ended = verify(client, &target, &mut totals, &mut meter).await;
        for (partition, Verified { objects, bytes, problems, next }) in totals {
            if next.is_none() {
                columns.values(json!([target.name, partition, objects, bytes, problems.len()]));
            }
            errors.extend(
                problems.iter().map(|problem| printable(&format!("{}-{partition}: {problem}", target.name))),
            );
        }
        if let Err(error) = ended {
            errors.push(error.to_string());
            break;
        }
    }
    outcome(format.table(&columns), errors)
}

async fn own(client: &mut Client, topics: &[String]) -> Result<Vec<Target>, Failed> {
    let mut targets = BTreeMap::new();
    for status in status::select(client, topics).await?.into_values() {
        let target =
            Target { name: status.topic.clone(), source: status.source, partitions: status.partition + 1 };
        targets.insert(status.topic, target);
    }
    Ok(targets.into_values().collect())
}

async fn stored(
    client: &mut Client,
    cluster: &str,
    topics: &[String],
    errors: &mut Vec<String>,
) -> Result<Vec<Target>, Failed> {
    let catalog = Catalog::having(client, cluster, topics).await?;
    errors.extend(catalog.errors);
    let mut targets = vec![];
    for entry in catalog.topics {
        let is_named = topics.iter().any(|word| is_called(&entry, word));
        let is_meant = match entry.state {
            TopicState::Tiered => is_named || topics.is_empty(),
            TopicState::Deleted | TopicState::SwitchedOff => is_named,
            _ => entry.topic.manifests > 0 && topics.contains(&entry.source.topic_id.to_string()),
        };
        if is_meant {
            targets.push(Target {
                name: entry.topic.name,
                source: entry.source,
                partitions: entry.topic.partitions,
            });
        } else if is_named || topics.is_empty() {
            warn(&choice::explain(&entry));
        }
    }
    if targets.is_empty() && errors.is_empty() {
        return Err(Failed::because("no topic is left to verify"));
    }
    Ok(targets)
}

/// Verifies one topic in steps, and accumulates each partition's results in `totals`.
async fn verify(
    client: &mut Client,
    target: &Target,
    totals: &mut BTreeMap<i32, Verified>,
    meter: &mut Meter,
) -> Result<(), ClientError> {
    let mut untouched = (0..target.partitions).map(|partition| (partition, Offset::ZERO));
    let mut running: Vec<(i32, Offset)> = vec![];
    let mut bytes = 0;
    loop {
        let free = VERIFIED_AT_ONCE - running.len();
        running.extend(untouched.by_ref().take(free));
        if running.is_empty() {
            return Ok(());
        }

        let steps = through_failover(async || step(client, &target.source, &running).await).await?;
        for ((partition, _), step) in std::mem::take(&mut running).into_iter().zip(steps) {
            running.extend(step.next.map(|from| (partition, from)));
            bytes += step.bytes;
            let total = totals.entry(partition).or_default();
            total.objects += step.objects;
            total.bytes += step.bytes;
            total.problems.extend(step.problems);
            total.next = step.next;
        }
        meter.show(|| format!("verified {} of {}", size(bytes), printable(&target.name)));
    }
}

async fn step(
    client: &mut Client,
    source: &Source,
    partitions: &[(i32, Offset)],
) -> Result<Vec<Verified>, ClientError> {
    let command = Command::VerifyPartitions { source: source.clone(), partitions: partitions.to_vec() };
    ask(client, None, &command).await
}
