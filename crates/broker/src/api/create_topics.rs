//! CreateTopics (key 19). All topics of a request are sent to the controller in a single request, and become one entry in the
//! metadata log.

use kafka_protocol::messages::{
    CreateTopicsRequest, CreateTopicsResponse,
    create_topics_request::{CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig},
    create_topics_response::{CreatableTopicConfigs, CreatableTopicResult},
};
use norn_core::{
    acl::{Operation, Resource},
    controller::{self, CreatedTopic, Failure},
    metadata::{ConfigLayers, ConfigMap, Image, TOPIC_CONFIGS},
};
use norn_node::{budgets::Budgets, controller::Controller, effective_config::EffectiveConfig};
use norn_protocol::{
    ErrorCode,
    types::{NodeId, PartitionIndex, TopicId},
};

use super::{
    Call, Change, TopicCreator, Yielder,
    common::{
        admin::{
            change::{end_next, word},
            item_results::{ItemResults, duplicates},
            topics::{CreateOptions, new_topic_id, open_deadline},
        },
        authorization::access::{Alternative, Need},
        limits::listing::{Listing, RESPONSE_FULL},
        request::strings::str_bytes,
    },
};
use crate::server::Reply;

pub(super) async fn handle(
    call: Call,
    request: CreateTopicsRequest,
    controller: &Controller,
    creator: &TopicCreator,
    effective_config: &EffectiveConfig,
    budgets: &Budgets,
) -> Reply {
    let deadline = call.deadline(request.timeout_ms);
    let duplicates = duplicates(request.topics.iter().map(|topic| topic.name.as_str()));
    let denied = call.access.denied(&request.topics, need).await;
    let image = controller.image();
    let needs_store = |topic: &CreatableTopic| {
        let is_tiered = topic
            .configs
            .iter()
            .any(|config| norn_tier::enables_tiering(&config.name, config.value.as_deref()));
        is_tiered && !denied.contains(&topic.name) && image.topic_by_name(&topic.name).is_none()
    };
    let mut store_failure = None;
    if request.topics.iter().any(needs_store) {
        store_failure = norn_tier::probe_store(controller, deadline).await.err();
    }

    let lacks_store = |topic: &CreatableTopic| match &store_failure {
        Some(failure) if needs_store(topic) => Some(failure.clone()),
        _ => None,
    };
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut changes = vec![];
    let mut yielder = Yielder::default();
    for topic in request.topics.iter().filter(|topic| !duplicates.contains(topic.name.as_str())) {
        yielder.tick().await;
        if !denied.contains(&topic.name) {
            if lacks_store(topic).is_none() {
                topics.push(creatable(topic));
            }
            if !request.validate_only {
                changes.push(change(&call, topic));
            }
        }
    }

    let mut changes = changes.into_iter();
    let options = CreateOptions { validate_only: request.validate_only, is_on_demand: false, deadline };
    let mut item_results =
        ItemResults::from(creator.create_topics(topics, call.quota.as_ref(), options).await);
    let mut results: Vec<Result<CreatedTopic, Failure>> = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let name = topic.name.as_str();
        let result = if duplicates.contains(name) {
            let message = format!("Create topics request from client contains multiple entries for {name}");
            Err(Failure { code: ErrorCode::InvalidRequest, message })
        } else if denied.contains(name) {
            Err(Failure {
                code: ErrorCode::TopicAuthorizationFailed,
                message: "Authorization failed.".to_owned(),
            })
        } else if let Some(failure) = lacks_store(topic) {
            end_next(&mut changes, Err(failure))
        } else {
            end_next(&mut changes, item_results.next())
        };
        results.push(result);
    }
    if !request.validate_only {
        let partitions = results.iter().flatten().map(|topic| topic.partitions).sum();
        let deadline = open_deadline(deadline, partitions);
        for (topic, _) in request.topics.iter().zip(&results).filter(|(_, result)| result.is_ok()) {
            creator.wait_until_topic_open(topic.name.as_str(), deadline).await;
        }
        let created: Vec<TopicId> = results.iter().flatten().map(|topic| topic.id).collect();
        controller.await_leaders(&created, deadline).await;
    }
    respond(&call, &request.topics, results, effective_config, &controller.image(), budgets).await
}

