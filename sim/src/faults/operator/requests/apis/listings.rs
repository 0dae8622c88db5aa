//! The requests that list topics, their partitions, and the resources with settings.

use std::collections::BTreeSet;

use kafka_protocol::messages::describe_topic_partitions_request::{Cursor, TopicRequest};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::*;
use norn_clients::client::topic_name;
use norn_clients::workload::requests::{BROKER, GROUP, TOPIC};
use norn_core::metadata::{Image, Partition};
use norn_protocol::ErrorCode::*;
use norn_protocol::types::NodeId;
use uuid::Uuid;

use super::draw::INTERNAL_TOPICS;
use super::{Api, Case, Draw, Expected, is_legal_name, node_ids, sorted};

const LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;

#[derive(Debug, Default, PartialEq)]
struct TopicRow {
    name: String,
    error: i16,
    id: Uuid,
    is_internal: bool,
    partitions: Vec<PartitionRow>,
}

#[derive(Debug, PartialEq)]
struct PartitionRow {
    index: i32,
    leader: i32,
    epoch: i32,
    replicas: Vec<NodeId>,
    isr: Vec<NodeId>,
    elr: Vec<NodeId>,
    offline: Vec<NodeId>,
}

fn topic_row(image: &Image, name: &str) -> TopicRow {
    let Some(topic) = image.topic_by_name(name) else {
        let error = if is_legal_name(name) { UnknownTopicOrPartition } else { InvalidTopicException };
        return TopicRow { name: name.to_owned(), error: error.code(), ..TopicRow::default() };
    };
    let partitions =
        topic.partitions().map(|(index, partition)| partition_row(image, index.0, partition)).collect();
    TopicRow {
        name: name.to_owned(),
        error: 0,
        id: topic.id.0,
        is_internal: INTERNAL_TOPICS.contains(&name),
        partitions,
    }
}

fn partition_row(image: &Image, index: i32, partition: &Partition) -> PartitionRow {
    let may_wait = partition.isr.iter().any(|member| !image.is_alive(*member));
    let is_passed_over = |node: NodeId| may_wait && partition.elr.contains(&node);
    let has_resigned =
        |node: NodeId| partition.leader.is_none() && partition.is_electable(node) && !is_passed_over(node);
    let is_offline = |node: &NodeId| !image.serves(partition, *node) || has_resigned(*node);
    PartitionRow {
        index,
        leader: partition.leader.map_or(-1, |leader| leader.0),
        epoch: partition.leader_epoch.0,
        replicas: partition.replicas.clone(),
        isr: partition.isr.iter().copied().collect(),
        elr: partition.elr.iter().copied().collect(),
        offline: partition.replicas.iter().copied().filter(is_offline).collect(),
    }
}

/// The named topics, or all if none is named.
fn selected(image: &Image, named: &BTreeSet<String>) -> BTreeSet<String> {
    if named.is_empty() {
        image.topics().map(|topic| topic.name.to_string()).collect()
    } else {
        named.clone()
    }
}

impl Api for MetadataRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        // The first versions would create each topic that they name.
        if draw.version < 4 || draw.is_odd() {
            return Some(Self::default().with_topics((draw.version == 0).then(Vec::new)));
        }
        let topics =
            draw.some(|| MetadataRequestTopic::default().with_name(Some(topic_name(&draw.any_topic()))));
        Some(Self::default().with_topics(Some(topics)).with_allow_auto_topic_creation(false))
    }

    fn check(&self, response: &MetadataResponse, case: &mut Case) {
        // An isolated broker guesses other leaders.
        case.is_tolerable = true;
        case.current_from = 0;
        let version = case.version;
        let named: BTreeSet<String> = self
            .topics
            .iter()
            .flatten()
            .filter_map(|topic| topic.name.as_ref())
            .map(|name| name.to_string())
            .collect();
        let mut names = vec![];
        for topic in &response.topics {
            let name = topic.name.as_ref().map_or("", |name| name.as_str());
            names.push(name.to_owned());
            let partitions = topic.partitions.iter().map(|partition| PartitionRow {
                index: partition.partition_index,
                leader: partition.leader_id.0,
                epoch: partition.leader_epoch,
                replicas: node_ids(&partition.replica_nodes),
                isr: node_ids(&partition.isr_nodes),
                elr: vec![],
                offline: node_ids(&partition.offline_replicas),
            });
            let found = TopicRow {
                name: name.to_owned(),
                error: topic.error_code,
                id: topic.topic_id,
                is_internal: topic.is_internal,
                partitions: partitions.collect(),
            };
            case.agree("a topic", found, |image| in_metadata(topic_row(image, name), version));
        }
        names.sort();
        case.agree("the topics", names, |image| selected(image, &named).into_iter().collect());
    }
}

