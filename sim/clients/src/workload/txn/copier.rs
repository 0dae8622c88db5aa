//! A consume-transform-produce client. Each transaction writes output records, and commits the offsets of its input.
//!
//! Two copiers share the input. Either their common transactional id fences the zombie among them, or their group does (KIP-447).

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::calls::{Caller, To};
use super::offsets::{self, GROUP};
use super::producer::{Exposure, Producer, Txn};
use super::reader::Reader;
use super::writer::pause_after_refusal;
use crate::check::{Lookup, TopicPartition};
use crate::workload::actor::Actor;
use crate::workload::commits::Committer;
use crate::workload::errors::*;
use crate::workload::heartbeats::ConsumerMember;
use crate::workload::membership::{JoinError, Membership};
use crate::workload::subscription::{Subscription, TopicIds};
use crate::workload::txn_plan::{ProducerPlan, TOPICS};

const SESSION_MS: i32 = 3_000;
/// The probability that a copier stalls inside a transaction. The stall can be long enough to lose its partitions.
const STALLS: f64 = 0.04;
const STALL_MS_MAX: u64 = 5_000;
const ABORTS: f64 = 0.15;

/// The mechanism that prevents a zombie from committing offsets.
enum Fence {
    TransactionalId,
    Classic(Membership),
    Consumer(Box<ConsumerMember>),
}

impl Fence {
    async fn new(actor: &mut Actor, plan: &ProducerPlan) -> Self {
        if plan.is_shared {
            return Self::TransactionalId;
        }
        if !actor.plan.groups.as_ref().is_some_and(|groups| groups.has_copiers) {
            return Self::Classic(Membership::new(actor, GROUP.into(), None, SESSION_MS));
        }
        let topics = TopicIds::new(actor, &TOPICS[..1]).await;
        let mut member = ConsumerMember::new(actor, GROUP.into(), None, topics);
        member.subscribe(Subscription::to(&TOPICS[..1]));
        Self::Consumer(Box::new(member))
    }

    fn committer(&self) -> Committer {
        match self {
            Self::TransactionalId => {
                Committer { group: GROUP.into(), generation: -1, member: String::new(), instance: None }
            }
            Self::Classic(membership) => membership.committer(),
            Self::Consumer(member) => member.committer(),
        }
    }
}

struct Copier {
    producer: Producer,
    caller: Caller,
    reader: Reader,
    fence: Fence,
    /// The assigned partitions. `None` until the member has joined the current generation.
    assigned: Option<Vec<TopicPartition>>,
    /// The group's offsets, and the OffsetFetch that they derive from. `None` if they may have changed.
    committed: Option<(BTreeMap<TopicPartition, i64>, Lookup)>,
    input: Vec<TopicPartition>,
    output: Vec<TopicPartition>,
}

/// Copies until the faults end.
pub async fn run(actor: &mut Actor, plan: ProducerPlan) {
    let Some(all) = actor.plan.transactions.clone() else { return };
    let mut copier = Copier {
        producer: Producer::new(actor, &plan, plan.id.as_str().into()),
        caller: Caller::default(),
        reader: Reader::new(false),
        fence: Fence::new(actor, &plan).await,
        assigned: None,
        committed: None,
        input: all.partitions_of(&TOPICS[..1]),
        output: all.partitions_of(&TOPICS[1..]),
    };
    while actor.works() {
        if copier.producer.is_exposed() {
            copier.producer.renew();
        }
        match copier.producer.prepare(actor).await {
            Ok(false) => copier.step(actor).await,
            Ok(true) => copier.committed = None,
            Err(_) => {
                copier.producer = Producer::new(actor, &plan, plan.id.as_str().into());
                pause_after_refusal(actor).await;
            }
        }
    }
}

