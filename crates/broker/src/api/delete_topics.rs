//! DeleteTopics (key 20): deletes topics by name, from version 6 on also by id.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kafka_protocol::messages::{
    DeleteTopicsRequest, DeleteTopicsResponse, TopicName, delete_topics_request::DeleteTopicState,
    delete_topics_response::DeletableTopicResult,
};
use kafka_protocol::protocol::StrBytes;
use norn_config::Config;
use norn_core::{
    acl::{Operation, Resource},
    controller::{Failure, Request, protect_from_deletion},
    metadata::{Image, Topic},
};
use norn_env::clock;
use norn_node::{controller::Controller, security::quotas::mutate};
use norn_protocol::{ErrorCode, private::VALIDATE_DELETION_TAG, types::TopicId};
use norn_tier::flush_tiers;

use super::{
    Call, Change, Yielder,
    common::{
        admin::{change::end_next, item_results::ItemResults},
        authorization::access::{Alternative, Need, failure},
        request::strings::str_bytes,
    },
};
use crate::server::Reply;

/// From this version on, clients know the error TOPIC_DELETION_DISABLED.
const DELETION_DISABLED_SINCE: i16 = 3;

/// A topic as the request names it: by name or by id.
type TopicKey = (Option<TopicName>, TopicId);

pub(super) async fn handle(
    call: Call,
    request: DeleteTopicsRequest,
    controller: &Controller,
    config: &Config,
) -> Reply {
    let validate_only = request.topics.iter().any(|topic| name_to_validate(topic).is_some());
    let keys: Vec<TopicKey> = if call.version >= 6 {
        let key = |topic: &DeleteTopicState| {
            (name_to_validate(topic).or(topic.name.clone()), TopicId(topic.topic_id))
        };
        request.topics.iter().map(key).collect()
    } else {
        request.topic_names.iter().map(|name| (Some(name.clone()), TopicId::NONE)).collect()
    };
    let image = match controller.current_image(call.deadline_of_replicas(request.timeout_ms)).await {
        Ok(image) => image,
        Err(error) => return call.ready(&all_failed(keys, &error.into())),
    };
    let (keys, denied) = authorize(&call, &image, keys).await;
    let (keys, mut responses) = validate(keys, |name| image.topic_by_name(name).map(|topic| topic.id));
    responses.extend(denied);

    let topics: Vec<Option<Arc<Topic>>> = keys
        .iter()
        .map(|(name, id)| match name {
            Some(name) => image.topic_by_name(name.as_str()).cloned(),
            None => image.topic(*id).cloned(),
        })
        .collect();
    let existing = || topics.iter().flatten();
    let mut changes = vec![];
    let mut deleted = if !config.topics.delete_enable {
        ItemResults::AllFailed(disabled(call.version))
    } else if validate_only {
        let results: Vec<_> = existing().map(|topic| check(topic, config)).collect();
        ItemResults::Each(results.into_iter())
    } else {
        let change =
            |topic: &Arc<Topic>| Change::new(&call.client, format_args!("delete topic {}", topic.name));
        changes.extend(existing().map(change));
        let ids = existing().map(|topic| topic.id).collect();
        delete(&call, controller, config, ids, request.timeout_ms).await
    };
    let mut changes = changes.into_iter();
    for ((name, id), topic) in keys.into_iter().zip(topics) {
        let response = DeletableTopicResult::default();
        responses.push(match topic {
            None => unknown(name, id),
            Some(topic) => {
                let is_named = name.is_some();
                let name = TopicName(str_bytes(&topic.name));
                let response = response.with_name(Some(name)).with_topic_id(topic.id.0);
                match end_next(&mut changes, deleted.next()) {
                    Ok(()) => response,
                    Err(Failure { code, message }) => {
                        let code = match code {
                            ErrorCode::UnknownTopicId if is_named => ErrorCode::UnknownTopicOrPartition,
                            other => other,
                        };
                        response.with_error_code(code.code()).with_error_message(Some(str_bytes(&message)))
                    }
                }
            }
        });
    }
    call.ready(&DeleteTopicsResponse::default().with_responses(responses))
}

