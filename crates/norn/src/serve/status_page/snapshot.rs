//! Extracts the status page's data from the metrics, and computes rates since an earlier snapshot.

use std::{collections::BTreeMap, time::Duration};

use serde::Serialize;

use crate::metric_sample::Sample;

/// The topic label under which the metrics aggregate all topics beyond `metrics.series.max`. No real topic can have this name.
pub const OTHER: &str = "(other)";

#[derive(Default)]
pub struct Snapshot {
    pub summary: Summary,
    pub nodes: BTreeMap<u64, Node>,
    pub topics: BTreeMap<String, Topic>,
    pub lags: Vec<Lag>,
}

#[derive(Default, Serialize)]
pub struct Summary {
    pub node: u64,
    cluster: String,
    version: String,
    controller: Option<u64>,
    topics: u64,
    partitions: u64,
    leaderless: u64,
    pub under_replicated: u64,
    connections: u64,
    /// The number of groups in each state.
    groups: BTreeMap<String, u64>,
    is_lag_incomplete: bool,
    /// The interval, in seconds, over which the rates are averaged.
    interval: f64,
}

#[derive(Default, Serialize)]
pub struct Node {
    state: String,
    roles: String,
    pub host: String,
    rack: String,
    replicas: u64,
}

/// A topic's size and traffic. With more topics than `metrics.series.max`, the metrics may have only one of the two.
#[derive(Default)]
pub struct Topic {
    pub size: Option<u64>,
    pub records_in: Option<Counter>,
    pub bytes_in: Option<Counter>,
    pub bytes_out: Option<Counter>,
}

#[derive(Clone, Copy)]
pub struct Counter {
    total: u64,
    pub per_second: f64,
}

#[derive(Serialize)]
pub struct Lag {
    pub group: String,
    pub topic: String,
    pub records: u64,
}

impl Snapshot {
    pub fn read(metrics: &str) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for sample in metrics.lines().filter_map(Sample::parse) {
            snapshot.add(&sample);
        }
        snapshot
    }

    fn add(&mut self, sample: &Sample) {
        let summary = &mut self.summary;
        let value = sample.value;
        let counter = Some(Counter { total: value, per_second: 0.0 });
        let node_id = || sample.label("node_id").parse::<u64>().unwrap_or_default();
        match sample.name {
            "norn_node_info" => {
                summary.node = node_id();
                summary.cluster = sample.label("cluster_id");
                summary.version = sample.label("version");
            }
            "kafka_server_raftmetrics_current_leader" => summary.controller = Some(value),
            "norn_cluster_topics" => summary.topics = value,
            "norn_cluster_partitions" => summary.partitions = value,
            "norn_cluster_leaderless_partitions" => summary.leaderless = value,
            "kafka_server_replicamanager_underreplicatedpartitions" => summary.under_replicated = value,
            "kafka_server_socketservermetrics_connection_count" => summary.connections = value,
            "norn_groups" if value > 0 => *summary.groups.entry(sample.label("state")).or_default() += value,
            "norn_consumer_lag_incomplete" => summary.is_lag_incomplete = value > 0,
            "norn_cluster_node_info" => {
                let node = self.nodes.entry(node_id()).or_default();
                [node.state, node.roles, node.host, node.rack] =
                    ["state", "roles", "host", "rack"].map(|label| sample.label(label));
            }
            "norn_cluster_node_replicas" => self.nodes.entry(node_id()).or_default().replicas = value,
            "norn_topic_size_bytes" => self.topic(sample).size = Some(value),
            "norn_topic_records_in_total" => self.topic(sample).records_in = counter,
            "norn_topic_bytes_in_total" => self.topic(sample).bytes_in = counter,
            "norn_topic_bytes_out_total" => self.topic(sample).bytes_out = counter,
            "norn_consumer_lag_records" => {
                self.lags.push(Lag {
                    group: sample.label("group"),
                    topic: sample.label("topic"),
                    records: value,
                });
            }
            _ => {}
        }
    }

    fn topic(&mut self, sample: &Sample) -> &mut Topic {
        self.topics.entry(sample.label("topic")).or_default()
    }

    pub fn with_rates(mut self, earlier: &Snapshot, interval: Duration) -> Snapshot {
        self.summary.interval = interval.as_secs_f64();
        let set_rate = |now: &mut Option<Counter>, before: Option<Counter>| {
            let Some(now) = now else { return };
            // A counter that is new, or that was reset because its topic was recreated, started at 0.
            let rise = before.and_then(|before| now.total.checked_sub(before.total)).unwrap_or(now.total);
            now.per_second = rise as f64 / interval.as_secs_f64();
        };
        for (name, topic) in &mut self.topics {
            let before = earlier.topics.get(name);
            set_rate(&mut topic.records_in, before.and_then(|before| before.records_in));
            set_rate(&mut topic.bytes_in, before.and_then(|before| before.bytes_in));
            set_rate(&mut topic.bytes_out, before.and_then(|before| before.bytes_out));
        }
        self
    }
}
