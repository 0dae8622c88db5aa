//! `norn tier verify`: lets a broker read one partition after the other, in short steps.

use norn_core::tier::api::{Command, Verified};
use norn_protocol::types::Offset;
use serde_json::json;

use super::catalog::{Catalog, Found};
use super::{ask, outcome, status};
use crate::client::{through_failover, Client};
use crate::columns::{Columns, Format};
use crate::failed::Failed;
use crate::output::{printable, size, Meter};

pub(super) async fn run(
    client: &mut Client,
    from: Option<&str>,
    topics: &[String],
    format: Format,
) -> Result<String, Failed> {
    // The client learns the addresses of all brokers, so that another broker can continue after a failure.
    client.brokers().await?;
    let mut partitions = vec![];
    let mut errors = vec![];
    if let Some(cluster) = from {
        let catalog = Catalog::select(client, cluster, topics).await?;
        for Found { source, topic, .. } in catalog.topics {
            partitions.push((topic.name, source, 0..topic.partitions));
        }
        errors = catalog.errors;
    } else {
        let own = status::select(client, topics).await?.into_values();
        partitions
            .extend(own.map(|status| (status.topic, status.source, status.partition..status.partition + 1)));
    }

    let mut columns = Columns::new(&["TOPIC", "PARTITION", "OBJECTS", "BYTES", "PROBLEMS"]);
    let mut meter = Meter::start();
    for (topic, source, indexes) in partitions {
        for partition in indexes {
            let name = format!("{}-{partition}", printable(&topic));
            let mut objects = 0;
            let mut bytes = 0;
            let mut problems = 0;
            let mut next = Some(Offset::ZERO);
            while let Some(from) = next {
                let command = Command::Verify { source: source.clone(), partition, from };
                let step: Verified = match through_failover(async || ask(client, None, &command).await).await
                {
                    Ok(step) => step,
                    Err(error) => {
                        return outcome(format.table(&columns), [errors, vec![error.to_string()]].concat())
                    }
                };
                objects += step.objects;
                bytes += step.bytes;
                next = step.next;
                problems += step.problems.len();
                errors.extend(step.problems.iter().map(|problem| format!("{name}: {}", printable(problem))));
                meter.show(|| format!("verified {} of {name}", size(bytes)));
            }
            columns.values(json!([topic, partition, objects, bytes, problems]));
        }
    }
    outcome(format.table(&columns), errors)
}
