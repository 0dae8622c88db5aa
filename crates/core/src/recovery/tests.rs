//! Plans for random survivors of a cluster with one topic.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, Offset, PartitionIndex, ProducerId, TopicId};
use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::metadata::{Batch, Broker, Departure, FeatureLevel, NodeChanges, Partition, Record, State};

const NODES: i32 = 7;
/// Nodes up to this one vote.
const VOTERS: i32 = 5;
const PARTITIONS: i32 = 4;
const TOPIC: TopicId = TopicId(Uuid::from_u128(1));
const NEXT_PRODUCER: ProducerId = ProducerId(5_000);

/// Partition `index` is on three consecutive nodes, of which the first two are in sync.
fn state() -> State {
    let broker =
        |node: i32| Broker { node: NodeId(node), epoch: BrokerEpoch(node.into()), ..Broker::default() };
    let mut records = vec![
        Record::Cluster { cluster_id: "c".to_owned() },
        Record::FeatureLevel { level: 1 },
        Record::ProducerIds { node: NodeId(1), broker_epoch: BrokerEpoch(1), next: NEXT_PRODUCER },
        Record::Topic { id: TOPIC, name: "t".into() },
    ];
    records.extend((1..=NODES).map(|node| Record::RegisterBroker(broker(node))));
    records.extend((0..PARTITIONS).map(|index| Record::Partition {
        topic: TOPIC,
        index: PartitionIndex(index),
        partition: Partition::create((1..=3).map(|n| NodeId(index + n)).collect(), |node| node.0 < index + 3),
    }));

    let mut state = State::new();
    state.apply(2, &Batch { records }).unwrap();
    state
}

fn log_id(node: i32) -> Uuid {
    Uuid::from_u128(node as u128)
}

fn copy(last_term: u64, last_index: u64) -> MetadataCopy {
    let voters: BTreeMap<_, _> = (1..=VOTERS).map(|node| (NodeId(node), log_id(node))).collect();
    MetadataCopy {
        recovery: 0,
        initial_voters: voters.clone(),
        voters,
        last_term,
        last_index,
        state: state(),
    }
}

fn log(index: i32, end: Option<(i32, i64)>) -> FoundLog {
    let end =
        end.map(|(epoch, end)| LogEnd { epoch: LeaderEpoch(epoch), offset: Offset(end), is_intact: true });
    FoundLog { topic_id: TOPIC, topic: "t".into(), partition: PartitionIndex(index), end }
}

fn report(node: i32, metadata: Option<MetadataCopy>, logs: Vec<FoundLog>) -> Report {
    let log_id = log_id(node);
    let node = NodeId(node);
    let cluster_id = "c".to_owned();
    Report { node, cluster_id, log_id, prepared_for: 0, heard_of: 0, problems: vec![], logs, metadata }
}

/// Survivors of which at least one has metadata, and too few vote.
fn minority() -> impl Strategy<Value = Vec<Report>> {
    let position = prop::option::weighted(0.8, (1..4_u64, 2..6_u64));
    let logs =
        prop::collection::btree_map(0..=PARTITIONS, prop::option::weighted(0.9, (0..4_i32, 1..4_i64)), 0..6);
    let reports = prop::collection::btree_map(1..=NODES, (position, logs), 1..5).prop_map(|nodes| {
        nodes
            .into_iter()
            .map(|(node, (position, logs))| {
                let logs = logs.into_iter().map(|(index, end)| log(index, end)).collect();
                report(node, position.map(|(term, index)| copy(term, index)), logs)
            })
            .collect::<Vec<_>>()
    });
    let is_minority = |reports: &Vec<Report>| {
        let with_log = || reports.iter().filter(|report| report.metadata.is_some());
        with_log().count() > 0 && with_log().filter(|report| report.node.0 <= VOTERS).count() <= 2
    };
    reports.prop_filter("a minority", is_minority)
}

/// The node's disks once it has carried out the plan.
fn carried_out(plan: &Plan, before: &Report) -> Report {
    let mut after =
        Report { log_id: Uuid::max(), prepared_for: plan.recovery, metadata: None, ..before.clone() };
    after.logs.retain(|log| !plan.strays[&before.node].contains(log));
    if let Some(bootstrap) = plan.rebootstrap.as_ref().filter(|bootstrap| bootstrap.node == before.node) {
        let voters = BTreeMap::from([(before.node, after.log_id)]);
        after.metadata = Some(MetadataCopy {
            recovery: plan.recovery,
            initial_voters: voters.clone(),
            voters,
            last_term: bootstrap.last_term + 1,
            last_index: bootstrap.last_index + 1,
            state: bootstrap.state.clone(),
        });
    }
    after
}

