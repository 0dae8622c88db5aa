//! Traffic by topic, and sizes by topic and partition.

use std::{collections::BTreeMap, fmt, sync::Arc};

use norn_env::sync::Mutex;
use norn_env::task;
use prometheus_client::{encoding::DescriptorEncoder, metrics::MetricType};
use tokio::sync::watch;

use super::series::{largest, Family};
use crate::partition::{PartitionTable, Traffic};

/// The number of partitions that are read in about a millisecond.
const PARTITIONS_AT_ONCE: usize = 500;

const fn by_topic(name: &'static str, kind: MetricType, help: &'static str) -> Family<1> {
    Family { name, help, kind, labels: ["topic"] }
}

const RECORDS_IN: Family<1> = by_topic("norn_topic_records_in", MetricType::Counter, "Produced records");
const BYTES_IN: Family<1> =
    by_topic("norn_topic_bytes_in", MetricType::Counter, "Bytes of produced record batches");
const BYTES_OUT: Family<1> =
    by_topic("norn_topic_bytes_out", MetricType::Counter, "Bytes of fetched record batches");
const TOPIC_SIZE: Family<1> =
    by_topic("norn_topic_size_bytes", MetricType::Gauge, "Bytes in the replicas on this broker");
const PARTITION_SIZE: Family<2> = Family {
    name: "kafka_log_log_size",
    help: "Bytes in the replica on this broker",
    kind: MetricType::Gauge,
    labels: ["topic", "partition"],
};

pub(super) struct TopicMetrics {
    tables: watch::Receiver<Arc<PartitionTable>>,
    series_max: usize,
    totals: Mutex<Totals>,
}

/// The traffic since the start. A counter must not fall, so a topic keeps its series for as long as it has a replica here.
#[derive(Default)]
struct Totals {
    named: BTreeMap<Arc<str>, Traffic>,
    other: Traffic,
}

impl Totals {
    /// Adds new traffic. `news` has each topic with a replica here. If there are too many, only those with traffic get a series.
    fn add(&mut self, news: BTreeMap<Arc<str>, Traffic>, series_max: usize) {
        self.named.retain(|topic, _| news.contains_key(topic));
        let all_fit = news.len() <= series_max;
        for (topic, traffic) in news {
            let gets_series = self.named.len() < series_max && (all_fit || traffic != Traffic::default());
            if gets_series || self.named.contains_key(&topic) {
                self.named.entry(topic).or_default().add(traffic)
            } else {
                self.other.add(traffic)
            }
        }
    }

    fn encode(
        &self,
        encoder: &mut DescriptorEncoder,
        family: Family<1>,
        count: fn(&Traffic) -> u64,
    ) -> fmt::Result {
        let series = self.named.iter().map(|(topic, traffic)| ([&**topic], count(traffic)));
        family.encode(encoder, series, count(&self.other))
    }
}

impl TopicMetrics {
    pub fn new(tables: watch::Receiver<Arc<PartitionTable>>, series_max: usize) -> TopicMetrics {
        TopicMetrics { tables, series_max, totals: Mutex::default() }
    }

    pub fn encode(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let table = self.tables.borrow().clone();
        task::compute(table.open_count() > PARTITIONS_AT_ONCE, || {
            self.encode_traffic(&table, encoder)?;
            self.encode_sizes(&table, encoder)
        })
    }

    fn encode_traffic(&self, table: &PartitionTable, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let mut news: BTreeMap<Arc<str>, Traffic> = BTreeMap::new();
        for partition in table.iter() {
            let traffic = partition.traffic().take();
            news.entry(partition.topic().clone()).or_default().add(traffic);
        }
        let mut totals = self.totals.lock();
        totals.add(news, self.series_max);
        totals.encode(encoder, RECORDS_IN, |traffic| traffic.records_in)?;
        totals.encode(encoder, BYTES_IN, |traffic| traffic.bytes_in)?;
        totals.encode(encoder, BYTES_OUT, |traffic| traffic.bytes_out)
    }

    fn encode_sizes(&self, table: &PartitionTable, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let partitions: Vec<((&str, i32), u64)> = table
            .iter()
            .map(|partition| ((&**partition.topic(), partition.index()), partition.view().log.size()))
            .collect();
        let mut topics: BTreeMap<&str, u64> = BTreeMap::new();
        for &((topic, _), size) in &partitions {
            *topics.entry(topic).or_default() += size;
        }

        let (topics, rest) = largest(topics.into_iter().collect(), self.series_max);
        TOPIC_SIZE.encode(encoder, topics.into_iter().map(|(topic, size)| ([topic], size)), rest)?;

        let (partitions, rest) = largest(partitions, self.series_max);
        let series = partitions
            .into_iter()
            .map(|((topic, index), size)| ([topic.to_owned(), index.to_string()], size));
        PARTITION_SIZE.encode(encoder, series, rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_topics_get_the_series_and_keep_them_until_they_are_gone() {
        let mut totals = Totals::default();
        let mut add = |news: &[(&str, u64)]| {
            let traffic = |bytes_in| Traffic { bytes_in, ..Traffic::default() };
            totals.add(news.iter().map(|(topic, bytes)| (Arc::from(*topic), traffic(*bytes))).collect(), 2);
            let named = totals.named.iter().map(|(topic, traffic)| format!("{topic}={} ", traffic.bytes_in));
            format!("{}{}", named.collect::<String>(), totals.other.bytes_in)
        };
        assert_eq!(add(&[("a", 0), ("b", 0), ("c", 5)]), "c=5 0");
        assert_eq!(add(&[("a", 1), ("b", 2), ("c", 0)]), "a=1 c=5 2");
        assert_eq!(add(&[("a", 1), ("b", 100), ("c", 1)]), "a=2 c=6 102");
        assert_eq!(add(&[("a", 0), ("b", 0)]), "a=2 b=0 102");
    }
}
