//! `norn topic create`, `delete` and `add-partitions`. These commands retry when the controller mutation quota throttles them.

use std::collections::BTreeMap;

use clap::Args;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, TopicName,
};
use kafka_protocol::protocol::Request;
use norn_core::acl::Operation;
use norn_protocol::ErrorCode;
use norn_protocol::private::VALIDATE_DELETION_TAG;
use serde_json::json;

use super::describe::size;
use crate::client::{Client, ClientError, Grant, Leaders, offsets, str_bytes};
use crate::columns::count;
use crate::configs::{Resource, key_value};
use crate::output::{note, printable};
use crate::preview::{self, Outcomes, Preview};

/// How long a change may take.
const ADMIN_TIMEOUT_MS: i32 = 15_000;
/// The maximum number of attempts for a throttled request. Other clients may use up the same quota.
const THROTTLED_ATTEMPTS_MAX: usize = 20;
/// THROTTLING_QUOTA_EXCEEDED.
const THROTTLED: i16 = 89;
/// From this version on, DeleteTopics has an entry for each topic, and not only its name.
const ENTRIES_SINCE: i16 = 6;

/// A topic to create.
#[derive(Debug, Args)]
pub struct NewTopic {
    /// Name of the new topic
    pub name: String,
    /// Number of partitions [default: the broker's num.partitions]
    #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub partitions: Option<i32>,
    /// Replicas of each partition [default: the broker's default.replication.factor]
    #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    pub replication_factor: Option<i16>,
    /// A topic setting that overrides the broker's default, such as retention.ms=3d; may be repeated
    #[arg(long = "config", short, value_name = "KEY=VALUE", value_parser = key_value)]
    pub configs: Vec<(String, String)>,
}

/// Creates a topic. With `if_not_exists`, an existing topic is not an error.
pub async fn create(
    client: &mut Client,
    new: &NewTopic,
    if_not_exists: bool,
    preview: Preview,
) -> Result<String, ClientError> {
    let config = |(name, value): &(String, String)| {
        CreatableTopicConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)))
    };
    let topic = CreatableTopic::default()
        .with_name(TopicName(str_bytes(&new.name)))
        .with_num_partitions(new.partitions.unwrap_or(-1))
        .with_replication_factor(new.replication_factor.unwrap_or(-1))
        .with_configs(new.configs.iter().map(config).collect());
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(ADMIN_TIMEOUT_MS)
        .with_validate_only(preview.dry_run);
    let sending = unthrottled(client, &request, |response| {
        response.topics.iter().any(|topic| topic.error_code == THROTTLED).then_some(response.throttle_time_ms)
    });
    let mut out = String::new();
    let mut object = json!({ "topic": new.name, "existed": true });
    for topic in sending.await?.topics {
        let name = topic.name.0.to_string();
        if if_not_exists && topic.error_code == ErrorCode::TopicAlreadyExists.code() {
            out.push_str(&format!("topic {name} already exists\n"));
            continue;
        }

        let what = || format!("could not create topic {name}");
        Grant::topic(Operation::Create, &name).check(
            what,
            topic.error_code,
            topic.error_message.as_deref(),
        )?;
        Resource::Topic(&name).warn_without_effect(&new.configs);

        let size = match (topic.num_partitions, topic.replication_factor) {
            (partitions, replicas) if partitions > 0 => {
                format!(" ({})", size(partitions as usize, replicas.max(0) as usize))
            }
            _ => String::new(),
        };
        out.push_str(&format!("{} topic {name}{size}\n", preview.verb("create", "created")));

        let settings: BTreeMap<_, _> = new.configs.iter().cloned().collect();
        if preview.dry_run {
            out.extend(settings.iter().map(|(name, value)| format!("  {name}={}\n", printable(value))));
        }
        object = json!({
            "topic": name,
            "existed": false,
            "partitions": topic.num_partitions,
            "replicationFactor": topic.replication_factor,
            "settings": settings,
        });
    }
    Ok(preview.report(|| object, || out))
}

