//! Metadata (key 3): brokers and topics from the image. A missing topic is created if both the client and the broker allow
//! it, and no mirror needs its name. The connection reads no further request until then, so the next one finds the topic.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kafka_protocol::messages::{
    BrokerId, MetadataRequest, MetadataResponse, TopicName,
    metadata_response::{MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic},
};
use norn_config::Config;
use norn_core::{
    acl::{Operation, Resource},
    metadata::{FeatureLevel, Image, Partition, Topic},
};
use norn_env::clock::Duration;
use norn_mirror::control::Mirrors;
use norn_node::controller::Controller;
use norn_protocol::{ErrorCode, topic, types::TopicId};

use super::{
    Call, Replicas, TopicCreator, Yielder,
    common::{
        authorization::access::{Alternative, Need},
        limits::listing::Listing,
        partitions::listener_view::ListenerView,
        request::strings::str_bytes,
    },
    error_code,
};
use crate::server::{Reply, Response};

/// How long the creation of missing topics may take. Then the client gets LEADER_NOT_AVAILABLE, and retries.
const CREATE_TIMEOUT: Duration = Duration::from_secs(5);

/// From this version on, the name of a topic with an unknown id is null. Before, it is empty.
const NULL_NAME_SINCE: i16 = 12;

/// From this version on, clients know LISTENER_NOT_FOUND. Before, they get LEADER_NOT_AVAILABLE.
const LISTENER_NOT_FOUND_SINCE: i16 = 6;

/// The most bytes in a response for a topic without its name, for a partition, and for each of its replicas.
const TOPIC_BYTES: usize = 32;
const PARTITION_BYTES: usize = 26;
const REPLICA_BYTES: usize = 12;

/// A topic as the request names it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum TopicKey {
    Name(String),
    Id(TopicId),
}

pub(super) async fn handle(
    call: Call,
    request: MetadataRequest,
    replicas: &Replicas,
    creator: &TopicCreator,
    mirrors: &Mirrors,
    config: &Config,
    cluster_id: &str,
) -> Reply {
    let Replicas { controller, shared_status, budgets, .. } = replicas;
    let all = requests_all(&request, call.version);
    let requested = if all { vec![] } else { requested_topics(&request) };
    let may_create = config.topics.auto_create
        && (call.version < 4 || request.allow_auto_topic_creation)
        && controller.image().has_level(FeatureLevel::LOWEST_SERVED);
    controller.await_elections().await;
    let (denied, mut missing) = check_names(&call, controller, &requested, may_create).await;
    if !missing.is_empty() {
        missing = mirrors.unreserved(missing).await;
    }
    let mut failed: BTreeMap<String, ErrorCode> = BTreeMap::new();
    if !missing.is_empty() {
        failed.extend(
            creator
                .auto_create(&call.client, missing, call.quota.as_ref(), call.received + CREATE_TIMEOUT)
                .await,
        );
    }

    // The size limit of the cluster's metadata bounds this response, so it is never truncated. A client could not work with
    // partial metadata.
    let mut topics = Listing::new(call.responder(), budgets);
    let bytes = response_bytes(&controller.image(), all, &requested);
    if !topics.reserve(bytes).await {
        return Reply::Ready(Response::without_memory());
    }

    let image = shared_status.for_clients(controller.image());
    let view = ListenerView { image: &image, listener: &call.client.listener };
    let with_operations = |topic: MetadataResponseTopic| {
        if topic.error_code == ErrorCode::UnknownTopicId.code() {
            return topic;
        }
        let Some(name) = &topic.name else { return topic };
        let operations =
            call.access.operations(request.include_topic_authorized_operations, Resource::topic(name));
        topic.with_topic_authorized_operations(operations)
    };

    let mut yielder = Yielder::default();
    if all {
        for topic in image.topics_by_name() {
            yielder.tick().await;
            if call.access.permits(Operation::Describe, Resource::topic(&topic.name)) {
                topics.add_beyond(with_operations(existing_topic(topic, view, call.version))).await;
            }
        }
    }
    for key in requested {
        yielder.tick().await;
        let topic = if is_denied(&call, &image, &denied, &key).await {
            keyed_error(key, ErrorCode::TopicAuthorizationFailed, call.version)
        } else {
            with_operations(topic_response(key, view, &failed, call.version))
        };
        if !is_nameless_for_java(&call, &topic) {
            topics.add_beyond(topic).await;
        }
    }

    let of_cluster = call.access.operations(request.include_cluster_authorized_operations, Resource::CLUSTER);
    let response = MetadataResponse::default()
        .with_brokers(brokers(controller, &image, &call.client.listener))
        .with_cluster_id(Some(str_bytes(cluster_id)))
        .with_controller_id(BrokerId(controller.node().0))
        .with_cluster_authorized_operations(of_cluster);
    Reply::Ready(topics.respond(response, MetadataResponse::with_topics))
}

