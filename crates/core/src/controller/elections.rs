//! Elections other than failovers: on request (ElectLeaders, KIP-460), and unclean ones where the settings permit them (Kafka's
//! `ReplicationControlManager.maybeElectUncleanLeaders`). The controller never elects a preferred leader without a request, since
//! the current leader has to hand over first.

use std::time::Duration;

use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, PartitionId, TopicId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::draft::Draft;
use super::error::ControllerError;
use super::message::{Action, Failure, Response};
use super::reach;
use super::replication::{change, min_insync_replicas, partition, record_of_change};
use super::sessions::{Sessions, ticks};
use super::{ControllerConfig, Leadership};
use crate::metadata::{ConfigLayers, Image, Partition, Record, TopicConfig};

/// How often the controller searches for leaderless partitions while the set of live brokers is unchanged, since their settings
/// may have changed (Kafka's default of `unclean.leader.election.interval.ms`).
const UNCLEAN_INTERVAL: Duration = Duration::from_secs(300);

/// The state that decides when to attempt unclean elections.
#[derive(Debug, Default)]
pub(super) struct UncleanElections {
    /// The registrations that were alive when elections were last due. A broker may restart between two ticks.
    alive: Vec<BrokerEpoch>,
    ticks_left: u32,
}

impl UncleanElections {
    fn is_due(&mut self, image: &Image) -> bool {
        let alive: Vec<BrokerEpoch> =
            image.brokers().filter(|broker| !broker.fenced).map(|broker| broker.epoch).collect();
        self.ticks_left = self.ticks_left.saturating_sub(1);
        let is_due = alive != self.alive || self.ticks_left == 0;
        if is_due {
            *self = UncleanElections { alive, ticks_left: ticks(UNCLEAN_INTERVAL) };
        }
        is_due
    }
}

/// The kind of election (Kafka's `ElectionType`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Election {
    /// The first replica, if it is in sync.
    Preferred,
    /// Any live replica of a leaderless partition. Committed records that the replica lacks are lost. All records are lost if the
    /// only remaining replica has lost its data directory.
    Unclean,
}

impl Election {
    /// The kind of election with this code in the request (`ElectionType`).
    pub fn from_code(code: i8) -> Option<Election> {
        match code {
            0 => Some(Election::Preferred),
            1 => Some(Election::Unclean),
            _ => None,
        }
    }

    /// Returns whether the partition still needs this kind of election.
    pub fn is_needed(self, partition: &Partition) -> bool {
        match self {
            Election::Preferred => partition.leader != partition.replicas.first().copied(),
            Election::Unclean => partition.leader.is_none(),
        }
    }
}

/// Handles ElectLeaders. `drained` has the leader epoch of each partition in which the sender has drained its leader.
pub(super) fn elect_leaders(
    draft: &mut Draft<'_>,
    sessions: &Sessions,
    election: Election,
    partitions: &[PartitionId],
    drained: Option<&[LeaderEpoch]>,
) -> Response {
    let elect = |(at, id): (usize, &PartitionId)| {
        let drained = drained.map(|epochs| epochs.get(at).copied().unwrap_or(LeaderEpoch::NONE));
        elect(draft, sessions, election, *id, drained).map_err(Failure::from)
    };
    Response::Items(partitions.iter().enumerate().map(elect).collect())
}

fn elect(
    draft: &mut Draft<'_>,
    sessions: &Sessions,
    election: Election,
    id: PartitionId,
    drained: Option<LeaderEpoch>,
) -> Result<(), ControllerError> {
    let image = draft.image();
    let partition = partition(image, id)?;
    if !election.is_needed(partition) {
        return Err(ControllerError::ElectionNotNeeded);
    }
    let is_drained =
        partition.leader.is_none() || drained.is_none_or(|epoch| epoch == partition.leader_epoch);
    match election {
        Election::Preferred if !is_drained => Err(ControllerError::PreferredLeaderNotAvailable),
        Election::Preferred => {
            let can_lead = |node| {
                let is_worse =
                    partition.leader.is_some_and(|leader| image.is_worse_leader(id.topic, node, leader));
                !is_worse && image.is_eligible(partition, node) && !sessions.is_offline(node, id)
            };
            let next = preferred(partition, can_lead).ok_or(ControllerError::PreferredLeaderNotAvailable)?;
            change(draft, id, next).map(drop)
        }
        Election::Unclean => {
            let records = unclean_records(image, sessions, id, partition);
            draft.write(&records.ok_or(ControllerError::EligibleLeadersNotAvailable)?)
        }
    }
}