/// Deletes topics. With `if_exists`, a missing topic is not an error.
pub async fn delete(
    client: &mut Client,
    names: &[String],
    if_exists: bool,
    preview: Preview,
) -> Result<String, ClientError> {
    let mut contents = BTreeMap::new();
    let outcomes = if preview.dry_run {
        let outcomes = check_deletions(client, names).await?;
        contents = describe_contents(client, &outcomes).await?;
        outcomes
    } else {
        send_deletions(client, names).await?
    };

    let mut out = String::new();
    let mut topics = vec![];
    let mut errors = vec![];
    for (name, outcome) in outcomes {
        match outcome {
            Ok(()) => {
                let content = contents.get(&name).map_or("", String::as_str);
                out.push_str(&format!("{} topic {name}{content}\n", preview.verb("delete", "deleted")));
                topics.push(json!({ "topic": name, "existed": true }));
            }
            Err(error) if if_exists && error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                out.push_str(&format!("topic {name} does not exist\n"));
                topics.push(json!({ "topic": name, "existed": false }));
            }
            Err(error) => errors.push(error),
        }
    }
    ClientError::partial(preview.report(|| json!({ "topics": topics }), || out), errors)
}

/// Asks the broker to validate the deletions. Only Norn can, so for other brokers this checks the permissions on the topics.
async fn check_deletions(client: &mut Client, names: &[String]) -> Result<Outcomes, ClientError> {
    let connection = client.any().await?;
    if connection.version_of::<DeleteTopicsRequest>()? >= ENTRIES_SINCE {
        let entry = |name: &String| {
            DeleteTopicState::default().with_unknown_tagged_field(VALIDATE_DELETION_TAG, name.clone().into())
        };
        let request = DeleteTopicsRequest::default()
            .with_topics(names.iter().map(entry).collect())
            .with_timeout_ms(ADMIN_TIMEOUT_MS);
        let results = connection.call(&request).await?.responses;
        if results.iter().any(|result| result.name.is_some()) {
            return Ok(results.iter().map(outcome_of).collect());
        }
    }
    let names = names.iter().map(String::as_str);
    preview::permitted_topics(client, names, Operation::Delete, "could not delete").await
}

fn outcome_of(result: &DeletableTopicResult) -> (String, Result<(), ClientError>) {
    let name = result.name.as_ref().map(|name| name.0.to_string()).unwrap_or_default();
    let what = || format!("could not delete topic {name}");
    // Kafka's message for a missing topic speaks of partitions on a server.
    let is_missing = result.error_code == ErrorCode::UnknownTopicOrPartition.code();
    let message = if is_missing { None } else { result.error_message.as_deref() };
    let outcome = Grant::topic(Operation::Delete, &name).check(what, result.error_code, message);
    (name, outcome)
}

/// Describes what each deletion would remove.
async fn describe_contents(
    client: &mut Client,
    outcomes: &Outcomes,
) -> Result<BTreeMap<String, String>, ClientError> {
    let names = outcomes.iter().filter(|(_, outcome)| outcome.is_ok()).map(|(name, _)| name.as_str());
    let leaders = Leaders::of_existing(client, names.clone()).await?;
    let bounds = offsets::bounds(client, &leaders, leaders.partitions(), &mut Vec::new()).await;

    let content = |name: &str| {
        let partitions = leaders.count(name);
        // A permission on the cluster lets a client delete a topic that it may not describe.
        if partitions == 0 {
            return " with all records, and the offsets that groups have committed".to_owned();
        }

        let length = |index: i32| {
            let bounds = bounds.get(&(name.to_owned(), index))?.as_ref()?;
            Some((bounds.end - bounds.start).max(0))
        };
        let records = match (0..partitions).map(length).sum::<Option<i64>>() {
            Some(total) => count(total as usize, "offset"),
            None => "all records".to_owned(),
        };
        format!(
            " with {records} in {}, and the offsets that groups have committed",
            count(partitions as usize, "partition")
        )
    };
    Ok(names.map(|name| (name.to_owned(), content(name))).collect())
}

