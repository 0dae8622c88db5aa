//! The requests that create, grow, trim and delete topics. The operator's own topics have no records.

use kafka_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::*;
use norn_clients::check::TopicPartition;
use norn_clients::client::topic_name;
use norn_clients::workload::requests::{self, TOPIC};
use norn_core::metadata::Image;
use norn_protocol::ErrorCode::*;
use norn_protocol::types::{NodeId, TopicId};
use uuid::Uuid;

use super::draw::{INTERNAL_TOPICS, UNKNOWN};
use super::facts::PARTITIONS;
use super::{
    Api, Case, Draw, Expected, Needs, Object, TIMEOUT_MS, are_legal_replicas, is_legal_name, node_ids,
    partition_of, settings, sorted,
};

/// Kafka's limit on the partitions that one request adds.
const ADDED_MAX: i32 = 10_000;

impl Api for CreateTopicsRequest {
    const NEEDS: Needs = Needs::Change;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let request = Self::default().with_timeout_ms(TIMEOUT_MS);
        if draw.own_topics().is_empty() {
            let first = requests::topic(&draw.own_name(), 1);
            return Some(request.with_topics(vec![first.with_replication_factor(draw.setup.factor)]));
        }
        let validates = draw.rng.chance(0.6);
        Some(request.with_validate_only(validates).with_topics(draw.some(|| draw_topic(draw, validates))))
    }

    fn check(&self, response: &CreateTopicsResponse, case: &mut Case) {
        case.responds_to_each(
            response.topics.iter().map(|topic| &topic.name),
            self.topics.iter().map(|topic| &topic.name),
        );
        for (topic, result) in self.topics.iter().zip(&response.topics) {
            let name = topic.name.as_str();
            let is_repeated = self.topics.iter().filter(|other| other.name == topic.name).count() > 1;
            let has_rival = self.topics.iter().any(|other| collide(&other.name, name));
            let rule = |image: &Image| {
                expect_creation(image, topic)
                    .must(is_repeated, InvalidRequest)
                    .may(has_rival, InvalidTopicException)
            };
            if case.expect(name, result.error_code, rule) && !self.validate_only {
                note_creation(topic, result, case);
            }
        }
    }
}

fn draw_topic(draw: &Draw, validates: bool) -> CreatableTopic {
    let mut odd_names = vec![draw.illegal_name()];
    let mut counts = vec![1, 2];
    let mut factors = vec![draw.setup.factor];
    if validates {
        let brokers = draw.brokers.len() as i16;
        odd_names.extend([draw.live_topic(), "x".repeat(249), "__cluster_metadata".to_owned()]);
        counts.push(-1);
        factors.extend([-1, 1, brokers, brokers + 1]);
    }
    let mut topic =
        CreatableTopic::default().with_name(topic_name(&draw.mostly(&[draw.own_name()], &odd_names)));
    if draw.flag() {
        let (name, value) = settings::draw_setting(draw, TOPIC);
        topic.configs.push(requests::config(name, value));
    }
    if draw.flag() {
        let count = draw.mostly(&counts, &[0, -2, ADDED_MAX + 1]);
        return topic
            .with_num_partitions(count)
            .with_replication_factor(draw.mostly(&factors, &[0, -2, i16::MAX]));
    }

    for index in
        draw.mostly(&[vec![0], vec![0, 1], vec![1, 0]], &[vec![1], vec![0, 0], vec![0, 2], vec![-1, 0]])
    {
        let mut nodes = draw.replicas();
        if validates && draw.is_odd() {
            nodes.pop();
        }
        topic
            .assignments
            .push(CreatableReplicaAssignment::default().with_partition_index(index).with_broker_ids(nodes));
    }
    let (count, factor) = draw.mostly(&[(-1, -1)], &[(1, -1), (-1, draw.setup.factor)]);
    topic.with_num_partitions(count).with_replication_factor(factor)
}

fn collide(one: &str, other: &str) -> bool {
    one != other && one.replace('.', "_") == other.replace('.', "_")
}

