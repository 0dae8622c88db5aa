//! Each check with a short history that keeps its invariant, and the step that breaks it.

use norn_core::metadata::{FlushMode, Partition, PartitionEpoch};
use norn_core::replica::{EpochEnd, ReplicaState};
use norn_log::epoch_cache::EpochCache;
use norn_node::observation::ReplicaObservation;
use norn_protocol::batch::BatchHeader;
use norn_protocol::types::{LeaderEpoch, Offset};
use norn_quorum::{Members, Observation as OfQuorum, Status};
use uuid::Uuid;

use super::*;

pub(super) fn process(node: i32) -> Process {
    Process { node: NodeId(node), incarnation: 1 }
}

fn failed(checked: Checked) -> Option<String> {
    checked.err().map(|finding| finding.checker)
}

/// A follower that has flushed the records of epoch 0 up to `end`.
fn follower(end: i64, high_watermark: i64) -> ReplicaState {
    ReplicaState {
        partition_epoch: Some(PartitionEpoch(1)),
        leads_in: None,
        last: EpochEnd { epoch: if end == 0 { LeaderEpoch::NONE } else { LeaderEpoch(0) }, end: Offset(end) },
        flushed: Offset(end),
        high_watermark: Offset(high_watermark),
        flush_mode: FlushMode::Sync,
        may_have_more: false,
        is_repairing: false,
    }
}

pub(super) fn leader(end: i64, high_watermark: i64) -> ReplicaState {
    ReplicaState { leads_in: Some(LeaderEpoch(0)), ..follower(end, high_watermark) }
}

fn show(check: &mut PartitionCheck, node: i32, state: ReplicaState) -> Option<String> {
    failed(check.observe(process(node), &ReplicaObservation::State(state), &Image::default()))
}

/// A partition that node 1 leads, with this leader epoch and partition epoch.
pub fn assignment(epoch: i32, replicas: &[i32], isr: &[i32]) -> Partition {
    Partition {
        replicas: replicas.iter().copied().map(NodeId).collect(),
        directories: vec![Uuid::nil(); replicas.len()],
        isr: isr.iter().copied().map(NodeId).collect(),
        leader: Some(NodeId(1)),
        leader_epoch: LeaderEpoch(epoch),
        partition_epoch: PartitionEpoch(epoch),
        elr: Default::default(),
        last_unclean_epoch: LeaderEpoch::NONE,
        reassignment: None,
    }
}

fn assign(check: &mut PartitionCheck, epoch: i32, isr: &[i32], elr: &[i32]) -> Option<String> {
    let partition_epoch = PartitionEpoch(epoch);
    let elr = elr.iter().copied().map(NodeId).collect();
    let partition = Partition { partition_epoch, elr, ..assignment(0, &[1, 2, 3], isr) };
    failed(check.assign(Some(Arc::new(partition)), &Image::default()))
}

/// Node 1 has written 9 records. Node 2 has 5 of them, which are committed, and node 3 has 2.
fn partition() -> PartitionCheck {
    let mut check = PartitionCheck::default();
    assert_eq!(assign(&mut check, 1, &[1, 2], &[]), None);
    let steps =
        [(1, leader(0, 0)), (1, leader(9, 0)), (2, follower(5, 0)), (3, follower(2, 0)), (1, leader(9, 5))];
    for (node, state) in steps {
        assert_eq!(show(&mut check, node, state), None);
    }
    check
}

#[test]
fn a_step_of_a_replica_fails_the_check_that_it_breaks() {
    let outdated = ReplicaState { partition_epoch: Some(PartitionEpoch(0)), ..follower(2, 0) };
    let cases = [
        (2, follower(9, 5), None),
        (1, leader(9, 6), Some("committed-prefix")),
        (1, ReplicaState { flush_mode: FlushMode::Async, ..leader(9, 6) }, None),
        (2, follower(4, 0), Some("committed-prefix")),
        (2, follower(9, 6), Some("committed-prefix")),
        (2, follower(10, 5), Some("log-matching")),
        (1, leader(8, 5), Some("log-matching")),
        (2, leader(9, 5), Some("one-leader-per-epoch")),
        (3, outdated, Some("one-leader-per-epoch")),
    ];
    for (node, state, expected) in cases {
        assert_eq!(show(&mut partition(), node, state).as_deref(), expected, "{state:?}");
    }
}

