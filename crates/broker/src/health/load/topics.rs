//! Traffic by topic, and sizes by topic and partition.
//!
//! Only `metrics.series.max` topics have their own series. A topic loses its series when a topic without
//! one has more than twice its activity between two scrapes. The quietest topics are replaced first.

mod invariants;

use std::{cmp::Reverse, collections::BTreeMap, fmt, sync::Arc};

use norn_env::sync::Mutex;
use norn_env::task;
use norn_partition::partition::{PartitionTable, Traffic};
use prometheus_client::{encoding::DescriptorEncoder, metrics::MetricType};
use tokio::sync::watch;

use super::series::{Family, TopSeries, largest};

/// The number of partitions that are read in about a millisecond.
const PARTITIONS_AT_ONCE: usize = 500;

/// The most topics that lose their series in one measurement. Each new series costs the monitoring system memory.
const REPLACED_AT_ONCE_MAX: usize = 10;

const fn by_topic(name: &'static str, kind: MetricType, help: &'static str) -> Family<1> {
    Family { name, help, kind, labels: ["topic"] }
}

const RECORDS_IN: Family<1> = by_topic("norn_topic_records_in", MetricType::Counter, "Produced records");
const BYTES_IN: Family<1> =
    by_topic("norn_topic_bytes_in", MetricType::Counter, "Bytes of produced record batches");
const BYTES_OUT: Family<1> =
    by_topic("norn_topic_bytes_out", MetricType::Counter, "Bytes of fetched record batches");
const KAFKA_RECORDS_IN: Family<1> =
    Family { name: "kafka_server_brokertopicmetrics_messagesin", ..RECORDS_IN };
const KAFKA_BYTES_IN: Family<1> = Family { name: "kafka_server_brokertopicmetrics_bytesin", ..BYTES_IN };
const KAFKA_BYTES_OUT: Family<1> = Family { name: "kafka_server_brokertopicmetrics_bytesout", ..BYTES_OUT };
const FAILED_PRODUCES: Family<1> = by_topic(
    "kafka_server_brokertopicmetrics_failedproducerequests",
    MetricType::Counter,
    "Produce requests with an error",
);
const FAILED_FETCHES: Family<1> = by_topic(
    "kafka_server_brokertopicmetrics_failedfetchrequests",
    MetricType::Counter,
    "Fetch requests with an error",
);
const TOPIC_SIZE: Family<1> =
    by_topic("norn_topic_size_bytes", MetricType::Gauge, "Bytes in the replicas on this broker");
const PARTITION_SIZE: Family<2> = Family {
    name: "kafka_log_log_size",
    help: "Bytes in the replica on this broker",
    kind: MetricType::Gauge,
    labels: ["topic", "partition"],
};

/// The traffic and the sizes of the replicas on this broker, by topic.
#[derive(Debug, Default)]
pub struct TopicLoad {
    pub records_in: TopSeries<Arc<str>>,
    pub bytes_in: TopSeries<Arc<str>>,
    pub bytes_out: TopSeries<Arc<str>>,
    pub failed_produces: TopSeries<Arc<str>>,
    pub failed_fetches: TopSeries<Arc<str>>,
    pub sizes: TopSeries<Arc<str>>,
    /// The sizes by topic and partition index.
    pub partition_sizes: TopSeries<(Arc<str>, i32)>,
}

impl TopicLoad {
    /// `total` is the traffic of the whole broker.
    pub(in crate::health) fn encode(&self, encoder: &mut DescriptorEncoder, total: &Traffic) -> fmt::Result {
        let with_total = [
            (KAFKA_RECORDS_IN, total.records_in, &self.records_in),
            (KAFKA_BYTES_IN, total.bytes_in, &self.bytes_in),
            (KAFKA_BYTES_OUT, total.bytes_out, &self.bytes_out),
            (FAILED_PRODUCES, total.failed_produces, &self.failed_produces),
            (FAILED_FETCHES, total.failed_fetches, &self.failed_fetches),
        ];
        let by_topic = [
            (RECORDS_IN, &self.records_in),
            (BYTES_IN, &self.bytes_in),
            (BYTES_OUT, &self.bytes_out),
            (TOPIC_SIZE, &self.sizes),
        ];
        task::compute(self.partition_sizes.named.len() > PARTITIONS_AT_ONCE, || {
            for (family, total, series) in with_total {
                family.encode_with_total(encoder, total, series, |topic| [topic.to_string()])?;
            }
            for (family, series) in by_topic {
                family.encode(encoder, series, |topic| [topic.to_string()])?;
            }
            PARTITION_SIZE.encode(encoder, &self.partition_sizes, |(topic, index)| {
                [topic.to_string(), index.to_string()]
            })
        })
    }
}

pub(super) struct TopicMetrics {
    tables: watch::Receiver<Arc<PartitionTable>>,
    series_max: usize,
    totals: Mutex<Totals>,
}

/// The traffic of each topic that has its own series, since that series was created, and the sum of all other traffic. Each byte
/// is counted in exactly one series, so rates add up.
#[derive(Default)]
struct Totals {
    named: BTreeMap<Arc<str>, Series>,
    other: Traffic,
}

#[derive(Default)]
struct Series {
    total: Traffic,
    /// The number of measurements since the last one with traffic.
    idle_for: u64,
}

impl Series {
    fn add(&mut self, traffic: Traffic) {
        self.total.add(traffic);
        self.idle_for = if activity(traffic) == 0 { self.idle_for + 1 } else { 0 };
    }
}

