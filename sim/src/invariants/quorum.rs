//! The invariants of the metadata quorum across its nodes.
//!
//! - `raft-safety`: a term has one leader, and all nodes apply the same entry at an index. A controller has applied everything
//!   that earlier terms committed, and its decisions take effect only in its own term. All voters bootstrap a single cluster, and
//!   a Raft id belongs to one data directory. A linearizable read returns everything that any node knew to be committed when the
//!   read began.
//! - `check-quorum`: a leader that the majority has replaced resigns soon, even if no message tells it so (KAFKA-15489).
//! - `snapshot-installed`: a node is not sent the same snapshot again and again.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use norn_env::clock::Instant;
use norn_protocol::types::NodeId;
use norn_quorum::promise::ReadStep;
use norn_quorum::{InitialVoters, Member, Members, Observation, Status};

use super::leader_acks::QuorumMoment;
use super::{Checked, Process, ensure};
use crate::report::Terms;

/// How long a leader may outlast the election of its successor: two election timeouts, and time for late responses.
const RESIGNS_WITHIN: Duration = Duration::from_secs(3);
/// How often a process may get one snapshot. A leader sends it again if the confirmation is lost.
const SAME_SNAPSHOT_MAX: u32 = 8;

/// The history of the quorum, as far as the checks need it.
#[derive(Default)]
pub(super) struct QuorumCheck {
    /// The node ids of the configured voters.
    voters: BTreeSet<u64>,
    initial_voters: Option<InitialVoters>,
    raft_ids: BTreeMap<u64, Member>,
    /// By term: its leader, and when that began to lead.
    leaders: BTreeMap<u64, (Process, Duration)>,
    /// The processes that believe they are the leader, with their terms.
    leading: BTreeMap<Process, u64>,
    /// By term: the highest index that a node in that term knew to be committed.
    committed: BTreeMap<u64, u64>,
    /// By index: term and hash of the entry.
    entries: BTreeMap<u64, (u64, u64)>,
    /// By the hash of a command: the terms for which it was proposed. `None` stands for any.
    proposed: BTreeMap<u64, BTreeSet<Option<u64>>>,
    /// How often a process has got the snapshot at an index.
    snapshots: BTreeMap<(Process, u64), u32>,
    /// By node and deadline: the least index that a read may return. Of reads with the same deadline, the first counts.
    reads: BTreeMap<(NodeId, Instant), u64>,
}

impl QuorumCheck {
    pub fn new(voters: BTreeSet<u64>) -> Self {
        Self { voters, ..Self::default() }
    }

    /// Checks one step of a node. `is_delayed` returns whether a fault since a given time justifies a late resignation.
    pub fn observe(
        &mut self,
        process: Process,
        observation: &Observation,
        now: Duration,
        is_delayed: impl FnOnce(Duration) -> bool,
    ) -> Checked {
        let node = process.node;
        match observation {
            Observation::Status(status) => {
                let resigned = self.check_resignation(process, status, now, is_delayed);
                let leader = self.check_leader(process, status, now);
                leader.and(resigned)
            }
            Observation::Members(members) => self.check_members(node, members),
            Observation::Proposed { term, command } => {
                self.proposed.entry(hash(command)).or_default().insert(*term);
                Ok(())
            }
            Observation::Applied { index, term, data } => self.check_entry(node, *index, *term, hash(data)),
            Observation::SnapshotReceived { index } => {
                let count = self.snapshots.entry((process, *index)).or_default();
                *count += 1;
                ensure(*count <= SAME_SNAPSHOT_MAX, "snapshot-installed", || {
                    format!("node {node} received the same metadata snapshot (entry {index}) {count} times")
                })
            }
        }
    }

    /// The newest leader at the present time.
    pub fn current(&self) -> QuorumMoment {
        let controller = self.leaders.values().next_back().map(|(process, since)| (process.node, *since));
        QuorumMoment { at: norn_env::sim::world().elapsed(), controller }
    }

    /// The first and the last term that had a leader.
    pub fn terms(&self) -> Option<Terms> {
        let first = self.leaders.keys().next()?;
        let last = self.leaders.keys().next_back()?;
        Some(Terms { first: *first, last: *last })
    }

    pub fn controller_elected(&self, node: NodeId, term: u64, applied: u64) -> Checked {
        let committed = self.committed.range(..term).map(|(_, index)| *index).max().unwrap_or_default();
        ensure(applied >= committed, "raft-safety", || {
            format!(
                "node {node} became controller in term {term} with metadata applied up to entry \
                 {applied}, but entry {committed} was already committed"
            )
        })
    }