/// Estimates the length of the existing topics in the response.
fn response_bytes(image: &Image, all: bool, requested: &[TopicKey]) -> usize {
    let bytes = |topic: &Arc<Topic>| {
        let partition_bytes = PARTITION_BYTES + topic.replication_factor() * REPLICA_BYTES;
        TOPIC_BYTES + topic.name.len() + topic.partitions().len() * partition_bytes
    };
    if all {
        return image.topics().map(bytes).sum();
    }
    requested.iter().filter_map(|key| find_topic(image, key)).map(bytes).sum()
}

fn find_topic<'a>(image: &'a Image, key: &TopicKey) -> Option<&'a Arc<Topic>> {
    match key {
        TopicKey::Name(name) => image.topic_by_name(name),
        TopicKey::Id(id) => image.topic(*id),
    }
}

/// The requested names that are denied, and the topics to create. A missing topic is denied if automatic creation applies
/// to it, but this client may not create it.
async fn check_names(
    call: &Call,
    controller: &Controller,
    requested: &[TopicKey],
    may_create: bool,
) -> (BTreeSet<String>, Vec<String>) {
    let mut denied = BTreeSet::new();
    let mut missing = vec![];
    let mut yielder = Yielder::default();
    for key in requested {
        yielder.tick().await;
        let TopicKey::Name(name) = key else { continue };
        let is_missing = || controller.image().topic_by_name(name).is_none();
        if call.access.check(Operation::Describe, Resource::topic(name)).await.is_err() {
            denied.insert(name.clone());
        } else if may_create && is_missing() {
            let create = Need::new(Operation::Create, Resource::topic(name))
                .or(Alternative::OnCluster(Operation::Create));
            // Only a caught-up image can show that the topic is missing, and not merely newly created.
            if !call.access.is_granted_now(create).await && !is_missing() {
                continue;
            }
            match call.access.require(create).await {
                Ok(()) if topic::validate(name).is_ok() => missing.push(name.clone()),
                Ok(()) => {}
                Err(_) => {
                    denied.insert(name.clone());
                }
            }
        }
    }
    (denied, missing)
}

/// Whether a requested topic is denied. A topic id is resolved in the image that the response describes.
async fn is_denied(call: &Call, image: &Image, denied: &BTreeSet<String>, key: &TopicKey) -> bool {
    match key {
        TopicKey::Name(name) => denied.contains(name),
        TopicKey::Id(id) => match image.topic(*id) {
            Some(topic) => {
                call.access.check(Operation::Describe, Resource::topic(&topic.name)).await.is_err()
            }
            None => false,
        },
    }
}

/// The brokers that clients may use, with their endpoints for clients of the listener. As in Kafka, brokers without this listener
/// are omitted.
fn brokers(controller: &Controller, image: &Image, listener: &str) -> Vec<MetadataResponseBroker> {
    let listed = image.brokers().filter(|broker| controller.is_listed(broker));
    let brokers = listed.filter_map(|broker| {
        let endpoint = broker.endpoints.get(listener)?;
        let response = MetadataResponseBroker::default()
            .with_node_id(BrokerId(broker.node.0))
            .with_host(str_bytes(&endpoint.host))
            .with_port(i32::from(endpoint.port))
            .with_rack(broker.rack.as_deref().map(str_bytes));
        Some(response)
    });
    brokers.collect()
}

