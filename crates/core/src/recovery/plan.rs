//! Decides which survivor's metadata log is kept, and what each survivor has to do.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::types::NodeId;

use super::metadata::{PartitionPlan, recovered};
use super::report::{FoundLog, MetadataCopy, Report};
use crate::metadata::{ApplyError, FeatureLevel, Image, State};

/// The recovery steps of all survivors.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The number of the recovery whose quorum all survivors belong to afterwards.
    pub recovery: u32,
    /// The bootstrap of the new quorum; `None` if that quorum already exists.
    pub rebootstrap: Option<Rebootstrap>,
    /// The survivors that give up their metadata logs, and join the quorum as learners.
    pub joiners: BTreeSet<NodeId>,
    /// Logs that the metadata does not assign to their nodes. Startup could delete them, so they are renamed first.
    pub strays: BTreeMap<NodeId, Vec<FoundLog>>,
}

/// The bootstrap of a new metadata log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rebootstrap {
    /// The only member of the new quorum.
    pub node: NodeId,
    /// The last entry of its former log. The new one begins with a snapshot of `state`, one index and one term later.
    pub last_term: u64,
    pub last_index: u64,
    pub state: State,
    /// The feature level of the former log.
    pub former_level: FeatureLevel,
    /// Former voters and registered nodes without a report.
    pub lost: BTreeSet<NodeId>,
    pub partitions: Vec<PartitionPlan>,
}

/// The reason why the reports allow no plan.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PlanError {
    #[error("there are two different reports of node {node}: pass only its latest")]
    TwoReports { node: NodeId },
    #[error("node {} belongs to cluster {}, and node {} to {}: pass the reports of one cluster", one.0, one.1, other.0, other.1)]
    TwoClusters { one: (NodeId, String), other: (NodeId, String) },
    #[error(
        "nodes {one} and {other} were recovered independently, so their records may contradict each \
         other: keep the node whose data you need, and give the other empty log.dirs"
    )]
    RecoveredApart { one: NodeId, other: NodeId },
    #[error(
        "no survivor has a readable metadata log: pass the report of a node that has one with \
         --survivor, or restore __cluster_metadata from a copy"
    )]
    NoMetadata,
    #[error("the metadata of node {node} cannot be recovered: {source}")]
    Metadata { node: NodeId, source: ApplyError },
    #[error(
        "the report of node {node} has an impossible position in the metadata log: create the report again"
    )]
    Position { node: NodeId },
}

impl Plan {
    /// The plan for these survivors, in any order. Without `is_forced`, the plan bootstraps no quorum if one is known to exist.
    pub fn new(reports: &[Report], is_forced: bool) -> Result<Plan, PlanError> {
        let survivors = by_node(reports)?;
        let newest = newest_copy(&survivors)?;
        let heard_of = reports.iter().map(|report| report.heard_of).max().unwrap_or(0);
        if !is_forced && heard_of > newest.map_or(0, |(_, copy)| copy.recovery) {
            return Ok(Plan::joining(heard_of, &survivors, newest.map(|(_, copy)| copy.state.image())));
        }

        let (node, copy) = newest.ok_or(PlanError::NoMetadata)?;
        if !is_forced && has_majority(copy, &survivors) {
            return Ok(Plan::joining(copy.recovery, &survivors, Some(copy.state.image())));
        }

        // Some survivors may have executed an earlier plan, while that plan's initial voter has not.
        let prepared_for = reports.iter().map(Report::recovery).max().unwrap_or(0);
        let last_known = copy.recovery.max(heard_of);
        let recovery = last_known.saturating_add(1).max(prepared_for);
        let (state, partitions) = recovered(copy, recovery - copy.recovery, &survivors)
            .map_err(|source| PlanError::Metadata { node, source })?;
        let mut plan = Plan::joining(recovery, &survivors, Some(state.image()));
        plan.joiners.remove(&node);
        plan.strays.insert(node, strays(state.image(), survivors[&node]));

        let known =
            state.image().registrations().map(|broker| broker.node).chain(copy.voters.keys().copied());
        let lost = known.filter(|node| !survivors.contains_key(node)).collect();
        let last_term = copy.last_term;
        let last_index = copy.last_index;
        let former_level = copy.state.image().feature_level();
        plan.rebootstrap =
            Some(Rebootstrap { node, last_term, last_index, state, former_level, lost, partitions });
        Ok(plan)
    }

