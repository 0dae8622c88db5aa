//! The requests of the tools with which an operator changes a cluster: Kafka's for reassignments, features and voters, and `norn node`.
//!
//! Each is sent once, to a random broker. Its result is Kafka's error code, or `None` if the outcome is unknown.

use std::net::SocketAddr;
use std::ops::Range;

use bytes::Bytes;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use norn_env::seeded::Stream;
use serde_json::{Value, json};
use uuid::Uuid;

use super::errors::{NOT_CONTROLLER, REQUEST_TIMED_OUT, TOPIC_ALREADY_EXISTS};
use super::requests::{self, BROKER, Move, TIMEOUT_MS, TOPIC, UNCLEAN};
use super::{TopicPlan, plain};
use crate::check::{Content, TopicPartition};
use crate::client::{
    ANY_VERSION, BatchSpec, Cluster, FetchLimits, Fetcher, call_private, encode_batch, produce_request,
};

/// The topic settings that apply Kafka's replication throttle to all out-of-sync replicas.
pub const ALL_THROTTLED: [(&str, &str); 2] =
    [("leader.replication.throttled.replicas", "*"), ("follower.replication.throttled.replicas", "*")];
/// The rates that Kafka's reassignment tool sets.
pub const KAFKA_RATES: [&str; 2] =
    ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
/// The setting that throttles the replicas which a reassignment adds.
pub const MOVE_RATE: &str = "reassignment.rate";

/// The request timeout. It exceeds the time that the controller takes to reject a voter change.
const REQUEST_TIMEOUT_MS: u64 = 6_000;
/// The last version of Fetch that names its topics.
const FETCH_BY_NAME: i16 = 12;
/// The type of an update of a feature that raises its level.
const UPGRADE: i8 = 1;

/// One operator's tools.
pub struct Tools {
    cluster: Cluster,
    /// The brokers to choose from.
    pub brokers: Vec<SocketAddr>,
}

impl Tools {
    pub fn new(seed: u64, name: &str, brokers: Vec<SocketAddr>) -> Self {
        // This client's errors and timeouts are kept out of the clients' history.
        let cluster = Cluster::unrecorded(name, &brokers, REQUEST_TIMEOUT_MS, Stream::detached(seed, name));
        Self { cluster, brokers }
    }

    /// Starts, changes or cancels moves of a topic's partitions. The result is the first error.
    pub async fn reassign(&mut self, topic: &str, moves: &[Move]) -> Option<i16> {
        let response = self.call(requests::reassign(topic, moves).with_timeout_ms(TIMEOUT_MS)).await?;
        let of_partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let mut errors = of_partitions.map(|partition| partition.error_code).chain([response.error_code]);
        certain(errors.find(|error| *error != 0).unwrap_or_default())
    }

    /// Sets these rates for all brokers, or removes them.
    pub async fn throttle(&mut self, rates: &[&'static str], bytes_per_s: Option<u64>) -> Option<i16> {
        let value = bytes_per_s.map(|rate| rate.to_string());
        let operation = if value.is_some() { requests::SET } else { requests::DELETE };
        let edits: Vec<_> = rates.iter().map(|rate| (operation, *rate, value.as_deref())).collect();
        let request = requests::alter((BROKER, ""), &edits);
        let response = self.call(request).await?;
        certain(response.responses.first()?.error_code)
    }

    pub async fn raise_level(&mut self, level: i16) -> Option<i16> {
        let update = FeatureUpdateKey::default()
            .with_feature("norn.version".into())
            .with_max_version_level(level)
            .with_upgrade_type(UPGRADE);
        let request =
            UpdateFeaturesRequest::default().with_feature_updates(vec![update]).with_timeout_ms(TIMEOUT_MS);
        certain(self.call(request).await?.error_code)
    }

    pub async fn add_voter(&mut self, node: i32, directory: Uuid) -> Option<i16> {
        let request = AddRaftVoterRequest::default()
            .with_cluster_id(None)
            .with_timeout_ms(TIMEOUT_MS)
            .with_voter_id(node)
            .with_voter_directory_id(directory);
        certain(self.call(request).await?.error_code)
    }

    pub async fn remove_voter(&mut self, node: i32, directory: Uuid) -> Option<i16> {
        let request = RemoveRaftVoterRequest::default()
            .with_cluster_id(None)
            .with_voter_id(node)
            .with_voter_directory_id(directory);
        certain(self.call(request).await?.error_code)
    }

    pub async fn unregister(&mut self, node: i32) -> Option<i16> {
        let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(node));
        certain(self.call(request).await?.error_code)
    }

    /// Sends a command of `norn node` or `norn cluster`, for a node or for none.
    pub async fn command(&mut self, name: &str, node: Option<i32>) -> Option<i16> {
        let command =
            node.map_or_else(|| json!({ "command": name }), |node| json!({ "command": name, "node": node }));
        let response = self.ask(&command).await?;
        let code = response["error_code"].as_i64()?;
        certain(i16::try_from(code).ok()?)
    }

    /// Returns the cluster's own explanation of why node removals and reassignments are blocked.
    pub async fn waits(&mut self) -> String {
        let response = self.ask(&json!({ "command": "list" })).await;
        response.map_or_else(|| "no broker answers".to_owned(), |response| response["waits"].to_string())
    }

