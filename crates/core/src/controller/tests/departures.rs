//! Removals of nodes and balances, from the operator's request to their end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use proptest::prelude::*;

use super::reassignment::reassign;
use super::*;
use crate::metadata::MoveWait;
use crate::nodes::{
    DefaultFactor, Layout, MOVES_PER_BROKER, Mover, Objective, Roster, Step, Usage, UsageReport,
    blocked_removals, check_removal, next_steps, plan, unmet_defaults,
};

fn change(request: NodeRequest) -> Request {
    Request::ChangeNodes(request)
}

fn remove(node: i32) -> Request {
    change(NodeRequest::Remove { node: NodeId(node) })
}

/// A cluster whose brokers do what the metadata ask for, and the controller's task that continues changes of nodes.
struct World {
    cluster: Cluster,
    roster: Roster,
    mover: Mover,
    usage: Usage,
    now: Instant,
}

impl World {
    /// A topic with three replicas on brokers 1 to 3. All brokers vote.
    fn new(brokers: i32, partitions: i32) -> World {
        let mut cluster = Cluster::with_brokers(3);
        cluster.ask(form(FeatureLevel::LOWEST_SERVED));
        cluster
            .create(CreatableTopic { partitions, replication_factor: 3, id: id(1), ..plain("orders") })
            .unwrap();
        for node in 4..=brokers {
            let _ = cluster.start(register(node, node as u128));
        }
        let members: BTreeSet<NodeId> = (1..=brokers).map(NodeId).collect();
        let roster = Roster { voters: members.clone(), members, controller: None };
        #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
        let now = Instant::now();
        World { cluster, roster, mover: Mover::default(), usage: Usage::default(), now }
    }

    fn replicas(&self) -> Vec<usize> {
        self.cluster
            .image()
            .brokers()
            .map(|broker| self.cluster.image().replicas_on(broker.node).all)
            .collect()
    }

    fn moving(&self) -> usize {
        self.cluster.image().reassignments().count()
    }

    /// A second passes, and the task takes the steps that are due.
    fn supervise(&mut self) {
        self.now += Duration::from_secs(1);
        let image = self.cluster.image().clone();
        if self.mover.needs_plan(&image, self.now) {
            self.mover.update_plan(&image, &self.usage, self.now);
        }
        if let Some(request) = self.mover.next_request(&image, self.now) {
            self.cluster.ask(change(request));
        }
        for (node, step) in next_steps(self.cluster.image(), &self.roster) {
            match step {
                Step::Demote => {
                    self.roster.voters.remove(&node);
                }
                Step::EndMembership => {
                    self.roster.members.remove(&node);
                }
                Step::Ask(request) => assert_eq!(self.cluster.ask(change(request)), Response::Done),
            }
        }
        invariants::check_image(self.cluster.image());
        assert_eq!(State::restore(self.cluster.state.snapshot(1 << 20)).unwrap(), self.cluster.state);
    }

    /// Replicas catch up, leaders hand over, and dismissed brokers stop.
    fn work(&mut self) {
        let image = self.cluster.image().clone();
        for (index, partition) in image.topic(id(1)).unwrap().partitions() {
            let mut isr = partition.replicas.clone();
            isr.retain(|node| image.is_eligible(partition, *node));
            if image.move_wait(partition, 1) == Some(MoveWait::Handover) {
                isr.retain(|node| partition.isr.contains(node) && Some(*node) != partition.leader);
            } else if partition.leader.is_none() || isr.len() == partition.isr.len() {
                continue;
            }
            self.cluster.ask(Request::AlterPartition {
                topic: id(1),
                partition: index,
                leader_epoch: partition.leader_epoch,
                partition_epoch: partition.partition_epoch,
                isr: isr.into_iter().map(|node| (node, image.broker(node).unwrap().epoch)).collect(),
            });
        }
        for broker in image.brokers().filter(|broker| image.is_stopping(broker.node)) {
            self.cluster.ask(end_shutdown(broker.node.0, broker.epoch.0));
        }
    }

    fn finish(&mut self) {
        for _ in 0..200 {
            self.supervise();
            self.work();
            if !self.cluster.image().node_changes().is_under_way() && self.moving() == 0 {
                return;
            }
        }
        panic!("no end: {:?}", self.cluster.image().node_changes());
    }

    fn refusal(&self, node: i32) -> NodeError {
        check_removal(self.cluster.image(), &self.roster, &Usage::default(), NodeId(node)).unwrap_err()
    }
}

#[test]
fn a_removal_moves_a_few_replicas_at_a_time_and_then_ends_vote_registration_and_membership() {
    let mut world = World::new(4, 12);
    assert_eq!(world.cluster.ask(remove(1)), Response::Done);
    world.supervise();
    world.supervise();
    assert_eq!((world.moving(), world.roster.voters.len()), (MOVES_PER_BROKER, 4));
    world.finish();
    assert_eq!((world.replicas(), world.cluster.image().broker(NodeId(1))), (vec![12; 3], None));
    assert_eq!((world.roster.voters.len(), world.roster.members.len()), (3, 3));
    world.cluster.start(register(1, 100));
    assert!(!world.cluster.image().is_leaving(NodeId(1)), "the id is free again");
}

