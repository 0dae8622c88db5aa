//! Random runs of one group with members of both protocols, rejected appends, lost responses, late requests and new coordinators.
//!
//! No partition has two owners. Each request gets one reply. Any compaction of the log loads as the committed state. Without
//! further faults, each partition gets an owner. A request of a replaced member or an earlier epoch is fenced as `stale` describes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use norn_protocol::{ErrorCode, PartitionId, PartitionIndex};
use proptest::prelude::*;
use proptest::sample::Index;

use super::CLASSIC_TOPIC;
use super::client::{Client, GROUP, Partitions};
use super::stale::{self, Former, Late};
use crate::Millis;
use crate::group::tests::world::World;
use crate::group::*;

const CLIENTS: usize = 4;

#[derive(Clone, Debug)]
enum Op {
    /// Replaces a client without a word, as after a crash.
    Start {
        client: usize,
        is_classic: bool,
        is_static: bool,
        has_pattern: bool,
    },
    Send {
        client: usize,
        is_response_lost: bool,
    },
    /// The requests of a client's earlier state arrive, either among uncommitted changes or after their commit.
    SendLate {
        former: Index,
        drains: bool,
    },
    Revoke(usize),
    TogglePattern(usize),
    Leave(usize),
    EndAppend(Result<(), ErrorCode>),
    RunJob,
    /// All clients get some requests through.
    Calm,
    Advance(u64),
    AddPartition,
    ToggleTopic,
    Delete,
    Reload,
    /// Each bit keeps or removes a record that has a successor.
    Compact(u64),
}

fn op() -> impl Strategy<Value = Op> {
    let client = || 0..CLIENTS;
    let start = (client(), prop::bool::weighted(0.4), prop::bool::weighted(0.3), any::<bool>());
    let errors = prop::sample::select(vec![ErrorCode::NotEnoughReplicas, ErrorCode::MessageTooLarge]);
    prop_oneof![
        5 => start.prop_map(|(client, is_classic, is_static, has_pattern)| Op::Start { client, is_classic, is_static, has_pattern }),
        30 => (client(), prop::bool::weighted(0.15)).prop_map(|(client, is_response_lost)| Op::Send { client, is_response_lost }),
        4 => any::<(Index, bool)>().prop_map(|(former, drains)| Op::SendLate { former, drains }),
        6 => client().prop_map(Op::Revoke),
        1 => client().prop_map(Op::TogglePattern),
        3 => client().prop_map(Op::Leave),
        16 => Just(Op::EndAppend(Ok(()))),
        3 => errors.prop_map(|error| Op::EndAppend(Err(error))),
        10 => Just(Op::RunJob),
        4 => Just(Op::Calm),
        6 => prop::sample::select(vec![0, 600, 1100, 6000, 21_000]).prop_map(Op::Advance),
        1 => Just(Op::AddPartition),
        1 => Just(Op::ToggleTopic),
        1 => Just(Op::Delete),
        2 => Just(Op::Reload),
        2 => any::<u64>().prop_map(Op::Compact),
    ]
}

struct Run {
    world: World,
    clients: BTreeMap<usize, Client>,
    formers: Vec<Former>,
    /// The requests without a reply, each with the client that waits for it.
    requested: BTreeMap<Slot, Option<usize>>,
    /// The slots whose responses do not arrive.
    lost: BTreeSet<Slot>,
    counter: u64,
    partitions: u32,
}

impl Run {
    fn new() -> Run {
        let mut world =
            World::new(GroupConfig { initial_rebalance_delay: Duration::ZERO, ..GroupConfig::default() });
        world.set_topic(CLASSIC_TOPIC, Some((1, 4)));
        Run {
            world,
            clients: BTreeMap::new(),
            formers: Vec::new(),
            requested: BTreeMap::new(),
            lost: BTreeSet::new(),
            counter: 1,
            partitions: 4,
        }
    }

    fn slot(&mut self, client: Option<usize>) -> Slot {
        self.counter += 1;
        self.requested.insert(Slot(self.counter), client);
        Slot(self.counter)
    }