fn expect_creation(image: &Image, topic: &CreatableTopic) -> Expected {
    let name = topic.name.as_str();
    let has_valid_settings =
        topic.configs.iter().all(|config| settings::is_valid(&config.name, config.value.as_deref()));
    let expected = Expected::valid()
        .must(!is_legal_name(name), InvalidTopicException)
        .must(image.topics().any(|other| collide(&other.name, name)), InvalidTopicException)
        .must(name == "__cluster_metadata", InvalidRequest)
        .must(image.topic_by_name(name).is_some(), TopicAlreadyExists)
        .must(!has_valid_settings, InvalidConfig)
        .may_fail(INTERNAL_TOPICS.contains(&name));
    let count = topic.num_partitions;
    let factor = topic.replication_factor;
    let Some(first) = topic.assignments.first() else {
        return expected
            .must(count == 0 || count < -1, InvalidPartitions)
            .must(count > ADDED_MAX, PolicyViolation)
            .must(factor == 0 || factor < -1, InvalidReplicationFactor)
            .must(!can_place(image, factor.max(1) as usize), InvalidReplicationFactor)
            .may(factor == -1, InvalidReplicationFactor);
    };

    let indexes = sorted(topic.assignments.iter().map(|partition| partition.partition_index));
    let is_consecutive = indexes.into_iter().eq(0..topic.assignments.len() as i32);
    let are_placed = topic
        .assignments
        .iter()
        .all(|partition| can_begin_on(image, &partition.broker_ids, first.broker_ids.len()));
    expected
        .must(count != -1 || factor != -1, InvalidRequest)
        .must(!is_consecutive || !are_placed, InvalidReplicaAssignment)
}

fn can_place(image: &Image, factor: usize) -> bool {
    let staying: Vec<_> = image.brokers().filter(|broker| !image.is_leaving(broker.node)).collect();
    factor <= staying.len() && staying.iter().any(|broker| broker.is_active())
}

fn can_begin_on(image: &Image, brokers: &[BrokerId], factor: usize) -> bool {
    let nodes = node_ids(brokers);
    let has_leader = nodes.iter().filter_map(|node| image.broker(*node)).any(|broker| broker.is_active());
    let all_stay = nodes.iter().all(|node| !image.is_leaving(*node));
    nodes.len() == factor && are_legal_replicas(image, &nodes) && has_leader && all_stay
}

fn note_creation(topic: &CreatableTopic, result: &CreatableTopicResult, case: &mut Case) {
    let name = topic.name.as_str();
    let object = Object::Topic(name.to_owned());
    let count = topic.num_partitions.max(topic.assignments.len() as i32);
    let factor =
        topic.assignments.first().map_or(topic.replication_factor, |first| first.broker_ids.len() as i16);
    case.facts.set(&object, PARTITIONS, count);
    for config in &topic.configs {
        case.facts.set(&object, &config.name, config.value.as_deref().unwrap_or_default().trim());
    }
    for partition in &topic.assignments {
        check_placement(case, name, partition.partition_index, &partition.broker_ids);
    }

    let Some(created) = case.seen.newest.iter().find_map(|image| image.topic_by_name(name)).cloned() else {
        return;
    };
    case.equal("the number of replicas", factor as usize, created.replication_factor());
    if case.version >= 5 && result.topic_config_error_code == 0 {
        case.equal(
            "partitions and replicas",
            (result.num_partitions, result.replication_factor),
            (count, factor),
        );
        let own = result.configs.iter().flatten().filter(|config| config.config_source == settings::OF_TOPIC);
        let own = own
            .map(|config| (config.name.to_string(), config.value.as_deref().unwrap_or_default().to_owned()));
        case.equal("the settings", own.collect(), created.configs.clone());
    }
    if case.version >= 7 {
        case.equal("the topic's id", result.topic_id, created.id.0);
    }
}