#[test]
fn a_leaving_broker_gets_no_replicas_also_after_a_restart() {
    let mut world = World::new(4, 1);
    world.cluster.ask(remove(4));
    world.cluster.start(register(4, 40));
    world.cluster.create(CreatableTopic { partitions: 8, replication_factor: 3, ..plain("later") }).unwrap();
    assert_eq!(world.replicas(), [9, 9, 9, 0]);
    assert_eq!(code(world.cluster.assign("manual", 2, &[&[4]])), ErrorCode::InvalidReplicaAssignment);
    assert_eq!(code(world.cluster.item(reassign(1, Some(&[4]), true))), ErrorCode::InvalidReplicaAssignment);
}

#[test]
fn an_unsafe_removal_is_refused() {
    let mut world = World::new(4, 3);
    assert!(matches!(world.refusal(9), NodeError::Unknown { .. }));
    world.cluster.fence(4);
    assert!(matches!(world.refusal(1), NodeError::Stranded { .. }));
    world.cluster.fence(3);
    assert!(matches!(world.refusal(1), NodeError::NoMajority { .. }));
    world.roster.voters = BTreeSet::from([NodeId(1)]);
    assert!(matches!(world.refusal(1), NodeError::LastVoter { .. }));
    world.cluster.ask(remove(4));
    assert!(
        world
            .cluster
            .fail(remove(3))
            .message
            .contains("topic orders has 3 replicas and 2 broker(s) would remain")
    );
    assert!(
        world
            .cluster
            .fail(change(NodeRequest::RemoveEmpty { node: NodeId(3) }))
            .message
            .contains("3 replica(s)")
    );
}

#[test]
fn a_removal_is_blocked_only_while_it_waits_for_more_than_copies() {
    let blocked = |world: &World| blocked_removals(world.cluster.image(), &world.roster, &Usage::default());
    let mut world = World::new(4, 12);
    world.cluster.ask(remove(1));
    world.supervise();
    assert!(world.moving() > 0 && blocked(&world).is_empty());
    world.cluster.fence(4);
    let reasons = &blocked(&world)[&NodeId(1)];
    assert!(reasons.contains("broker 4 is down") && reasons.contains("start another one"), "{reasons}");
    world.cluster.ask(change(NodeRequest::CancelRemoval { node: NodeId(1) }));
    assert!(blocked(&world).is_empty());
}

#[test]
fn a_removal_warns_of_the_topics_that_the_remaining_brokers_cannot_hold() {
    let world = World::new(4, 1);
    let warnings = |replicas, topic| {
        let factor = DefaultFactor { setting: "factor", replicas, topic };
        unmet_defaults(world.cluster.image(), NodeId(4), &[factor]).len()
    };
    assert_eq!([warnings(3, None), warnings(4, None)], [0, 1]);
    assert_eq!([warnings(4, Some("orders")), warnings(4, Some("later"))], [0, 1]);
}

#[test]
fn a_cancellation_takes_back_the_planned_moves_only() {
    let mut world = World::new(4, 12);
    world.cluster.item(reassign(1, Some(&[2, 3, 4]), false)).unwrap();
    world.cluster.ask(remove(1));
    world.supervise();
    let late = plan(&Layout::of(world.cluster.image(), &Usage::default()), Objective::Evacuate).moves;
    assert_eq!((world.moving(), late.len()), (1 + MOVES_PER_BROKER, 11 - MOVES_PER_BROKER));
    world.cluster.ask(change(NodeRequest::CancelRemoval { node: NodeId(1) }));
    world.cluster.ask(change(NodeRequest::Move { moves: late }));
    assert_eq!(world.moving(), 1);
    world.finish();
    assert_eq!(world.replicas(), [11, 12, 12, 1]);
}

#[test]
fn a_stopping_broker_keeps_its_registration_until_it_is_fenced_and_cannot_return() {
    let mut world = World::new(4, 1);
    let node = NodeId(4);
    world.cluster.ask(change(NodeRequest::RemoveEmpty { node }));
    world.cluster.ask(change(NodeRequest::Unregister { node }));
    assert!(world.cluster.image().is_alive(node));
    assert_eq!(
        world.cluster.fail(change(NodeRequest::CancelRemoval { node })),
        Failure::from(NodeError::TooLate { node })
    );
    world.cluster.ask_for(header(4, 4, 0, 0), end_shutdown(4, 4));

    // The broker itself asks, as the controller that it may have been.
    world.cluster.ask_for(header(4, 4, 1, 0), change(NodeRequest::Unregister { node }));
    assert_eq!(world.cluster.fail(register(4, 40)), Failure::from(NodeError::Leaving { node }));
    world.finish();
}

