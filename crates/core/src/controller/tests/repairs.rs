//! Repairs of the placement, and drains.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use proptest::prelude::*;

use super::reassignment::reassign;
use super::*;
use crate::health::Subject;
use crate::metadata::MoveWait;
use crate::nodes::{
    InternalFactors, MOVES_PER_BROKER, Mover, PlacementScan, REPAIR_DELAY, Usage, UsageReport,
};
use crate::throttle::{Limit, REPAIR_RATE, Rates, Sources};
use crate::txn::TRANSACTION_STATE_TOPIC;

/// A cluster whose brokers copy what the metadata asks for, with the supervisor's decisions.
struct World {
    cluster: Cluster,
    mover: Mover,
    /// The settings that each broker reports.
    settings: InternalFactors,
    now: Instant,
    incarnations: u128,
    plans: usize,
}

impl World {
    /// Brokers from 1 on, with a letter for each one's rack. The controller is dedicated, with a default factor of 3.
    fn new(level: FeatureLevel, racks: &str) -> World {
        let config =
            ControllerConfig { default_replication_factor: 3, caps_default_replicas: true, ..settings() };
        let mut cluster = Cluster::with(config);
        cluster.ask(form(level));
        #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
        let now = Instant::now();
        let settings = InternalFactors::unstated();
        let mut world = World { cluster, mover: Mover::default(), settings, now, incarnations: 0, plans: 0 };
        for (rack, node) in racks.chars().zip(1..) {
            world.start(node, rack);
        }
        world
    }

    fn start(&mut self, node: i32, rack: char) {
        self.incarnations += 1;
        let registration = registration(node, self.incarnations, &[100 + node as u128]);
        self.cluster.start(Request::RegisterBroker(Registration { rack: Some(rack.into()), ..registration }));
    }

    fn create(&mut self, topic: u128, name: &str, partitions: i32, replication_factor: i16, min_isr: &str) {
        let configs = [("cleanup.policy", "compact"), (MIN_INSYNC_REPLICAS, min_isr)];
        let configs = configs.map(|(name, value)| (name.to_owned(), Some(value.to_owned()))).into();
        self.cluster
            .create(CreatableTopic { id: id(topic), partitions, replication_factor, configs, ..plain(name) })
            .unwrap();
    }

    /// A second passes, and the supervisor takes the steps that are due.
    fn supervise(&mut self) {
        self.now += Duration::from_secs(1);
        let image = self.cluster.image().clone();
        if !self.mover.has_work(&image, self.now) {
            return;
        }
        if self.mover.needs_plan(&image, self.now) {
            let report = UsageReport { internal: self.settings.clone(), ..UsageReport::default() };
            let running = image.brokers().filter(|broker| broker.is_active());
            let usage = Usage(running.map(|broker| (broker.node, report.clone())).collect());
            self.mover.update_plan(&image, &usage, self.now);
            self.plans += 1;
        }
        if let Some(change) = self.mover.next_min_isr(&image, self.now) {
            self.cluster.item(change.request()).unwrap();
        } else if let Some(request) = self.mover.next_request(&image, self.now) {
            self.cluster.ask(Request::ChangeNodes(request));
        }
    }

    /// Replicas catch up, and leaders hand over.
    fn copy(&mut self) {
        let image = self.cluster.image().clone();
        for topic in image.topics() {
            for (index, partition) in topic.partitions() {
                let mut isr = partition.replicas.clone();
                isr.retain(|node| image.is_eligible(partition, *node));
                if image.move_wait(partition, image.min_insync_replicas_of(topic.id))
                    == Some(MoveWait::Handover)
                {
                    isr.retain(|node| partition.isr.contains(node) && Some(*node) != partition.leader);
                } else if partition.leader.is_none() || isr.len() == partition.isr.len() {
                    continue;
                }
                self.cluster.ask(Request::AlterPartition {
                    topic: topic.id,
                    partition: index,
                    leader_epoch: partition.leader_epoch,
                    partition_epoch: partition.partition_epoch,
                    isr: isr.into_iter().map(|node| (node, image.broker(node).unwrap().epoch)).collect(),
                });
            }
        }
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.supervise();
            self.copy();
        }
    }

    fn replicas(&self, topic: u128) -> BTreeSet<i32> {
        self.cluster.partition(topic, 0).target().iter().map(|node| node.0).collect()
    }

    fn min_isr(&self, topic: u128) -> usize {
        self.cluster.image().min_insync_replicas_of(id(topic))
    }

    fn issues(&self) -> Vec<(Subject, usize)> {
        let mut scan = PlacementScan::default();
        scan.update(self.cluster.image(), &self.settings);
        scan.issues().iter().map(|issue| (issue.subject, issue.count)).collect()
    }

    fn change(&mut self, request: NodeRequest) {
        assert_eq!(self.cluster.ask(Request::ChangeNodes(request)), Response::Done);
    }
}