/// Returns the partition with its first replica as leader, or `None` if that replica is not in sync or cannot lead.
fn preferred(partition: &Partition, can_lead: impl Fn(NodeId) -> bool) -> Option<Partition> {
    let first = partition.replicas.first().copied()?;
    let is_ready = partition.leader != Some(first) && partition.isr.contains(&first) && can_lead(first);
    is_ready.then(|| partition.elect(|node| node == first))
}

/// Returns the partition with any able replica as leader, preferring one that has every committed record.
fn unclean(
    image: &Image,
    topic: TopicId,
    partition: &Partition,
    can_lead: impl Fn(NodeId) -> bool,
) -> Option<Partition> {
    let clean = reach::elect(image, topic, partition, &can_lead);
    if clean.leader.is_some() {
        return Some(clean);
    }
    // A replica that a reassignment is adding may have copied almost nothing yet.
    let best_of = |nodes: &[NodeId]| {
        reach::best_leader(image, topic, nodes.iter().copied().filter(|node| can_lead(*node)))
    };
    let leader = best_of(partition.original()).or_else(|| best_of(&partition.replicas))?;
    Some(partition.elect_uncleanly(leader))
}

/// The records of an unclean election; `None` if no replica can lead.
fn unclean_records(
    image: &Image,
    sessions: &Sessions,
    id: PartitionId,
    partition: &Partition,
) -> Option<Vec<Record>> {
    let PartitionId { topic, index } = id;
    let is_online = |node| !sessions.is_offline(node, id);
    let can_lead = |node| image.is_eligible(partition, node) && is_online(node);
    let mut records = vec![];
    let next = match unclean(image, topic, partition, can_lead) {
        Some(next) => next,
        None => {
            let node = last_in_sync_without_directory(image, partition).filter(|node| is_online(*node))?;
            // The broker chooses the directory, since only it knows whether the former one is gone or cannot be opened.
            records.push(Record::ReplicaDirectory { topic, index, node, directory: Uuid::nil() });
            partition.moved_to(node, Uuid::nil())?.elect_uncleanly(node)
        }
    };
    records.push(record_of_change(id, partition, next, min_insync_replicas(image, topic)));
    Some(records)
}

/// Returns the last in-sync replica, if its broker has returned without the replica's data directory. Returns `None` if another
/// replica has every committed record, since an empty leader would erase those records.
fn last_in_sync_without_directory(image: &Image, partition: &Partition) -> Option<NodeId> {
    if partition.isr.len() != 1 || !partition.elr.is_empty() {
        return None;
    }

    let node = *partition.isr.first()?;
    let can_begin_anew =
        image.broker(node).is_some_and(|broker| broker.is_active() && !broker.directories.is_empty());
    if !can_begin_anew || image.has_directory(partition, node) {
        return None;
    }
    Some(node)
}

impl Leadership {
    /// Elects replicas that may lack committed records, where nobody else can lead and `unclean.leader.election.enable` is set.
    pub(super) fn elect_uncleanly(&mut self, config: &ControllerConfig, actions: &mut Vec<Action>) {
        if !self.unclean.is_due(self.state.image()) {
            return;
        }
        let image = self.state.image().clone();
        let mut changes = vec![];
        for topic in image.topics() {
            let mut leaderless = topic.partitions().filter(|(_, known)| known.leader.is_none()).peekable();
            let settings = ConfigLayers { topic: &topic.configs, ..config.layers(&image) };
            let permits =
                || TopicConfig::resolve(&settings).is_ok_and(|config| config.unclean_leader_election);
            if leaderless.peek().is_none() || !permits() {
                continue;
            }
            for (index, partition) in leaderless {
                let id = PartitionId::new(topic.id, index);
                changes.extend(unclean_records(&image, &self.sessions, id, partition));
            }
        }
        self.write(
            |draft| {
                for records in &changes {
                    draft.write_splitting_before(records);
                }
            },
            actions,
        );
    }
}