fn name_to_validate(topic: &DeleteTopicState) -> Option<TopicName> {
    let name = topic.unknown_tagged_fields.get(&VALIDATE_DELETION_TAG)?;
    Some(TopicName(StrBytes::from_utf8(name.clone()).unwrap_or_default()))
}

/// Returns the authorized keys, and an error response for each other key. As in Kafka, only a client that may describe a topic
/// learns that it is missing, or which name its id has.
async fn authorize(
    call: &Call,
    image: &Image,
    keys: Vec<TopicKey>,
) -> (Vec<TopicKey>, Vec<DeletableTopicResult>) {
    let mut allowed = vec![];
    let mut denied = BTreeMap::new();
    let mut yielder = Yielder::default();
    for (name, id) in keys {
        yielder.tick().await;
        let existing = name.as_ref().map_or_else(|| image.topic(id), |name| image.topic_by_name(name));
        let existing = existing.map(|topic| &*topic.name);
        let mut checked = Ok(());
        if let Some(name) = &name {
            checked = call.access.require(need(Operation::Describe, name)).await;
        }
        if let (Ok(()), Some(name)) = (checked, existing) {
            checked = call.access.require(need(Operation::Delete, name)).await;
        }

        let Err(error) = checked else {
            allowed.push((name, id));
            continue;
        };
        let described =
            existing.filter(|name| call.access.permits(Operation::Describe, Resource::topic(name)));
        let response = DeletableTopicResult::default()
            .with_name(name.clone().or(described.map(|name| TopicName(str_bytes(name)))))
            .with_topic_id(id.0)
            .with_error_code(error.code())
            .with_error_message(Some(str_bytes(&failure(error).message)));
        denied.insert((name, id), response);
    }
    (allowed, denied.into_values().collect())
}

fn need(operation: Operation, topic: &str) -> Need<'_> {
    Need::new(operation, Resource::topic(topic)).or(Alternative::OnCluster(Operation::Delete))
}

fn unknown(name: Option<TopicName>, id: TopicId) -> DeletableTopicResult {
    let (error, message) = match &name {
        Some(_) => (ErrorCode::UnknownTopicOrPartition, "This server does not host this topic-partition."),
        None => (ErrorCode::UnknownTopicId, "This server does not host this topic ID."),
    };
    let response = DeletableTopicResult::default().with_name(name).with_topic_id(id.0);
    response.with_error_code(error.code()).with_error_message(Some(str_bytes(message)))
}

fn all_failed(keys: Vec<TopicKey>, failure: &Failure) -> DeleteTopicsResponse {
    let failed = DeletableTopicResult::default()
        .with_error_code(failure.code.code())
        .with_error_message(Some(str_bytes(&failure.message)));
    let responses = keys.into_iter().map(|(name, id)| failed.clone().with_name(name).with_topic_id(id.0));
    DeleteTopicsResponse::default().with_responses(responses.collect())
}

/// Returns the valid keys, and an error response for each invalid one. As in Kafka's `ControllerApis.deleteTopics`, a
/// request must name each topic once, either by name or by id, and equal keys share one response.
fn validate(
    keys: Vec<TopicKey>,
    id_of: impl Fn(&str) -> Option<TopicId>,
) -> (Vec<TopicKey>, Vec<DeletableTopicResult>) {
    let mut counts: BTreeMap<&TopicKey, usize> = BTreeMap::new();
    for key in &keys {
        *counts.entry(key).or_default() += 1;
    }

    let mut invalid = BTreeMap::new();
    let mut also_named = BTreeSet::new();
    for key @ (name, id) in &keys {
        let is_duplicate = counts.get(key) > Some(&1);
        let requested_id =
            |name: &TopicName| id_of(name.as_str()).filter(|id| counts.contains_key(&(None, *id)));
        let (id, message) = match (name, *id) {
            (None, TopicId::NONE) => (*id, "Neither topic name nor id were specified."),
            (Some(_), id) if id != TopicId::NONE => (id, "You may not specify both topic name and topic id."),
            (Some(_), id) if is_duplicate => (id, "Duplicate topic name."),
            (None, id) if is_duplicate => (id, "Duplicate topic id."),
            (None, _) => continue,
            (Some(name), _) => match requested_id(name) {
                None => continue,
                Some(id) => {
                    also_named.insert((None, id));
                    (id, "The provided topic name maps to an ID that was already supplied.")
                }
            },
        };
        invalid.insert(key.clone(), (id, message));
    }

    let response = |((name, _), (id, message)): (&TopicKey, &(TopicId, &str))| {
        DeletableTopicResult::default()
            .with_name(name.clone())
            .with_topic_id(id.0)
            .with_error_code(ErrorCode::InvalidRequest.code())
            .with_error_message(Some(str_bytes(message)))
    };
    let responses = invalid.iter().map(response).collect();
    let is_valid = |key: &TopicKey| !invalid.contains_key(key) && !also_named.contains(key);
    (keys.iter().filter(|key| is_valid(key)).cloned().collect(), responses)
}