#[test]
fn a_topic_from_an_outage_accepts_writes_and_gets_its_rack_later_with_few_throttled_moves() {
    let mut world = World::new(FeatureLevel::HIGHEST, "aab");
    world.cluster.fence(3);
    world.create(1, "t", 10, 2, "2");
    assert_eq!(world.cluster.partition(1, 0).isr.len(), 2);
    world.run(20);
    assert_eq!((world.issues(), world.plans), (vec![(Subject::SharedRacks, 10)], 0));

    let rate = |world: &World| {
        let rates = Rates::between(world.cluster.image(), &ConfigMap::new(), NodeId(1), NodeId(3));
        rates.of(Limit::MoveOut, Sources::default())
    };
    world.start(3, 'b');
    world.run(REPAIR_DELAY.as_secs());
    assert_eq!((world.plans, rate(&world)), (0, u64::MAX));
    world.supervise();
    world.supervise();
    assert_eq!(
        (world.cluster.image().reassignments().count(), rate(&world)),
        (MOVES_PER_BROKER, REPAIR_RATE)
    );

    world.run(20);
    assert_eq!((world.issues(), world.plans, rate(&world)), (vec![], 1, u64::MAX));
    assert!(!world.mover.has_work(world.cluster.image(), world.now));
}

#[test]
fn manual_and_older_assignments_are_only_reported_until_a_balance() {
    let mut world = World::new(FeatureLevel::LOWEST_SERVED, "aa");
    world.create(1, "older", 1, 2, "1");
    world.create(2, "__consumer_offsets", 1, 2, "1");
    world.settings.0[0].factor = Some(2);
    let upgrade =
        Upgrade { level: 9, voters: BTreeSet::new(), exempt: BTreeSet::new(), validate_only: false };
    world.cluster.ask(Request::Upgrade(upgrade));
    world.cluster.assign("assigned", 3, &[&[1, 2]]).unwrap();
    world.create(4, "reassigned", 1, 1, "1");
    world.cluster.item(reassign(4, Some(&[1, 2]), true)).unwrap();
    world.start(3, 'b');
    world.run(20);
    assert_eq!(world.issues(), [(Subject::SharedRacks, 4)]);
    assert_eq!(world.cluster.image().replicas_on(NodeId(3)).all, 0);

    world.change(NodeRequest::Balance);
    world.run(20);
    assert_eq!(world.issues(), []);
    for topic in world.cluster.image().topics() {
        assert_eq!(**topic.wanted_placement().unwrap(), crate::metadata::WantedPlacement::with_factor(2));
    }
}

#[test]
fn a_cancelled_repair_does_not_begin_again() {
    for level in [FeatureLevel::LOWEST_SERVED, FeatureLevel::HIGHEST] {
        let mut world = World::new(level, "a");
        world.create(1, "__consumer_offsets", 1, 1, "1");
        world.start(2, 'a');
        world.run(REPAIR_DELAY.as_secs());
        world.supervise();
        assert_eq!(world.replicas(1), [1, 2].into());
        world.cluster.item(reassign(1, None, true)).unwrap();
        if level == FeatureLevel::HIGHEST {
            world.mover = Mover::default();
        }
        world.run(200);
        assert_eq!((world.replicas(1), world.issues()), ([1].into(), vec![(Subject::ShortInternalTopic, 1)]));
        assert!(world.plans < 12, "{} plans", world.plans);
    }
}

