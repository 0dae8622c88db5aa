//! An administrator. It describes topics, changes their configuration, and deletes records where the plan allows it.
//! It also creates, fills, deletes and recreates topics of its own, whose old records must not reappear.

use std::sync::Arc;

use kafka_protocol::messages::*;
use norn_env::clock::Duration;

use super::errors::*;
use super::reading::{EARLIEST, LATEST, list_offset};
use super::requests::{self, BROKER, TIMEOUT_MS, TOPIC};
use super::{Actor, Role, TrimPlan, inspection, limits, short_lived};
use crate::check::{Event, ListedTopic, TopicPartition};
use crate::client::{ANY_VERSION, CallError, Connection, group_id};

/// The DescribeConfigs source of a topic-level override.
const SET_FOR_THE_TOPIC: i8 = 1;

/// A change of a topic's setting. `None` removes it from the topic.
#[derive(Clone)]
struct Alteration {
    topic: String,
    name: &'static str,
    value: Option<String>,
}

/// Runs until the faults end, and then makes one more change.
pub async fn run(actor: &mut Actor) {
    let Role::Admin { topics } = actor.me.role.clone() else { return };
    let mut own = short_lived::Names::new(actor);
    let mut unanswered = None;
    while actor.goes_on().await {
        let connection = actor.cluster.any().await;
        if run_operation(actor, &connection, &topics, &mut unanswered).await.is_err() {
            actor.cluster.pause().await;
        }
        if actor.cluster.rng().chance(0.2) {
            short_lived::run_lifecycle(actor, &mut own).await;
        }
        let pause = Duration::from_millis(actor.cluster.rng().range(0..800));
        actor.rest(pause).await;
    }

    let _op = actor.begin("change a setting");
    loop {
        let connection = actor.cluster.any().await;
        if alter(actor, &connection, &topics, &mut unanswered).await == Ok(true) {
            return;
        }
        actor.cluster.pause().await;
    }
}

async fn run_operation(
    actor: &mut Actor,
    connection: &Connection,
    topics: &[usize],
    unanswered: &mut Option<Alteration>,
) -> Result<(), CallError> {
    match actor.cluster.rng().below(13) {
        // Like a real client, the administrator repeats an unanswered change, mostly through another broker.
        _ if unanswered.is_some() => alter(actor, connection, topics, unanswered).await.map(drop),
        0 => match pick(actor, topics) {
            Some(topic) => describe_configs(actor, connection, &topic).await,
            None => Ok(()),
        },
        1 => alter(actor, connection, topics, unanswered).await.map(drop),
        2 => groups(actor, connection).await,
        3 => {
            actor.cluster.call(connection, ANY_VERSION, |_| DescribeClusterRequest::default()).await.map(drop)
        }
        4 => list_topics(actor, connection, 0).await.map(drop),
        5 => elect_preferred(actor, connection).await,
        6 | 7 => inspection::inspect(actor, connection).await,
        8 => limits::create_nothing(actor, connection).await,
        9 => alter_brokers(actor, connection).await,
        _ => delete_records(actor, connection, topics).await,
    }
}

/// Lists all topics except internal ones, in a version of at least `floor`.
pub async fn list_topics(
    actor: &mut Actor,
    connection: &Connection,
    floor: i16,
) -> Result<Vec<ListedTopic>, CallError> {
    // In version 0, an empty list requests all topics.
    let all = |version: i16| MetadataRequest::default().with_topics((version == 0).then(Vec::new));
    let (response, span) = actor.cluster.call(connection, floor, all).await?;
    // Version 0 does not mark internal topics.
    let users = response.topics.into_iter().filter(|topic| !topic.is_internal && topic.error_code == 0);
    let listed = users.filter_map(|topic| {
        let partitions = topic.partitions.iter().map(|part| part.partition_index).collect();
        Some(ListedTopic { name: topic.name?.as_str().into(), id: topic.topic_id, partitions })
    });
    let topics: Vec<ListedTopic> = listed.collect();
    actor.record(Event::Listed { topics: topics.clone(), span });
    Ok(topics)
}

/// The value of one of a topic's settings; `None` if there is no such topic.
pub async fn setting(
    actor: &mut Actor,
    connection: &Connection,
    topic: &str,
    name: &'static str,
) -> Result<Option<String>, CallError> {
    let request = |_| requests::describe((TOPIC, topic), name);
    let (response, _) = actor.cluster.call(connection, 1, request).await?;
    let configs = response.results.into_iter().flat_map(|result| result.configs);
    Ok(configs.filter_map(|config| config.value).map(|value| value.to_string()).next())
}