    fn apply(&mut self, op: Op) {
        match op {
            Op::Start { client, is_classic, is_static, has_pattern } => {
                self.stop(client);
                self.counter += 1;
                let id = Arc::from(if is_classic { String::new() } else { format!("m{}", self.counter) });
                let instance_id = is_static.then(|| Arc::from(format!("i{client}")));
                let is_impatient = client < CLIENTS / 2;
                self.clients.insert(
                    client,
                    Client { id, instance_id, is_classic, has_pattern, is_impatient, ..Client::default() },
                );
            }
            Op::Send { client, is_response_lost } => self.send(client, is_response_lost),
            Op::SendLate { former, drains } => {
                if !self.formers.is_empty() {
                    self.send_late(former.index(self.formers.len()), drains);
                }
            }
            Op::Revoke(client) => self.clients.get_mut(&client).into_iter().for_each(Client::revoke),
            Op::TogglePattern(client) => {
                if let Some(client) = self.clients.get_mut(&client) {
                    client.has_pattern = !client.has_pattern;
                    client.sends_all = true;
                }
            }
            Op::Leave(client) => {
                if let Some(client) = self.stop(client) {
                    let slot = self.slot(None);
                    self.step(client.leave(slot));
                }
            }
            Op::EndAppend(result) => {
                if let Some(token) = self.world.pending.keys().next().copied() {
                    self.with(|world| world.end_append(token, result));
                }
            }
            Op::RunJob => self.with(World::run_job),
            Op::Calm => {
                for _ in 0..4 {
                    self.round(Duration::ZERO);
                }
            }
            Op::Advance(ms) => self.with(|world| world.advance(Duration::from_millis(ms))),
            Op::AddPartition => {
                self.partitions += 1;
                let event = self.world.set_topic(CLASSIC_TOPIC, Some((1, self.partitions)));
                self.step(event);
            }
            Op::ToggleTopic => {
                self.counter += 1;
                let shape =
                    self.world.topics.partitions_of("b").is_none().then_some((u128::from(self.counter), 3));
                let event = self.world.set_topic("b", shape);
                self.step(event);
            }
            Op::Delete => {
                let slot = self.slot(None);
                self.step(Event::DeleteGroup { slot, group_id: GROUP.into() });
            }
            Op::Reload => self.with(World::reload),
            Op::Compact(kept) => self.check_compacted(kept),
        }
    }

    fn stop(&mut self, client: usize) -> Option<Client> {
        for asker in self.requested.values_mut().filter(|asker| **asker == Some(client)) {
            *asker = None;
        }
        self.clients.remove(&client)
    }

    fn send(&mut self, client: usize, is_response_lost: bool) {
        if !self.clients.contains_key(&client) || self.requested.values().any(|asker| *asker == Some(client))
        {
            return;
        }
        let slot = self.slot(Some(client));
        if is_response_lost {
            self.lost.insert(slot);
        }
        let event = self.clients.get_mut(&client).expect("checked above").request(slot);
        self.step(event);
    }

    /// Only the coordinator's own invariants can check a request that arrives among uncommitted changes.
    fn send_late(&mut self, at: usize, drains: bool) {
        let former = self.formers[at].clone();
        let id = &former.client.id;
        former.check_fetch(&self.world.coordinator);
        for late in former.requests() {
            if drains {
                self.with(World::drain);
            }
            let sender = self.clients.iter().find(|(_, client)| client.id == *id);
            let is_current = match late {
                Late::Heartbeat => sender.is_some_and(|(_, client)| client.epoch == former.client.epoch),
                Late::Leave => self.members().contains(id),
                Late::Commit(_) => false,
            };
            if is_current {
                continue;
            }

            let sender = sender.map(|(client, _)| *client);
            let group = self.world.coordinator.describe_consumer_group(GROUP);
            let is_stale = drains && group.is_ok_and(|group| former.is_stale(late, &group));
            let slot = self.slot(None);
            let actions = self.world.step(former.event(late, slot));
            let is_fenced = stale::is_fenced(&actions);
            assert!(
                is_fenced || !is_stale,
                "a stale request must be fenced: {late:?} of {former:?}\n{actions:?}"
            );

            // The protocol cannot tell a late heartbeat of the previous epoch from a retry. Its outdated report may release
            // partitions that the client still uses, so the client stops.
            if let Some(client) = sender
                && !is_fenced
                && !matches!(late, Late::Commit(_))
            {
                self.stop(client);
            }
            self.with(|_| actions);
        }
    }

