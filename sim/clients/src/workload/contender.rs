//! Administrators that concurrently create, change, describe and delete the same topics, each time through a random broker.

use std::time::Duration;

use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::describe_topic_partitions_request::TopicRequest;
use kafka_protocol::messages::{AlterConfigsRequest, DescribeTopicPartitionsRequest};

use super::actor::Actor;
use super::errors::{INVALID_PARTITIONS, TOPIC_ALREADY_EXISTS, UNKNOWN_TOPIC_OR_PARTITION};
use super::requests::{self, APPEND, SUBTRACT, TOPIC};
use crate::check::{Event, Span, TopicOp, TopicOutcome};
use crate::client::{ANY_VERSION, Cluster, Connection, topic_name};

/// How long all clients use one name.
const NAME_LASTS_S: u64 = 10;
/// A setting that is a list and has no effect. Its entries look like `7:1`.
const LIST: &str = "leader.replication.throttled.replicas";
/// A broker that cannot reach a controller for a second falls back to its local metadata. A description that arrives within this
/// time is therefore current.
const CURRENT_WITHIN: Duration = Duration::from_millis(800);
/// The timeout of a topic deletion. It is shorter than most network partitions.
const DELETION_TIMEOUT_MS: i32 = 1_000;

/// Runs until the faults end.
pub async fn run(actor: &mut Actor) {
    let mut next = None;
    while actor.goes_on().await {
        let Ok(connection) = actor.cluster.random().await else {
            actor.cluster.pause().await;
            continue;
        };
        actor.cluster.worked();
        let call = actor.history().next_id();
        let at = actor.history().now();
        let topic = format!("shared-{}", at.as_secs() / NAME_LASTS_S);
        let op = next.unwrap_or_else(|| draw(actor));
        let broker = connection.broker();
        actor.record(Event::TopicOpSent { call, topic: topic.as_str().into(), op, broker, at });

        let response = send(&mut actor.cluster, &connection, &topic, op).await;
        // A stale read is most likely right after a change. Each unanswered change doubles the checker's work, so a long pause
        // follows it.
        let pause_ms;
        (next, pause_ms) = match (&response, op) {
            (None, _) => (None, 2_500),
            (Some(TopicOutcome::Done), TopicOp::Create) if actor.cluster.rng().chance(0.4) => {
                (Some(TopicOp::Delete), 0)
            }
            (Some(TopicOutcome::UnknownTopic), _) => (Some(TopicOp::Create), 100),
            (Some(TopicOutcome::Done | TopicOutcome::Exists), TopicOp::Grow(_)) => {
                (Some(TopicOp::DescribePartitions), 0)
            }
            (Some(TopicOutcome::Done | TopicOutcome::Exists), _) => (Some(TopicOp::DescribeList), 0),
            _ => (None, actor.cluster.rng().below(1_500)),
        };
        if let Some(response) = response {
            actor.record(Event::TopicOpDone { call, response, at: actor.history().now() });
        }
        actor.rest(Duration::from_millis(pause_ms)).await;
    }
}

fn draw(actor: &Actor) -> TopicOp {
    let rng = actor.cluster.rng();
    let entry = rng.below(3);
    match rng.below(10) {
        0 => TopicOp::Create,
        1 => TopicOp::Delete,
        2 => TopicOp::Grow(rng.range(2..4) as usize),
        3..=5 => TopicOp::Append(entry),
        6 | 7 => TopicOp::Subtract(entry),
        8 => TopicOp::Replace(rng.chance(0.5).then_some(entry)),
        _ => TopicOp::DescribeList,
    }
}

/// Sends the operation. Returns the response if it shows for certain whether the operation took effect.
pub(super) async fn send(
    cluster: &mut Cluster,
    connection: &Connection,
    topic: &str,
    op: TopicOp,
) -> Option<TopicOutcome> {
    let value = |entry: u64| format!("{entry}:1");
    let error = match op {
        TopicOp::Create => {
            cluster.error_of(connection, 4, |_| requests::create(requests::topic(topic, 1))).await?
        }
        TopicOp::Delete => {
            let request = |version| requests::delete(version, &[topic]).with_timeout_ms(DELETION_TIMEOUT_MS);
            cluster.error_of(connection, 1, request).await?
        }
        TopicOp::Grow(count) => {
            cluster.error_of(connection, ANY_VERSION, |_| requests::grow(topic, count as i32)).await?
        }
        TopicOp::Append(entry) | TopicOp::Subtract(entry) => {
            let operation = if op == TopicOp::Append(entry) { APPEND } else { SUBTRACT };
            let request = |_| requests::alter((TOPIC, topic), &[(operation, LIST, Some(&value(entry)))]);
            cluster.error_of(connection, ANY_VERSION, request).await?
        }
        TopicOp::Replace(entry) => {
            let config = |entry| {
                AlterableConfig::default().with_name(LIST.into()).with_value(Some(value(entry).into()))
            };
            let resource = AlterConfigsResource::default()
                .with_resource_type(TOPIC)
                .with_resource_name(topic_name(topic).0)
                .with_configs(entry.map(config).into_iter().collect::<Vec<_>>());
            let request = |_| AlterConfigsRequest::default().with_resources(vec![resource]);
            cluster.error_of(connection, ANY_VERSION, request).await?
        }
        TopicOp::DescribeList => {
            let request = |_| requests::describe((TOPIC, topic), LIST);
            let (response, span) = cluster.call(connection, 1, request).await.ok()?;
            let result = current(response, span)?.results.pop()?;
            let entries =
                result.configs.iter().flat_map(|config| &config.value).flat_map(|list| list.split(','));
            let list = entries.filter_map(|entry| entry.strip_suffix(":1")?.parse().ok());
            return topic_outcome(result.error_code, TopicOutcome::List(list.collect()));
        }
        TopicOp::DescribePartitions => {
            let topics = vec![TopicRequest::default().with_name(topic_name(topic))];
            let request = |_| DescribeTopicPartitionsRequest::default().with_topics(topics);
            let (response, span) = cluster.call(connection, ANY_VERSION, request).await.ok()?;
            let result = current(response, span)?.topics.pop()?;
            return topic_outcome(result.error_code, TopicOutcome::Partitions(result.partitions.len()));
        }
    };
    topic_outcome(error, TopicOutcome::Done)
}

fn current<T>(description: T, span: Span) -> Option<T> {
    (span.done - span.sent < CURRENT_WITHIN).then_some(description)
}

fn topic_outcome(error: i16, success: TopicOutcome) -> Option<TopicOutcome> {
    match error {
        0 => Some(success),
        UNKNOWN_TOPIC_OR_PARTITION => Some(TopicOutcome::UnknownTopic),
        TOPIC_ALREADY_EXISTS | INVALID_PARTITIONS => Some(TopicOutcome::Exists),
        _ => None,
    }
}
