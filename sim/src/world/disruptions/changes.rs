//! Tracks metadata changes, and distinguishes planned changes from those that only a fault can explain.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use norn_clients::check::Subject;
use norn_clients::workload::IDLE_TOPIC;
use norn_core::metadata::{Departure, Image, ImageDelta, Partition, PartitionEpoch, Topic};
use norn_env::sim::{node, world};
use norn_env::sync::Mutex;
use norn_node::observation::{Observation, ReplicaObservation};
use norn_protocol::types::{NodeId, PartitionId, PartitionIndex};

use super::{INTERVAL, State};
use crate::faults::effect::Part;
use crate::world::{BrokerHost, observe, tier};

pub(super) fn host_index(node: NodeId) -> usize {
    node.0 as usize - 1
}

/// The ISR that a leader has asked for. While that partition epoch lasts, the leader must also wait for these replicas (KIP-497).
pub(super) struct IsrRequest {
    /// The simulated node and the request's number, since each replica numbers its own requests.
    id: (u64, u64),
    pub partition_epoch: PartitionEpoch,
    pub isr: Vec<NodeId>,
}

/// The events that the brokers have reported.
#[derive(Default)]
pub(super) struct Inbox {
    /// The new images and the new controllers with their terms since the last sample.
    images: Vec<Arc<Image>>,
    terms: Vec<(u64, u64)>,
    applied: u64,
    /// The last request of each leader, unless it was rejected.
    pub requested: BTreeMap<PartitionId, IsrRequest>,
}

fn receive(inbox: &Mutex<Inbox>, value: &dyn Any) {
    match value.downcast_ref() {
        Some(Observation::Image(image)) => {
            let mut inbox = inbox.lock();
            if image.applied() > inbox.applied {
                inbox.applied = image.applied();
                inbox.images.push(image.clone());
            }
        }
        Some(Observation::ControllerElected { term, .. }) => {
            inbox.lock().terms.push((node::current(), *term))
        }
        Some(Observation::Replica(
            log,
            ReplicaObservation::IsrRequested { request, partition_epoch, isr },
        )) => {
            let isr = isr.iter().map(|(node, _)| *node).collect();
            let request =
                IsrRequest { id: (node::current(), *request), partition_epoch: *partition_epoch, isr };
            inbox.lock().requested.insert(log.partition_id(), request);
        }
        Some(Observation::Replica(log, ReplicaObservation::IsrRejected { request })) => {
            let mut inbox = inbox.lock();
            let partition = log.partition_id();
            if inbox.requested.get(&partition).is_some_and(|last| last.id == (node::current(), *request)) {
                inbox.requested.remove(&partition);
            }
        }
        _ => {}
    }
}

/// A change of the cluster.
pub(super) enum Change {
    /// A partition is new. It takes a moment to open.
    Created(PartitionId),
    Deleted(PartitionId),
    /// A new topic that exists only to make the brokers hold many logs.
    IdleCreated,
    FirstElection,
    /// An election or a move that the settings or an operator ask for.
    Planned(PartitionId),
    /// A replica has joined an ISR, or a node that leaves has begun to close its connections.
    Minor,
    /// A recovered cluster has become the store's owner. Only the store knows which offsets of this partition are taken.
    TakenOver(PartitionId),
    /// A change that only a fault explains.
    Forced {
        part: Part,
        /// The nodes whose fault can force this change.
        blamed: Vec<NodeId>,
        kind: &'static str,
        detail: String,
    },
}

/// A partition as the newest metadata have it.
pub(super) struct Followed {
    pub state: Arc<Partition>,
    /// Whether the partition cannot commit.
    pub is_stuck: bool,
}

pub(super) struct Changes {
    pub inbox: Arc<Mutex<Inbox>>,
    pub image: Arc<Image>,
    /// All partitions but the idle ones.
    pub partitions: BTreeMap<PartitionId, Followed>,
    latency: Duration,
    /// The node of each host, by its key in `norn_env::sim`.
    nodes: BTreeMap<u64, NodeId>,
    controller: Option<NodeId>,
}

impl Changes {
    pub fn new(hosts: &[BrokerHost], latency: Duration) -> Self {
        let inbox = Arc::<Mutex<Inbox>>::default();
        let shared = inbox.clone();
        observe(hosts, move |value| receive(&shared, value));
        let nodes = hosts.iter().map(|host| (host.key, host.node())).collect();
        Self { inbox, image: Arc::default(), partitions: BTreeMap::new(), latency, nodes, controller: None }
    }