/// A new partition begins on the brokers that its request names.
fn check_placement(case: &mut Case, topic: &str, index: i32, brokers: &[BrokerId]) {
    let first = case.seen.newest.iter().find_map(|image| partition_of(image, topic, index));
    let placed: Option<Vec<NodeId>> = first.map(|partition| partition.original().to_vec());
    case.equal("the replicas of a new partition", Some(node_ids(brokers)), placed);
}

impl Api for CreatePartitionsRequest {
    const NEEDS: Needs = Needs::Change;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let validates = draw.flag();
        // The brokers probe the store before a tiered topic grows.
        if validates {
            draw.needs = Some(Needs::Anything);
        }
        let topics = draw.some(|| {
            let name = if validates { draw.any_topic() } else { draw.own_topic() };
            let present = draw.partition_count(&name);
            let count = draw.mostly(&[present + 1, present + 2], &[present, present - 1, -1, i32::MAX]);
            let assigned = (count - present).clamp(0, 2) + draw.mostly(&[0], &[-1, 1]);
            let assignments: Vec<_> = (0..assigned)
                .map(|_| CreatePartitionsAssignment::default().with_broker_ids(draw.replicas()))
                .collect();
            CreatePartitionsTopic::default()
                .with_name(topic_name(&name))
                .with_count(count)
                .with_assignments(draw.flag().then_some(assignments))
        });
        Some(Self::default().with_topics(topics).with_validate_only(validates).with_timeout_ms(TIMEOUT_MS))
    }

    fn check(&self, response: &CreatePartitionsResponse, case: &mut Case) {
        case.responds_to_each(
            response.results.iter().map(|topic| &topic.name),
            self.topics.iter().map(|topic| &topic.name),
        );
        for (topic, result) in self.topics.iter().zip(&response.results) {
            let name = topic.name.as_str();
            let is_repeated = self.topics.iter().filter(|other| other.name == topic.name).count() > 1;
            let rule = |image: &Image| expect_growth(image, topic).must(is_repeated, InvalidRequest);
            if case.expect(name, result.error_code, rule) && !self.validate_only {
                case.facts.set(&Object::Topic(name.to_owned()), PARTITIONS, topic.count);
                for (partition, index) in topic.assignments.iter().flatten().rev().zip((0..topic.count).rev())
                {
                    check_placement(case, name, index, &partition.broker_ids);
                }
            }
        }
    }
}

fn expect_growth(image: &Image, requested: &CreatePartitionsTopic) -> Expected {
    let Some(topic) = image.topic_by_name(&requested.name) else {
        return Expected::valid().must(true, UnknownTopicOrPartition);
    };
    let added = requested.count - topic.partition_count();
    let factor = topic.replication_factor();
    // A tiered topic grows only on brokers that reach the store.
    let expected = Expected::valid()
        .must(added <= 0, InvalidPartitions)
        .must(added > ADDED_MAX || INTERNAL_TOPICS.contains(&requested.name.as_str()), PolicyViolation)
        .may_fail(topic.is_tiered());
    let Some(assigned) = &requested.assignments else {
        return expected.must(!can_place(image, factor), InvalidReplicationFactor);
    };
    let are_placed = assigned.iter().all(|partition| can_begin_on(image, &partition.broker_ids, factor));
    expected.must(assigned.len() as i32 != added || !are_placed, InvalidReplicaAssignment)
}

impl Api for DeleteTopicsRequest {
    const NEEDS: Needs = Needs::Change;

    /// The request names one topic, in one or two items.
    fn draw(draw: &mut Draw) -> Option<Self> {
        let name = draw.one(&[
            draw.own_topic(),
            draw.own_topic(),
            draw.one(&INTERNAL_TOPICS).to_owned(),
            UNKNOWN.to_owned(),
        ]);
        let count = draw.one(&[1, 1, 2]);
        let request = Self::default().with_timeout_ms(TIMEOUT_MS);
        if draw.version < 6 {
            return Some(request.with_topic_names(vec![topic_name(&name); count]));
        }

        let id = draw.image.topic_by_name(&name).map_or(Uuid::from_u128(77), |topic| topic.id.0);
        let neither = DeleteTopicState::default().with_name(None);
        let by_name = neither.clone().with_name(Some(topic_name(&name)));
        let by_id = neither.clone().with_topic_id(id);
        let both = by_name.clone().with_topic_id(id);
        let legal = [by_name, by_id];
        let topics = match count {
            1 => vec![draw.mostly(&legal, &[neither, both])],
            _ => vec![draw.one(&legal), draw.one(&legal)],
        };
        Some(request.with_topics(topics))
    }