    /// Sends the late requests of all earlier states to a stable group.
    fn check_undisturbed(&mut self) {
        let stable = self.world.coordinator.describe_consumer_group(GROUP);
        for at in 0..self.formers.len() {
            self.send_late(at, true);
        }
        self.with(World::drain);
        assert_eq!(self.world.coordinator.describe_consumer_group(GROUP), stable);
    }

    /// Each client revokes and sends, and the coordinator completes all that it can.
    fn round(&mut self, pause: Duration) {
        for client in 0..CLIENTS {
            self.apply(Op::Revoke(client));
            self.send(client, false);
            self.with(World::drain);
        }
        self.with(|world| world.advance(pause));
    }

    fn step(&mut self, event: Event) {
        self.with(|world| world.step(event));
    }

    /// Delivers the actions of a change of the world, and checks the owners after each.
    fn with(&mut self, change: impl FnOnce(&mut World) -> Vec<Action>) {
        let mut generation = 0;
        let mut is_dissolved = false;
        for action in change(&mut self.world) {
            match action {
                Action::Reply { slot, response } => {
                    if let Response::Join(join) = &response {
                        generation = if join.members.is_empty() { generation } else { join.generation };
                    }
                    let asker = self.requested.remove(&slot).expect("one reply for each request");
                    let Some(client) = asker.and_then(|client| self.clients.get_mut(&client)) else {
                        continue;
                    };
                    if self.lost.remove(&slot) {
                        client.sends_all = true;
                    } else {
                        client.receive(&response, self.partitions);
                        stale::remember(&mut self.formers, client);
                    }
                }
                Action::Note { note: Note::Removed { member, .. }, .. } => {
                    self.clients.values_mut().filter(|client| client.id == member).for_each(Client::lose_all);
                }
                Action::Append { records, .. } => is_dissolved |= records.iter().any(dissolves),
                _ => {}
            }
        }
        // The next consumer group may use the same epochs for the same member ids. Classic members never reuse an id.
        if is_dissolved {
            self.formers.retain(|former| former.client.is_classic);
        }
        // A classic group keeps a static member that has missed the rebalance timeout, but not its partitions.
        let is_late = |client: &&mut Client| {
            client.is_classic && client.instance_id.is_some() && client.epoch < generation
        };
        self.clients.values_mut().filter(is_late).for_each(Client::lose_all);
        self.check_exclusive();
    }

    fn members(&self) -> BTreeSet<Arc<str>> {
        let classic =
            self.world.coordinator.describe_group(GROUP).into_iter().flat_map(|group| group.members);
        let consumers =
            self.world.coordinator.describe_consumer_group(GROUP).into_iter().flat_map(|group| group.members);
        classic.map(|member| member.member_id).chain(consumers.map(|consumer| consumer.member_id)).collect()
    }

    /// A client that the group has removed is not bound by it.
    fn check_exclusive(&mut self) {
        let members = self.members();
        let mut owned = Partitions::new();
        for client in self.clients.values_mut().filter(|client| !client.owned.is_empty()) {
            if !members.contains(&client.id) {
                client.lose_all();
            }
            assert!(
                client.owned.iter().all(|partition| owned.insert(*partition)),
                "a second owner: {client:?}"
            );
        }
    }

    fn check_compacted(&self, kept: u64) {
        let log: Vec<_> = self.world.log.values().flatten().map(Record::encode).collect();
        let last: BTreeMap<_, _> = log.iter().enumerate().map(|(at, (key, _))| (key, at)).collect();
        let mut loader = Loader::new(self.world.config.clone());
        for (at, (key, value)) in log.iter().enumerate() {
            if last[key] == at || kept.rotate_right(at as u32) & 1 == 1 {
                loader.apply_record(key, value.as_deref()).expect("the coordinator's own record");
            }
        }
        let loaded = loader.finish_loading(self.world.instant(), self.world.wall());
        assert_eq!(loaded.consumer_groups(), self.world.coordinator.consumer_groups());
    }