#[test]
fn an_internal_topic_grows_before_its_min_isr_rises_and_a_removal_lowers_both() {
    let mut world = World::new(FeatureLevel::LOWEST_SERVED, "a");
    world.create(1, TRANSACTION_STATE_TOPIC, 6, 1, "1");
    world.start(2, 'a');
    world.start(3, 'a');
    for _ in 0..20 {
        world.supervise();
    }
    assert_eq!((world.replicas(1), world.min_isr(1)), ([1, 2, 3].into(), 1));
    world.run(10);
    assert_eq!((world.issues(), world.min_isr(1)), (vec![], 2));

    world.change(NodeRequest::Remove { node: NodeId(1) });
    world.supervise();
    assert_eq!((world.replicas(1), world.min_isr(1)), ([1, 2, 3].into(), 1));
    world.run(10);
    assert_eq!((world.replicas(1), world.cluster.image().replicas_on(NodeId(1)).all), ([2, 3].into(), 0));

    world.change(NodeRequest::CancelRemoval { node: NodeId(1) });
    world.run(20);
    assert_eq!((world.replicas(1), world.min_isr(1)), ([1, 2, 3].into(), 2));

    // An operator lowers the minimum during an outage.
    world.cluster.fence(3);
    let lowered = edit(MIN_INSYNC_REPLICAS, ConfigOp::Set, Some("1"));
    world.cluster.item(alter_topic(TRANSACTION_STATE_TOPIC, &[lowered])).unwrap();
    world.run(20);
    assert_eq!(world.min_isr(1), 1);
    world.start(3, 'a');
    world.run(20);
    assert_eq!(world.min_isr(1), 2);
}

#[test]
fn no_repair_begins_while_the_last_older_broker_is_down_for_its_upgrade() {
    let mut world = World::new(FeatureLevel::LOWEST_SERVED, "a");
    world.create(1, "__consumer_offsets", 1, 1, "1");
    let features = FeatureLevel::LOWEST_SERVED.and_below();
    world.cluster.start(Request::RegisterBroker(Registration { features, ..registration(3, 100, &[103]) }));
    world.cluster.fence(3);
    world.start(2, 'a');
    world.run(20);
    assert_eq!(world.replicas(1), [1].into());

    world.start(3, 'a');
    world.run(20);
    assert_eq!(world.replicas(1), [1, 2, 3].into());
}

#[test]
fn an_internal_topic_stays_if_its_factor_is_stated_or_a_broker_reports_no_settings() {
    let mut stated = InternalFactors::unstated();
    stated.0[0].factor = Some(1);
    for settings in [stated, InternalFactors::default()] {
        let mut world = World::new(FeatureLevel::LOWEST_SERVED, "a");
        world.settings = settings;
        world.create(1, "__consumer_offsets", 1, 1, "1");
        world.start(2, 'a');
        world.run(20);
        assert!(world.plans > 0);
        assert_eq!(world.replicas(1), [1].into());
    }
}

#[test]
fn only_a_default_factor_follows_the_brokers_and_an_operator_may_change_it() {
    let mut world = World::new(FeatureLevel::HIGHEST, "a");
    world.create(1, "default", 2, -1, "1");
    world.create(2, "stated", 1, 1, "1");
    world.create(3, "lowered", 1, -1, "1");
    world.start(2, 'a');
    world.run(10);
    world.cluster.item(reassign(3, Some(&[1]), true)).unwrap();
    world.start(3, 'a');
    world.run(10);
    assert_eq!(([1, 2, 3].map(|topic| world.replicas(topic).len()), world.issues()), ([3, 1, 1], vec![]));

    world.change(NodeRequest::Remove { node: NodeId(1) });
    world.run(10);
    assert_eq!(world.replicas(1), [2, 3].into());
    world.cluster.item(reassign(2, Some(&[2, 3]), true)).unwrap();
    let refusal = world.cluster.fail(Request::ChangeNodes(NodeRequest::Remove { node: NodeId(2) }));
    assert!(refusal.message.contains("topic stated has 2 replicas"), "{refusal}");
}