/// Describes a topic's configuration, which must be complete.
pub async fn describe_configs(
    actor: &mut Actor,
    connection: &Connection,
    topic: &str,
) -> Result<(), CallError> {
    let mut request = requests::describe((TOPIC, topic), "retention.ms");
    // Requests all settings, as command-line tools do.
    request.resources[0].configuration_keys = None;
    let (response, span) = actor.cluster.call(connection, 1, |_| request).await?;
    for result in response.results.iter().filter(|result| result.error_code == 0) {
        if !result.configs.iter().any(|config| &*config.name == "retention.ms") {
            actor.unexpected(format!("DescribeConfigs for {topic} did not return retention.ms"));
        }
        let own = result.configs.iter().filter(|config| config.config_source == SET_FOR_THE_TOPIC);
        // Kafka describes internal settings, and Norn does not.
        let own = own.filter(|config| !config.name.starts_with("internal."));
        let settings =
            own.filter_map(|config| Some((config.name.to_string(), config.value.as_ref()?.to_string())));
        let settings = settings.collect();
        actor.record(Event::SettingsDescribed { topic: topic.into(), settings, span });
    }
    Ok(())
}

/// Draws a change of a setting that does not affect the checkers.
fn draw_alteration(actor: &Actor, topics: &[usize]) -> Option<Alteration> {
    let topic = pick(actor, topics)?;
    let rng = actor.cluster.rng();
    let (name, value) = match rng.below(4) {
        0 => ("segment.bytes", rng.range(1 << 20..4 << 20)),
        1 => ("segment.ms", rng.range(2_000..60_000)),
        2 => ("min.insync.replicas", 1 + rng.below(actor.plan.replication_factor as u64)),
        _ => ("index.interval.bytes", rng.range(64..8_192)),
    };
    Some(Alteration { topic, name, value: rng.chance(0.7).then(|| value.to_string()) })
}

/// Repeats the unanswered change, or makes another one. Returns whether it succeeded.
async fn alter(
    actor: &mut Actor,
    connection: &Connection,
    topics: &[usize],
    unanswered: &mut Option<Alteration>,
) -> Result<bool, CallError> {
    let Some(alteration) = unanswered.take().or_else(|| draw_alteration(actor, topics)) else {
        return Ok(true);
    };
    *unanswered = Some(alteration.clone());
    let Alteration { topic, name, value } = alteration;
    let request = requests::set((TOPIC, &topic), name, value.as_deref());
    let change = actor.history().set_setting(&topic, name, value);
    let validate_only = actor.cluster.rng().chance(0.1);
    if validate_only {
        let at = actor.history().now();
        actor.record(Event::SettingDone { change, acked: false, at });
        *unanswered = None;
    }

    let request = |_| request.with_validate_only(validate_only);
    let (response, span) = actor.cluster.call(connection, ANY_VERSION, request).await?;
    if let Some(result) = response.responses.first() {
        // A change that timed out in the broker may still take effect.
        let is_final = matches!(result.error_code, 0 | UNKNOWN_TOPIC_OR_PARTITION);
        if is_final && !validate_only {
            actor.record(Event::SettingDone { change, acked: result.error_code == 0, at: span.done });
            *unanswered = None;
        }
    }
    // A topic with automatic creation may not exist yet.
    Ok(response
        .responses
        .iter()
        .all(|response| matches!(response.error_code, 0 | UNKNOWN_TOPIC_OR_PARTITION)))
}

/// Changes or removes a setting of one broker or of all, while they run. No checker relies on these settings.
async fn alter_brokers(actor: &mut Actor, connection: &Connection) -> Result<(), CallError> {
    let rng = actor.cluster.rng();
    let (name, values) =
        rng.pick(&[("log.index.interval.bytes", 64..8_192), ("log.roll.ms", 2_000..60_000)]).clone();
    let broker = if rng.chance(0.5) { (connection.broker() + 1).to_string() } else { String::new() };
    let value = rng.chance(0.7).then(|| rng.range(values).to_string());
    let request = requests::set((BROKER, &broker), name, value.as_deref());
    let (response, _) = actor.cluster.call(connection, ANY_VERSION, |_| request).await?;
    if let Some(result) =
        response.responses.iter().find(|result| result.error_code != 0 && !passes(result.error_code))
    {
        actor.unexpected(format!("a change of {name} was answered with {result:?}"));
    }
    Ok(())
}