#[test]
fn only_committed_records_are_acknowledged() {
    for (first, expected) in [(4, None), (5, Some("committed-prefix"))] {
        let acknowledged = ReplicaObservation::Acknowledged(Offset(first));
        let checked = partition().observe(process(1), &acknowledged, &Image::default());
        assert_eq!(failed(checked).as_deref(), expected);
    }
}

#[test]
fn an_acknowledged_deletion_holds_on_each_electable_replica() {
    for (start, expected) in [(3, None), (2, Some("acked-electable"))] {
        let mut check = partition();
        let mut observe = |node, step| failed(check.observe(process(node), &step, &Image::default()));
        observe(1, ReplicaObservation::LogStart(Offset(3)));
        observe(2, ReplicaObservation::LogStart(Offset(start)));
        assert_eq!(observe(1, ReplicaObservation::Deleted(Offset(3))).as_deref(), expected);
        assert_eq!(assign(&mut check, 2, &[1], &[2]).as_deref(), expected);
    }
}

#[test]
fn a_former_leader_gains_records_of_its_epoch_only_from_its_last_write() {
    for (may_have_more, expected) in [(true, None), (false, Some("log-matching"))] {
        let mut check = partition();
        assert_eq!(show(&mut check, 1, ReplicaState { may_have_more, ..follower(9, 5) }), None);
        assert_eq!(show(&mut check, 1, follower(12, 5)).as_deref(), expected);
    }
}

#[test]
fn the_controller_counts_only_on_replicas_with_all_committed_records() {
    assert_eq!(assign(&mut partition(), 2, &[1], &[2]), None);
    assert_eq!(assign(&mut partition(), 2, &[1], &[3]).as_deref(), Some("committed-prefix"));
    let mut caught_up = partition();
    show(&mut caught_up, 3, follower(9, 5));
    assert_eq!(assign(&mut caught_up, 2, &[1, 2, 3], &[]).as_deref(), Some("isr-membership"));
}

#[test]
fn a_replica_that_has_lost_unsynced_records_is_electable_only_alone() {
    let unsynced =
        |end| ReplicaState { flush_mode: FlushMode::Async, flushed: Offset(0), ..follower(end, end) };
    let cases: [(&[i32], &[i32], _); 3] =
        [(&[1], &[2], Some("committed-prefix")), (&[1], &[], None), (&[2], &[], None)];
    for (isr, elr, expected) in cases {
        let mut check = partition();
        assert_eq!(show(&mut check, 2, unsynced(5)), None);
        assert_eq!(assign(&mut check, 3, isr, elr), None);
        let restarted = Process { incarnation: 2, ..process(2) };
        let checked = check.observe(restarted, &ReplicaObservation::State(unsynced(3)), &Image::default());
        assert_eq!(failed(checked).as_deref(), expected, "{isr:?} {elr:?}");
    }
}

#[test]
fn a_high_watermark_falls_only_with_an_unclean_end() {
    for (incarnation, is_intact, high_watermark, expected) in
        [(2, true, 5, None), (2, true, 4, Some("hw-monotonic")), (2, false, 0, None), (3, true, 0, None)]
    {
        let mut check = RestartCheck::default();
        let mut show = |incarnation, state| {
            let process = Process { incarnation, ..process(1) };
            failed(check.observe(process, PartitionId::default(), &state, |_| is_intact))
        };
        assert_eq!([show(1, follower(9, 2)), show(1, follower(9, 5))], [None, None]);
        assert_eq!(show(incarnation, follower(9, high_watermark)).as_deref(), expected);
    }
}

#[test]
fn a_replaced_coordinator_does_not_append() {
    let mut check = partition();
    let mut observe = |observation| failed(check.observe(process(1), &observation, &Image::default()));
    observe(ReplicaObservation::CoordinatorLoads(2));
    assert_eq!(observe(ReplicaObservation::CoordinatorAppends(2)), None);
    assert_eq!(observe(ReplicaObservation::CoordinatorAppends(1)).as_deref(), Some("one-coordinator"));
}

