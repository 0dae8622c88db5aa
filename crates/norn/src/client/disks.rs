//! Reads the sizes of replicas, and the space in the brokers' data directories.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use norn_core::acl::Operation;
use serde::Serialize;

use super::{Brokers, ByTopic, ClientError, Grant, Leaders, Partition, call_all};

/// The contents of the data directories of the brokers that have answered.
#[derive(Default)]
pub struct Disks {
    pub directories: Vec<Directory>,
    /// The bytes of each replica by topic, and then by partition index and broker.
    replicas: BTreeMap<String, BTreeMap<(i32, i32), u64>>,
}

/// A data directory of a broker.
#[derive(Serialize)]
pub struct Directory {
    pub broker: i32,
    pub path: String,
    pub is_online: bool,
    /// The bytes of the requested replicas in this directory.
    pub stored: u64,
    /// The size of the directory's volume and its free space, if the broker has measured them.
    pub total: Option<u64>,
    pub free: Option<u64>,
}

/// The bytes of a topic on the brokers' disks.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TopicSize {
    /// The sum of each partition's largest replica.
    pub one_copy: u64,
    pub all_replicas: u64,
    pub by_broker: BTreeMap<i32, u64>,
}

impl Disks {
    /// Reads all replicas on these brokers.
    pub async fn of_brokers(brokers: &mut impl Brokers, ids: &[i32], errors: &mut Vec<ClientError>) -> Disks {
        let request = DescribeLogDirsRequest::default().with_topics(None);
        let responses = call_all(brokers, ids, request, errors).await;
        Disks::from_responses(responses, errors)
    }

    /// Reads only the leader's replica of each of these partitions.
    pub async fn of_leaders(
        brokers: &mut impl Brokers,
        leaders: &Leaders,
        partitions: &BTreeSet<Partition>,
        errors: &mut Vec<ClientError>,
    ) -> Disks {
        let request = |topics: ByTopic<i32>| {
            let topics = topics.into_iter().map(|(name, indexes)| {
                DescribableLogDirTopic::default().with_topic(name).with_partitions(indexes)
            });
            DescribeLogDirsRequest::default().with_topics(Some(topics.collect()))
        };
        let mut worst = None;
        let led = leaders.split(partitions.iter().map(|partition| (partition, partition.1)), &mut worst);
        let requests = led.into_iter().map(|(leader, topics)| (leader, request(topics))).collect();
        let responses = brokers.call_each(requests, &mut worst).await;
        errors.extend(worst);
        Disks::from_responses(responses, errors)
    }

    fn from_responses(
        responses: Vec<(i32, DescribeLogDirsResponse)>,
        errors: &mut Vec<ClientError>,
    ) -> Disks {
        let mut disks = Disks::default();
        let mut worst = None;
        for (broker, response) in responses {
            let what = || format!("could not read the sizes on broker {broker}");
            if let Err(error) = Grant::cluster(Operation::Describe).check(what, response.error_code, None) {
                error.keep_in(&mut worst);
            }
            for directory in response.results {
                let mut stored = 0;
                for topic in &directory.topics {
                    let replicas = disks.replicas.entry(topic.name.0.to_string()).or_default();
                    for log in &topic.partitions {
                        let Ok(bytes) = u64::try_from(log.partition_size) else { continue };
                        stored += bytes;
                        // A future replica is Kafka's second copy during a move between two directories.
                        if !log.is_future_key {
                            replicas.insert((log.partition_index, broker), bytes);
                        }
                    }
                }
                disks.directories.push(Directory {
                    broker,
                    path: directory.log_dir.to_string(),
                    is_online: directory.error_code == 0,
                    stored,
                    total: u64::try_from(directory.total_bytes).ok(),
                    free: u64::try_from(directory.usable_bytes).ok(),
                });
            }
        }
        errors.extend(worst);
        disks
    }

    /// Returns the bytes of a partition's replica on a broker.
    pub fn replica(&self, topic: &str, index: i32, broker: i32) -> Option<u64> {
        self.replicas.get(topic)?.get(&(index, broker)).copied()
    }

    /// Returns the size of a topic, or `None` if no broker has reported a replica of it.
    pub fn topic(&self, topic: &str) -> Option<TopicSize> {
        let mut size = TopicSize::default();
        let mut largest: BTreeMap<i32, u64> = BTreeMap::new();
        for (&(index, broker), &bytes) in self.replicas.get(topic)? {
            size.all_replicas += bytes;
            *size.by_broker.entry(broker).or_default() += bytes;
            let of_partition = largest.entry(index).or_default();
            *of_partition = bytes.max(*of_partition);
        }
        size.one_copy = largest.values().sum();
        Some(size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_copy_of_a_topic_is_the_largest_replica_of_each_partition() {
        let replicas = BTreeMap::from([((0, 1), 100), ((0, 2), 60), ((1, 2), 7)]);
        let disks = Disks { directories: vec![], replicas: BTreeMap::from([("t".to_owned(), replicas)]) };
        let by_broker = BTreeMap::from([(1, 100), (2, 67)]);
        assert_eq!(disks.topic("t"), Some(TopicSize { one_copy: 107, all_replicas: 167, by_broker }));
        assert_eq!(disks.topic("other"), None);
    }
}
