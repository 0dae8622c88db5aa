//! Samples which nodes, links and partitions are slow or out. The checks excuse a request only for what it depends on.
//!
//! A fault strikes nodes or links. A node passes its trouble on to the partitions that it leads or is in sync for, and to the metadata
//! until it is fenced. So a cluster is judged while a node is down.

mod sampler;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use norn_broker::{Observation, ReplicaObservation};
use norn_clients::check::{Course, Subject, Troubles};
use norn_core::metadata::{Image, PartitionEpoch};
use norn_env::clock;
use norn_env::sim::{node, world};
use norn_env::sync::Mutex;
use norn_protocol::types::{NodeId, PartitionId};

use self::sampler::Sampler;
use super::BrokerHost;
use crate::faults::injector::FaultLog;
use crate::report::Finding;
use crate::tape::Tape;

const INTERVAL: Duration = Duration::from_millis(100);
/// A call with less time may reach its deadline in a healthy cluster.
const CALL_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// What is known of the troubles so far.
#[derive(Clone, Debug, Default)]
pub struct TroubleLog {
    courses: BTreeMap<Subject, Course>,
    /// The number of samples of partitions during the faults.
    samples: u64,
    /// The number of these samples that were judged.
    judged_samples: u64,
    /// Whether anything has happened that may reach a timeout of the brokers. Until then, an election excuses nothing.
    is_rough: bool,
    /// Whether no node had trouble in the last sample.
    pub is_calm: bool,
    /// The controller elections since the last sample.
    elections: u32,
    /// The ISR that each leader has asked for last, unless it was rejected. While that partition epoch lasts, the leader must also
    /// wait for these replicas (KIP-497).
    requested: BTreeMap<PartitionId, IsrRequest>,
}

#[derive(Clone, Debug)]
struct IsrRequest {
    /// The simulated node and the request's number, since each replica numbers its own requests.
    id: (u64, u64),
    partition_epoch: PartitionEpoch,
    isr: Vec<NodeId>,
}

impl TroubleLog {
    pub fn judged_percent(&self) -> u64 {
        100 * self.judged_samples / self.samples.max(1)
    }

    /// The troubles as the checks read them. `None` in a world with thousands of partitions, which is too slow to sample and to judge.
    pub fn for_checks(&self, image: &Image) -> Option<Troubles> {
        let offsets_partitions =
            image.topic_by_name("__consumer_offsets").map_or(1, |topic| topic.partition_count());
        let courses: Vec<_> = self.courses.clone().into_iter().collect();
        if courses.is_empty() {
            return None;
        }
        Some(Troubles { courses, offsets_partitions })
    }

    fn note(&mut self, subject: Subject, before: Duration, now: Duration, delay: Duration) {
        let delays = &mut self.courses.entry(subject).or_default().delays;
        match delays.last_mut() {
            Some((span, last)) if *span.end() == before && *last == delay => *span = *span.start()..=now,
            _ => delays.push((before..=now, delay)),
        }
    }
}

/// Samples until the task is dropped.
pub async fn run(tape: Tape, hosts: Arc<Vec<BrokerHost>>, fault_log: Arc<Mutex<FaultLog>>) {
    if tape.clients.idle_partitions > 0 || tape.clients.clients.is_empty() {
        return;
    }

    let shared = fault_log.clone();
    super::observe(&hosts, move |value| match value.downcast_ref() {
        Some(Observation::ControllerElected { .. }) => shared.lock().troubles.elections += 1,
        Some(Observation::Replica(
            log,
            ReplicaObservation::IsrRequested { request, partition_epoch, isr },
        )) => {
            let isr = isr.iter().map(|(node, _)| *node).collect();
            let request =
                IsrRequest { id: (node::current(), *request), partition_epoch: *partition_epoch, isr };
            let mut faults = shared.lock();
            faults.troubles.requested.insert(log.partition_id(), request);
        }
        Some(Observation::Replica(log, ReplicaObservation::IsrRejected { request })) => {
            let mut faults = shared.lock();
            let requested = &mut faults.troubles.requested;
            let partition = log.partition_id();
            if requested.get(&partition).is_some_and(|last| last.id == (node::current(), *request)) {
                requested.remove(&partition);
            }
        }
        Some(Observation::CallExpired { node, method, timeout }) if *timeout >= CALL_TIMEOUT_MIN => {
            let mut log = shared.lock();
            if !log.troubles.is_rough && log.healed.is_zero() {
                let detail = format!(
                    "node {node} has not answered {method} within {timeout:?}, and no fault was as long"
                );
                log.findings.push(Finding::new("latency", detail));
            }
        }
        _ => {}
    });

    let mut sampler = Sampler::new(tape, hosts);
    loop {
        let before = world().elapsed();
        clock::sleep(INTERVAL).await;
        sampler.sample(&mut fault_log.lock(), before, world().elapsed());
    }
}