    /// The changes since the last call.
    pub fn take(&mut self, state: &mut State) -> Vec<Change> {
        let mut changes = vec![];
        let terms = std::mem::take(&mut self.inbox.lock().terms);
        for (key, term) in terms {
            let former = std::mem::replace(&mut self.controller, self.nodes.get(&key).copied());
            if self.image.topic_count() == 0 {
                changes.push(Change::FirstElection);
            } else {
                let detail = format!("term {term}");
                changes.push(Change::Forced {
                    part: Part::Metadata,
                    blamed: former.into_iter().collect(),
                    kind: "a controller was elected",
                    detail,
                });
            }
        }

        let images = std::mem::take(&mut self.inbox.lock().images);
        for image in images {
            let before = std::mem::replace(&mut self.image, image);
            self.compare(&before, state, &mut changes);
        }
        changes
    }

    fn compare(&mut self, before: &Image, state: &mut State, changes: &mut Vec<Change>) {
        let image = self.image.clone();
        let delta = ImageDelta::between(before, &image);
        for node in delta.brokers.iter().filter(|node| before.is_alive(**node) && !image.is_alive(**node)) {
            let part = Part::Node(host_index(*node));
            changes.push(Change::Forced {
                part,
                blamed: vec![*node],
                kind: "a node was fenced",
                detail: format!("broker-{node}"),
            });
        }
        let stops = |image: &Image, node| image.departure(node) == Some(Departure::Stopping);
        if image.node_changes().departures.keys().any(|node| stops(&image, *node) && !stops(before, *node)) {
            changes.push(Change::Minor);
        }
        if tier::is_taken_over(before, &image) {
            for topic in image.topics().filter(|topic| topic.is_tiered()) {
                changes.extend(
                    topic.partitions().map(|(index, _)| Change::TakenOver(PartitionId::new(topic.id, index))),
                );
            }
        }

        for topic in &delta.deleted {
            for (index, _) in topic.partitions() {
                self.partitions.remove(&PartitionId::new(topic.id, index));
                self.note_leader(state, topic, index, None);
                changes.push(Change::Deleted(PartitionId::new(topic.id, index)));
            }
        }
        for changed in &delta.changed {
            let topic = &changed.topic;
            if !topic.name.starts_with(IDLE_TOPIC) {
                state.names.entry(topic.id).or_insert_with(|| topic.name.to_string());
                self.follow(topic);
                for index in &changed.partitions {
                    changes.extend(self.compare_partition(before, state, topic, *index));
                }
            } else if before.topic(topic.id).is_none() {
                changes.push(Change::IdleCreated);
            }
        }
        if delta.cluster_configs {
            for topic in image.topics().filter(|topic| !topic.name.starts_with(IDLE_TOPIC)) {
                self.follow(topic);
            }
        }
    }

    fn follow(&mut self, topic: &Topic) {
        let min_isr = self.image.min_insync_replicas_of(topic.id);
        for (index, partition) in topic.partitions() {
            let is_outdated = topic.is_tiered() && topic.tier(index).is_some_and(|tier| tier.is_outdated);
            let is_short = partition.isr.len() < min_isr.min(partition.replicas.len());
            let is_stuck = partition.leader.is_none() || is_short || is_outdated;
            self.partitions
                .insert(PartitionId::new(topic.id, index), Followed { state: partition.clone(), is_stuck });
        }
    }

    fn compare_partition(
        &self,
        before: &Image,
        state: &mut State,
        topic: &Topic,
        index: PartitionIndex,
    ) -> Option<Change> {
        let id = PartitionId::new(topic.id, index);
        let next = topic.partition(index)?;
        let former = before.partition(id);
        if former.is_none_or(|former| former.leader_epoch != next.leader_epoch) {
            self.note_leader(state, topic, index, next.leader);
        }
        let Some(former) = former else { return Some(Change::Created(id)) };
        // A commit of a tiered manifest does not change the partition.
        if former == next {
            return None;
        }

        // A leader that cannot reach the store transfers leadership, and a mirror follows the epochs of its source.
        let has_lost_store = |leader| {
            let was_affected = state.delay_histories.0.contains_key(&Part::Store(host_index(leader)));
            was_affected && !(before.reaches_store(leader) && self.image.reaches_store(leader))
        };
        let is_handed_over = topic.is_tiered() && former.leader.is_some_and(has_lost_store);
        let is_mirrored = before.topic(topic.id).is_some_and(|topic| topic.mirrored().is_some());
        let is_drained = |node| [before, &self.image].map(|image| image.is_drained(node));
        let leaves_drained = former.leader != next.leader
            && former.leader.is_some_and(|node| is_drained(node).contains(&true));
        let is_expected = is_handed_over || leaves_drained || (is_mirrored && former.leader == next.leader);

        let mut step = Step::between(former, next);
        // Only a fault or a move lets a drained broker lead.
        if next.reassignment.is_none() && next.leader.is_some_and(|node| is_drained(node) == [true; 2]) {
            step.returns_to_preferred = false;
        }
        Some(match step.verdict(is_expected) {
            Verdict::Minor => Change::Minor,
            Verdict::Planned => Change::Planned(id),
            Verdict::Forced(kind) => {
                let detail = format!(
                    "{}-{index} had {}, and now has {}",
                    topic.name,
                    describe(former),
                    describe(next)
                );
                Change::Forced { part: Part::Partition(id), blamed: blamed(former, next), kind, detail }
            }
        })
    }

