//! Reads the state of the whole cluster, with the code of `norn group` and `norn topic`.
//!
//! Topics and leaders come from this node's own metadata, so a scan needs no quorum. All other figures come from the nodes that
//! answer. The number of requests depends on the number of nodes, and on that of groups only in steps of hundreds.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use norn_broker::Inspector;
use norn_core::metadata::{Image, Topic};
use norn_env::clock::{self, Duration};
use norn_env::task;

use super::peers::Peers;
use super::traffic::{Figures, Rates, Sample};
use crate::client::offsets::{self, LogBounds};
use crate::client::{ClientError, Disks, Leaders, call_all};
use crate::group::lag::{self, Total};
use crate::group::read::{self, Groups};
use crate::health_issues;
use crate::transaction::open::{self, OpenTransactions};

/// The timeout of the first request, which finds the nodes that hang, and of each request about a batch of groups.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of the requests whose work grows with the cluster.
const LONG_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum time between the two samples of a scan that has no predecessor.
const FIRST_INTERVAL: Duration = Duration::from_millis(500);

const NOT_SECURED: &str =
    "is hidden, since the cluster has a secured broker: secure this node too, or set http.ssl.client.auth";

/// The state of the cluster at one time.
#[derive(Default)]
pub struct Scan {
    pub began_ms: i64,
    /// The part of the scan's duration in which it only waited, for a node that failed or for its second sample.
    pub waited: Duration,
    pub image: Arc<Image>,
    /// The health issues that only other nodes can detect.
    pub issues: Vec<String>,
    /// Why figures are missing.
    pub gaps: BTreeSet<String>,
    pub disks: Disks,
    pub logs: LogBounds,
    pub groups: Groups,
    pub transactions: OpenTransactions,
    pub rates: Rates,
    /// The counters from which the next scan computes its rates.
    pub sample: Option<Sample>,
    /// All topics, sorted by name.
    pub topic_rows: Vec<TopicRow>,
    /// All groups, worst first.
    pub group_rows: Vec<GroupRow>,
}

#[derive(Default)]
pub struct TopicRow {
    pub name: String,
    pub partitions: usize,
    pub replicas: usize,
    pub offline: usize,
    pub under_replicated: usize,
    pub rates: Option<Figures<f64>>,
    /// The bytes of all replicas.
    pub bytes: Option<u64>,
}

pub struct GroupRow {
    pub name: String,
    pub total: Total,
    /// The lag in each topic that the group reads.
    pub topics: BTreeMap<String, Option<i64>>,
}

impl Scan {
    /// Scans the cluster. `is_open_by_default` says that this node serves its page to everyone only because it is not secured.
    pub async fn take(inspector: Inspector, is_open_by_default: bool, previous: Option<Arc<Scan>>) -> Scan {
        let image = inspector.image();
        let own = inspector.node().0;
        let mut scan = Scan { began_ms: clock::wall_ms(), image: image.clone(), ..Scan::default() };
        let mut peers = Peers::new(inspector.clone(), SHORT_TIMEOUT);
        let mut errors = Vec::new();

        let others: Vec<i32> =
            image.registrations().map(|node| node.node.0).filter(|node| *node != own).collect();
        exclude_nodes(&mut peers, &image, own, is_open_by_default);
        let reports = call_all(&mut peers, &others, health_issues::local_request(), &mut errors).await;
        scan.issues = reports.iter().flat_map(|(_, report)| health_issues::lines(report)).collect();

        let brokers = image.brokers().map(|broker| broker.node.0);
        let brokers: Vec<i32> = brokers.filter(|broker| peers.is_responsive(*broker)).collect();
        let first = Sample::take(&inspector, &brokers).await;
        scan.read(&mut peers, &brokers, &mut errors).await;
        if let Some(earlier) = previous.as_ref().and_then(|previous| previous.sample.as_ref()) {
            scan.rates = Rates::between(earlier, &first);
            scan.sample = Some(first);
        } else {
            scan.waited = (first.at + FIRST_INTERVAL).saturating_duration_since(clock::now());
            clock::sleep(scan.waited).await;
            let second = Sample::take(&inspector, &brokers).await;
            scan.rates = Rates::between(&first, &second);
            scan.sample = Some(second);
        }

        scan.waited += peers.waited;
        errors.extend(peers.failures());
        task::compute(true, || {
            scan.gaps = errors.iter().map(ToString::to_string).collect();
            scan.topic_rows = image.topics_by_name().map(|topic| scan.topic_row(topic)).collect();
            scan.group_rows = group_rows(&scan.groups, &scan.logs);
        });
        scan
    }

    async fn read(&mut self, peers: &mut Peers, brokers: &[i32], errors: &mut Vec<ClientError>) {
        peers.timeout = LONG_TIMEOUT;
        self.disks = Disks::of_brokers(peers, brokers, errors).await;
        let leaders = task::compute(true, || leaders(&self.image));
        self.logs = offsets::bounds(peers, &leaders, leaders.partitions(), errors).await;
        let unstable = open::unstable(&self.logs);
        self.transactions = open::in_partitions(peers, &leaders, &unstable, errors).await;
        open::add_owners(peers, brokers, &mut self.transactions, errors).await;

        // Groups come last: a node that times out on a share group's offsets gets no further requests.
        self.groups = read::list(peers, brokers, errors).await;
        peers.timeout = SHORT_TIMEOUT;
        read::complete(peers, &mut self.groups, errors).await;
    }

    fn topic_row(&self, topic: &Topic) -> TopicRow {
        let partitions = || topic.partitions().map(|(_, partition)| partition);
        TopicRow {
            name: topic.name.to_string(),
            partitions: partitions().len(),
            replicas: topic.replication_factor(),
            offline: partitions().filter(|partition| partition.leader.is_none()).count(),
            under_replicated: partitions()
                .filter(|partition| partition.isr.len() < partition.replication_factor())
                .count(),
            rates: self.rates.topics.get(&*topic.name).copied(),
            bytes: self.disks.topic(&topic.name).map(|size| size.all_replicas),
        }
    }
}

/// Excludes the other nodes that are down, and those whose state this node must not reveal. While a cluster is being secured node by
/// node, the page of an open node would otherwise show everyone the groups and members of the secured ones.
fn exclude_nodes(peers: &mut Peers, image: &Image, own: i32, is_open_by_default: bool) {
    let would_leak = is_open_by_default && image.has_secured_broker();
    for other in image.registrations().filter(|node| node.node.0 != own) {
        if would_leak {
            peers.exclude(other.node.0, NOT_SECURED);
        } else if other.fenced {
            peers.exclude(other.node.0, "is fenced");
        }
    }
}

fn leaders(image: &Image) -> Leaders {
    let mut leaders = Leaders::default();
    for topic in image.topics() {
        for (index, partition) in topic.partitions() {
            leaders.insert((topic.name.to_string(), index.0), partition.leader.map_or(-1, |leader| leader.0));
        }
    }
    leaders
}

pub fn group_rows(groups: &Groups, logs: &LogBounds) -> Vec<GroupRow> {
    let mut rows = Vec::new();
    for (name, group) in groups {
        let progress = lag::progress(group, logs);
        let by_topic = progress.chunk_by(|a, b| a.partition.0 == b.partition.0);
        let topics =
            by_topic.map(|of_topic| (of_topic[0].partition.0.clone(), Total::of(group, of_topic).lag));
        rows.push(GroupRow {
            name: name.clone(),
            total: Total::of(group, &progress),
            topics: topics.collect(),
        });
    }
    rows.sort_by_key(|row| Reverse(row.total.lag));
    rows
}
