//! The invariants of one partition across its replicas and the controller.
//!
//! - `one-leader-per-epoch`: one process leads in a leader epoch, and no replica returns to an older state of the partition.
//! - `log-matching`: a leader only appends, and each replica ends with a record that the leader of its epoch has written.
//! - `committed-prefix`: each electable replica has flushed all committed records (KIP-497, KIP-966), and no follower's high
//!   watermark exceeds the leaders'. `acks=all` is acknowledged only for committed records. With `flush.mode=async`, a replica
//!   that lost committed records in a power loss stays electable only if no other replica is.
//! - `acked-electable`: each replica that the controller may elect has deleted the records whose deletion was acknowledged.
//! - `isr-membership`: a replica joins the ISR only based on records that its current incarnation acknowledged (KIP-903).
//! - `compaction`: only committed records replace others (KAFKA-13194), and nothing is compacted below the required feature
//!   level.
//! - `one-coordinator`: once a group coordinator loads the log, no earlier coordinator appends to it.
//!
//! # Not covered
//!
//! - Once `flush.mode=async` has been used, the invariants on the ISR and on DeleteRecords are off.
//! - DeleteRecords is not checked across an unclean election or the fault `log-damage`.
//! - A replica with a slow disk must leave the ISR only if requests would otherwise time out. The tests in
//!   `world::degraded` are stricter.
//! - A single broker lacks the invariants on `acks=1`, and on the high watermark across a shutdown. After
//!   corruption of its logs, the invariants on partitions and groups are off too.

use std::collections::BTreeMap;
use std::sync::Arc;

use norn_core::metadata::{FlushMode, Image, Partition, PartitionEpoch};
use norn_core::replica::{EpochEnd, ReplicaState};
use norn_node::observation::ReplicaObservation;
use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, Offset};

use super::{Checked, Process, ensure};

/// The history of one partition, as far as the checks need it.
#[derive(Default)]
pub(super) struct PartitionCheck {
    /// The partition's state in the newest image.
    pub(super) assignment: Option<Arc<Partition>>,
    epochs: BTreeMap<LeaderEpoch, Epoch>,
    replicas: BTreeMap<NodeId, Replica>,
    /// The highest high watermark of any leader, and the newest epoch with records below it.
    committed: Option<(Offset, Option<LeaderEpoch>)>,
    /// The highest log start offset that DeleteRecords has acknowledged.
    deleted: Option<Offset>,
    /// AlterPartition requests that the controller may still carry out.
    requests: Vec<IsrRequest>,
    /// Whether committed records may be lost under `flush.mode=async`.
    may_lose: bool,
    /// The epoch of the last unclean election, and whether a leader has begun since. Until then nobody knows what remains.
    unclean: Option<(LeaderEpoch, bool)>,
    /// The highest high watermark before the last unclean election. Former replicas keep it until they truncate.
    committed_before: Offset,
    /// The epoch of each unclean election, and the offset from which its leader's log may differ from older ones.
    forks: Vec<(LeaderEpoch, Offset)>,
    /// The end of the log with which the leader of the last unclean election has begun.
    inherited: Option<EpochEnd>,
}

/// One leader epoch: its leader has written the records from `start` to `end`.
struct Epoch {
    leader: Process,
    start: Offset,
    end: Offset,
}

#[derive(Default)]
struct Replica {
    /// The replica's last state. It outlives the process, as flushed records do.
    state: Option<ReplicaState>,
    log_start: Option<Offset>,
    /// The end of the committed records that the replica is known to have.
    kept: Offset,
    /// The process that reported `state`.
    incarnation: u64,
    /// The newest partition epoch that the replica's present task has applied.
    partition_epoch: Option<PartitionEpoch>,
    /// An epoch in which the replica has led, as long as a write of that epoch may still show up in its log.
    wrote_in: Option<LeaderEpoch>,
    /// The newest group coordinator that its present task knows.
    coordinator: u64,
}

struct IsrRequest {
    /// The sender, and its number for the request.
    id: (NodeId, u64),
    partition_epoch: PartitionEpoch,
    isr: Vec<(NodeId, BrokerEpoch)>,
}