proptest! {
    #![proptest_config(norn_test_size::config(128))]

    #[test]
    fn the_newest_log_bootstraps_the_quorum_and_all_other_survivors_join_in_any_order(reports in minority()) {
        let plan = Plan::new(&reports, false).unwrap();
        let bootstrap = plan.rebootstrap.as_ref().unwrap();
        let position = |report: &Report| report.metadata.as_ref().map(|copy| (copy.last_term, copy.last_index));
        let initial_voter = reports.iter().find(|report| report.node == bootstrap.node).unwrap();
        prop_assert_eq!(position(initial_voter), reports.iter().map(position).max().unwrap());
        prop_assert_eq!(position(initial_voter), Some((bootstrap.last_term, bootstrap.last_index)));
        let others = reports.iter().map(|report| report.node).filter(|node| *node != bootstrap.node);
        prop_assert_eq!(&plan.joiners, &others.collect::<BTreeSet<_>>());
        prop_assert_eq!(bootstrap.lost.len() + reports.len(), NODES as usize);
        let reversed: Vec<_> = reports.iter().rev().cloned().collect();
        prop_assert_eq!(Plan::new(&reversed, false), Ok(plan));
    }

    #[test]
    fn only_the_best_surviving_replicas_may_lead_and_other_logs_are_strays(reports in minority()) {
        let plan = Plan::new(&reports, false).unwrap();
        let bootstrap = plan.rebootstrap.as_ref().unwrap();
        let before = state();
        let after = bootstrap.state.image();
        for (index, partition) in after.topic(TOPIC).unwrap().partitions() {
            let former = before.image().topic(TOPIC).unwrap().partition(index).unwrap();
            let replicas = reports.iter().filter(|report| former.replicas.contains(&report.node));
            let end = |report: &Report| report.logs.iter().find(|log| log.partition == index)?.end;
            let ends: BTreeMap<_, _> = replicas.filter_map(|report| Some((report.node, end(report)?))).collect();
            let best = ends.keys().copied().filter(|node| ends.get(node) == ends.values().max());
            let expected: BTreeSet<_> = if ends.is_empty() { former.isr.clone() } else { best.collect() };
            prop_assert_eq!((&partition.isr, partition.leader), (&expected, None));
            prop_assert_eq!((&partition.replicas, partition.elr.len()), (&former.replicas, 0));
            let outlook = bootstrap.partitions[index.0 as usize].outlook;
            prop_assert_eq!(outlook == Outlook::Offline, ends.is_empty());
            prop_assert_eq!(outlook == Outlook::Behind, expected.is_disjoint(&former.isr));
        }
        for report in &reports {
            let is_replica = |index: i32| index < PARTITIONS && (1..=3).contains(&(report.node.0 - index));
            let strays = report.logs.iter().filter(|log| !is_replica(log.partition.0)).cloned();
            prop_assert_eq!(&plan.strays[&report.node], &strays.collect::<Vec<_>>());
        }
    }

    #[test]
    fn epochs_and_producer_ids_jump_and_each_replica_may_truncate(reports in minority()) {
        let state = Plan::new(&reports, false).unwrap().rebootstrap.unwrap().state;
        let image = state.image();
        prop_assert!(image.next_producer_id().0 > NEXT_PRODUCER.0 + 1_000_000_000);
        prop_assert!(image.brokers().all(|broker| broker.fenced && broker.epoch.0 > 1_000_000));
        prop_assert!(image.has_level(FeatureLevel::NODE_CHANGES));
        for (index, partition) in image.topic(TOPIC).unwrap().partitions() {
            let replicas = reports.iter().filter(|report| partition.replicas.contains(&report.node));
            let logs = replicas.flat_map(|report| &report.logs).filter(|log| log.partition == index);
            let written = logs.filter_map(|log| log.end).map(|end| end.epoch.0).max().unwrap_or(0);
            prop_assert!(partition.leader_epoch.0 >= written + 1_000_000);
            prop_assert!(partition.partition_epoch.0 >= 1_000_000);
            prop_assert_eq!(partition.last_unclean_epoch, partition.leader_epoch);
        }
    }

    #[test]
    fn new_reports_of_a_half_done_recovery_lead_to_its_end(reports in minority(), done in any::<[bool; 4]>()) {
        let plan = Plan::new(&reports, false).unwrap();
        let initial_voter = plan.rebootstrap.as_ref().unwrap().node;
        let mut now = vec![];
        let mut left = BTreeSet::new();
        for (report, is_done) in reports.iter().zip(done) {
            now.push(if is_done { carried_out(&plan, report) } else { report.clone() });
            prop_assert_eq!(plan.is_done(&now[now.len() - 1]), is_done);
            if !is_done { left.insert(report.node); }
        }

        let again = Plan::new(&now, false).unwrap();
        prop_assert_eq!(again.recovery, plan.recovery);
        let expected = if left.contains(&initial_voter) { plan.rebootstrap.clone() } else { None };
        prop_assert_eq!(&again.rebootstrap, &expected);
        prop_assert!(left.iter().all(|node| again.strays[node] == plan.strays[node]));
        left.remove(&initial_voter);
        prop_assert_eq!(again.joiners, left);
    }

    #[test]
    fn a_report_reads_back_and_a_truncated_one_does_not(reports in minority(), cut in any::<prop::sample::Index>()) {
        let text = reports[0].encode();
        prop_assert_eq!(&Report::decode(text.as_bytes()).unwrap(), &reports[0]);
        prop_assert!(Report::decode(&text.as_bytes()[..cut.index(text.len() - 1)]).is_err());
    }
}

