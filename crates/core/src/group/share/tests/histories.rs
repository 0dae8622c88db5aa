//! Random histories: members come and go, topics change, and operators reset and delete. Meanwhile appends and calls fail,
//! responses get lost, and coordinators change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use norn_protocol::types::{ErrorCode, PartitionIndex};
use proptest::prelude::*;

use super::rig::{GROUP, Rig, alter, delete_group, delete_offsets, heartbeat};
use crate::assignor::Assignment;
use crate::group::share::ShareResponse;
use crate::group::{Response, Slot, Topics};

const MEMBERS: [&str; 3] = ["a", "b", "c"];
const TOPICS: [&str; 2] = ["x", "y"];
const SUBSCRIPTIONS: [&[&str]; 3] = [&["x"], &["y"], &TOPICS];

#[derive(Default)]
struct Client {
    epoch: i32,
    subscription: usize,
    /// Whether the coordinator has confirmed the subscription.
    is_known: bool,
    assignment: Arc<Assignment>,
    pending: Option<Slot>,
}

struct World {
    rig: Rig,
    clients: [Client; 3],
    /// The requests of operators that have no reply yet.
    commands: BTreeSet<Slot>,
}

impl World {
    fn act(&mut self, kind: u8, choice: usize) {
        let member = choice % 3;
        let topic = TOPICS[choice % 2];
        let topic_id = self.rig.topics.id_of(topic).unwrap_or_default();
        match kind {
            0..=4 => self.send(member, false),
            5..=7 => self.send(member, true),
            8 if self.clients[member].pending.is_none() => {
                self.clients[member].subscription = choice / 3 % 3;
                self.clients[member].is_known = false;
            }
            9..=15 => self.rig.end_append(Ok(())),
            16 => self.rig.end_append(Err(ErrorCode::NotEnoughReplicas)),
            17..=18 => self.rig.run_job(),
            19..=21 => self.rig.end_call(usize::MAX),
            22 => self.rig.end_call(choice % 3),
            23 => self.rig.fail_over(choice.is_multiple_of(2)),
            24..=25 => self.rig.pass(Duration::from_secs([0, 1, 6, 50][choice % 4])),
            26 => {
                self.rig.set_topic(topic, (choice / 2 % 5) as u32);
            }
            27 => self.commands.extend([self.rig.submit(alter(topic_id, 0, 5))]),
            28 => self.commands.extend([self.rig.submit(delete_offsets(topic_id))]),
            29 => self.commands.extend([self.rig.submit(delete_group)]),
            _ => {}
        }
        self.receive(choice.is_multiple_of(7));
    }

    fn send(&mut self, member: usize, leaves: bool) {
        let client = &mut self.clients[member];
        if client.pending.is_none() {
            let topics =
                (client.epoch == 0 || !client.is_known).then_some(SUBSCRIPTIONS[client.subscription]);
            client.pending = Some(self.rig.submit(heartbeat(
                MEMBERS[member],
                if leaves { -1 } else { client.epoch },
                topics,
            )));
        }
    }

    fn receive(&mut self, loses: bool) {
        for (slot, response) in std::mem::take(&mut self.rig.replies) {
            let Response::Share(ShareResponse::Heartbeat(reply)) = response else {
                assert!(self.commands.remove(&slot));
                continue;
            };
            let client = self.clients.iter_mut().find(|client| client.pending == Some(slot)).unwrap();
            client.pending = None;
            match reply.map_err(|refusal| refusal.code) {
                _ if loses => {}
                Ok(reply) if reply.member_epoch > 0 => {
                    client.epoch = reply.member_epoch;
                    client.is_known = true;
                    client.assignment = reply.assignment.unwrap_or_else(|| client.assignment.clone());
                }
                Ok(_)
                | Err(
                    ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId | ErrorCode::GroupIdNotFound,
                ) => {
                    client.epoch = 0;
                    client.assignment = Arc::default();
                }
                Err(_) => {}
            }
        }
        let members = self.rig.core.describe_share_group(GROUP).map_or(vec![], |group| group.members);
        for (topic_id, partitions) in members.iter().flat_map(|member| member.current.partitions.iter()) {
            assert!(
                partitions.iter().all(|partition| self.rig.start_offset(*topic_id, partition.0).is_some()),
                "no state"
            );
        }
    }

    fn round(&mut self, leaves: bool) {
        self.rig.pass(Duration::from_secs(1));
        for member in 0..MEMBERS.len() {
            self.send(member, leaves);
            self.rig.complete();
            self.receive(false);
        }
    }

    fn check_assignments(&self) {
        let mut assigned = BTreeMap::<_, BTreeSet<PartitionIndex>>::new();
        let mut wanted = BTreeMap::new();
        let described = self.rig.core.describe_share_group(GROUP).unwrap();
        assert_eq!((described.members.len(), described.assignment_epoch), (3, described.epoch));
        for (client, member) in self.clients.iter().zip(described.members) {
            assert_eq!((client.epoch, &client.assignment), (described.epoch, &member.current.partitions));
            let topics = SUBSCRIPTIONS[client.subscription]
                .iter()
                .filter_map(|name| self.rig.topics.partitions_of(name));
            let topics: BTreeMap<_, _> = topics.into_iter().collect();
            assert_eq!(topics.is_empty(), client.assignment.is_empty());
            for (topic_id, partitions) in client.assignment.iter() {
                assert!(topics.contains_key(topic_id));
                assigned.entry(*topic_id).or_default().extend(partitions);
            }
            wanted.extend(
                topics
                    .into_iter()
                    .map(|(id, count)| (id, (0..count as i32).map(PartitionIndex).collect::<BTreeSet<_>>())),
            );
        }
        assert_eq!(assigned, wanted);
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(400))]

    #[test]
    fn after_any_history_all_partitions_are_assigned_and_a_deletion_leaves_nothing(
        steps in proptest::collection::vec((0..30_u8, 0..1000_usize), 0..250),
    ) {
        let mut world = World { rig: Rig::new(), clients: Default::default(), commands: BTreeSet::new() };
        world.rig.set_topic("x", 2);
        for (kind, choice) in steps {
            world.act(kind, choice);
        }
        for _ in 0..5 {
            world.round(false);
        }
        prop_assert!(world.commands.is_empty());
        world.check_assignments();

        let members = world.rig.core.describe_share_group(GROUP).unwrap().members;
        world.rig.fail_over(true);
        prop_assert_eq!(world.rig.core.describe_share_group(GROUP).unwrap().members, members);

        world.round(true);
        prop_assert_eq!(world.rig.ask(delete_group), Response::DeleteGroup(Ok(())));
        prop_assert!(world.rig.log.values().all(Option::is_none));
        for (topic_id, count) in world.rig.topics.0.values().copied().collect::<Vec<_>>() {
            prop_assert!((0..count as i32).all(|partition| world.rig.start_offset(topic_id, partition).is_none()));
        }
    }
}