    /// Creates a topic with one partition on these brokers. Returns whether it exists.
    pub async fn create(&mut self, name: &str, replicas: &[i32], configs: &[(&str, &str)]) -> bool {
        let topic = requests::assigned(name, &[replicas]).with_configs(requests::configs(configs));
        let Some(response) = self.call(requests::create(topic)).await else { return false };
        response.topics.iter().any(|topic| matches!(topic.error_code, 0 | TOPIC_ALREADY_EXISTS))
    }

    /// Returns when a batch of about this size is acknowledged in that partition, with `acks=all`.
    pub async fn produce(&mut self, topic: &str, bytes: usize) {
        plain::produce_one(&mut self.cluster, (topic, 0), -1, TIMEOUT_MS, bytes).await;
    }

    /// Sends a record for each partition to a random broker, and ignores any redirect to the leader.
    pub async fn produce_anywhere(&mut self, topic: &str, partitions: i32) {
        let batch = encode_batch(&BatchSpec::single(Content { client: u32::MAX, stream: 0, counter: 0 }));
        let batches = (0..partitions).map(|partition| (partition, batch.clone())).collect();
        let Some(broker) = self.choose() else { return };
        let Ok(connection) = self.cluster.connect(broker).await else { return };
        let version = 7;
        let acks = 1;
        let request = produce_request(version, acks, TIMEOUT_MS, (topic, Uuid::nil()), batches);
        let _ = self.cluster.call_at(&connection, version, &request).await;
    }

    pub async fn elect_uncleanly(&mut self, topic: &str, partitions: &[i32]) {
        let request = requests::elect(UNCLEAN, topic, partitions.to_vec());
        self.call(request.with_timeout_ms(TIMEOUT_MS)).await;
    }

    /// Sets a topic's setting, or removes it.
    pub async fn configure(&mut self, topic: &str, name: &str, value: Option<&str>) {
        self.call(requests::set((TOPIC, topic), name, value)).await;
    }

    /// Sets or removes several settings of a topic at once.
    pub async fn configure_all(&mut self, topic: &str, settings: &[(&str, Option<&str>)]) {
        let operation = |value: Option<&str>| if value.is_some() { requests::SET } else { requests::DELETE };
        let edits: Vec<_> = settings.iter().map(|&(name, value)| (operation(value), name, value)).collect();
        self.call(requests::alter((TOPIC, topic), &edits)).await;
    }

    /// Deletes a topic by its id, so that a late request cannot delete a recreated topic.
    pub async fn delete(&mut self, topic: Uuid) {
        let topic = DeleteTopicState::default().with_name(None).with_topic_id(topic);
        self.call(DeleteTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(TIMEOUT_MS)).await;
    }

    pub async fn create_or_grow(&mut self, plan: &TopicPlan, replication_factor: i16) {
        self.call(requests::create(super::setup::creatable(plan, replication_factor))).await;
        self.call(requests::grow(&plan.name, plan.partitions)).await;
    }

    pub async fn end_of(&mut self, leader: SocketAddr, tp: &TopicPartition) -> Option<i64> {
        let request = requests::list_offset(tp, super::reading::LATEST);
        requests::listed_offset(&self.call_at(leader, request).await?)
    }

    /// The offsets that the partition has, and its batches from `offset` on. `None` after any error.
    pub async fn fetch(
        &mut self,
        leader: SocketAddr,
        tp: &TopicPartition,
        offset: i64,
    ) -> Option<(Range<i64>, Bytes)> {
        let connection = self.cluster.connect(leader).await.ok()?;
        let limits =
            FetchLimits { max_wait_ms: 100, min_bytes: 1, max_bytes: 1 << 16, partition_max_bytes: 1 << 16 };
        let request = requests::fetch(FETCH_BY_NAME, (&tp.topic, tp.partition), Uuid::nil(), offset, limits);
        let (response, _) = self.cluster.call_at(&connection, FETCH_BY_NAME, &request).await.ok()?;
        let mut parts = Fetcher::without_sessions(FETCH_BY_NAME).take(response).ok()?;
        let part = parts.pop().filter(|part| part.error == 0)?;
        Some((part.log_start..part.high_watermark, part.records))
    }

    pub async fn delete_records(&mut self, leader: SocketAddr, tp: &TopicPartition, before: i64) {
        self.call_at(leader, requests::delete_records(tp, before)).await;
    }

    /// Sends any command of the private API, and returns its response.
    pub async fn ask(&mut self, command: &Value) -> Option<Value> {
        let response = call_private(self.choose()?, command, self.cluster.deadline()).await;
        tracing::debug!(target: "norn_sim::operator", "{command}: {response:?}");
        response.ok()
    }

    async fn call<R: Request + 'static>(&mut self, request: R) -> Option<R::Response> {
        self.call_at(self.choose()?, request).await
    }

    async fn call_at<R: Request + 'static>(&mut self, broker: SocketAddr, request: R) -> Option<R::Response> {
        let connection = self.cluster.connect(broker).await.ok()?;
        let answered = self.cluster.call(&connection, ANY_VERSION, |_| request).await;
        self.cluster.hang_up();
        Some(answered.ok()?.0)
    }

    fn choose(&self) -> Option<SocketAddr> {
        if self.brokers.is_empty() {
            return None;
        }
        Some(*self.cluster.rng().pick(&self.brokers))
    }
}

fn certain(error: i16) -> Option<i16> {
    match error {
        REQUEST_TIMED_OUT | NOT_CONTROLLER => None,
        _ => Some(error),
    }
}