#[test]
fn a_majority_with_its_logs_needs_no_recovery_unless_it_is_forced() {
    let mut reports: Vec<_> = (1..=3).map(|node| report(node, Some(copy(1, 2)), vec![])).collect();
    let plan = Plan::new(&reports, false).unwrap();
    assert!(plan.rebootstrap.is_none() && reports.iter().all(|report| plan.is_done(report)));
    assert!(Plan::new(&reports, true).unwrap().rebootstrap.is_some());
    reports[2].log_id = Uuid::max();
    assert!(Plan::new(&reports, false).unwrap().rebootstrap.is_some(), "node 3 has replaced its log");
}

#[test]
fn a_node_that_has_heard_of_a_recovery_joins_it_unless_it_is_forced_to_outdate_it() {
    let reports = [Report { heard_of: 2, ..report(1, Some(copy(9, 9)), vec![]) }];
    let plan = Plan::new(&reports, false).unwrap();
    assert_eq!((plan.recovery, plan.rebootstrap, plan.joiners), (2, None, [NodeId(1)].into()));
    let forced = Plan::new(&reports, true).unwrap();
    assert_eq!(forced.recovery, 3);
    let state = forced.rebootstrap.unwrap().state;
    let mut partitions = state.image().topic(TOPIC).unwrap().partitions();
    assert!(partitions.all(|(_, partition)| partition.leader_epoch.0 >= 3_000_000));
}

#[test]
fn an_empty_log_is_the_best_only_if_it_begins_after_the_end_of_the_others() {
    let in_sync = |start: i64| {
        let filled = report(1, Some(copy(1, 2)), vec![log(0, Some((3, 900)))]);
        let plan = Plan::new(&[filled, report(2, None, vec![log(0, Some((-1, start)))])], false).unwrap();
        plan.rebootstrap.unwrap().partitions[0].in_sync.iter().map(|node| node.0).collect::<Vec<_>>()
    };
    assert_eq!([0, 900, 901].map(in_sync), [[1], [1], [2]]);
}

#[test]
fn a_node_that_has_run_since_its_report_is_noticed_and_one_that_has_renamed_strays_is_not() {
    let reported = report(1, Some(copy(1, 2)), vec![log(0, Some((0, 5))), log(3, Some((0, 5)))]);
    let plan = Plan::new(std::slice::from_ref(&reported), false).unwrap();
    let now = |metadata, end| report(1, Some(metadata), vec![log(0, Some((0, end)))]);
    assert!(plan.is_based_on(&reported, &now(copy(1, 2), 5)));
    assert!(!plan.is_based_on(&reported, &now(copy(1, 2), 6)));
    assert!(!plan.is_based_on(&reported, &now(copy(1, 3), 5)));
}

#[test]
fn reports_that_do_not_belong_together_are_rejected() {
    let one = report(1, Some(copy(1, 2)), vec![]);
    let error = |other: Report| Plan::new(&[one.clone(), other], false).unwrap_err();
    assert_eq!(error(report(1, None, vec![])), PlanError::TwoReports { node: NodeId(1) });
    let foreign = Report { cluster_id: "d".to_owned(), ..report(2, None, vec![]) };
    assert!(matches!(error(foreign), PlanError::TwoClusters { .. }));
    let apart = MetadataCopy { initial_voters: BTreeMap::new(), ..copy(1, 2) };
    assert!(matches!(error(report(2, Some(apart), vec![])), PlanError::RecoveredApart { .. }));
    assert_eq!(error(report(2, Some(copy(1, 1)), vec![])), PlanError::Position { node: NodeId(2) });
    assert_eq!(Plan::new(&[report(2, None, vec![])], true), Err(PlanError::NoMetadata));
}

#[test]
fn the_removals_of_survivors_are_cancelled_and_those_of_lost_nodes_go_on() {
    let departures = [(NodeId(1), Departure::Stopping), (NodeId(2), Departure::Draining)].into();
    let records = vec![Record::NodeChanges(NodeChanges { departures, ..NodeChanges::default() })];
    let mut leaving = copy(1, 3);
    leaving.state.apply(3, &Batch { records }).unwrap();
    let state = Plan::new(&[report(1, Some(leaving), vec![])], false).unwrap().rebootstrap.unwrap().state;
    assert_eq!([1, 2].map(|node| state.image().is_leaving(NodeId(node))), [false, true]);
}