async fn send_deletions(client: &mut Client, names: &[String]) -> Result<Outcomes, ClientError> {
    let mut outcomes = Outcomes::new();
    let mut left = names.to_vec();
    for attempt in 1..=THROTTLED_ATTEMPTS_MAX {
        let connection = client.any().await?;
        let request = deletion(std::mem::take(&mut left), connection.version_of::<DeleteTopicsRequest>()?);
        let response = connection.call(&request).await?;
        for result in response.responses {
            let (name, outcome) = outcome_of(&result);
            if result.error_code == THROTTLED && attempt < THROTTLED_ATTEMPTS_MAX {
                left.push(name);
            } else {
                outcomes.push((name, outcome));
            }
        }
        if left.is_empty() {
            break;
        }
        wait_for_quota(client, response.throttle_time_ms).await?;
    }
    Ok(outcomes)
}

fn deletion(names: Vec<String>, version: i16) -> DeleteTopicsRequest {
    let request = DeleteTopicsRequest::default().with_timeout_ms(ADMIN_TIMEOUT_MS);
    let names = names.iter().map(|name| TopicName(str_bytes(name)));
    if version >= ENTRIES_SINCE {
        request.with_topics(names.map(|name| DeleteTopicState::default().with_name(Some(name))).collect())
    } else {
        request.with_topic_names(names.collect())
    }
}

/// Increases a topic's partition count to `total`. Succeeds if the topic already has that count, so that the command is
/// idempotent.
pub async fn add_partitions(
    client: &mut Client,
    name: &str,
    total: i32,
    preview: Preview,
) -> Result<String, ClientError> {
    let before = Leaders::read(client, [name], Operation::Alter).await?.count(name);
    let object = || json!({ "topic": name, "from": before, "to": total });
    if before == total {
        let text = || format!("topic {name} has {} already\n", count(total as usize, "partition"));
        return Ok(preview.report(object, text));
    }

    let topic = CreatePartitionsTopic::default()
        .with_name(TopicName(str_bytes(name)))
        .with_count(total)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(ADMIN_TIMEOUT_MS)
        .with_validate_only(preview.dry_run);
    let sending = unthrottled(client, &request, |response| {
        response
            .results
            .iter()
            .any(|result| result.error_code == THROTTLED)
            .then_some(response.throttle_time_ms)
    });
    for result in sending.await?.results {
        let what = || format!("could not add partitions to topic {name}");
        Grant::topic(Operation::Alter, name).check(
            what,
            result.error_code,
            result.error_message.as_deref(),
        )?;
    }
    let text = if preview.dry_run {
        format!("topic {name} would have {total} partitions, instead of {before}\n")
    } else {
        format!("topic {name} has {total} partitions now, instead of {before}\n")
    };
    Ok(preview.report(object, || text))
}

/// Retries the request while the quota rejects it. `throttled` returns the throttle time in milliseconds for a rejected response.
async fn unthrottled<R: Request>(
    client: &mut Client,
    request: &R,
    throttled: impl Fn(&R::Response) -> Option<i32>,
) -> Result<R::Response, ClientError> {
    for _ in 1..THROTTLED_ATTEMPTS_MAX {
        let response = client.call(request).await?;
        match throttled(&response) {
            Some(time_ms) => wait_for_quota(client, time_ms).await?,
            None => return Ok(response),
        }
    }
    client.call(request).await
}

async fn wait_for_quota(client: &mut Client, time_ms: i32) -> Result<(), ClientError> {
    note(&format!("waiting: {time_ms} ms for the quota controller_mutation_rate"));
    client.any().await?.throttle(time_ms);
    Ok(())
}