impl PartitionCheck {
    pub fn observe(&mut self, process: Process, observation: &ReplicaObservation, image: &Image) -> Checked {
        let replica = self.replicas.entry(process.node).or_default();
        match observation {
            ReplicaObservation::Opened => {
                replica.partition_epoch = None;
                replica.coordinator = 0;
            }
            ReplicaObservation::State(state)
                if replica.state == Some(*state) && replica.partition_epoch.is_some() => {}
            ReplicaObservation::State(state) => {
                let has_restarted = replica.incarnation != process.incarnation;
                let former = if has_restarted { replica.state } else { None };
                replica.incarnation = process.incarnation;
                // A former leader truncates the records that an uncleanly elected leader lacks.
                if matches!(self.unclean, Some((_, true))) {
                    replica.kept = replica.kept.min(state.flushed);
                }

                let in_order = replica.advance(process.node, state);
                let in_epoch = self.check_epochs(process, state);
                let kept = match former {
                    Some(former) => self.check_restart(process.node, &former, state),
                    None => Ok(()),
                };
                let committed = self.check_high_watermark(process.node, state);
                in_order.and(in_epoch).and(kept).and(committed)?;
                return self.check_electable(image);
            }
            ReplicaObservation::Acknowledged(first) => return self.check_acknowledged(process.node, *first),
            ReplicaObservation::AcknowledgedByLeader(_) | ReplicaObservation::Resigned { .. } => {}
            ReplicaObservation::Cleans(end) => return self.check_cleaned(process.node, *end),
            ReplicaObservation::LogStart(start) => replica.log_start = Some(*start),
            ReplicaObservation::Deleted(start) => {
                self.deleted = self.deleted.max(Some(*start));
                return self.check_electable(image);
            }
            ReplicaObservation::IsrRequested { request, partition_epoch, isr } => {
                self.requests.push(IsrRequest {
                    id: (process.node, *request),
                    partition_epoch: *partition_epoch,
                    isr: isr.clone(),
                });
                return self.check_electable(image);
            }
            ReplicaObservation::IsrRejected { request } => {
                self.requests.retain(|sent| sent.id != (process.node, *request));
            }
            ReplicaObservation::CoordinatorLoads(number) => replica.coordinator = *number,
            ReplicaObservation::CoordinatorAppends(number) => {
                let node = process.node;
                let newest = replica.coordinator;
                return ensure(*number >= newest, "one-coordinator", || {
                    format!(
                        "node {node} appended records of the stale coordinator {number} after its \
                         successor {newest} began loading the log"
                    )
                });
            }
        }
        Ok(())
    }

    /// If this is the first leader after an unclean election: the offset from which records may be lost, and whether it lacks committed ones.
    pub fn unclean_start(
        &mut self,
        node: NodeId,
        observation: &ReplicaObservation,
        is_corrupt: impl FnOnce() -> bool,
    ) -> Option<(Offset, bool)> {
        let (ReplicaObservation::State(state), Some((epoch, false))) = (observation, self.unclean) else {
            return None;
        };
        state.leads_in.filter(|own| *own >= epoch)?;
        let (committed, newest) = self.committed.unwrap_or((Offset::ZERO, None));
        // A replica that has missed an unclean election still counts the records of its own branch as committed.
        let shared = self.shared_end(state.last.epoch);
        let has_all = state.last.end.min(shared) >= committed
            && (state.last.epoch == LeaderEpoch::NONE || Some(state.last.epoch) >= newest);
        let kept = self.replicas.get(&node).map_or(Offset::ZERO, |replica| replica.kept.min(shared));

        // Records that the replica had on an intact disk must remain, whatever its log reports now.
        let remaining = if self.may_lose || is_corrupt() { kept.min(state.last.end) } else { kept };
        let first = if has_all { committed } else { remaining };
        self.unclean = Some((epoch, true));
        self.forks.push((epoch, first));
        self.inherited = Some(state.last);
        self.committed = Some((first.min(state.last.end), None));
        self.deleted = None;
        self.committed_before = self.committed_before.max(committed);
        for replica in self.replicas.values_mut() {
            replica.kept = replica.kept.min(first);
        }
        Some((first, !has_all))
    }

    /// The offset up to which a log that ends in epoch `last` is known to agree with the present branch.
    fn shared_end(&self, last: LeaderEpoch) -> Offset {
        match self.inherited {
            // Of two logs that end in the same epoch, one is a prefix of the other.
            Some(inherited) if inherited.epoch == last && last != LeaderEpoch::NONE => inherited.end,
            _ => {
                let missed = self.forks.iter().filter(|(epoch, _)| last < *epoch);
                missed.map(|(_, first)| *first).min().unwrap_or(Offset(i64::MAX))
            }
        }
    }

    /// Forgets the acknowledged deletions, since an operator may have taken a replica's log start away.
    pub fn forget_deletions(&mut self) {
        self.deleted = None;
    }

    pub fn end_on(&self, node: NodeId) -> Option<Offset> {
        Some(self.replicas.get(&node)?.state?.last.end)
    }