    /// Runs until the sessions of all crashed clients have expired, and the others have their partitions.
    fn check_progress(&mut self) {
        for _ in 0..24 {
            self.round(Duration::from_secs(4));
        }

        // Only the leader of a classic group notices new partitions.
        for client in self.clients.values_mut() {
            client.sends_all |= client.is_classic;
        }
        for _ in 0..16 {
            self.round(Duration::from_secs(1));
        }
        self.with(World::drain);
        assert!(self.requested.is_empty(), "unanswered: {:?}", self.requested);
        assert_eq!(self.world.coordinator.uncommitted(), 0);

        let mut topics: Vec<_> = self.clients.values().next().map(|_| CLASSIC_TOPIC).into_iter().collect();
        if self.clients.values().any(|client| client.has_pattern && !client.is_classic) {
            topics.push("b");
        }
        let shapes = topics.into_iter().filter_map(|name| self.world.topics.partitions_of(name));
        let expected: Partitions = shapes
            .flat_map(|(id, count)| {
                (0..count as i32).map(move |index| PartitionId::new(id, PartitionIndex(index)))
            })
            .collect();
        let owned: Partitions =
            self.clients.values().flat_map(|client| client.owned.iter().copied()).collect();
        assert_eq!(owned, expected, "{:#?}", self.clients);
        if !self.clients.is_empty() {
            let is_classic = self.clients.values().all(|client| client.is_classic);
            let kind = if is_classic { GroupType::Classic } else { GroupType::Consumer };
            let listed = self.world.coordinator.list_groups(&StateFilter::default(), None, 1).0;
            assert_eq!((listed[0].kind, listed[0].state), (kind, "Stable"));
        }
    }
}

fn dissolves(record: &Record) -> bool {
    matches!(record, Record::Consumer { record: ConsumerRecord::Epoch(None), .. })
}

/// Two impatient clients join a third, in small steps. Each misses the response that grants it a released partition.
fn handover() -> Vec<Op> {
    let start = |client| Op::Start { client, is_classic: false, is_static: false, has_pattern: false };
    let mut ops = vec![start(2), Op::Calm, start(0), start(1)];
    for client in [0, 1, 2].repeat(4) {
        ops.extend([Op::Revoke(client), Op::Send { client, is_response_lost: false }]);
        ops.extend([Op::RunJob, Op::Advance(0), Op::EndAppend(Ok(())), Op::EndAppend(Ok(()))]);
    }
    ops
}

#[test]
fn a_missed_assignment_arrives_after_a_load_or_a_rollback_at_any_step() {
    let ops = handover();
    let mut misses = 0;
    for steps in 0..=ops.len() {
        for failure in [Op::Reload, Op::EndAppend(Err(ErrorCode::NotEnoughReplicas))] {
            let mut run = Run::new();
            for op in &ops[..steps] {
                run.apply(op.clone());
            }
            misses += run.clients.values().filter(|client| client.has_missed_assignment).count();
            run.apply(failure);
            run.check_progress();
        }
    }
    assert!(misses > 0, "no client has missed an assignment");
}

#[test]
fn no_epoch_is_reused_after_the_log_has_lost_the_latest_epochs_of_the_group() {
    let group_epoch = ConsumerRecord::Epoch(Some(GroupEpoch { epoch: 1, metadata_hash: 0 }));
    let target_epoch = ConsumerRecord::TargetEpoch(Some(TargetEpoch { epoch: 1, assigned_at: Millis(0) }));
    for earlier in [vec![group_epoch.clone()], vec![group_epoch, target_epoch]] {
        let mut run = Run::new();
        run.apply(Op::Start { client: 0, is_classic: false, is_static: false, has_pattern: false });
        run.apply(Op::Calm);
        let records = Record::from_consumer_group(&GROUP.into(), earlier);
        run.world.log.insert((0, AppendToken(u64::MAX)), records);

        let loaded = run.world.loaded().describe_consumer_group(GROUP).unwrap();
        let member_epoch = run.clients[&0].epoch;
        assert_eq!((loaded.assignment_epoch, loaded.epoch), (member_epoch, member_epoch + 1));
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(200))]

    #[test]
    fn partitions_have_one_owner_and_get_one_in_the_end(
        ops in prop::collection::vec(op(), 0..160),
        has_short_slices in any::<bool>(),
    ) {
        let mut run = Run::new();
        run.world.has_short_slices = has_short_slices;
        for op in ops {
            run.apply(op);
        }
        run.check_progress();
        run.check_undisturbed();
        run.check_compacted(0);
    }
}