/// Moves all partitions back to their preferred leaders, as `kafka-leader-election.sh` does.
async fn elect_preferred(actor: &mut Actor, connection: &Connection) -> Result<(), CallError> {
    let all = |_| ElectLeadersRequest::default().with_topic_partitions(None).with_timeout_ms(TIMEOUT_MS);
    let (response, _) = actor.cluster.call(connection, ANY_VERSION, all).await?;
    let of_partitions = response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
    let mut errors = of_partitions.map(|result| result.error_code).chain([response.error_code]);
    let is_expected = |error: i16| {
        matches!(error, 0 | PREFERRED_LEADER_NOT_AVAILABLE | ELECTION_NOT_NEEDED) || passes(error)
    };
    if let Some(error) = errors.find(|error| !is_expected(*error)) {
        actor.unexpected(format!("ElectLeaders was answered with error {error}"));
    }
    Ok(())
}

/// Sets or removes a topic's setting. Returns whether that was acknowledged.
pub async fn set_config(actor: &mut Actor, topic: &str, name: &'static str, value: Option<i64>) -> bool {
    let connection = actor.cluster.any().await;
    let request = requests::set((TOPIC, topic), name, value.map(|value| value.to_string()).as_deref());
    actor.cluster.error_of(&connection, ANY_VERSION, |_| request).await == Some(0)
}

/// Lists all groups, describes some, and tries to delete one that does not exist.
async fn groups(actor: &mut Actor, connection: &Connection) -> Result<(), CallError> {
    let (listed, _) = actor.cluster.call(connection, ANY_VERSION, |_| ListGroupsRequest::default()).await?;
    let groups: Vec<_> = listed.groups.iter().map(|group| group.group_id.clone()).collect();
    let request = |_| DescribeGroupsRequest::default().with_groups(groups.clone());
    let (described, _) = actor.cluster.call(connection, ANY_VERSION, request).await?;
    if described.groups.len() != groups.len() {
        actor.unexpected(format!(
            "DescribeGroups returned {} of the {} requested groups",
            described.groups.len(),
            groups.len()
        ));
    }
    let request = |_| DeleteGroupsRequest::default().with_groups_names(vec![group_id("nobody")]);
    actor.cluster.call(connection, ANY_VERSION, request).await.map(drop)
}

/// Deletes records of a topic, if the plan allows it.
async fn delete_records(
    actor: &mut Actor,
    connection: &Connection,
    topics: &[usize],
) -> Result<(), CallError> {
    let trimmed: Vec<_> =
        actor.topics(topics).into_iter().filter(|topic| topic.trim == TrimPlan::Records).collect();
    let rng = actor.cluster.rng().clone();
    if trimmed.is_empty() {
        return Ok(());
    }

    let topic = &trimmed[rng.below(trimmed.len() as u64) as usize];
    let name: Arc<str> = topic.name.as_str().into();
    let tp = TopicPartition::new(&name, rng.below(topic.partitions as u64) as i32);
    let start = list_offset(actor, connection, &tp, EARLIEST).await?;
    let end = list_offset(actor, connection, &tp, LATEST).await?;
    let (Some(start), Some(end)) = (start, end) else { return Ok(()) };

    // The offset is often close to the log end, which a replica that was offline has not reached.
    let from = if rng.chance(0.5) { start.max(end - 6) } else { start };
    let before = rng.range(from as u64..end.max(from) as u64 + 1) as i64;
    let before = if rng.chance(0.05) { None } else { Some(before) };
    delete_before(actor, connection, &tp, before).await
}

/// Deletes the records before an offset, or with `None` those before the high watermark.
pub async fn delete_before(
    actor: &mut Actor,
    connection: &Connection,
    tp: &TopicPartition,
    before: Option<i64>,
) -> Result<(), CallError> {
    actor.record(Event::DeleteRecordsRequested { tp: tp.clone(), before: before.unwrap_or(i64::MAX) });
    let request = |_| requests::delete_records(tp, before.unwrap_or(-1));
    let (response, span) = actor.cluster.call(connection, ANY_VERSION, request).await?;
    for reply in response.topics.iter().flat_map(|topic| &topic.partitions) {
        if reply.error_code == 0 {
            actor.record(Event::Start { tp: tp.clone(), start: reply.low_watermark, deleted: true, span });
        }
        if let Some(before) = before.filter(|before| reply.error_code == 0 && reply.low_watermark < *before) {
            let low = reply.low_watermark;
            actor.unexpected(format!("DeleteRecords of {tp} before {before} left a low watermark of {low}"));
        }
    }
    Ok(())
}

fn pick(actor: &Actor, topics: &[usize]) -> Option<String> {
    let drawn = actor.cluster.rng().below(topics.len().max(1) as u64);
    let index = topics.get(drawn as usize)?;
    Some(actor.plan.topics.get(*index)?.name.clone())
}