#[test]
fn the_settings_of_a_broker_end_with_its_registration() {
    let mut world = World::new(4, 1);
    for node in [3, 4] {
        let edits = vec![edit("each", ConfigOp::Set, Some("2"))];
        world.cluster.item(alter(ConfigTarget::Broker(NodeId(node)), Wanted::Edited(edits))).unwrap();
    }
    world.cluster.ask(remove(4));
    world.finish();
    assert_eq!(
        [3, 4].map(|node| world.cluster.image().broker_configs(NodeId(node)).is_some()),
        [true, false]
    );
}

#[test]
fn a_move_to_a_broker_that_has_died_gets_another_target() {
    let mut world = World::new(5, 12);
    world.cluster.ask(remove(1));
    world.supervise();
    world.cluster.fence(4);
    world.finish();
    assert_eq!(world.replicas(), [12, 12, 0, 12]);
}

#[test]
fn a_balance_fills_a_new_broker_and_a_late_end_does_not_end_the_next() {
    let mut world = World::new(4, 12);
    world.cluster.ask(change(NodeRequest::Balance));
    world.supervise();
    world.cluster.ask(change(NodeRequest::CancelBalance));
    assert_eq!(world.replicas(), [12, 12, 12, 0]);
    world.cluster.ask(change(NodeRequest::Balance));
    world.cluster.ask(change(NodeRequest::EndBalance { balances: 1 }));
    world.finish();
    assert_eq!(world.replicas(), [9; 4]);
}

proptest! {
    #![proptest_config(norn_test_size::config(64))]
    #[test]
    fn a_balance_ends_and_copies_no_partition_twice_however_the_sizes_change(
        sizes in prop::collection::vec(prop::collection::vec(1..100_000_000_u64, 10), 2..8),
    ) {
        let mut world = World::new(5, 10);
        world.cluster.ask(change(NodeRequest::Balance));
        let mut targets: BTreeMap<PartitionIndex, BTreeSet<BTreeSet<NodeId>>> = BTreeMap::new();
        for (round, sizes) in sizes.iter().cycle().enumerate() {
            if world.cluster.image().node_changes().balance != crate::metadata::Balance::Running {
                break;
            }
            prop_assert!(round < 50);
            let ids = (0..).map(|index| PartitionId::new(id(1), PartitionIndex(index)));
            let report = UsageReport { logs: ids.zip(sizes.iter().copied()).collect(), ..UsageReport::default() };
            world.usage = Usage((1..=5).map(|node| (NodeId(node), report.clone())).collect());

            let before = world.cluster.image().clone();
            world.supervise();
            for (index, partition) in world.cluster.image().topic(id(1)).unwrap().partitions() {
                let target: BTreeSet<NodeId> = partition.target().iter().copied().collect();
                let former = before.partition(PartitionId::new(id(1), index)).unwrap().target();
                if former.iter().any(|node| !target.contains(node)) {
                    targets.entry(index).or_default().insert(target);
                }
            }
            world.work();
        }
        prop_assert!(targets.values().all(|targets| targets.len() == 1), "{targets:?}");
        prop_assert_eq!(world.replicas(), [6; 5]);
    }

    #[test]
    fn removals_and_balances_end_whatever_happens_meanwhile(
        events in prop::collection::vec((0..12_u8, 1..=6_i32), 0..40),
    ) {
        let mut world = World::new(6, 10);
        for (incarnation, (event, node)) in (100..).zip(events) {
            let image = world.cluster.image();
            let may_run = image.broker(NodeId(node)).is_some() && !image.is_stopping(NodeId(node));
            match event {
                0 if may_run => { let _ = world.cluster.ask(remove(node)); },
                1 => { let _ = world.cluster.ask(change(NodeRequest::CancelRemoval { node: NodeId(node) })); },
                2 => { let _ = world.cluster.ask(change(NodeRequest::Balance)); },
                3 => { let _ = world.cluster.ask(change(NodeRequest::CancelBalance)); },
                4 if may_run => world.cluster.fence(node),
                5 if may_run => { let _ = world.cluster.start(register(node, incarnation)); },
                6 => {
                    world.cluster.elect();
                    world.mover = Mover::default();
                }
                7 | 8 => world.work(),
                _ => world.supervise(),
            }
        }

        let image = world.cluster.image().clone();
        for broker in image.brokers().filter(|broker| broker.fenced && !image.is_stopping(broker.node)) {
            world.cluster.start(register(broker.node.0, 1_000));
        }
        world.finish();
        prop_assert_eq!(world.replicas().iter().sum::<usize>(), 30);
        for (node, _) in image.node_changes().leaving() {
            prop_assert!(world.cluster.image().broker(node).is_none() && !world.roster.members.contains(&node));
        }
    }
}