async fn respond(
    call: &Call,
    topics: &[CreatableTopic],
    results: Vec<Result<CreatedTopic, Failure>>,
    effective_config: &EffectiveConfig,
    image: &Image,
    budgets: &Budgets,
) -> Reply {
    let mut responses = Listing::new(call.responder(), budgets);
    for (topic, result) in topics.iter().zip(results) {
        let response = || CreatableTopicResult::default().with_name(topic.name.clone());
        match result {
            Ok(created) if call.access.permits(Operation::DescribeConfigs, Resource::topic(&topic.name)) => {
                let id = created.id;
                let with_configs = async { created_response(effective_config, image, response(), created) };
                responses.add(with_configs, || without_configs(response(), id, RESPONSE_FULL)).await;
            }
            Ok(created) => {
                let denied = ErrorCode::TopicAuthorizationFailed;
                responses.add_beyond(without_configs(response(), created.id, denied)).await;
            }
            Err(failure) => responses.add_beyond(failed(response(), &failure)).await,
        }
    }
    Reply::Ready(responses.respond(CreateTopicsResponse::default(), CreateTopicsResponse::with_topics))
}

fn change(call: &Call, topic: &CreatableTopic) -> Change {
    let mut change = Change::new(&call.client, format_args!("create topic {}", word(&topic.name)));
    for config in &topic.configs {
        change.add_setting("set", &config.name, config.value.as_deref());
    }
    change
}

fn need(topic: &CreatableTopic) -> Need<'_> {
    Need::new(Operation::Create, Resource::topic(&topic.name)).or(Alternative::OnCluster(Operation::Create))
}

fn failed(response: CreatableTopicResult, failure: &Failure) -> CreatableTopicResult {
    response
        .with_error_code(failure.code.code())
        .with_error_message(Some(str_bytes(&failure.message)))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_configs(Some(vec![]))
}

/// The response for a topic that was created, with the `reason` why its settings are not shown.
fn without_configs(response: CreatableTopicResult, id: TopicId, reason: ErrorCode) -> CreatableTopicResult {
    response.with_error_message(None).with_topic_id(id.0).with_topic_config_error_code(reason.code())
}

fn creatable(topic: &CreatableTopic) -> controller::CreatableTopic {
    let assigned = |a: &CreatableReplicaAssignment| {
        (PartitionIndex(a.partition_index), a.broker_ids.iter().map(|id| NodeId(id.0)).collect())
    };
    let config = |config: &CreatableTopicConfig| {
        (config.name.as_str().to_owned(), config.value.as_ref().map(|value| value.as_str().to_owned()))
    };
    controller::CreatableTopic {
        name: topic.name.as_str().to_owned(),
        id: new_topic_id(),
        partitions: topic.num_partitions,
        replication_factor: topic.replication_factor,
        assignments: topic.assignments.iter().map(assigned).collect(),
        configs: topic.configs.iter().map(config).collect(),
    }
}

/// The response for a topic that was created, or passed validation. It contains all settings of the topic (KIP-525).
fn created_response(
    effective_config: &EffectiveConfig,
    image: &Image,
    response: CreatableTopicResult,
    topic: CreatedTopic,
) -> CreatableTopicResult {
    let own: ConfigMap = topic.configs.into_iter().collect();
    let file = effective_config.applied_file(image);
    let layers = ConfigLayers { file: &file, ..effective_config.topic_layers(image, &own) };
    let configs = TOPIC_CONFIGS.defs.iter().filter(|def| !def.hidden).map(|def| {
        let set = layers.value(def);
        CreatableTopicConfigs::default()
            .with_name(str_bytes(def.name))
            .with_value(set.as_ref().map(|set| str_bytes(&set.value)))
            .with_config_source(
                set.map_or(norn_core::metadata::ConfigSource::Default.code(), |set| set.source.code()),
            )
            .with_is_sensitive(false)
            .with_read_only(false)
    });
    response
        .with_error_message(None)
        .with_topic_id(topic.id.0)
        .with_num_partitions(topic.partitions)
        .with_replication_factor(topic.replication_factor)
        .with_configs(Some(configs.collect()))
}