/// The check that fails at the last of these steps, each with its node and its second. No earlier one may fail.
fn quorum(steps: Vec<(i32, u64, OfQuorum)>) -> Option<String> {
    let mut check = QuorumCheck::new([1, 2].into());
    steps.iter().fold(None, |before, (node, at_s, observation)| {
        assert_eq!(before, None, "before {observation:?}");
        failed(check.observe(process(*node), observation, Duration::from_secs(*at_s), |_| false))
    })
}

fn status(term: u64, leader: u64) -> OfQuorum {
    OfQuorum::Status(Status { term, leader: Some(leader), commit: 7, ..Status::default() })
}

#[test]
fn a_term_has_one_leader_who_resigns_in_time() {
    assert_eq!(quorum(vec![(1, 0, status(1, 1)), (2, 0, status(1, 2))]).as_deref(), Some("raft-safety"));
    let resigns_at =
        |at_s| quorum(vec![(1, 0, status(1, 1)), (2, 10, status(2, 2)), (1, at_s, status(2, 2))]);
    assert_eq!((resigns_at(12), resigns_at(14).as_deref()), (None, Some("check-quorum")));
}

#[test]
fn an_entry_is_the_same_everywhere_and_of_the_term_of_its_decision() {
    let applied = |term, data: &'static str| OfQuorum::Applied { index: 3, term, data: data.into() };
    let after = |first, second| quorum(vec![(1, 0, first), (2, 0, second)]).is_some();
    assert!(!after(applied(1, "a"), applied(1, "a")));
    assert!(after(applied(1, "a"), applied(1, "b")) && after(applied(1, "a"), applied(2, "a")));
    let proposed = |term| OfQuorum::Proposed { term, command: "a".into() };
    assert_eq!(
        [Some(2), None, Some(1)].map(|term| after(proposed(term), applied(2, "a"))),
        [false, false, true]
    );
}

#[test]
fn a_controller_knows_what_earlier_terms_have_committed() {
    let mut check = QuorumCheck::default();
    assert_eq!(check.observe(process(1), &status(1, 1), Duration::ZERO, |_| false), Ok(()));
    assert_eq!([6, 7].map(|applied| check.controller_elected(NodeId(2), 2, applied).is_ok()), [false, true]);
}

#[test]
fn all_voters_found_one_cluster_whose_raft_ids_are_unique() {
    let bootstrapped = |nodes: &[u64], id| {
        Members::bootstrapped_with(&nodes.iter().map(|node| (*node, Uuid::from_u128(id))).collect())
    };
    let with_learner = |id| bootstrapped(&[1, 2], 1).admit(3, Uuid::from_u128(id)).unwrap().members;
    let after = |members| {
        quorum(vec![(1, 0, OfQuorum::Members(with_learner(5))), (2, 0, OfQuorum::Members(members))])
    };
    assert_eq!(after(bootstrapped(&[1, 2], 1)), None);
    assert!(
        [bootstrapped(&[1], 1), bootstrapped(&[1, 2], 2), with_learner(6)]
            .into_iter()
            .all(|members| after(members).is_some())
    );
}

#[test]
fn a_snapshot_is_not_sent_for_ever() {
    let received =
        |times| quorum((0..times).map(|_| (1, 0, OfQuorum::SnapshotReceived { index: 9 })).collect());
    assert_eq!((received(8), received(9).as_deref()), (None, Some("snapshot-installed")));
}