/// Version 0 requests all topics with an empty list, later versions with null.
fn requests_all(request: &MetadataRequest, version: i16) -> bool {
    request.topics.as_ref().is_none_or(|topics| version == 0 && topics.is_empty())
}

/// Whether the topic has no name and the client is Java's. An error without a name makes Java's consumer throw, and never
/// request metadata again. Java's admin client reports an omitted id as unknown.
fn is_nameless_for_java(call: &Call, topic: &MetadataResponseTopic) -> bool {
    topic.name.is_none() && call.client.is_java()
}

/// The topics in the request. As in Kafka, duplicates are omitted.
fn requested_topics(request: &MetadataRequest) -> Vec<TopicKey> {
    let mut seen = BTreeSet::new();
    let keys = request.topics.iter().flatten().map(|topic| match &topic.name {
        // Java's consumers send an empty name with an id.
        Some(name) if !name.is_empty() || topic.topic_id.is_nil() => {
            TopicKey::Name(name.0.as_str().to_owned())
        }
        _ => TopicKey::Id(TopicId(topic.topic_id)),
    });

    let mut unique = vec![];
    for key in keys {
        let is_new = seen.insert(key.clone());
        if is_new {
            unique.push(key);
        }
    }
    unique
}

fn topic_response(
    key: TopicKey,
    view: ListenerView<'_>,
    failed: &BTreeMap<String, ErrorCode>,
    version: i16,
) -> MetadataResponseTopic {
    if let Some(topic) = find_topic(view.image, &key) {
        return existing_topic(topic, view, version);
    }
    let error = match &key {
        TopicKey::Name(name) => match failed.get(name) {
            Some(error) => *error,
            None if topic::validate(name).is_err() => ErrorCode::InvalidTopicException,
            None => ErrorCode::UnknownTopicOrPartition,
        },
        TopicKey::Id(_) => ErrorCode::UnknownTopicId,
    };
    keyed_error(key, error, version)
}

/// Returns an error entry that reveals no more about the topic than the request contains.
fn keyed_error(key: TopicKey, error: ErrorCode, version: i16) -> MetadataResponseTopic {
    let response = MetadataResponseTopic::default().with_error_code(error.code());
    match key {
        TopicKey::Name(name) => response.with_name(Some(TopicName(str_bytes(&name)))),
        TopicKey::Id(id) => {
            response.with_name((version < NULL_NAME_SINCE).then(TopicName::default)).with_topic_id(id.0)
        }
    }
}

fn existing_topic(topic: &Arc<Topic>, view: ListenerView<'_>, version: i16) -> MetadataResponseTopic {
    let partitions = topic.partitions().map(|(index, p)| partition(index.0, p, view, version));
    MetadataResponseTopic::default()
        .with_name(Some(TopicName(str_bytes(&topic.name))))
        .with_topic_id(topic.id.0)
        .with_is_internal(topic.is_internal())
        .with_partitions(partitions.collect())
}

fn partition(
    index: i32,
    partition: &Partition,
    view: ListenerView<'_>,
    version: i16,
) -> MetadataResponsePartition {
    let leader = view.leader(partition).map_err(|error| match version {
        LISTENER_NOT_FOUND_SINCE.. => error,
        _ => ErrorCode::LeaderNotAvailable,
    });
    MetadataResponsePartition::default()
        .with_error_code(error_code(leader.err()))
        .with_partition_index(index)
        .with_leader_id(leader.unwrap_or(BrokerId(-1)))
        .with_leader_epoch(partition.leader_epoch.0)
        .with_replica_nodes(partition.replicas.iter().map(|node| BrokerId(node.0)).collect())
        .with_isr_nodes(partition.isr.iter().map(|node| BrokerId(node.0)).collect())
        .with_offline_replicas(view.offline_replicas(partition))
}