    /// The highest high watermark of any leader.
    pub fn committed(&self) -> Offset {
        self.committed.map_or(Offset::ZERO, |(committed, _)| committed).max(self.committed_before)
    }

    /// Records and checks the partition's state in the newest image; `None` if its topic is deleted.
    pub fn assign(&mut self, assignment: Option<Arc<Partition>>, image: &Image) -> Checked {
        let former = std::mem::replace(&mut self.assignment, assignment.clone());
        let Some(next) = assignment else { return Ok(()) };
        if next.last_unclean_epoch > self.unclean.map_or(LeaderEpoch::NONE, |(epoch, _)| epoch) {
            self.unclean = Some((next.last_unclean_epoch, false));
        }

        // A replica that is moved away takes its flushed records with it.
        let moved_away = self.replicas.iter_mut().filter(|(node, _)| !next.replicas.contains(node));
        for (_, replica) in moved_away {
            replica.state = None;
            replica.kept = Offset::ZERO;
        }

        let is_next_of_leader = |former: &Arc<Partition>| {
            // The end of a move begins an epoch without an election.
            let has_moved = former.leader == next.leader && former.replicas.len() > next.replicas.len();
            next.leader.is_some()
                && (former.leader_epoch == next.leader_epoch || has_moved)
                && former.partition_epoch.0 + 1 == next.partition_epoch.0
        };
        let joined = match former.filter(is_next_of_leader) {
            Some(former) => self.check_joined(&former, &next, image),
            None => Ok(()),
        };
        self.requests.retain(|request| request.partition_epoch >= next.partition_epoch);
        let electable = self.check_electable(image);
        joined.and(electable)
    }

    /// Checks that the leader has asked for each replica that has joined the ISR.
    fn check_joined(&self, former: &Partition, next: &Partition, image: &Image) -> Checked {
        for node in next.isr.difference(&former.isr) {
            let is_requested = self.joiners(former, image).any(|joiner| joiner == *node);
            ensure(is_requested, "isr-membership", || {
                format!(
                    "node {node} joined the ISR, but the leader did not request that for the node's \
                     current incarnation"
                )
            })?;
        }
        Ok(())
    }