#[test]
fn a_replica_has_the_epochs_and_producers_of_the_batches_that_its_log_continues() {
    use norn_node::observation::DerivedObservation::{Appends, State};
    use norn_protocol::types::{ProducerEpoch, ProducerId};
    let end = |epoch, end| EpochEnd { epoch: LeaderEpoch(epoch), end: Offset(end) };
    let marker = |id| norn_protocol::batch::EndMarker {
        producer_id: ProducerId(id),
        producer_epoch: ProducerEpoch(0),
        is_commit: true,
        coordinator_epoch: LeaderEpoch(0),
    };
    let mut check = DerivedCheck::default();

    // The second leader lacks the last batch of the first.
    for (epoch, after, id) in [(0, end(-1, 0), 1), (0, end(0, 1), 2), (1, end(0, 1), 3)] {
        let epoch = LeaderEpoch(epoch);
        let batches = vec![(marker(id).batch(0), after.end)];
        check.observe(&Appends { epoch, after, batches, log_append_time: None }).unwrap();
    }

    let mut holds = |ids: [i64; 2], second_epoch_at| {
        let mut producers = norn_core::producer::ProducerTable::new();
        let mut epochs = EpochCache::default();
        for (offset, marker) in (0..).map(Offset).zip(ids.map(marker)) {
            let header = BatchHeader { base_offset: offset, ..marker.batch(0).header };
            producers.record_marker(&header, &marker, norn_core::Millis(0));
        }
        epochs.assign(LeaderEpoch(0), Offset(0));
        epochs.assign(LeaderEpoch(1), Offset(second_epoch_at));

        let start = Offset(0);
        let dense_from = Offset(0);
        let epochs = Arc::new(epochs);
        check
            .observe(&State { start, dense_from, last: end(1, 2), epochs, producers: Box::new(producers) })
            .is_ok()
    };
    assert_eq!([holds([1, 3], 1), holds([1, 2], 1), holds([1, 3], 2)], [true, false, false]);
}

#[test]
fn an_unclean_leader_declares_what_it_lacks_and_later_commits_count_again() {
    let start = |node, end| {
        let mut check = partition();
        let leader = Some(NodeId(node));
        let epoch = LeaderEpoch(1);
        let next = Partition { leader, last_unclean_epoch: epoch, ..assignment(1, &[1, 2, 3], &[node]) };
        assert_eq!(failed(check.assign(Some(Arc::new(next)), &Image::default())), None);
        let state = ReplicaState { leads_in: Some(epoch), ..follower(end, 0) };
        let declared = check.unclean_start(NodeId(node), &ReplicaObservation::State(state), || false);
        assert_eq!(show(&mut check, node, state), None);
        let ahead = ReplicaState { high_watermark: Offset(end + 1), ..state };
        assert_eq!(show(&mut check, node, ahead).as_deref(), Some("committed-prefix"));
        declared
    };
    assert_eq!([start(2, 5), start(3, 2)], [Some((Offset(5), false)), Some((Offset(0), true))]);
}

#[test]
fn a_former_leader_that_is_elected_again_keeps_only_what_both_branches_share() {
    let elect = |check: &mut PartitionCheck, node: i32, epoch: i32, log: ReplicaState| {
        let next = assignment(epoch, &[1, 2, 3], &[node]);
        let next = Partition { leader: Some(NodeId(node)), last_unclean_epoch: LeaderEpoch(epoch), ..next };
        assert_eq!(failed(check.assign(Some(Arc::new(next)), &Image::default())), None);
        let state = ReplicaState { leads_in: Some(LeaderEpoch(epoch)), ..log };
        check.unclean_start(NodeId(node), &ReplicaObservation::State(state), || false)
    };
    let mut check = partition();
    assert_eq!(show(&mut check, 3, follower(2, 2)), None);
    assert_eq!(elect(&mut check, 3, 1, follower(2, 2)), Some((Offset(2), true)));

    let begun = ReplicaState { leads_in: Some(LeaderEpoch(1)), ..follower(2, 2) };
    let last = EpochEnd { epoch: LeaderEpoch(1), end: Offset(4) };
    let written = ReplicaState { leads_in: begun.leads_in, last, ..follower(4, 4) };
    for (node, state) in [(3, begun), (3, written), (1, follower(9, 5))] {
        assert_eq!(show(&mut check, node, state), None);
    }
    assert_eq!(elect(&mut check, 1, 2, follower(9, 5)), Some((Offset(2), true)));

    // A leader that has written nothing has not missed its own election.
    let mut check = partition();
    assert_eq!(elect(&mut check, 3, 1, follower(2, 0)), Some((Offset(0), true)));
    assert_eq!(show(&mut check, 3, begun), None);
    assert_eq!(elect(&mut check, 3, 2, follower(2, 2)), Some((Offset(2), false)));
}