    fn check(&self, response: &DeleteTopicsResponse, case: &mut Case) {
        let is_repeated = self.topics.len() + self.topic_names.len() > 1;
        let is_ambiguous = self.topics.iter().any(|topic| topic.name.is_some() != topic.topic_id.is_nil());
        let name = self.topics.iter().filter_map(|topic| topic.name.as_ref()).chain(&self.topic_names).next();
        let id = self.topics.iter().map(|topic| topic.topic_id).find(|id| !id.is_nil());
        let find = |image: &Image| match name {
            Some(name) => image.topic_by_name(name).cloned(),
            None => id.and_then(|id| image.topic(TopicId(id))).cloned(),
        };
        let rule = |image: &Image| {
            let topic = find(image);
            Expected::valid()
                .must(is_repeated || is_ambiguous, InvalidRequest)
                .must(topic.is_none() && name.is_some(), UnknownTopicOrPartition)
                .must(id.is_some_and(|id| image.topic(TopicId(id)).is_none()), UnknownTopicId)
                .must(topic.is_some_and(|topic| topic.name.starts_with("__")), PolicyViolation)
        };

        case.among("the number of results", response.responses.len(), &[1, 1 + usize::from(is_repeated)]);
        let before = find(&case.seen.newest[0]).map(|topic| topic.name.to_string());
        for result in &response.responses {
            if case.expect("the deletion", result.error_code, rule) {
                case.equal(
                    "the deleted topic",
                    result.name.as_ref().map(|name| name.as_str()),
                    before.as_deref(),
                );
                case.facts.remove(&Object::Topic(before.clone().unwrap_or_default()));
            }
        }
    }
}

impl Api for DeleteRecordsRequest {
    const NEEDS: Needs = Needs::Partitions;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let name = draw.any_topic();
        let index = draw.partition(&name);
        let offset = if draw.setup.topics.contains(&name) {
            draw.one(&[-2, i64::MAX])
        } else {
            draw.one(&[-2, -1, 0, 1])
        };
        if !draw.is_odd() {
            draw.aim_at(&name, index);
        }
        let tp = TopicPartition::new(&name.as_str().into(), index);
        Some(requests::delete_records(&tp, offset).with_timeout_ms(TIMEOUT_MS))
    }

    fn check(&self, response: &DeleteRecordsResponse, case: &mut Case) {
        let name = self.topics[0].name.as_str();
        let requested = &self.topics[0].partitions[0];
        let node = case.node;
        let rule = |image: &Image| {
            let partition = partition_of(image, name, requested.partition_index);
            let policy = image.topic_by_name(name).and_then(|topic| topic.configs.get("cleanup.policy"));
            Expected::valid()
                .must(partition.is_none(), UnknownTopicOrPartition)
                .must(partition.is_some_and(|partition| partition.leader != Some(node)), NotLeaderOrFollower)
                .must(INTERNAL_TOPICS.contains(&name) || !is_legal_name(name), InvalidTopicException)
                .must(!(-1..=0).contains(&requested.offset), OffsetOutOfRange)
                .may(policy.is_some_and(|policy| !policy.contains("delete")), PolicyViolation)
        };

        // A replica learns of its role after the broker's image has changed.
        case.is_tolerable = true;
        let results = || response.topics.iter().flat_map(|topic| &topic.partitions);
        case.responds_to_each(results().map(|result| result.partition_index), [requested.partition_index]);
        for result in results() {
            let is_accepted = case.expect(name, result.error_code, rule);
            case.equal("the low watermark", result.low_watermark, if is_accepted { 0 } else { -1 });
        }
    }
}
