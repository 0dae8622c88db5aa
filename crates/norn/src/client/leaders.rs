//! Looks up partition leaders, and splits requests by leader.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::MetadataRequest;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use norn_core::acl::Operation;
use norn_protocol::ErrorCode;
use norn_protocol::client::topic_name;

use super::{ByTopic, Client, ClientError, Grant, Partition, by_topic};

/// The leader of each partition; -1 where there is none.
#[derive(Default, PartialEq, Eq)]
pub struct Leaders(BTreeMap<Partition, i32>);

impl Leaders {
    /// Reads the leaders of these topics. An authorization error names `operation`, the operation that the caller is about to
    /// perform.
    pub async fn read<'a>(
        client: &mut Client,
        topics: impl IntoIterator<Item = &'a str>,
        operation: Operation,
    ) -> Result<Leaders, ClientError> {
        let (leaders, error) = Leaders::request(client, topics, operation).await?;
        match error {
            Some(error) => Err(error),
            None => Ok(leaders),
        }
    }

    /// Like [`Leaders::read`], but skips topics that are deleted or that the client may not describe.
    pub async fn of_existing<'a>(
        client: &mut Client,
        topics: impl IntoIterator<Item = &'a str>,
    ) -> Result<Leaders, ClientError> {
        Ok(Leaders::request(client, topics, Operation::Describe).await?.0)
    }

    /// Reads the topic's leaders, and asks the broker to create the topic if auto-creation is enabled.
    pub async fn create(client: &mut Client, topic: &str) -> Result<Leaders, ClientError> {
        Leaders::read(client, [topic], Operation::Create).await
    }

    async fn request<'a>(
        client: &mut Client,
        topics: impl IntoIterator<Item = &'a str>,
        operation: Operation,
    ) -> Result<(Leaders, Option<ClientError>), ClientError> {
        let topic = |name: &str| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
        let topics = topics.into_iter().collect::<BTreeSet<_>>().into_iter().map(topic).collect();
        let creates = operation == Operation::Create;
        let request =
            MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(creates);
        let topics = client.metadata(&request).await?.topics;
        let mut worst = None;
        for topic in &topics {
            let name = name_of(topic);
            if let Err(error) =
                Grant::topic(operation, name).check(|| format!("topic {name}"), topic.error_code, None)
            {
                error.keep_in(&mut worst);
            }
        }
        Ok((Leaders::in_metadata(&topics), worst))
    }

    /// Returns the leaders of the topics in a Metadata response.
    pub fn in_metadata(topics: &[MetadataResponseTopic]) -> Leaders {
        let mut leaders = Leaders::default();
        for topic in topics {
            for partition in &topic.partitions {
                leaders.insert((name_of(topic).to_owned(), partition.partition_index), partition.leader_id.0);
            }
        }
        leaders
    }

    /// Adds a partition with its leader, or with -1.
    pub fn insert(&mut self, partition: Partition, leader: i32) {
        self.0.insert(partition, leader);
    }

    /// Returns whether the partition exists, with or without a leader.
    pub fn contains(&self, partition: &Partition) -> bool {
        self.0.contains_key(partition)
    }

    /// Returns the number of partitions without a leader.
    pub fn leaderless(&self) -> usize {
        self.0.values().filter(|leader| **leader < 0).count()
    }

    /// Returns all partitions.
    pub fn partitions(&self) -> BTreeSet<Partition> {
        self.0.keys().cloned().collect()
    }

    /// Returns the total number of partitions.
    pub fn total(&self) -> usize {
        self.0.len()
    }

    /// Returns the number of a topic's partitions.
    pub fn count(&self, topic: &str) -> i32 {
        let last = self.0.range(..=(topic.to_owned(), i32::MAX)).next_back();
        last.filter(|((name, _), _)| name == topic).map_or(0, |((_, index), _)| index + 1)
    }

    /// Returns the topic's partitions with these indexes, or all its partitions if `indexes` is empty.
    pub fn select(&self, topic: &str, indexes: &[i32]) -> Result<BTreeSet<Partition>, ClientError> {
        let count = self.count(topic);
        if let Some(index) = indexes.iter().find(|index| !(0..count).contains(*index)) {
            let message = Some(format!("it does not exist, the topic's partitions are 0 to {}", count - 1));
            let what = format!("partition {topic}-{index}");
            return Err(ClientError::Rejected { what, code: ErrorCode::UnknownTopicOrPartition, message });
        }
        let selected = (0..count).filter(|index| indexes.is_empty() || indexes.contains(index));
        Ok(selected.map(|index| (topic.to_owned(), index)).collect())
    }

    /// Groups per-partition items by leader and topic. For a partition without a leader, records an error in `worst`.
    pub fn split<'a, T>(
        &self,
        items: impl IntoIterator<Item = (&'a Partition, T)>,
        worst: &mut Option<ClientError>,
    ) -> BTreeMap<i32, ByTopic<T>> {
        let mut led: BTreeMap<i32, Vec<(&str, T)>> = BTreeMap::new();
        for (partition, item) in items {
            let (topic, index) = partition;
            match self.0.get(partition).filter(|leader| **leader >= 0) {
                Some(leader) => led.entry(*leader).or_default().push((topic.as_str(), item)),
                None => {
                    let what = format!("partition {topic}-{index}");
                    ClientError::Rejected { what, code: ErrorCode::LeaderNotAvailable, message: None }
                        .keep_in(worst);
                }
            }
        }
        led.into_iter().map(|(leader, items)| (leader, by_topic(items))).collect()
    }
}

/// Returns the name of a topic in a Metadata response.
pub fn name_of(topic: &MetadataResponseTopic) -> &str {
    topic.name.as_ref().map_or("", |name| name.0.as_str())
}