/// The row without the fields that this version of Metadata lacks.
fn in_metadata(mut row: TopicRow, version: i16) -> TopicRow {
    row.is_internal &= version >= 1;
    if version < 10 {
        row.id = Uuid::nil();
    }
    for partition in &mut row.partitions {
        partition.elr.clear();
        if version < 5 {
            partition.offline.clear();
        }
        if version < 7 {
            partition.epoch = -1;
        }
    }
    row
}

impl Api for DescribeTopicPartitionsRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        let names = draw.filter_of(|| draw.any_topic());
        let first = draw.mostly(&names, &[draw.any_topic()]);
        let cursor = Cursor::default()
            .with_topic_name(topic_name(&first))
            .with_partition_index(draw.partition(&first));
        let topics = names.iter().map(|name| TopicRequest::default().with_name(topic_name(name))).collect();
        let request = Self::default().with_topics(topics).with_cursor(draw.flag().then_some(cursor));
        Some(request.with_response_partition_limit(draw.mostly(&[1, 2, 3, 5, 8], &[-1, 0, 2_000])))
    }

    fn check(&self, response: &DescribeTopicPartitionsResponse, case: &mut Case) {
        let named: BTreeSet<String> = self.topics.iter().map(|topic| topic.name.to_string()).collect();
        let (first, index) = self
            .cursor
            .as_ref()
            .map_or(("", 0), |cursor| (cursor.topic_name.as_str(), cursor.partition_index));
        if index < 0 || (self.cursor.is_some() && !named.is_empty() && !named.contains(first)) {
            let codes: Vec<_> = response.topics.iter().map(|topic| topic.error_code).collect();
            case.equal(
                "the errors for an invalid cursor",
                codes,
                vec![InvalidRequest.code(); self.topics.len()],
            );
            return;
        }

        let mut rows = vec![];
        for topic in &response.topics {
            let partitions = topic.partitions.iter().map(|partition| PartitionRow {
                index: partition.partition_index,
                leader: partition.leader_id.0,
                epoch: partition.leader_epoch,
                replicas: node_ids(&partition.replica_nodes),
                isr: node_ids(&partition.isr_nodes),
                elr: node_ids(partition.eligible_leader_replicas.as_deref().unwrap_or_default()),
                offline: node_ids(&partition.offline_replicas),
            });
            let name = topic.name.as_ref().map(|name| name.to_string()).unwrap_or_default();
            rows.push(TopicRow {
                name,
                error: topic.error_code,
                id: topic.topic_id,
                is_internal: topic.is_internal,
                partitions: partitions.collect(),
            });
        }
        let next =
            response.next_cursor.as_ref().map(|next| (next.topic_name.to_string(), next.partition_index));
        case.agree("the page", Page { rows, next }, |image| {
            let names = selected(image, &named).into_iter().filter(|name| name.as_str() >= first);
            let rows = names.map(|name| {
                let mut row = topic_row(image, &name);
                row.partitions.retain(|partition| name != first || partition.index >= index);
                row
            });
            Page::new(rows, self.response_partition_limit.max(1) as usize)
        });
    }
}

#[derive(Debug, Default, PartialEq)]
struct Page {
    rows: Vec<TopicRow>,
    /// The first topic and partition of the next page.
    next: Option<(String, i32)>,
}

impl Page {
    fn new(rows: impl Iterator<Item = TopicRow>, mut partitions_left: usize) -> Self {
        let mut page = Self::default();
        for mut row in rows {
            if partitions_left == 0 {
                page.next.get_or_insert((row.name, 0));
                break;
            }
            page.next =
                row.partitions.get(partitions_left).map(|partition| (row.name.clone(), partition.index));
            row.partitions.truncate(partitions_left);
            partitions_left -= row.partitions.len();
            page.rows.push(row);
        }
        page
    }
}

impl Api for ListConfigResourcesRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        let kinds = draw.filter_of(|| draw.mostly(&[TOPIC, BROKER, LOGGER, CLIENT_METRICS, GROUP], &[0]));
        Some(Self::default().with_resource_types(if draw.version == 0 { vec![] } else { kinds }))
    }

    fn check(&self, response: &ListConfigResourcesResponse, case: &mut Case) {
        let kinds = &self.resource_types;
        if !case.expect("the listing", response.error_code, |_| {
            Expected::valid().must(kinds.contains(&0), UnsupportedVersion)
        }) {
            return;
        }
        // The first version lists only the settings of client metrics, of which Norn has none.
        let lists_all = kinds.is_empty() && case.version > 0;
        let found =
            response.config_resources.iter().map(|one| (one.resource_type, one.resource_name.to_string()));
        case.agree("the resources", sorted(found), |image| {
            let mut all: Vec<_> = image.topics().map(|topic| (TOPIC, topic.name.to_string())).collect();
            all.extend(image.configured_groups().map(|group| (GROUP, group.to_owned())));
            for broker in image.brokers().filter(|broker| !broker.fenced) {
                all.extend([BROKER, LOGGER].map(|kind| (kind, broker.node.to_string())));
            }
            sorted(all.into_iter().filter(|(kind, _)| lists_all || kinds.contains(kind)))
        });
    }
}