    fn note_leader(&self, state: &mut State, topic: &Topic, index: PartitionIndex, leader: Option<NodeId>) {
        let now = world().elapsed();
        for name in [topic.name.to_string(), topic.id.to_string()] {
            let leaders = state.leaders.entry(Subject::Partition(name, index.0)).or_default();
            // A leader begins its handover before the metadata shows it.
            leaders.push((now.saturating_sub(INTERVAL + self.latency), None));
            leaders.push((now, leader.map(host_index)));
        }
    }
}

/// The nodes whose fault can force this step of a partition. A fault of a follower removes only that follower.
fn blamed(former: &Partition, next: &Partition) -> Vec<NodeId> {
    match former.leader {
        Some(leader) if next.leader != Some(leader) => vec![leader],
        Some(leader) if !former.isr.is_subset(&next.isr) => {
            former.isr.difference(&next.isr).copied().chain([leader]).collect()
        }
        _ => former.replicas.to_vec(),
    }
}

fn describe(partition: &Partition) -> String {
    let leader = partition.leader.map_or(-1, |leader| leader.0);
    let isr: Vec<_> = partition.isr.iter().map(|node| node.0).collect();
    format!("leader {leader} in epoch {} with ISR {isr:?}", partition.leader_epoch.0)
}

/// How a partition differs between two images.
#[derive(Clone, Copy, Default)]
struct Step {
    is_of_move: bool,
    has_shrunk: bool,
    has_new_epoch: bool,
    returns_to_preferred: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Minor,
    Planned,
    Forced(&'static str),
}

impl Step {
    fn between(former: &Partition, next: &Partition) -> Self {
        Self {
            is_of_move: former.replicas != next.replicas || former.reassignment != next.reassignment,
            // A throttled replica that a move adds may fall behind again.
            has_shrunk: former.isr.difference(&next.isr).any(|node| former.original().contains(node)),
            has_new_epoch: former.leader_epoch != next.leader_epoch,
            returns_to_preferred: former.leader != next.leader
                && next.leader.is_some_and(|leader| {
                    next.replicas.first() == Some(&leader) || next.reassignment.is_some()
                }),
        }
    }

    /// `is_expected` says whether a feature of the topic explains a new epoch.
    fn verdict(self, is_expected: bool) -> Verdict {
        if self.is_of_move {
            Verdict::Planned
        } else if self.has_shrunk {
            Verdict::Forced("a replica left an ISR")
        } else if !self.has_new_epoch {
            Verdict::Minor
        } else if self.returns_to_preferred || is_expected {
            Verdict::Planned
        } else {
            Verdict::Forced("a leader was elected")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needs_fault(step: Step) -> bool {
        matches!(step.verdict(false), Verdict::Forced(_))
    }

    #[test]
    fn only_a_move_shrinks_an_isr_without_a_fault() {
        let shrunk = Step { has_shrunk: true, ..Step::default() };
        let steps =
            [shrunk, Step { returns_to_preferred: true, ..shrunk }, Step { is_of_move: true, ..shrunk }];
        assert_eq!(steps.map(needs_fault), [true, true, false]);
    }

    #[test]
    fn an_election_needs_a_fault_unless_it_is_preferred_or_expected() {
        let elected = Step { has_new_epoch: true, ..Step::default() };
        let steps = [elected, Step { returns_to_preferred: true, ..elected }, Step::default()];
        assert_eq!(steps.map(needs_fault), [true, false, false]);
        assert_eq!(elected.verdict(true), Verdict::Planned);
    }
}