    pub fn check_read(&mut self, node: NodeId, step: ReadStep) -> Checked {
        match step {
            ReadStep::Requested { deadline } => {
                let applied = self.entries.keys().next_back();
                let committed = self.committed.values().chain(applied).copied().max().unwrap_or_default();
                self.reads.entry((node, deadline)).or_insert(committed);
                Ok(())
            }
            ReadStep::Answered { deadline, index } => {
                let committed = self.reads.get(&(node, deadline)).copied().unwrap_or_default();
                ensure(index >= committed, "raft-safety", || {
                    format!(
                        "a linearizable read on node {node} returned entry {index}, but entry \
                         {committed} was committed before the read began"
                    )
                })
            }
        }
    }

    fn check_leader(&mut self, process: Process, status: &Status, now: Duration) -> Checked {
        let committed = self.committed.entry(status.term).or_default();
        *committed = status.commit.max(*committed);
        if status.leader != Some(process.node.0 as u64) {
            return Ok(());
        }
        self.leading.insert(process, status.term);
        let (first, _) = *self.leaders.entry(status.term).or_insert((process, now));
        ensure(first == process, "raft-safety", || {
            format!("both {first:?} and {process:?} are Raft leader in term {}", status.term)
        })
    }

    fn check_resignation(
        &mut self,
        process: Process,
        status: &Status,
        now: Duration,
        is_delayed: impl FnOnce(Duration) -> bool,
    ) -> Checked {
        let Some(term) = self.leading.remove(&process) else { return Ok(()) };
        let leads_on = status.term == term && status.leader == Some(process.node.0 as u64);
        if leads_on {
            return Ok(());
        }

        let replaced_at = self.leaders.range(term + 1..).map(|(_, (_, since))| *since).min();
        let Some(replaced_at) = replaced_at else { return Ok(()) };
        let outlasted = now - replaced_at;
        ensure(outlasted <= RESIGNS_WITHIN || is_delayed(replaced_at), "check-quorum", || {
            format!(
                "node {} still acted as Raft leader of term {term} for {outlasted:.1?} after a successor \
                 was elected",
                process.node
            )
        })
    }

    fn check_entry(&mut self, node: NodeId, index: u64, term: u64, hash: u64) -> Checked {
        let first = *self.entries.entry(index).or_insert((term, hash));
        ensure(first == (term, hash), "raft-safety", || {
            format!(
                "node {node} applied entry {index} of term {term}, but a different entry of term {} was \
                 applied at that index before",
                first.0
            )
        })?;
        let Some(terms) = self.proposed.get(&hash) else { return Ok(()) };
        ensure(terms.contains(&None) || terms.contains(&Some(term)), "raft-safety", || {
            let terms: Vec<_> = terms.iter().flatten().collect();
            format!(
                "entry {index} was applied with term {term}, but a controller proposed it in the terms \
                 {terms:?}"
            )
        })
    }

    fn check_members(&mut self, node: NodeId, members: &Members) -> Checked {
        let initial_voters = members.initial_voters();
        ensure(initial_voters.keys().eq(&self.voters), "raft-safety", || {
            format!(
                "node {node} is in a cluster that was bootstrapped by {:?}, but the configured voters \
                 are {:?}",
                initial_voters.keys(),
                self.voters
            )
        })?;
        let first = self.initial_voters.get_or_insert_with(|| initial_voters.clone());
        ensure(first == initial_voters, "raft-safety", || {
            format!("node {node} belongs to a second, separately bootstrapped cluster")
        })?;
        for id in members.raft_ids() {
            let Some(member) = members.get(id) else { continue };
            let first = self.raft_ids.entry(id).or_insert_with(|| member.clone());
            ensure(first == member, "raft-safety", || {
                format!(
                    "Raft id {id} was assigned twice: to a data directory of node {}, and to another one \
                     of node {}",
                    first.node, member.node
                )
            })?;
        }
        Ok(())
    }
}

fn hash(bytes: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_returns_what_was_applied_before_it_began() {
        let deadline = norn_env::clock::now();
        let mut check = QuorumCheck::default();
        assert!(check.check_entry(NodeId(1), 5, 1, 0).is_ok());
        assert!(check.check_read(NodeId(2), ReadStep::Requested { deadline }).is_ok());
        assert!(check.check_entry(NodeId(1), 6, 1, 0).is_ok());
        let may_return = |index| check.check_read(NodeId(2), ReadStep::Answered { deadline, index }).is_ok();
        assert_eq!([4, 5, 6].map(may_return), [false, true, true]);
    }
}