    /// The replicas that the controller may add to the ISR of this state of the partition.
    fn joiners<'a>(
        &'a self,
        partition: &'a Partition,
        image: &'a Image,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let requests =
            self.requests.iter().filter(|request| request.partition_epoch == partition.partition_epoch);
        let named = requests.flat_map(|request| &request.isr);
        named
            .filter(|(node, epoch)| image.broker(*node).is_some_and(|broker| broker.epoch == *epoch))
            .map(|(node, _)| *node)
    }

    fn check_epochs(&mut self, process: Process, state: &ReplicaState) -> Checked {
        let node = process.node;
        let last = state.last;
        let replica = self.replicas.entry(node).or_default();
        if let Some(former) = replica
            .wrote_in
            .filter(|epoch| *epoch == last.epoch)
            .and_then(|epoch| self.epochs.get_mut(&epoch))
        {
            former.end = former.end.max(last.end);
        }
        if state.leads_in.is_some() || !state.may_have_more {
            replica.wrote_in = state.leads_in;
        }
        if let Some(number) = state.leads_in {
            let epoch = self.epochs.entry(number).or_insert(Epoch {
                leader: process,
                start: last.end,
                end: last.end,
            });
            ensure(epoch.leader == process, "one-leader-per-epoch", || {
                format!("both {:?} and {process:?} are leader in epoch {number}", epoch.leader)
            })?;
            ensure(last.end >= epoch.end, "log-matching", || {
                format!(
                    "node {node} truncated its log while it was leader in epoch {number}, from offset {} \
                     to {}",
                    epoch.end, last.end
                )
            })?;
        }

        let written = self.epochs.get(&last.epoch).map(|epoch| epoch.start.0..epoch.end.0);
        let is_written = written.as_ref().is_some_and(|written| written.contains(&(last.end.0 - 1)));
        ensure(is_written || last.epoch == LeaderEpoch::NONE || state.is_repairing, "log-matching", || {
            format!(
                "the log of node {node} ends at offset {} in epoch {}, but the leader of that epoch \
                 wrote only {written:?}",
                last.end, last.epoch
            )
        })
    }

    fn check_high_watermark(&mut self, node: NodeId, state: &ReplicaState) -> Checked {
        self.may_lose |= state.flush_mode == FlushMode::Async;
        let (committed, newest_epoch) = self.committed.unwrap_or((Offset::ZERO, None));
        let high_watermark = state.high_watermark;
        let is_deposed =
            state.leads_in.is_some_and(|own| self.unclean.is_some_and(|(epoch, begun)| begun && own < epoch));
        if is_deposed {
            self.committed_before = self.committed_before.max(high_watermark);
        }
        if high_watermark <= committed
            || is_deposed
            || (state.leads_in.is_none() && high_watermark <= self.committed_before)
        {
            return Ok(());
        }
        ensure(state.leads_in.is_some(), "committed-prefix", || {
            format!(
                "node {node} is a follower with high watermark {high_watermark}, but no leader's high \
                 watermark has exceeded {committed}"
            )
        })?;

        let own_epoch = state
            .leads_in
            .filter(|own| self.epochs.get(own).is_some_and(|epoch| epoch.start < high_watermark));
        self.committed = Some((high_watermark, newest_epoch.max(own_epoch)));
        Ok(())
    }

    /// Checks that an acknowledged record is committed. Clients would notice an early acknowledgement only if the few replicas
    /// with the record failed before the others copied it.
    fn check_acknowledged(&self, node: NodeId, first: Offset) -> Checked {
        let committed = self.committed();
        ensure(first < committed, "committed-prefix", || {
            format!(
                "node {node} acknowledged offset {first} with acks=all, but only records up to \
                 {committed} are committed"
            )
        })
    }

    fn check_cleaned(&self, node: NodeId, end: Offset) -> Checked {
        let committed = self.committed();
        ensure(end <= committed, "compaction", || {
            format!(
                "node {node} compacted uncommitted records: it compacted up to offset {end}, and records up \
                 to {committed} are committed"
            )
        })
    }

    /// Compares a replica's states before and after a restart.
    /// A process shows its first state after it has registered, so the controller has decided by then whether the replica still counts.
    fn check_restart(&self, node: NodeId, former: &ReplicaState, state: &ReplicaState) -> Checked {
        let Some(partition) = &self.assignment else { return Ok(()) };
        let is_async = [former, state].iter().all(|state| state.flush_mode == FlushMode::Async);
        let electable = || partition.isr.union(&partition.elr);
        let had = former.high_watermark;
        let has = state.last.end;
        let is_rival = electable().any(|other| *other == node) && electable().any(|other| *other != node);
        ensure(!is_async || has >= had || !is_rival, "committed-prefix", || {
            format!(
                "node {node} had committed records up to {had} but restarted with records only up to \
                 {has}, and is still in the ISR or ELR with other replicas"
            )
        })
    }

    fn check_electable(&self, image: &Image) -> Checked {
        let (Some(partition), Some((committed, epoch)), false) =
            (&self.assignment, self.committed, self.may_lose || matches!(self.unclean, Some((_, false))))
        else {
            return Ok(());
        };
        let members = partition.isr.iter().map(|node| (*node, "is in the ISR"));
        let eligible = partition.elr.iter().map(|node| (*node, "is in the ELR"));
        let joiners = self.joiners(partition, image).map(|node| (node, "is proposed for the ISR"));
        for (node, role) in members.chain(eligible).chain(joiners) {
            let state = self.replicas.get(&node).and_then(|replica| replica.state);
            let (flushed, last) =
                state.map_or((Offset::ZERO, LeaderEpoch::NONE), |state| (state.flushed, state.last.epoch));
            let has_all = flushed >= committed && (last == LeaderEpoch::NONE || Some(last) >= epoch);
            ensure(has_all, "committed-prefix", || {
                format!(
                    "node {node} {role} with records flushed up to {flushed} in epoch {last}, but lacks \
                     some of the committed records up to {committed}"
                )
            })?;
            self.check_deleted(node, role)?;
        }
        Ok(())
    }

    fn check_deleted(&self, node: NodeId, role: &str) -> Checked {
        let start = self.replicas.get(&node).and_then(|replica| replica.log_start).unwrap_or(Offset::ZERO);
        let deleted = self.deleted.unwrap_or(Offset::ZERO);
        ensure(start >= deleted, "acked-electable", || {
            format!(
                "node {node} {role} with log start offset {start}, but the deletion of the records \
                 before {deleted} was acknowledged"
            )
        })
    }
}

impl Replica {
    fn advance(&mut self, node: NodeId, state: &ReplicaState) -> Checked {
        let before = std::mem::replace(&mut self.partition_epoch, state.partition_epoch);
        self.state = Some(*state);
        let durably_committed = state.high_watermark.min(state.flushed);
        self.kept = self.kept.max(durably_committed);
        let [before, now] = [before, state.partition_epoch].map(|epoch| epoch.map_or(-1, |epoch| epoch.0));
        ensure(now >= before, "one-leader-per-epoch", || {
            format!("the partition epoch on node {node} decreased from {before} to {now}")
        })
    }
}