    /// The plan in which all survivors that are from before this recovery join its quorum.
    fn joining(recovery: u32, survivors: &BTreeMap<NodeId, &Report>, image: Option<&Image>) -> Plan {
        let joiners = || survivors.values().filter(|report| report.recovery() < recovery);
        Plan {
            recovery,
            rebootstrap: None,
            joiners: joiners().map(|report| report.node).collect(),
            strays: joiners().filter_map(|report| Some((report.node, strays(image?, report)))).collect(),
        }
    }

    /// Whether the node with these disks has nothing left to do.
    pub fn is_done(&self, now: &Report) -> bool {
        now.recovery() >= self.recovery
    }

    /// Whether a node still has the disks that the plan is based on. An interrupted attempt may have renamed some unassigned
    /// logs.
    pub fn is_based_on(&self, reported: &Report, now: &Report) -> bool {
        let strays = self.strays.get(&now.node).into_iter().flatten();
        let strays: BTreeSet<_> = strays.map(|log| (log.topic_id, log.partition)).collect();
        // A second scan may skip the records in which the first has found corruption.
        let ends = |report: &Report| {
            let kept = report.logs.iter().filter(|log| !strays.contains(&(log.topic_id, log.partition)));
            kept.map(|log| (log.topic_id, log.partition, log.end.map(|end| (end.epoch, end.offset))))
                .collect::<Vec<_>>()
        };
        let last = |report: &Report| report.metadata.as_ref().map(|copy| (copy.last_term, copy.last_index));
        reported.log_id == now.log_id && last(reported) == last(now) && ends(reported) == ends(now)
    }
}

fn by_node(reports: &[Report]) -> Result<BTreeMap<NodeId, &Report>, PlanError> {
    let mut survivors = BTreeMap::new();
    for report in reports {
        let node = report.node;
        let first = &reports[0];
        if report.cluster_id != first.cluster_id {
            let one = (first.node, first.cluster_id.clone());
            let other = (node, report.cluster_id.clone());
            return Err(PlanError::TwoClusters { one, other });
        }

        let is_possible = |copy: &MetadataCopy| {
            (copy.state.image().applied()..u64::MAX).contains(&copy.last_index) && copy.last_term < u64::MAX
        };
        if report.metadata.as_ref().is_some_and(|copy| !is_possible(copy)) {
            return Err(PlanError::Position { node });
        }
        let earlier = survivors.insert(node, report);
        if earlier.is_some_and(|earlier| earlier != report) {
            return Err(PlanError::TwoReports { node });
        }
    }
    Ok(survivors)
}

/// The log that would win an election, even if it is a learner's. It has every entry that any survivor knows to be committed.
fn newest_copy<'a>(
    survivors: &BTreeMap<NodeId, &'a Report>,
) -> Result<Option<(NodeId, &'a MetadataCopy)>, PlanError> {
    let copies =
        || survivors.values().copied().filter_map(|report| Some((report.node, report.metadata.as_ref()?)));
    // Among equal logs, the one on the node with the lowest id wins.
    let newest = copies().rev().max_by_key(|(_, copy)| (copy.recovery, copy.last_term, copy.last_index));
    let Some((one, newest)) = newest else { return Ok(None) };
    match copies()
        .find(|(_, copy)| copy.recovery == newest.recovery && copy.initial_voters != newest.initial_voters)
    {
        Some((other, _)) => Err(PlanError::RecoveredApart { one, other }),
        None => Ok(Some((one, newest))),
    }
}

/// Whether more than half of the log's voters have survived, each with the log that it votes with.
fn has_majority(copy: &MetadataCopy, survivors: &BTreeMap<NodeId, &Report>) -> bool {
    let votes = |report: &&&Report| {
        copy.voters.get(&report.node) == Some(&report.log_id)
            && report.metadata.as_ref().is_some_and(|own| own.recovery == copy.recovery)
    };
    2 * survivors.values().filter(votes).count() > copy.voters.len()
}

fn strays(image: &Image, report: &Report) -> Vec<FoundLog> {
    let is_assigned = |log: &FoundLog| {
        let partition = image.topic(log.topic_id).and_then(|topic| topic.partition(log.partition));
        partition.is_some_and(|partition| partition.replicas.contains(&report.node))
    };
    report.logs.iter().filter(|log| !is_assigned(log)).cloned().collect()
}