impl Copier {
    async fn step(&mut self, actor: &mut Actor) {
        let Some(partitions) = self.own_partitions(actor).await else { return actor.cluster.pause().await };
        if self.committed.is_none() && !partitions.is_empty() {
            self.committed = offsets::fetch(actor, &mut self.caller, &partitions, true).await;
        }

        let Some((committed, lookup)) = self.committed.take() else { return actor.think().await };
        self.reader.positions.clone_from(&committed);
        self.reader.poll(actor, 100).await;
        let moved = committed.iter().map(|(tp, from)| (tp.clone(), *from..self.reader.positions[tp]));
        let consumed: Vec<_> = moved.filter(|(_, offsets)| !offsets.is_empty()).collect();
        if consumed.is_empty() {
            self.committed = Some((committed, lookup));
        } else {
            let mut txn = self.producer.begin(actor, Exposure::Never);
            match self.copy(actor, &mut txn, &consumed, lookup).await {
                Ok(true) => {
                    let ends = consumed.into_iter().map(|(tp, offsets)| (tp, offsets.end));
                    self.committed = Some((committed.into_iter().chain(ends).collect(), lookup));
                }
                Ok(false) => {}
                Err(error) => self.producer.give_up(actor, &txn, error).await,
            }
        }
        actor.think().await;
    }

    /// Runs one transaction, and returns whether it has committed.
    async fn copy(
        &mut self,
        actor: &mut Actor,
        txn: &mut Txn,
        consumed: &[(TopicPartition, Range<i64>)],
        lookup: Lookup,
    ) -> Result<bool, i16> {
        let by = self.fence.committer();
        let tp = actor.cluster.rng().pick(&self.output);
        self.producer.write(actor, txn, tp).await?;
        may_stall(actor).await;
        self.producer.write_offsets(actor, txn, &by, lookup, consumed).await?;
        may_stall(actor).await;
        if actor.cluster.rng().chance(0.2) {
            // OffsetFetch must not return the pending offsets, with or without `require_stable`.
            let is_stable = actor.cluster.rng().chance(0.5);
            offsets::fetch(actor, &mut self.caller, &self.input, is_stable).await;
        }
        let commits = !actor.cluster.rng().chance(ABORTS);
        self.producer.end(actor, txn, commits).await.map(|()| commits)
    }

    /// Sends a heartbeat or joins. `None` if the member has to try again.
    async fn own_partitions(&mut self, actor: &mut Actor) -> Option<Vec<TopicPartition>> {
        let to = To::Group(GROUP.into());
        let membership = match &mut self.fence {
            Fence::TransactionalId => return Some(self.input.clone()),
            Fence::Classic(membership) => membership,
            Fence::Consumer(member) => {
                let (connection, _) = self.caller.connect(actor, &to).await.ok()?;
                if member.heartbeat(actor, &connection).await != Ok(0) {
                    self.caller = Caller::default();
                    self.committed = None;
                    return None;
                }

                // No transaction is open, so revoked partitions can be released.
                member.release(actor);
                let owned = Some(member.owned().keys().cloned().collect::<Vec<_>>());
                if self.assigned != owned {
                    self.assigned = owned;
                    self.committed = None;
                }
                return self.assigned.clone();
            }
        };
        let (connection, _) = self.caller.connect(actor, &to).await.ok()?;
        let error = match &self.assigned {
            Some(assigned) => match membership.heartbeat(actor, &connection).await {
                Ok(0) => return Some(assigned.clone()),
                other => other.ok(),
            },
            None => match membership.join(actor, &connection, TOPICS[0], self.input.len() as i32).await {
                Ok(own) => {
                    let assigned = self.input.iter().filter(|tp| own.contains(&tp.partition));
                    self.assigned = Some(assigned.cloned().collect());
                    self.committed = None;
                    return self.assigned.clone();
                }
                Err(JoinError::Error(error)) => Some(error),
                Err(JoinError::Call) => None,
            },
        };
        match error {
            Some(UNKNOWN_MEMBER_ID | FENCED_INSTANCE_ID) => {
                membership.reset();
                self.assigned = None;
            }
            Some(REBALANCE_IN_PROGRESS | ILLEGAL_GENERATION) => self.assigned = None,
            _ => self.caller = Caller::default(),
        }
        None
    }
}

async fn may_stall(actor: &mut Actor) {
    if actor.cluster.rng().chance(STALLS) {
        let pause = Duration::from_millis(actor.cluster.rng().below(STALL_MS_MAX));
        actor.rest(pause).await;
    }
}