/// Ranks the topics. Failed requests count too, so that a topic whose requests all fail replaces an idle one.
fn activity(traffic: Traffic) -> u64 {
    traffic.bytes_in + traffic.bytes_out + traffic.failed_produces + traffic.failed_fetches
}

impl Totals {
    /// Adds new traffic. `news` has each topic with a replica here. If there are too many, the busiest get a series first.
    fn add(&mut self, news: BTreeMap<Arc<str>, Traffic>, series_max: usize) {
        self.named.retain(|topic, _| news.contains_key(topic));
        let all_fit = news.len() <= series_max;
        let mut unnamed = vec![];
        let mut quietest = vec![];
        for (topic, traffic) in news {
            if let Some(series) = self.named.get_mut(&topic) {
                series.add(traffic);
                quietest.push((topic, traffic));
            } else if all_fit || traffic != Traffic::default() {
                unnamed.push((topic, traffic));
            }
        }
        unnamed.sort_by_key(|(_, traffic)| Reverse(activity(*traffic)));
        quietest
            .sort_by_cached_key(|(topic, traffic)| (activity(*traffic), Reverse(self.named[topic].idle_for)));

        let mut quietest = quietest.into_iter().take(REPLACED_AT_ONCE_MAX).peekable();
        for (topic, traffic) in unnamed {
            if self.named.len() >= series_max {
                // Topics with similar traffic must not replace each other again and again.
                let Some((replaced, last)) =
                    quietest.next_if(|(_, last)| 2 * activity(*last) < activity(traffic))
                else {
                    self.other.add(traffic);
                    continue;
                };
                self.named.remove(&replaced);
                self.other.add(last);
            }
            self.named.entry(topic).or_default().add(traffic);
        }
    }

    fn series(&self, count: fn(&Traffic) -> u64) -> TopSeries<Arc<str>> {
        let named = self.named.iter().map(|(topic, series)| (topic.clone(), count(&series.total)));
        TopSeries { named: named.collect(), rest: count(&self.other) }
    }
}

impl TopicMetrics {
    pub fn new(tables: watch::Receiver<Arc<PartitionTable>>, series_max: usize) -> TopicMetrics {
        TopicMetrics { tables, series_max, totals: Mutex::default() }
    }

    pub fn snapshot(&self) -> TopicLoad {
        let table = self.tables.borrow().clone();
        task::compute(table.open_count() > PARTITIONS_AT_ONCE, || self.read(&table))
    }

    /// Reads the sizes of the partitions, and moves their new traffic to the totals.
    fn read(&self, table: &PartitionTable) -> TopicLoad {
        let mut news: BTreeMap<Arc<str>, Traffic> = BTreeMap::new();
        let mut sizes: BTreeMap<Arc<str>, u64> = BTreeMap::new();
        let mut partition_sizes = vec![];
        for partition in table.iter() {
            let topic = partition.topic();
            let size = partition.view().log.size();
            news.entry(topic.clone()).or_default().add(partition.traffic().take());
            *sizes.entry(topic.clone()).or_default() += size;
            partition_sizes.push(((topic.clone(), partition.index()), size));
        }

        let mut totals = self.totals.lock();
        let checked = if cfg!(debug_assertions) { Some(news.clone()) } else { None };
        totals.add(news, self.series_max);
        if let Some(news) = checked {
            invariants::check_totals(&totals, &news, self.series_max);
        }

        TopicLoad {
            records_in: totals.series(|traffic| traffic.records_in),
            bytes_in: totals.series(|traffic| traffic.bytes_in),
            bytes_out: totals.series(|traffic| traffic.bytes_out),
            failed_produces: totals.series(|traffic| traffic.failed_produces),
            failed_fetches: totals.series(|traffic| traffic.failed_fetches),
            sizes: largest(sizes.into_iter().collect(), self.series_max),
            partition_sizes: largest(partition_sizes, self.series_max),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_topics_get_the_series_and_keep_them_until_others_are_much_busier() {
        let mut totals = Totals::default();
        let mut add = |news: &[(&str, u64)]| {
            let traffic = |bytes_in| Traffic { bytes_in, ..Traffic::default() };
            totals.add(news.iter().map(|(topic, bytes)| (Arc::from(*topic), traffic(*bytes))).collect(), 2);
            let named =
                totals.named.iter().map(|(topic, series)| format!("{topic}={} ", series.total.bytes_in));
            format!("{}{}", named.collect::<String>(), totals.other.bytes_in)
        };
        assert_eq!(add(&[("a", 0), ("b", 0), ("c", 5)]), "c=5 0");
        assert_eq!(add(&[("a", 2), ("b", 3), ("c", 1)]), "b=3 c=6 2");
        assert_eq!(add(&[("a", 100), ("b", 2), ("c", 1)]), "a=100 b=5 3");
        assert_eq!(add(&[("a", 1), ("b", 0), ("c", 0)]), "a=101 b=5 3");
        assert_eq!(add(&[("a", 0), ("b", 0), ("c", 1)]), "a=101 c=1 3");
        assert_eq!(add(&[("a", 0), ("b", 0)]), "a=101 b=0 3");
    }

    #[test]
    fn a_topic_whose_requests_fail_replaces_an_idle_one() {
        let mut totals = Totals::default();
        totals.add([(Arc::from("idle"), Traffic::default())].into(), 1);
        let failed = Traffic { failed_produces: 1, ..Traffic::default() };
        totals.add([(Arc::from("idle"), Traffic::default()), (Arc::from("failing"), failed)].into(), 1);
        assert_eq!(
            totals.series(|traffic| traffic.failed_produces).named,
            [(Arc::from("failing"), 1)].into()
        );
    }
}
