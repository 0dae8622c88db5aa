//! Creates the plan's topics before the clients use them.

use kafka_protocol::messages::CreateTopicsRequest;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use uuid::Uuid;

use super::errors::{INVALID_REPLICATION_FACTOR, TOPIC_ALREADY_EXISTS};
use super::plan::{Plan, TopicPlan};
use super::requests;
use crate::check::Event;
use crate::client::{CallError, Cluster};

const TIMEOUT_MS: i32 = 5_000;

/// Creates all topics without automatic creation. Retries until they exist.
pub async fn create_topics(cluster: &mut Cluster, plan: &Plan) {
    let _op = cluster.history().begin(cluster.client(), "create the topics");
    let idle = plan.idle_topics();
    let transactional = plan.txn_topics();
    let subscribed = plan.group_topics();
    if !idle.is_empty() {
        norn_env::sometimes!("a world has hundreds of idle partitions");
    }

    let mut left: Vec<&TopicPlan> =
        plan.topics.iter().filter(|topic| !topic.auto).chain(&idle).chain(&transactional).collect();
    left.extend(&subscribed);
    while !left.is_empty() {
        match create(cluster, &left, plan.replication_factor).await {
            Ok(created) => left.retain(|topic| !created.contains(&topic.name)),
            Err(_) => cluster.pause().await,
        }
    }
}

pub(super) fn creatable(topic: &TopicPlan, replication_factor: i16) -> CreatableTopic {
    let configs =
        topic.configs.iter().map(|(name, value)| requests::config(name, Some(value.as_str()))).collect();
    requests::topic(&topic.name, topic.partitions)
        .with_replication_factor(replication_factor)
        .with_configs(configs)
}

/// Sends one request for some topics. Returns those that exist now.
async fn create(
    cluster: &mut Cluster,
    topics: &[&TopicPlan],
    replication_factor: i16,
) -> Result<Vec<String>, CallError> {
    let connection = cluster.any().await;
    let creatable = topics.iter().map(|topic| creatable(topic, replication_factor)).collect();
    let request = |_| CreateTopicsRequest::default().with_topics(creatable).with_timeout_ms(TIMEOUT_MS);
    let (response, _) = cluster.call(&connection, 2, request).await?;
    let mut created = vec![];
    for result in response.topics {
        match result.error_code {
            0 | TOPIC_ALREADY_EXISTS => {
                if let Some(topic) = topics.iter().find(|topic| *topic.name == **result.name) {
                    let count = topic.partitions;
                    let topic = topic.name.as_str().into();
                    let id = Uuid::nil();
                    let at = cluster.history().now();
                    cluster.history().record(Event::PartitionsAcked { topic, id, count, at });
                }
                created.push(result.name.to_string());
            }
            error => {
                // The broker may not be ready at the first attempts, and not all brokers may have registered.
                let lacks_brokers = replication_factor > 1 && error == INVALID_REPLICATION_FACTOR;
                let lacks_store = result
                    .error_message
                    .as_deref()
                    .is_some_and(|message| message.contains("cannot use the remote storage"));
                tracing::debug!(topic = ?result.name, error, message = ?result.error_message, "not created");
                if matches!(error, 17 | 37 | 38 | 40 | 42) && !lacks_brokers && !lacks_store {
                    let client = cluster.client();
                    let at = cluster.history().now();
                    let detail =
                        format!("creating {:?}: error {error}: {:?}", result.name, result.error_message);
                    cluster.history().record(Event::Malformed { client, detail, at });
                    created.push(result.name.to_string());
                }
            }
        }
    }
    Ok(created)
}
