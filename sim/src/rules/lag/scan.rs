//! Finds all work that is due at one moment: overdue background tasks, the work of each node, and the work of each partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use norn_core::metadata::{Image, Partition, Topic};
use norn_env::clock::{self, Instant};
use norn_env::sim::{ClockCtl, node, pending, probes};
use norn_env::sync::Mutex;
use norn_env::watched_task::ObservedTask;
use norn_node::observation::Observation;
use norn_partition::partition::{ObservedReplica, ReplicaProgress};
use norn_protocol::types::{NodeId, PartitionId};
use norn_quorum::Members;

use super::history::{Lag, Work};
use super::replication;
use super::storage::Storage;
use super::tiers::Tiers;
use crate::world::{BrokerHost, FaultLog};

/// The tables of pending work that are empty most of the time, even in a busy broker.
const RARE_TABLES: [&str; 3] = ["logs that are being renamed", "removals and reports", "snapshot tasks"];

/// The jobs of each leader of a tiered partition. They begin at once, whatever the state of the store.
const TIER_JOBS: [&str; 3] = ["local retention rounds", "tier copier rounds", "tier retention rounds"];

/// The state that the nodes have reported. Nodes are identified by their keys, because a mirror's source nodes are included.
#[derive(Default)]
struct ObservedState {
    watched_tasks: Vec<Registered>,
    watched_task_count: usize,
    metadata: BTreeMap<u64, Applied>,
    members: BTreeMap<u64, Members>,
}

struct Registered {
    node: u64,
    serial: usize,
    watched_task: Weak<ObservedTask>,
}

/// The indexes of a node's latest image, and of the latest snapshot that it has begun or received.
#[derive(Clone, Copy, Default)]
struct Applied {
    image: u64,
    snapshot: u64,
    /// The latest applied entry. Entries of the quorum itself count for a snapshot, and are in no image.
    entry: u64,
}

/// The cluster at one moment.
pub struct ClusterScan<'a> {
    pub log: &'a FaultLog,
    pub image: Arc<Image>,
    /// The members whose processes have started, and are not about to end.
    pub hosts: Vec<&'a BrokerHost>,
    /// The open replicas, by the keys of their nodes.
    pub replicas: BTreeMap<(u64, PartitionId), ReplicaProgress>,
}

/// An intact replica on a running node.
pub struct Replica<'a> {
    pub host: &'a BrokerHost,
    pub id: PartitionId,
    pub topic: &'a Topic,
    pub partition: &'a Partition,
    pub progress: &'a ReplicaProgress,
}

impl Replica<'_> {
    /// The work of a job that goes on under any leader.
    pub fn own_work(&self, job: &'static str) -> Work {
        Work { job, host: self.host.index, partition: Some(self.id), ..Work::default() }
    }

    /// The work of a job that begins again with each leader epoch.
    pub fn work(&self, job: &'static str) -> Work {
        let leader = self.partition.leader.map(|node| (node.0 as usize - 1, self.partition.leader_epoch));
        Work { leader, ..self.own_work(job) }
    }

    /// The time by the clock of its node, in Unix ms. That clock decides what has expired, however wrong it is.
    pub fn wall_ms(&self) -> i64 {
        clock::wall_ms() + ClockCtl::current().error_ms(self.host.key)
    }
}

impl ClusterScan<'_> {
    /// A broker's dynamic setting, or else its static one.
    pub fn setting(&self, host: &BrokerHost, name: &str) -> Option<String> {
        let own = self.image.broker_configs(host.node()).and_then(|configs| configs.get(name));
        own.or(self.image.cluster_configs().get(name)).cloned().or_else(|| host.setting(name))
    }

    fn host(&self, node: NodeId) -> Option<&BrokerHost> {
        self.hosts.iter().copied().find(|host| host.node() == node)
    }

    fn index_of(&self, key: u64) -> Option<usize> {
        self.hosts.iter().find(|host| host.key == key).map(|host| host.index)
    }
}

