//! Finds the transactions that are open in partitions. A leader knows only their producer ids, so the coordinators add the
//! transactional ids.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::{DescribeProducersRequest, ProducerId};
use norn_core::acl::Operation;
use serde_json::{Value, json};

use super::read;
use crate::client::offsets::LogBounds;
use crate::client::{Brokers, ByCoordinator, ByTopic, ClientError, Grant, Leaders, Partition};
use crate::columns::{Columns, age};

/// The open transactions of each partition that has any, oldest first.
pub type OpenTransactions = BTreeMap<Partition, Vec<OpenTransaction>>;

/// A transaction that has records in a partition, but no marker yet.
pub struct OpenTransaction {
    pub partition: Partition,
    /// The offset of the transaction's first record.
    pub start_offset: i64,
    pub producer: i64,
    pub epoch: i32,
    /// The coordinator epoch of the producer's last marker in the partition, or -1.
    pub coordinator_epoch: i32,
    /// `None` unless a coordinator has reported an open transaction of this producer with this partition.
    pub owner: Option<Owner>,
}

/// The coordinator's view of an open transaction.
#[derive(Clone)]
pub struct Owner {
    pub transactional_id: String,
    pub began_ms: i64,
}

impl OpenTransaction {
    pub fn transactional_id(&self) -> Option<&str> {
        self.owner.as_ref().map(|owner| owner.transactional_id.as_str())
    }

    /// Returns how long the transaction has been open, if its coordinator knows it.
    pub fn open_ms(&self, now_ms: i64) -> Option<i64> {
        // The coordinator's clock may be ahead.
        self.owner.as_ref().map(|owner| now_ms.saturating_sub(owner.began_ms).max(0))
    }

    pub fn json(&self, now_ms: i64) -> Value {
        json!({
            "topic": self.partition.0,
            "partition": self.partition.1,
            "startOffset": self.start_offset,
            "producer": self.producer,
            "transactionalId": self.transactional_id(),
            "openMs": self.open_ms(now_ms),
        })
    }
}

pub fn table(transactions: &[&OpenTransaction], now_ms: i64) -> Columns {
    let mut columns =
        Columns::new(&["TOPIC", "PARTITION", "START-OFFSET", "PRODUCER", "OPEN-FOR", "TRANSACTIONAL-ID"]);
    for open in transactions {
        let (topic, index) = &open.partition;
        let open_for = open.open_ms(now_ms).map(age);
        columns.values(json!([
            topic,
            index,
            open.start_offset,
            open.producer,
            open_for,
            open.transactional_id()
        ]));
    }
    columns
}

/// Returns the partitions whose last stable offset is below their end.
pub fn unstable(logs: &LogBounds) -> BTreeSet<Partition> {
    let unstable = logs.iter().filter(|(_, bounds)| bounds.is_some_and(|bounds| bounds.stable < bounds.end));
    unstable.map(|(partition, _)| partition.clone()).collect()
}

/// Asks the leaders for the open transactions in these partitions. The result has no owners yet.
pub async fn in_partitions(
    brokers: &mut impl Brokers,
    leaders: &Leaders,
    partitions: &BTreeSet<Partition>,
    errors: &mut Vec<ClientError>,
) -> OpenTransactions {
    let request = |topics: ByTopic<i32>| {
        let topic = |(name, indexes)| TopicRequest::default().with_name(name).with_partition_indexes(indexes);
        DescribeProducersRequest::default().with_topics(topics.into_iter().map(topic).collect())
    };
    let mut worst = None;
    let led = leaders.split(partitions.iter().map(|partition| (partition, partition.1)), &mut worst);
    let requests = led.into_iter().map(|(leader, topics)| (leader, request(topics))).collect();
    let responses = brokers.call_each::<DescribeProducersRequest>(requests, &mut worst).await;

    let mut transactions = OpenTransactions::new();
    for topic in responses.into_iter().flat_map(|(_, response)| response.topics) {
        let name = topic.name.0.as_str();
        for described in topic.partitions {
            let partition = (name.to_owned(), described.partition_index);
            let what = || format!("could not read the open transactions in {name}-{}", partition.1);
            let message = described.error_message.as_deref();
            if let Err(error) = Grant::topic(Operation::Read, name).check(what, described.error_code, message)
            {
                error.keep_in(&mut worst);
            }
            for state in described.active_producers.iter().filter(|state| state.current_txn_start_offset >= 0)
            {
                transactions.entry(partition.clone()).or_default().push(OpenTransaction {
                    partition: partition.clone(),
                    start_offset: state.current_txn_start_offset,
                    producer: state.producer_id.0,
                    epoch: state.producer_epoch,
                    coordinator_epoch: state.coordinator_epoch,
                    owner: None,
                });
            }
        }
    }
    errors.extend(worst);
    for open in transactions.values_mut() {
        open.sort_by_key(|open| open.start_offset);
    }
    transactions
}

/// Asks the coordinators on these brokers for the owners of the transactions.
pub async fn add_owners(
    brokers: &mut impl Brokers,
    ids: &[i32],
    transactions: &mut OpenTransactions,
    errors: &mut Vec<ClientError>,
) {
    let producers: BTreeSet<i64> = transactions.values().flatten().map(|open| open.producer).collect();
    // An empty filter would match all producers.
    if producers.is_empty() {
        return;
    }
    let request = read::open_ids().with_producer_id_filters(producers.into_iter().map(ProducerId).collect());
    let listed = read::list(brokers, ids, request, errors).await;
    let mut candidates = ByCoordinator::new();
    for (id, listed) in listed {
        candidates.entry(listed.coordinator).or_default().push(id);
    }

    let described = read::describe(brokers, &candidates, errors).await;
    for (transactional_id, read::Described { state, .. }) in described {
        let owner = Owner { transactional_id, began_ms: state.transaction_start_time_ms };
        for topic in &state.topics {
            for index in &topic.partitions {
                let of_partition = transactions.get_mut(&(topic.topic.0.to_string(), *index));
                for open in of_partition.into_iter().flatten() {
                    if open.producer == state.producer_id.0 {
                        open.owner = Some(owner.clone());
                    }
                }
            }
        }
    }
}
