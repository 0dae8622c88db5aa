//! `norn topic create`, `delete` and `add-partitions`. These commands retry when the controller mutation quota throttles them.

use clap::Args;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, TopicName,
};
use kafka_protocol::protocol::Request;
use norn_core::acl::Operation;
use norn_protocol::ErrorCode;

use super::describe::size;
use crate::client::{Client, ClientError, Grant, Leaders, str_bytes};
use crate::columns::count;
use crate::configs::{Resource, key_value};
use crate::output::note;

/// How long a change may take.
const ADMIN_TIMEOUT_MS: i32 = 15_000;
/// The maximum number of attempts for a throttled request. Other clients may use up the same quota.
const THROTTLED_ATTEMPTS_MAX: usize = 20;
/// THROTTLING_QUOTA_EXCEEDED.
const THROTTLED: i16 = 89;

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
    /// A topic setting that overrides the broker's default; may be repeated
    #[arg(long = "config", short, value_name = "KEY=VALUE", value_parser = key_value)]
    pub configs: Vec<(String, String)>,
}

/// Creates a topic. With `if_not_exists`, an existing topic is not an error.
pub async fn create(client: &mut Client, new: &NewTopic, if_not_exists: bool) -> Result<String, ClientError> {
    let config = |(name, value): &(String, String)| {
        CreatableTopicConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)))
    };
    let topic = CreatableTopic::default()
        .with_name(TopicName(str_bytes(&new.name)))
        .with_num_partitions(new.partitions.unwrap_or(-1))
        .with_replication_factor(new.replication_factor.unwrap_or(-1))
        .with_configs(new.configs.iter().map(config).collect());
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(ADMIN_TIMEOUT_MS);
    let sending = unthrottled(client, &request, |response| {
        response.topics.iter().any(|topic| topic.error_code == THROTTLED).then_some(response.throttle_time_ms)
    });
    let mut out = String::new();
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
        out.push_str(&format!("created topic {name}{size}\n"));
    }
    Ok(out)
}

/// Deletes topics. With `if_exists`, a missing topic is not an error.
pub async fn delete(client: &mut Client, names: &[String], if_exists: bool) -> Result<String, ClientError> {
    let mut out = String::new();
    let mut errors = vec![];
    let mut left = names.to_vec();
    for attempt in 1..=THROTTLED_ATTEMPTS_MAX {
        let connection = client.any().await?;
        let request = deletion(std::mem::take(&mut left), connection.version_of::<DeleteTopicsRequest>()?);
        let response = connection.call(&request).await?;
        for result in response.responses {
            let name = result.name.map(|name| name.0.to_string()).unwrap_or_default();
            let what = || format!("could not delete topic {name}");
            match Grant::topic(Operation::Delete, &name).check(
                what,
                result.error_code,
                result.error_message.as_deref(),
            ) {
                Ok(()) => out.push_str(&format!("deleted topic {name}\n")),
                Err(error) if if_exists && error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                    out.push_str(&format!("topic {name} does not exist\n"));
                }
                Err(_) if result.error_code == THROTTLED && attempt < THROTTLED_ATTEMPTS_MAX => {
                    left.push(name)
                }
                Err(error) => errors.push(error),
            }
        }
        if left.is_empty() {
            break;
        }
        wait_for_quota(client, response.throttle_time_ms).await?;
    }
    ClientError::partial(out, errors)
}

fn deletion(names: Vec<String>, version: i16) -> DeleteTopicsRequest {
    let request = DeleteTopicsRequest::default().with_timeout_ms(ADMIN_TIMEOUT_MS);
    let names = names.iter().map(|name| TopicName(str_bytes(name)));
    if version >= 6 {
        request.with_topics(names.map(|name| DeleteTopicState::default().with_name(Some(name))).collect())
    } else {
        request.with_topic_names(names.collect())
    }
}

/// Increases a topic's partition count to `total`. Succeeds if the topic already has that count, so that the command is
/// idempotent.
pub async fn add_partitions(client: &mut Client, name: &str, total: i32) -> Result<String, ClientError> {
    let before = Leaders::read(client, [name], Operation::Alter).await?.count(name);
    if before == total {
        return Ok(format!("topic {name} has {} already\n", count(total as usize, "partition")));
    }

    let topic = CreatePartitionsTopic::default()
        .with_name(TopicName(str_bytes(name)))
        .with_count(total)
        .with_assignments(None);
    let request =
        CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(ADMIN_TIMEOUT_MS);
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
    Ok(format!("topic {name} has {total} partitions now, instead of {before}\n"))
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
