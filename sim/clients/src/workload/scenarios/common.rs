//! Helpers that scenarios share with other clients: requests about one topic, and steps of the checks that run after the faults.

use std::net::SocketAddr;

use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest, MetadataRequest};
use norn_env::seeded::Stream;

use crate::check::{History, TopicPartition};
use crate::client::{
    BatchSpec, ClientOptions, Cluster, ProduceResult, VersionChoice, encode_batch, produce_request,
    topic_name,
};
use crate::workload::errors::TOPIC_ALREADY_EXISTS;
use crate::workload::requests;

/// A topic whose partitions have these replicas.
pub fn assigned(name: &str, partitions: &[&[i32]]) -> CreatableTopic {
    let assignment = |(index, brokers): (i32, &&[i32])| {
        let brokers = brokers.iter().copied().map(BrokerId).collect();
        CreatableReplicaAssignment::default().with_partition_index(index).with_broker_ids(brokers)
    };
    requests::topic(name, -1).with_assignments((0..).zip(partitions).map(assignment).collect())
}

/// Returns a topic configuration that has only this setting.
pub fn config(name: &'static str, value: Option<&str>) -> Vec<CreatableTopicConfig> {
    let value = value.map(|value| value.to_owned().into());
    vec![CreatableTopicConfig::default().with_name(name.into()).with_value(value)]
}

/// Asks for the metadata of a topic, without creating it.
pub fn metadata(topic: &str) -> MetadataRequest {
    let topic = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
    MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(false)
}

/// Asks for an offset of partition 0.
pub fn list_offset(topic: &str, timestamp: i64) -> ListOffsetsRequest {
    requests::list_offset(&TopicPartition::new(&topic.into(), 0), timestamp)
}

/// Creates a client with a separate history, since the run's history is already complete.
pub fn client(name: &str, bootstrap: &[SocketAddr], request_timeout_ms: u64, rng: Stream) -> Cluster {
    let options = ClientOptions { versions: VersionChoice::Newest, request_timeout_ms };
    Cluster::new(0, name, bootstrap.to_vec(), &options, History::new(), rng)
}

/// Asks any broker to create the topic. Returns whether it exists.
pub async fn create(cluster: &mut Cluster, topic: CreatableTopic, timeout_ms: i32) -> bool {
    let connection = cluster.any().await;
    let answered =
        cluster.call(&connection, 2, |_| requests::create(topic).with_timeout_ms(timeout_ms)).await;
    let exists = |error: i16| matches!(error, 0 | TOPIC_ALREADY_EXISTS);
    answered.is_ok_and(|(response, _)| response.topics.iter().any(|topic| exists(topic.error_code)))
}

/// Sends the batch until the partition's leader acknowledges it.
pub async fn produce(cluster: &mut Cluster, to: (&str, i32), acks: i16, timeout_ms: i32, batch: BatchSpec) {
    let (topic, partition) = to;
    loop {
        let (connection, id) = cluster.leader(topic, partition).await;
        let batches = vec![(partition, encode_batch(&batch))];
        let request = |version| produce_request(version, acks, timeout_ms, (topic, id), batches);
        let answered = cluster.call(&connection, 7, request).await;
        if answered
            .is_ok_and(|(response, _)| ProduceResult::all(&response).iter().any(|reply| reply.error == 0))
        {
            return;
        }
        cluster.forget(topic);
        cluster.pause().await;
    }
}