/// The jobs that have a watched background task: the host, the partition and the name of each.
type Running = BTreeSet<(usize, Option<PartitionId>, &'static str)>;

/// Samples the due work of one cluster repeatedly.
pub struct Scanner {
    hosts: Arc<Vec<BrokerHost>>,
    began: Instant,
    observed: Arc<Mutex<ObservedState>>,
    storage: Storage,
    tiers: Tiers,
}

impl Scanner {
    pub fn new(hosts: Arc<Vec<BrokerHost>>) -> Self {
        let observed = Arc::new(Mutex::new(ObservedState::default()));
        let shared = observed.clone();
        probes::add_observer(move |value| {
            if let Some(watched_task) = value.downcast_ref::<Weak<ObservedTask>>() {
                shared.lock().register(watched_task);
            } else if let Some(Observation::Image(image)) = value.downcast_ref() {
                shared.lock().applied().image = image.applied();
            } else if let Some(Observation::Snapshot(state)) = value.downcast_ref() {
                shared.lock().applied().begin_snapshot(state.image().applied());
            } else if let Some(norn_quorum::Observation::Applied { index, .. }) = value.downcast_ref() {
                shared.lock().applied().entry = *index;
            } else if let Some(norn_quorum::Observation::Members(members)) = value.downcast_ref() {
                shared.lock().members.insert(node::current(), Members::clone(members));
            } else if let Some(norn_quorum::Observation::SnapshotReceived { index }) = value.downcast_ref() {
                shared.lock().applied().note_snapshot(*index);
            }
        });
        let tiers = Tiers::new(&hosts[0]);
        Self { hosts, began: clock::now(), observed, storage: Storage::default(), tiers }
    }

    /// All work that is due now.
    pub fn look(&mut self, log: &FaultLog) -> Vec<Lag> {
        let image = log.newest.image();
        let all_hosts = self.hosts.clone();
        let hosts = all_hosts.iter().filter(|host| is_at_work(host, &image)).collect();
        let mut scan = ClusterScan { log, image, hosts, replicas: BTreeMap::new() };

        let mut lags = vec![];
        let running = self.look_at_watched_tasks(&mut scan, &mut lags);
        self.look_at_nodes(&scan, &running, &mut lags);
        self.tiers.begin_look(&scan);
        for topic in scan.image.topics() {
            self.look_at_topic(&scan, topic, &running, &mut lags);
        }
        lags
    }

    /// Also adds the open replicas to the scan.
    fn look_at_watched_tasks(&self, scan: &mut ClusterScan<'_>, lags: &mut Vec<Lag>) -> Running {
        let now = clock::now();
        let micros = |at: Instant| at.saturating_duration_since(self.began).as_micros() as i64;
        let mut running = Running::new();
        let mut observed = self.observed.lock();
        observed.watched_tasks.retain(|registered| registered.watched_task.strong_count() > 0);
        for Registered { node, serial, watched_task } in &observed.watched_tasks {
            let Some(watched_task) = watched_task.upgrade() else { continue };
            let replica = watched_task.subject.downcast_ref::<ObservedReplica>();
            let mut partition = watched_task.subject.downcast_ref::<PartitionId>().copied();
            if let Some(replica) = replica {
                partition = Some(replica.id);
                scan.replicas.insert((*node, replica.id), replica.progress());
            }

            let Some(host) = scan.index_of(*node) else { continue };
            let work = Work { job: watched_task.job, host, partition, leader: None, serial: *serial };
            if let Some(due) = watched_task.due().filter(|due| *due < now) {
                lags.push(Lag { work, position: micros(due), goal: micros(now), wanted: None });
            }
            if replica.is_none() {
                running.insert((host, partition, watched_task.job));
            } else if partition.is_some_and(|id| !is_assigned(&scan.image, id, host)) {
                lags.push(Work { job: "closing of logs", ..work }.must_leave(0));
            }
        }
        running
    }

    fn look_at_nodes(&self, scan: &ClusterScan<'_>, running: &Running, lags: &mut Vec<Lag>) {
        let image = &scan.image;
        let mut observed = self.observed.lock();
        let nodes = self.hosts.iter().filter_map(|host| observed.metadata.get(&host.key));
        let newest_entry = nodes.map(|applied| applied.entry).fold(image.applied(), u64::max);
        for host in &*self.hosts {
            let applied = observed.metadata.entry(host.key).or_default();
            if scan.host(host.node()).is_none() {
                // A recovery may give the next process a snapshot that no node has shown.
                applied.note_snapshot(newest_entry);
                continue;
            }

            let work = |job| Work { job, host: host.index, ..Work::default() };
            lags.extend(
                work("metadata replication").must_reach(applied.image as i64, image.applied() as i64),
            );
            let entries_max = host.largest_setting("internal.metadata.snapshot.entries", u64::MAX);
            if applied.is_snapshot_overdue(entries_max) {
                lags.extend(
                    work("metadata snapshots").must_approach(applied.snapshot as i64, applied.image as i64),
                );
            }
            if host.is_broker() && !image.is_alive(host.node()) {
                lags.push(work("unfencing").must_leave(0));
            }

            if observed.members.get(&host.key).is_some_and(|members| awaits_address(host, members)) {
                lags.push(work("stored addresses").must_leave(0));
            }

            let supervises =
                image.mirrors().next().is_some() && image.mirror_supervisor() == Some(host.node());
            if supervises && !running.contains(&(host.index, None, "mirror rounds")) {
                lags.push(work("mirror starts").must_leave(0));
            }
        }

        for (table, len) in
            pending::tables().into_iter().filter(|(table, _)| RARE_TABLES.contains(&table.name))
        {
            let Some(host) = scan.index_of(table.node) else { continue };
            // A busy node may be writing a different snapshot in each sample.
            let serial = if table.name == "snapshot tasks" {
                observed.metadata[&table.node].snapshot as usize
            } else {
                0
            };
            lags.push(Work { job: table.name, host, serial, ..Work::default() }.must_leave(len as i64));
        }
    }

    fn look_at_topic(
        &mut self,
        scan: &ClusterScan<'_>,
        topic: &Topic,
        running: &Running,
        lags: &mut Vec<Lag>,
    ) {
        let mut replicas = vec![];
        for (index, partition) in topic.partitions() {
            let id = PartitionId::new(topic.id, index);
            replicas.clear();
            for host in partition.replicas.iter().filter_map(|node| scan.host(*node)) {
                match scan.replicas.get(&(host.key, id)) {
                    Some(progress) if progress.is_impaired => {}
                    Some(progress) => replicas.push(Replica { host, id, topic, partition, progress }),
                    // A log that has failed stays closed until the next start.
                    None if host.met_failing_disk() || !scan.image.has_directory(partition, host.node()) => {}
                    None => {
                        let work = Work {
                            job: "opening of logs",
                            host: host.index,
                            partition: Some(id),
                            ..Work::default()
                        };
                        lags.push(work.must_leave(0));
                    }
                }
            }
            for replica in &replicas {
                self.storage.look(replica, lags);
            }

            let Some(leader) = replicas.iter().find(|replica| partition.leader == Some(replica.host.node()))
            else {
                continue;
            };
            if leader.progress.epoch != partition.leader_epoch {
                lags.push(leader.work("leader starts").must_leave(0));
                continue;
            }
            let runs = |job: &'static str| running.contains(&(leader.host.index, Some(id), job));
            if topic.is_internal() && !runs("coordinator loads and timers") {
                lags.push(leader.work("coordinator starts").must_leave(0));
            }
            let has_store = running.contains(&(leader.host.index, None, "store checks"));
            if topic.is_tiered() && has_store && !TIER_JOBS.into_iter().all(runs) {
                lags.push(leader.work("tier starts").must_leave(0));
            }
            replication::look(scan, &self.tiers, leader, &replicas, lags);
            self.tiers.look(scan, leader, lags);
        }
    }
}

impl ObservedState {
    fn register(&mut self, watched_task: &Weak<ObservedTask>) {
        self.watched_task_count += 1;
        self.watched_tasks.push(Registered {
            node: node::current(),
            serial: self.watched_task_count,
            watched_task: watched_task.clone(),
        });
    }

    fn applied(&mut self) -> &mut Applied {
        self.metadata.entry(node::current()).or_default()
    }
}

impl Applied {
    fn begin_snapshot(&mut self, image: u64) {
        self.snapshot = self.entry.max(image);
    }

    /// The factor allows for a snapshot that the scan has missed, such as one from a recovery between two samples.
    fn is_snapshot_overdue(&self, entries_max: u64) -> bool {
        self.image.saturating_sub(self.snapshot) / 2 > entries_max
    }

    fn note_snapshot(&mut self, index: u64) {
        self.snapshot = self.snapshot.max(index);
    }
}

fn is_at_work(host: &BrokerHost, image: &Image) -> bool {
    let stays = image.broker(host.node()).is_some_and(|broker| !broker.shutting_down)
        && !image.is_stopping(host.node());
    stays && host.is_member() && host.serves() && !host.is_stopping()
}

/// Returns whether the quorum has not yet stored the address that this member announced to its leader.
fn awaits_address(host: &BrokerHost, members: &Members) -> bool {
    let newest = members.of_node(host.node().0 as u64).max();
    newest.is_some_and(|id| members.address(id).is_none()) && !host.is_controller()
}

fn is_assigned(image: &Image, id: PartitionId, host: usize) -> bool {
    image.partition(id).is_some_and(|partition| partition.replicas.contains(&BrokerHost::node_of(host)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_covers_the_entries_of_the_quorum_after_its_image() {
        let mut applied = Applied { entry: 114, ..Applied::default() };
        applied.begin_snapshot(105);
        assert!(!Applied { image: 118, ..applied }.is_snapshot_overdue(5));
        assert!(Applied { image: 126, ..applied }.is_snapshot_overdue(5));
    }
}
