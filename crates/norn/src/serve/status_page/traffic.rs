//! The traffic of topics in the whole cluster, from two samples of each broker's counters.

use std::collections::BTreeMap;

use futures::future::join_all;
use norn_broker::Inspector;
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::types::NodeId;

/// How long a broker may take to report its counters.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A topic's produced records, produced bytes and fetched bytes.
pub type Figures<T> = [T; 3];

/// The brokers' counters at one moment.
pub struct Sample {
    pub at: Instant,
    /// The counters by broker and topic. The empty name stands for the topics beyond `metrics.series.max`.
    pub counters: BTreeMap<i32, BTreeMap<String, Figures<u64>>>,
}

impl Sample {
    /// Takes the counters of the brokers that answer.
    pub async fn take(inspector: &Inspector, brokers: &[i32]) -> Sample {
        let at = clock::now();
        let mut calls = Vec::new();
        for broker in brokers {
            calls.push(inspector.traffic(NodeId(*broker), at + TIMEOUT));
        }
        let responses = join_all(calls).await;

        let mut counters = BTreeMap::new();
        for (broker, topics) in brokers.iter().zip(responses) {
            let Some(topics) = topics else { continue };
            let topics = topics
                .into_iter()
                .map(|topic| (topic.topic, [topic.records_in, topic.bytes_in, topic.bytes_out]));
            counters.insert(*broker, topics.collect());
        }
        Sample { at, counters }
    }
}

/// The traffic per second.
#[derive(Default)]
pub struct Rates {
    /// The time over which the rates are averaged.
    pub interval: Duration,
    pub topics: BTreeMap<String, Figures<f64>>,
    /// The sum of all topics, also of those beyond `metrics.series.max`.
    pub total: Figures<f64>,
}

impl Rates {
    /// Sums the rates of the brokers that are in both samples.
    pub fn between(earlier: &Sample, later: &Sample) -> Rates {
        let mut rates = Rates { interval: later.at - earlier.at, ..Rates::default() };
        let seconds = rates.interval.as_secs_f64();
        for (broker, topics) in &later.counters {
            let Some(earlier) = earlier.counters.get(broker) else { continue };
            for (topic, counters) in topics {
                let before = earlier.get(topic).copied().unwrap_or_default();
                let of_topic = rates.topics.entry(topic.clone()).or_default();
                for (column, counter) in counters.iter().enumerate() {
                    // A counter that is new, or that a restart or the topic's recreation has reset, started at 0.
                    let rate = counter.checked_sub(before[column]).unwrap_or(*counter) as f64 / seconds;
                    of_topic[column] += rate;
                    rates.total[column] += rate;
                }
            }
        }
        rates
    }
}