fn disabled(version: i16) -> Failure {
    let message = "Topic deletion is disabled (delete.topic.enable).".to_owned();
    let is_known = version >= DELETION_DISABLED_SINCE;
    let code = if is_known { ErrorCode::TopicDeletionDisabled } else { ErrorCode::InvalidRequest };
    Failure { code, message }
}

/// Returns the result that the controller would give for the deletion.
fn check(topic: &Topic, config: &Config) -> Result<(), Failure> {
    if !config.topics.change_internal {
        protect_from_deletion(topic)?;
    }
    Ok(())
}

/// Deletes the topics. One result for each.
async fn delete(
    call: &Call,
    controller: &Controller,
    config: &Config,
    ids: Vec<TopicId>,
    timeout_ms: i32,
) -> ItemResults<()> {
    if ids.is_empty() {
        return ItemResults::Each(vec![].into_iter());
    }

    let own_deadline = call.deadline_of_replicas(timeout_ms);
    let client_deadline = call.deadline(timeout_ms);
    // An expired request deletes nothing, so it must not make the leaders reject records.
    let unflushed = if clock::now() < client_deadline {
        Box::pin(flush_tiers(controller, config, &ids, own_deadline)).await
    } else {
        None
    };

    // A flush can outlast a short `timeout_ms`.
    let deadline = if unflushed.is_some() { own_deadline } else { client_deadline };
    let request = Request::DeleteTopics { ids };
    let deleted = mutate(call.quota.as_ref(), controller, request, deadline).await;
    if let Some(unflushed) = unflushed {
        Box::pin(unflushed.record(controller, own_deadline)).await;
    }
    ItemResults::from(deleted)
}

#[cfg(test)]
mod tests {
    use norn_protocol::client::topic_name;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_request_must_name_each_topic_once_by_name_or_id() {
        let id = |number| TopicId(Uuid::from_u128(number));
        let name = |name| Some(topic_name(name));
        let keys = vec![
            (None, TopicId::NONE),
            (name("foo"), id(1)),
            (None, id(1)),
            (name("bar"), TopicId::NONE),
            (None, id(2)),
            (name("quux"), TopicId::NONE),
            (name("quux"), TopicId::NONE),
            (name("quux"), TopicId::NONE),
            (None, id(3)),
            (None, id(3)),
            (name("valid"), TopicId::NONE),
            (None, id(4)),
        ];
        let (valid, invalid) = validate(keys, |name| match name {
            "foo" => Some(id(1)),
            "bar" => Some(id(2)),
            _ => None,
        });
        assert_eq!(valid, [(None, id(1)), (name("valid"), TopicId::NONE), (None, id(4))]);

        let mut responses: Vec<_> = invalid
            .iter()
            .map(|r| {
                (
                    r.name.as_ref().map_or("", |n| n.as_str()),
                    r.topic_id.as_u128(),
                    r.error_message.as_deref().unwrap(),
                )
            })
            .collect();
        responses.sort_unstable();
        assert_eq!(
            responses,
            [
                ("", 0, "Neither topic name nor id were specified."),
                ("", 3, "Duplicate topic id."),
                ("bar", 2, "The provided topic name maps to an ID that was already supplied."),
                ("foo", 1, "You may not specify both topic name and topic id."),
                ("quux", 0, "Duplicate topic name."),
            ]
        );
        assert!(invalid.iter().all(|r| r.error_code == ErrorCode::InvalidRequest.code()));
    }
}
