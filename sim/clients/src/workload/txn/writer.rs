//! Writes transactions that end in all the ways that those of real applications do.

use std::sync::Arc;
use std::time::Duration;

use super::producer::{Exposure, Producer, Txn};
use crate::check::TopicPartition;
use crate::workload::actor::Actor;
use crate::workload::txn_plan::{ProducerPlan, Protocol, TOPICS};

/// The interval at which writers switch to a new transactional id. A new id may start near the maximum epoch, and old ids can
/// expire.
const NEW_ID_EVERY: Duration = Duration::from_secs(9);
/// The longest pause after InitProducerId has failed. A competing producer with the same id runs meanwhile.
const REFUSED_PAUSE_MS_MAX: u64 = 4_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Commit,
    Abort,
    AbortDuringWrite,
    /// The writer commits at about the transaction's timeout.
    Stall,
    /// The producer asks for its next epoch.
    Renew,
    /// A new producer takes the id over.
    Restart,
}

impl Ending {
    fn draw(actor: &Actor, producer: &Producer) -> Self {
        let rng = actor.cluster.rng();
        if !actor.works() {
            return Self::Commit;
        }
        // At the maximum epoch, each way to get a new epoch has its own code path, so all are tried evenly.
        if producer.is_at_last_epoch() {
            return *rng.pick(&[Self::Commit, Self::Abort, Self::Stall, Self::Renew, Self::Restart]);
        }
        // In version 1, no epoch fences a batch that its transaction's marker overtakes.
        if producer.protocol() == Protocol::V1 && rng.chance(0.25) {
            return Self::AbortDuringWrite;
        }
        match rng.below(100) {
            0..58 => Self::Commit,
            58..73 => Self::Abort,
            73..88 => Self::AbortDuringWrite,
            88..91 => Self::Stall,
            91..95 => Self::Renew,
            _ => Self::Restart,
        }
    }
}

/// Writes until it has committed a transaction after the faults. It may then leave one open.
pub async fn run(actor: &mut Actor, plan: ProducerPlan) {
    let partitions =
        actor.plan.transactions.as_ref().map(|all| all.partitions_of(&TOPICS)).unwrap_or_default();
    let mut producer = Producer::new(actor, &plan, current_id(actor, &plan));
    let mut op = None;
    while !partitions.is_empty() {
        let is_last = !actor.goes_on().await;
        if is_last && op.is_none() {
            op = Some(actor.begin("commit a transaction"));
        }
        if !is_last && *producer.id() != current_id(actor, &plan) {
            producer = Producer::new(actor, &plan, current_id(actor, &plan));
        }
        if producer.is_exposed() && actor.cluster.rng().chance(0.7) {
            producer.renew();
        }
        if producer.prepare(actor).await.is_err() {
            producer = Producer::new(actor, &plan, producer.id().clone());
            pause_after_refusal(actor).await;
            continue;
        }

        let ending = Ending::draw(actor, &producer);
        let mut txn = producer.begin(actor, Exposure::Possible);
        match transact(actor, &mut producer, &plan, &mut txn, &partitions, ending).await {
            Ok(()) if is_last => break,
            Ok(()) if ending == Ending::Restart => {
                producer = Producer::new(actor, &plan, producer.id().clone())
            }
            Ok(()) => {}
            Err(error) => {
                producer.give_up(actor, &txn, error).await;
                actor.cluster.pause().await;
            }
        }
        actor.think().await;
    }
    if let Some(tp) = partitions.first().filter(|_| !producer.is_exposed() && actor.cluster.rng().chance(0.3))
    {
        let mut txn = producer.begin(actor, Exposure::Never);
        let _ = producer.write(actor, &mut txn, tp).await;
    }
}

fn current_id(actor: &Actor, plan: &ProducerPlan) -> Arc<str> {
    format!("{}-{}", plan.id, actor.history().now().as_secs() / NEW_ID_EVERY.as_secs()).into()
}

/// Waits before a new producer takes the place of one that got no epoch.
pub async fn pause_after_refusal(actor: &mut Actor) {
    let pause = Duration::from_millis(actor.cluster.rng().below(REFUSED_PAUSE_MS_MAX));
    norn_env::clock::sleep(pause).await;
}

async fn transact(
    actor: &mut Actor,
    producer: &mut Producer,
    plan: &ProducerPlan,
    txn: &mut Txn,
    partitions: &[TopicPartition],
    ending: Ending,
) -> Result<(), i16> {
    // The broker verifies only a partition's first batch in a transaction, so the abort has to race with that batch.
    let fewest = u64::from(ending != Ending::AbortDuringWrite);
    for _ in 0..actor.cluster.rng().range(fewest..fewest + 3) {
        let tp = actor.cluster.rng().pick(partitions);
        producer.write(actor, txn, tp).await?;
        if actor.cluster.rng().chance(0.6) {
            actor.think().await;
        }
    }
    match ending {
        Ending::Commit | Ending::Abort => producer.end(actor, txn, ending == Ending::Commit).await,
        Ending::AbortDuringWrite => {
            let tp = actor.cluster.rng().pick(partitions);
            producer.abort_during_write(actor, txn, tp).await
        }
        Ending::Stall => {
            let pause_ms = actor.cluster.rng().range(plan.timeout_ms * 9 / 10..plan.timeout_ms * 13 / 10);
            actor.rest(Duration::from_millis(pause_ms)).await;
            producer.end(actor, txn, true).await
        }
        Ending::Renew | Ending::Restart => {
            producer.renew();
            Ok(())
        }
    }
}