#[test]
fn a_scan_reads_only_the_partitions_that_have_changed() {
    let mut world = World::new(FeatureLevel::HIGHEST, "abc");
    world.create(1, "large", 500, 3, "1");
    let mut scan = PlacementScan::default();
    let mut read = |world: &World| scan.update(world.cluster.image(), &world.settings);
    assert_eq!([read(&world), read(&world)], [500, 0]);
    world.cluster.ask(lost(1, 3, 3));
    world.create(2, "small", 2, 3, "1");
    assert_eq!(read(&world), 3);
}

#[test]
fn a_drained_broker_leads_only_where_no_other_can_also_after_a_restart() {
    let node = NodeId(1);
    let mut old = World::new(FeatureLevel::LOWEST_SERVED, "a");
    assert!(
        old.cluster
            .fail(Request::ChangeNodes(NodeRequest::Drain { node }))
            .message
            .contains("feature level 9")
    );

    let mut world = World::new(FeatureLevel::HIGHEST, "aaa");
    world.cluster.assign("before", 1, &[&[1, 2, 3]]).unwrap();
    world.change(NodeRequest::Drain { node });
    let partitions = vec![(PartitionId::new(id(1), PartitionIndex(0)), PartitionEpoch(0))];
    let handover = ReachRequest::HandOver { partitions, successors: nodes(&[1, 2, 3]) };
    world.cluster.ask(Request::Tier(TierRequest::Reach(handover)));
    assert_eq!(world.cluster.led(1), (Some(2), 1, 1, vec![1, 2, 3]));
    world.cluster.assign("after", 2, &[&[1, 2]]).unwrap();
    assert_eq!(world.cluster.led(2).0, Some(2));

    world.start(1, 'a');
    world.copy();
    let partitions = vec![PartitionId::new(id(1), PartitionIndex(0))];
    let elect = Request::ElectLeaders { election: Election::Preferred, partitions, drained: None };
    assert_eq!(code(world.cluster.item(elect.clone())), ErrorCode::PreferredLeaderNotAvailable);
    world.cluster.fence(2);
    assert_eq!([1, 2].map(|topic| world.cluster.led(topic).0), [Some(3), Some(1)]);

    world.change(NodeRequest::Undrain { node });
    world.cluster.item(elect).unwrap();
    assert_eq!(world.cluster.led(1).0, Some(1));
}

proptest! {
    #![proptest_config(norn_test_size::config(32))]

    #[test]
    fn repairs_converge_and_no_replica_returns_whatever_happens_meanwhile(
        racks in "[abc]{5}",
        events in prop::collection::vec((0..8_u8, 1..=5_i32), 0..25),
    ) {
        let rack = |node: i32| char::from(racks.as_bytes()[node as usize - 1]);
        let mut world = World::new(FeatureLevel::HIGHEST, &racks[..2]);
        let mut scan = PlacementScan::default();
        let mut present = BTreeSet::new();
        let mut gone = BTreeSet::new();
        let recovery = (1..=5).map(|node| (0, node)).chain([(7, 1); 15]);
        for (topic, (event, node)) in (1..).zip(events.into_iter().chain(recovery)) {
            match event {
                0 => world.start(node, rack(node)),
                1 if node > 1 && world.cluster.image().is_alive(NodeId(node)) => world.cluster.fence(node),
                2 => world.create(topic, &format!("t{topic}"), 2, -1, "2"),
                3 => world.create(topic, &format!("t{topic}"), 2, 2, "2"),
                4 => world.mover = Mover::default(),
                5 => {
                    for _ in 0..7 {
                        world.supervise();
                    }
                }
                _ => world.run(7),
            }

            let mut replicas = BTreeSet::new();
            for topic in world.cluster.image().topics() {
                for (index, partition) in topic.partitions() {
                    replicas.extend(partition.original().iter().map(|node| (topic.id, index, *node)));
                }
            }
            gone.extend(present.difference(&replicas).copied());
            prop_assert!(gone.is_disjoint(&replicas));
            present = replicas;

            scan.update(world.cluster.image(), &world.settings);
            let issues: Vec<_> = scan.issues().iter().map(|issue| (issue.subject, issue.count)).collect();
            prop_assert_eq!(issues, world.issues());
        }
        prop_assert_eq!(world.issues(), vec![]);
        prop_assert!(!world.mover.has_work(world.cluster.image(), world.now));
    }
}
